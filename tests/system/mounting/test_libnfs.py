"""libnfs, a client without a kernel, uses ``qunfs nfs``.  All tests share a cluster, which fsck checks after the last.

Its programs copy and list.  Names are changed through the library itself.
"""

import ctypes
import ctypes.util
import errno
import os
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.guest_tree import LARGE, TREE, digests, plant
from tests.support.nfs_cluster import NfsCluster, serving
from tests.support.syscalls import refused
from tests.system.apps.mounting import TIMEOUT_S
from tests.system.mounting.guest_relay import Relay

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("nfs-cp"), reason="needs libnfs-utils: run scripts/setup --for-tests"),
]


class Client:
    """Works in a new directory."""

    def __init__(self, relay: Relay, directory: str) -> None:
        self.relay = relay
        self.directory = directory
        library = self._library = ctypes.CDLL(ctypes.util.find_library("nfs"))
        library.nfs_init_context.restype = library.nfs_parse_url_dir.restype = ctypes.c_void_p
        self._context = ctypes.c_void_p(library.nfs_init_context())
        library.nfs_set_timeout(self._context, int(TIMEOUT_S * 1000))
        assert library.nfs_parse_url_dir(self._context, self.url("").encode())  # which sets the ports
        self.call("mount", "127.0.0.1", "/")
        self.call("mkdir", f"/{directory}")
        self.call("chdir", f"/{directory}")

    def close(self) -> None:
        self._library.nfs_destroy_context(self._context)

    def url(self, path: str) -> str:
        return f"nfs://127.0.0.1/{self.directory}/{path}?nfsport={self.relay.port}&mountport={self.relay.port}"

    def call(self, function: str, *arguments: object) -> None:
        given = [one.encode() if isinstance(one, str) else one for one in arguments]
        result = getattr(self._library, f"nfs_{function}")(self._context, *given)
        if result < 0:
            raise OSError(-result, os.strerror(-result), function)

    def upload(self, tree: Path) -> None:
        for path in sorted(tree.rglob("*")):
            name = str(path.relative_to(tree))
            if path.is_dir():
                self.call("mkdir", f"./{name}")
            else:
                run("nfs-cp", path, self.url(name))

    def files(self) -> dict[str, bytes]:
        lines = run("nfs-ls", "-R", self.url("")).decode().splitlines()
        names = [line.split(maxsplit=5)[5] for line in lines if line.startswith("-")]
        return {name: run("nfs-cat", self.url(name)) for name in names}


def attempt(*command: str | Path) -> subprocess.CompletedProcess[bytes]:
    return subprocess.run(command, capture_output=True, check=False, timeout=TIMEOUT_S)


def run(*command: str | Path) -> bytes:
    ended = attempt(*command)
    assert ended.returncode == 0, ended
    return ended.stdout


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NfsCluster]:
    with serving(tmp_path_factory.mktemp("site")) as made:
        yield made


@pytest.fixture
def client(site: NfsCluster, tmp_path: Path) -> Iterator[Client]:
    listener = socket.create_server(("127.0.0.1", 0))
    with Relay(listener, site.port) as relay, closing(Client(relay, tmp_path.name)) as made:
        yield made


def test_a_tree_is_copied_and_a_fuse_mount_reads_it(client: Client, site: NfsCluster, tmp_path: Path) -> None:
    (plant(tmp_path) / "large").write_bytes(LARGE)
    client.upload(tmp_path)
    assert client.files() == {**TREE, "large": LARGE}
    with site.fuse_mount() as mount:
        assert digests(mount / client.directory) == digests(tmp_path)


def test_an_open_file_is_stale_once_removed(client: Client) -> None:
    """Unlike Linux, libnfs does not keep it under another name."""
    file = ctypes.c_void_p()
    run("nfs-cp", __file__, client.url("f"))
    client.call("open", "./f", os.O_RDONLY, ctypes.byref(file))
    client.call("unlink", "./f")
    with refused(errno.ESTALE):
        client.call("fchmod", file, 0o600)
    client.call("close", file)


def test_one_of_two_exclusive_creations_wins(client: Client, tmp_path: Path) -> None:
    sources = [plant(tmp_path) / "main.c", tmp_path / "Makefile"]
    line = client.relay.start_line = threading.Barrier(2)
    for turn in range(12):
        url = client.url(str(turn))
        with ThreadPoolExecutor() as threads:
            racers = [threads.submit(attempt, "nfs-cp", source, url) for source in sources]
        winner, loser = sorted((racer.result() for racer in racers), key=lambda ended: ended.returncode)
        assert winner.returncode == 0
        assert b"NFS3ERR_EXIST" in loser.stderr
        assert run("nfs-cat", url) == winner.args[1].read_bytes()
    assert not line.broken


@pytest.mark.parametrize("mishap", ["restart", "fail_over"])
def test_the_server_is_killed_in_the_middle_of_a_copy(
    client: Client, site: NfsCluster, tmp_path: Path, mishap: str
) -> None:
    with client.relay.losing("CREATE", getattr(site, mishap), after=5):
        client.upload(plant(tmp_path))
    (tmp_path / "large").write_bytes(LARGE)
    with client.relay.losing("WRITE", getattr(site, mishap), after=2):
        run("nfs-cp", tmp_path / "large", client.url("large"))
    assert client.files() == {**TREE, "large": LARGE}


def test_another_server_repeats_a_lost_reply(client: Client, site: NfsCluster) -> None:
    run("nfs-cp", __file__, client.url("a"))
    for procedure, *call in (
        ("MKDIR", "mkdir", "./d"),
        ("RENAME", "rename", "./a", "./d/b"),
        ("REMOVE", "unlink", "./d/b"),
    ):
        with client.relay.losing(procedure, site.fail_over):
            client.call(*call)
    assert client.files() == {}


def test_a_replica_is_killed_and_comes_back_lying(client: Client, site: NfsCluster, tmp_path: Path) -> None:
    try:
        with client.relay.losing("CREATE", site.kill_replica, after=5):
            client.upload(plant(tmp_path))
        site.start_liar()
        site.until_lied_to(lambda turn: client.call("mkdir", f"./{turn}"))
        assert client.files() == TREE
    finally:
        site.heal()
