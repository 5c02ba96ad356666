"""cluster.toml and the clients' key."""

import io
import tarfile

import pytest

from qunfs import cluster
from qunfs.cluster import bundling, cluster_creation, config_updates
from qunfs.cluster.reload_check import successor
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


@pytest.fixture
def made(tmp_path):
    return cluster.create(tmp_path / "c", b=0, clients=["ann", "bob"], contents="replicated")


def test_only_clients_get_the_key(made):
    key = made.contents_key("ann")
    more = config_updates.add_client(made.directory, "cat")
    assert more.contents_key("cat") == key
    assert key.hex().encode() not in bundling.bundle(more, [0], [])
    with tarfile.open(fileobj=io.BytesIO(bundling.bundle(more, [], ["cat"]))) as archive:
        assert bytes.fromhex(archive.extractfile("clients/cat/contents.key").read().decode()) == key
    config_updates.remove_client(made.directory, "cat")
    assert not more.client_directory("cat").exists()


def test_a_wrong_key_is_refused_and_the_last_right_one_stays(made):
    (made.client_directory("bob") / "contents.key").write_text("00" * 32)
    with pytest.raises(LocalError, match="not the key"):
        made.contents_key("bob")
    config_updates.remove_client(made.directory, "ann")
    assert made.contents_key("ann")


def test_enabling_that_was_cut_short_keeps_its_key(made, tmp_path):
    local = cluster.create(tmp_path / "local", b=0, clients=1)
    assert "contents" not in (local.directory / "cluster.toml").read_text()
    assert not list(local.directory.rglob("contents.key"))
    config_updates.enable_contents(local.directory, made.client_directory("ann") / "contents.key")
    (local.directory / "cluster.toml.old").replace(local.directory / "cluster.toml")
    (local.directory / "cluster.toml.taken").unlink()
    enabled = config_updates.enable_contents(local.directory)
    assert enabled.contents_key() == made.contents_key()
    assert config_updates.enable_contents(local.directory) == enabled


def test_block_ports_avoid_others_and_follow_a_move(tmp_path):
    addresses = [("a", 9000), ("a", 9100), ("b", 65535), ("c", 32760)]
    made = cluster.create(tmp_path, b=0, t=1, addresses=addresses, clients=1, contents="replicated")
    assert [server.block_port for server in made.servers] == [9101, 9200, 65435, 32660]
    assert config_updates.rotate_server(tmp_path, 0).servers[0].block_port == 9101
    assert config_updates.rotate_server(tmp_path, 0, ("d", 7000)).servers[0].block_port == 7100


def test_ports_come_from_the_range_that_is_given(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster_creation, "is_free", lambda _: True)
    for wrong in ("many", "9000-9004", "0-99", "65000-65536"):
        monkeypatch.setenv("QUNFS_PORTS", wrong)
        with pytest.raises(LocalError, match="at least 6 ports"):
            cluster.create(tmp_path)
    monkeypatch.setenv("QUNFS_PORTS", "9000-9005")
    assert [server.port for server in cluster.create(tmp_path).servers] == list(range(9000, 9006))


def test_the_key_cannot_change(made):
    path = made.directory / "cluster.toml"
    path.write_text(path.read_text().replace(made.key_fingerprint.hex(), "0" * 32))
    with pytest.raises(LocalError, match="another key"):
        successor(made)
