"""A real cluster whose replicas start without their data."""

import secrets
import shutil

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health.codes import Code
from qunfs.admin.health.collect import collect
from qunfs.admin.health.problems import problems
from qunfs.admin.servers import stop_upkeep
from qunfs.cli.confirmation import NotConfirmed
from qunfs.client.driver.client import open_client
from qunfs.cluster import Cluster, config_updates
from qunfs.cluster.snapshots import parse_schedule
from qunfs.daemons import upkeep_run
from qunfs.maintenance.scan.namespace_loss import NamespaceLost
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from tests.support.clusters import ASYNC, up
from tests.support.snapshot_cluster import SnapshotCluster, remove_all
from tests.support.upkeep_cluster import AT_ONCE, User

pytestmark = pytest.mark.full


def is_lost(made: Cluster) -> bool:
    view = collect(cluster.load(made.directory), None, 60)
    return Code.NAMESPACE_LOST in [one.code for one in problems(view)]


def create(made: Cluster, name: str) -> None:
    async def run() -> None:
        async with open_client(made, None, REGISTRY) as core:
            service = MetadataService(core, made.n, secrets.randbits)
            await service.create(SUPERUSER, ROOT, name.encode(), createmode3.UNCHECKED, sattr3(mode=0o644))

    trio.run(run)


def remove(made: Cluster, name: str) -> None:
    async def run() -> None:
        async with open_client(made, None, REGISTRY) as core:
            await MetadataService(core, made.n, secrets.randbits).remove(SUPERUSER, ROOT, name.encode())

    trio.run(run)


async def blocks_held(user: User) -> int:
    return (await user.blocks.usage(0)).blocks


def test_nothing_is_collected_or_displaced_until_the_loss_is_accepted(tmp_path) -> None:
    made = cluster.create(tmp_path / "c", b=0, contents="replicated")
    site = SnapshotCluster(made)
    with up(made.directory, *ASYNC):
        site.do(User.write, b"thesis", b"text")
        good = site.take()
        site.do(remove_all)
        assert not is_lost(made)
        site.do(User.write, b"later", b"in no snapshot")
        held = site.do(blocks_held)
    shutil.rmtree(made.data_directory(0))
    with up(made.directory, *ASYNC):
        stop_upkeep(made)
        site.do(User.create, b"new")
        assert is_lost(made)
        site.text("contents gc", *AT_ONCE, code=1)
        site.text("snapshot take", code=1)
        with pytest.raises(NamespaceLost):
            site.text("resize", "-b", 1)
        made = config_updates.set_schedule(made.directory, parse_schedule(["1s:5m"]))
        site.text("reload")
        with pytest.raises(NotConfirmed):
            site.text("accept-loss")
        assert site.listed() == [good]
        assert site.do(blocks_held) == held
        site.text("snapshot restore", "latest", "/", "--yes")
        assert site.do(User.read, b"thesis") == b"text"
        assert upkeep_run.run_if_due(made, "client-1", "snapshot").trouble
        site.text("accept-loss", "--yes")
        assert not is_lost(made)
        assert site.collect_at_once()["servers"][0]["deleted"] > 0
        assert not upkeep_run.run_if_due(cluster.load(made.directory), "client-1", "snapshot").trouble
        assert len(site.listed()) == 2


def test_with_local_contents_a_dump_stays_and_each_loss_is_reported_until_the_disk_returns(tmp_path) -> None:
    made = cluster.create(tmp_path / "c", b=0)
    site = SnapshotCluster(made)
    dump = tmp_path / "names.dump"
    with up(made.directory, *ASYNC):
        create(made, "thesis")
        site.text("dump", dump)
    good = dump.read_bytes()
    made.data_directory(0).rename(tmp_path / "found")
    with up(made.directory, *ASYNC):
        create(made, "new")
        assert is_lost(made)
        site.text("dump", dump, code=1)
        site.text("fsck", "--repair", code=8)
    site.text("dump", dump, "--salvage", code=1)
    assert dump.read_bytes() == good
    site.text("dump", dump, "--salvage", "--data", tmp_path / "found")
    assert b'"thesis"' in dump.read_bytes()
    assert b'"new"' not in dump.read_bytes()
    made = config_updates.accept_loss(made.directory)
    shutil.rmtree(made.data_directory(0))
    with up(made.directory, *ASYNC):
        assert is_lost(made), "the order covers only the first loss"
    shutil.rmtree(made.data_directory(0))
    (tmp_path / "found").rename(made.data_directory(0))
    with up(made.directory, *ASYNC):
        assert not is_lost(made)


def test_a_dump_stays_although_the_servers_have_no_trace_of_their_data(tmp_path) -> None:
    made = cluster.create(tmp_path / "c", b=0)
    site = SnapshotCluster(made)
    dump = tmp_path / "names.dump"
    shutil.copytree(made.server_directory(0), tmp_path / "keys")
    with up(made.directory, *ASYNC):
        create(made, "draft")
        site.text("dump", dump)
        remove(made, "draft")
        create(made, "thesis")
        site.text("dump", dump)  # No file is left of the first dump, but the file system is the same.
    good = dump.read_bytes()
    assert b'"thesis"' in good
    shutil.rmtree(made.server_directory(0))
    (tmp_path / "keys").rename(made.server_directory(0))
    with up(made.directory, *ASYNC):
        create(made, "new")
        site.text("dump", dump, code=1)
        assert dump.read_bytes() == good
        site.text("dump", dump, "--yes")
    assert b'"new"' in dump.read_bytes()
