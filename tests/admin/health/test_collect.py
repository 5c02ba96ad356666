"""When status asks the servers again."""

import pytest

from qunfs import cluster
from qunfs.admin.health import collect, direct_queries
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.health.view import BlockServerStatus, ClusterView
from qunfs.cluster.config_updates import set_quota
from qunfs.protocol.model.errors import Moved


@pytest.mark.parametrize(("slow", "silent"), [(0, 6), (1, 6), (2, 0)])
def test_silent_replicas_are_asked_again_if_block_servers_are_slow(tmp_path, monkeypatch, slow, silent):
    made = cluster.create(tmp_path / "c", b=1)
    view = ClusterView(ClusterStatus(made, ()), 0.0)
    view.blocks = {one: BlockServerStatus(True, round_trip_s=2.0 if one < slow else 0.001) for one in range(6)}
    monkeypatch.setattr(direct_queries, "status_as", lambda *_: ClusterStatus(made, [{}] * 6))
    collect._ask_again_if_slow(view, made.client_tls(None), 3.0)
    assert len(view.status.silent()) == silent


def test_a_resize_that_ends_meanwhile_starts_the_queries_over_with_the_new_file(tmp_path, monkeypatch):
    def fill(view, *_):
        if view.cluster.version == made.version:
            set_quota(made.directory, made.client().name, 1 << 30)  # Any change of the file will do.
            raise Moved

    made = cluster.create(tmp_path / "c", b=1, contents="replicated")
    monkeypatch.setattr(collect, "_fill", fill)
    assert collect.collect(made).cluster.version == made.version + 1
