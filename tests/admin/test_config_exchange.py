"""Fetching cluster.toml from running replicas."""

from qunfs import cluster
from qunfs.admin import config_exchange
from qunfs.admin.health.direct_queries import status_as
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.cluster.config_updates import add_client
from qunfs.cluster.file import file_hash
from qunfs.net.config_messages import OUTCOME, Outcome
from tests.support import clusters


def test_a_replica_serves_the_file_that_it_uses_and_not_one_that_waits(tmp_path):
    with clusters.running(tmp_path / "c", b=0, t=0) as made:
        path = made.directory / "cluster.toml"
        used = path.read_bytes()
        path.write_bytes(used + b"# not reloaded\n")
        keys = made.client_tls()
        assert status_as(made, keys, [0]).replicas[0].file_sha256 == file_hash(used)
        assert config_exchange.fetch(made, keys, [0], file_hash(used)) == used
        assert config_exchange.fetch(made, keys, [0], file_hash(path.read_bytes())) is None


def test_an_earlier_release_gets_no_proposal_and_a_liar_speaks_only_for_itself(tmp_path, monkeypatch):
    cluster.create(tmp_path / "c", b=1)
    new = add_client(tmp_path / "c", "guest", squash="root")
    answers = [{"file_version": 1}, {"file_version": 2, "file_sha256": "a fork"}]
    answers += [{"file_version": 1, "file_sha256": "old"}] * 4
    replies = {2: [OUTCOME, 99], 3: [OUTCOME, Outcome.IN_USE], 4: [OUTCOME, Outcome.WAITS], 5: [OUTCOME, Outcome.WAITS]}

    def run(batch, _cluster, _keys, servers, to_blocks):
        assert sorted(servers) == sorted(replies)
        for server in servers:
            if (reply := batch._parse(server, bytes(replies[server]))) is not None:
                batch.replies[server].append(reply)

    monkeypatch.setattr(config_exchange, "status_as", lambda *_: ClusterStatus(new, answers))
    monkeypatch.setattr(config_exchange.RequestBatch, "run", run)
    delivery = config_exchange.propose(new, range(6))
    assert (set(delivery.missing), delivery.in_use, delivery.waiting) == ({0, 1, 2}, {3}, {4: 1, 5: 1})


def test_only_busy_replicas_are_asked_again_and_not_for_ever(tmp_path, monkeypatch):
    cluster.create(tmp_path / "c", b=1)
    new = add_client(tmp_path / "c", "guest", squash="root")
    replies = {0: [Outcome.BUSY, Outcome.IN_USE], 1: [Outcome.WAITS], 2: [Outcome.BUSY] * 3, 3: [Outcome.BUSY, None]}

    def run(batch, _cluster, _keys, servers, to_blocks):
        for server in servers:
            if (reply := replies[server].pop(0)) is not None:
                batch.replies[server].append(reply)

    answers = [{"file_version": 1, "file_sha256": "old"}] * 6
    monkeypatch.setattr(config_exchange, "status_as", lambda *_: ClusterStatus(new, answers))
    monkeypatch.setattr(config_exchange, "_PAUSES_S", (0, 0, 0))
    monkeypatch.setattr(config_exchange.RequestBatch, "run", run)
    delivery = config_exchange.propose(new, range(4))
    assert (delivery.missing, delivery.in_use, set(delivery.waiting)) == ({}, {0}, {1, 2, 3})
    assert not any(replies.values())
