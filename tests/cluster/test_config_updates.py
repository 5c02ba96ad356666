"""Clients and servers that come, go and get new keys: what is on disk before, after and in between."""

import contextlib
import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from qunfs.cluster import Cluster, config_updates, create, keys, load
from qunfs.cluster.file import text_of
from qunfs.protocol.model.errors import LocalError

RELEASED = Path(__file__).parent / "cluster-4934f9b.toml"
"""As ``qunfs init`` of that commit has made it."""


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return create(tmp_path_factory.mktemp("made") / "c", b=1, clients=["alice", "bob"])


@pytest.fixture
def copy(made: Cluster, tmp_path: Path) -> Cluster:
    shutil.copytree(made.directory, tmp_path / "copy")
    return load(tmp_path / "copy")


def usable(cluster: Cluster) -> None:
    """All private files are those that cluster.toml names."""
    for server in cluster.servers:
        cluster.server_tls(server.index)
        cluster.pair_keys(server.index)
    for client in cluster.clients:
        cluster.client_tls(client.name)


def files(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def test_a_released_file_is_version_1_and_would_be_written_alike(tmp_path: Path) -> None:
    shutil.copy(RELEASED, tmp_path / "cluster.toml")
    cluster = load(tmp_path)
    assert cluster.version == 1
    assert text_of(cluster) == RELEASED.read_text()


@pytest.mark.full
def test_a_version_below_a_table_is_refused(copy: Cluster) -> None:
    path = copy.directory / "cluster.toml"
    path.write_text(path.read_text() + "version = 2\n")
    with pytest.raises(LocalError, match=re.escape("client[1].version must be at the top of the file")):
        load(copy.directory)


def test_a_client_is_added(copy: Cluster) -> None:
    before = (copy.directory / "cluster.toml").read_bytes()
    changed = config_updates.add_client(copy.directory, "carol", rights="ro", uids=(5, 7))
    assert changed.version == 2
    assert changed == load(copy.directory)
    assert changed.clients[:2] == copy.clients
    carol = changed.client("carol")
    assert (carol.index, carol.rights, carol.squash, carol.uids) == (3, "ro", "none", (5, 7))
    assert (copy.directory / "cluster.toml.old").read_bytes() == before
    own = changed.client_directory("carol")
    assert sorted(os.listdir(own)) == ["cert.pem", "key.pem"]
    assert own.stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in own.iterdir()} == {0o600}
    usable(changed)
    with pytest.raises(LocalError, match="carol already exists; choose another name"):
        config_updates.add_client(copy.directory, "carol")
    with pytest.raises(LocalError, match="use 1 to 64 letters"):
        config_updates.add_client(copy.directory, "../carol")


def test_a_client_is_removed_and_its_contents_stay(copy: Cluster) -> None:
    contents = copy.contents_directory("alice")
    contents.mkdir()
    (contents / "file").write_text("mine")
    changed = config_updates.remove_client(copy.directory, "alice")
    assert [client.name for client in changed.clients] == ["bob"]
    assert files(copy.directory / "clients" / "alice") == {"contents/file": b"mine"}
    with pytest.raises(LocalError, match="bob is the only client: add another one first"):
        config_updates.remove_client(copy.directory, "bob")
    with pytest.raises(LocalError, match="no client 'alice'; choose one of: bob"):
        config_updates.remove_client(copy.directory, "alice")
    assert config_updates.add_client(copy.directory, "alice").client("alice").index == 3
    usable(load(copy.directory))


def test_a_client_gets_other_keys(copy: Cluster) -> None:
    changed = config_updates.rotate_client(copy.directory, "bob")
    assert changed.clients[0] == copy.clients[0]
    assert changed.client("bob").certificate_der != copy.client("bob").certificate_der
    assert changed.client("bob").index == 2
    usable(changed)
    with pytest.raises(LocalError, match=r"cert\.pem: not the certificate of client 2"):
        copy.client_tls("bob")


def test_a_server_gets_other_keys_and_an_address(copy: Cluster) -> None:
    changed = config_updates.rotate_server(copy.directory, 3, ("10.0.0.9", 9000))
    old = copy.servers[3]
    new = changed.servers[3]
    assert (new.host, new.port) == ("10.0.0.9", 9000)
    assert new.certificate_der != old.certificate_der
    assert new.mac_public != old.mac_public
    assert changed.servers[:3] + changed.servers[4:] == copy.servers[:3] + copy.servers[4:]
    usable(changed)
    assert changed.pair_keys(0)[3] == changed.pair_keys(3)[0] != copy.pair_keys(0)[3]
    assert changed.pair_keys(0)[1] == copy.pair_keys(0)[1]
    with pytest.raises(LocalError, match=r"another server has the address 10\.0\.0\.9:9000"):
        config_updates.rotate_server(copy.directory, 2, ("10.0.0.9", 9000))
    with pytest.raises(LocalError, match="no server 6"):
        config_updates.rotate_server(copy.directory, 6)


def test_a_replacement_is_noted_and_outlasts_new_keys(copy: Cluster) -> None:
    first = config_updates.rotate_server(copy.directory, 3, anew=True).servers[3].replacement
    assert len(first) == 8
    assert config_updates.rotate_server(copy.directory, 3).servers[3].replacement == first
    assert config_updates.rotate_server(copy.directory, 3, anew=True).servers[3].replacement != first


CHANGES: dict[str, Callable[[Path], Cluster]] = {
    "add": lambda directory: config_updates.add_client(directory, "carol"),
    "remove": lambda directory: config_updates.remove_client(directory, "alice"),
    "client": lambda directory: config_updates.rotate_client(directory, "alice"),
    "server": lambda directory: config_updates.rotate_server(directory, 5),
}


@pytest.mark.full
@pytest.mark.parametrize("error", [OSError(28, "No space left on device"), KeyboardInterrupt()])
@pytest.mark.parametrize("change", CHANGES)
def test_wherever_a_change_is_cut_short_the_cluster_is_as_before_or_after(
    copy: Cluster, monkeypatch: pytest.MonkeyPatch, change: str, error: BaseException
) -> None:
    """The step at which it ends comes later and later, until there are no more steps."""
    versions = []
    for steps in range(100):
        directory = copy.directory.with_name(f"after-{steps}")
        shutil.copytree(copy.directory, directory)
        left = steps

        def or_fail(done: Callable[..., None]) -> Callable[..., None]:
            def step(*arguments: object) -> None:
                nonlocal left
                left -= 1
                if left < 0:
                    raise error
                done(*arguments)

            return step

        with monkeypatch.context() as broken:
            broken.setattr(keys.os, "fsync", lambda descriptor: None)
            for module in (keys, config_updates):
                broken.setattr(module, "give_to_owner", or_fail(keys.give_to_owner))
            broken.setattr(config_updates, "sync_directory", or_fail(config_updates.sync_directory))
            with contextlib.suppress(LocalError, KeyboardInterrupt):
                CHANGES[change](directory)
        now = load(directory)
        usable(now)
        versions.append(now.version)
        if now.version == 1:
            left_behind = files(directory)
            left_behind.pop("cluster.toml.old", None)
            assert left_behind == files(copy.directory)
            usable(CHANGES[change](directory))  # and it can be done now
        elif change != "remove":
            usable(config_updates.rotate_server(directory, 5))
            usable(config_updates.rotate_client(directory, now.clients[0].name))
        if left > 0:
            break
    else:
        pytest.fail("it has no end")
    assert versions == sorted(versions)
    assert set(versions) == {1, 2}
