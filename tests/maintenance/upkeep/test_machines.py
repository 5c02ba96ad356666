"""As on several hosts: each directory has only what a bundle brought, and everything goes over TLS."""

import io
import shutil
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.bench.system import temporary_directory
from qunfs.cluster import Cluster, bundling
from qunfs.host import processes
from qunfs.net.blocks.placing import preference
from qunfs.server.blocks.supervisor import require_running
from tests.support.clusters import started
from tests.support.programs import QUNFS, eventually
from tests.support.upkeep_cluster import UpkeepCluster, User, total

pytestmark = pytest.mark.long


TEXT = b"for clients only, " * 40_000
Machines = dict[str, UpkeepCluster]


def unpacked(where: Path, bundle: bytes) -> Cluster:
    with tarfile.open(fileobj=io.BytesIO(bundle)) as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(where)  # noqa: S202 - our own
    return cluster.load(where)


@pytest.fixture(scope="module")
def machines() -> Iterator[Machines]:
    with temporary_directory() as top:
        made = cluster.create(top / "made", b=0, t=1, clients=2, contents="replicated")
        shares = {"servers": (range(made.n), []), "keeper": ([], ["client-1"]), "nfs": ([], ["client-2"])}
        machines = {
            name: UpkeepCluster(unpacked(top / name, bundling.bundle(made, *share))) for name, share in shares.items()
        }
        with started(machines["servers"].cluster, range(made.n)):
            yield machines


def test_servers_have_neither_key_nor_text(machines: Machines) -> None:
    machines["keeper"].do(User.write, b"file", TEXT)
    key = machines["keeper"].cluster.contents_key()
    where = machines["servers"].cluster.directory
    assert list(where.glob("servers/*/blocks/*.segment"))
    for path in filter(Path.is_file, where.rglob("*")):
        with path.open("rb") as file:
            stored = file.read(4 << 20)  # a database goes on with a gigabyte of holes
        assert not any(secret in stored for secret in (key, key.hex().encode(), TEXT[:16])), path


def test_an_nfs_server_is_seen_from_another_machine(machines: Machines) -> None:
    words = ["nfs", machines["nfs"].cluster.directory, "--listen", "127.0.0.1:0", "--wait", "120"]
    with subprocess.Popen([*QUNFS, *words]) as nfs:
        try:
            seen = eventually(lambda: nfs.poll() is not None or machines["keeper"].json("status")["other_mounts"])
            assert nfs.poll() is None
        finally:
            nfs.kill()
    assert [(one["client"], one["pid"]) for one in seen] == [("client-2", nfs.pid)]
    assert "127.0.0.1" in seen[0]["mountpoint"]


def test_a_rebuilt_server_gets_its_blocks(machines: Machines, monkeypatch: pytest.MonkeyPatch) -> None:
    keeper = machines["keeper"]
    servers = machines["servers"]
    server = preference(keeper.do(User.write, b"file", TEXT).root[1:], keeper.cluster.n)[0]
    keeper.do(User.store, b"garbage")
    processes.stop(servers.cluster, [server])
    shutil.rmtree(servers.cluster.blocks_directory(server))
    assert "only a client" in servers.text("rebuild", "--server", server, "--from-nothing", "--force", "--yes")
    require_running(servers.cluster, [server])
    assert total(keeper.collect_at_once(), "deleted") > 0
    monkeypatch.setattr(Cluster, "is_here", lambda *_: False)  # although it listens on loopback
    assert "0 with too few copies; 0 files lost" in keeper.text("rebuild", "--server", server)
    assert total(keeper.json("contents scrub", "--dry-run"), "lacking") == 0
    assert keeper.do(User.read, b"file") == TEXT
