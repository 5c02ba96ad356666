"""Volumes survive restores, dumps of snapshots and resizes."""

import secrets

import pytest
import trio

from qunfs.client.driver.client import open_client
from qunfs.daemons.snapshot_access import open_snapshot
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.tree_diff import follow, parse_path
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import RENAME_EXCHANGE, nfsstat3, sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import LocalError, OperationRefused
from tests.maintenance.snapshots.trees import add_link, below, restore, without_kept
from tests.support.resizing import resized_by_command
from tests.support.snapshot_cluster import SnapshotCluster, remove_all, running
from tests.support.upkeep_cluster import User, said_here

pytestmark = pytest.mark.full

EVERY_FORM = ("/", "/ --exact", "/t --overwrite", "/t/v --exact", "/t/v/d --exact", "/t/v/d/b", "/t/v/a --dry-run")


async def make_volume(user: User, path: str) -> int:
    obj = ROOT
    for name in parse_path(path):
        await user.service.mkdir(SUPERUSER, obj, name, sattr3(mode=0o755))
        obj = (await user.service.find(SUPERUSER, obj, name)).object
    assert (await user.service.make_volume(SUPERUSER, obj)).status is nfsstat3.NFS3_OK
    return obj


def plant_volume(site: SnapshotCluster) -> int:
    """Create the volume /t/v with the hard links a and d/b, take a snapshot, and return the volume's id."""

    async def fill(user: User) -> None:
        inner = (await user.service.mkdir(SUPERUSER, top, b"d", sattr3(mode=0o755))).obj
        linked = (await user.service.symlink(SUPERUSER, top, b"a", sattr3(), b"target")).obj
        await user.service.link(SUPERUSER, linked, inner, b"b")

    top = site.do(make_volume, "/t/v")
    site.do(fill)
    site.take()
    return top


async def volume_of(user: User, path: str) -> int:
    obj = (await follow(user.survey.core, parse_path(path)))[path.count("/")]
    return (await user.service.getattr(SUPERUSER, obj)).obj_attributes.extension.volume


async def rename(user: User, path: str, name: bytes, to: bytes, flags: int) -> None:
    where = (await follow(user.survey.core, parse_path(path)))[-1]
    assert (await user.service.rename(SUPERUSER, where, name, where, to, flags)).status is nfsstat3.NFS3_OK


def check_refused(site: SnapshotCluster, *forms: str) -> None:
    before = site.live()
    for words in forms:
        assert "--to PATH" in site.text("snapshot restore", "latest", *words.split(), code=1)
    assert site.live() == before


async def check_confined(site: SnapshotCluster) -> None:
    site.reread()
    async with open_client(site.cluster, "ann", REGISTRY) as core:
        service = MetadataService(core, site.cluster.n, secrets.randbits)
        assert (await service.lookup(SUPERUSER, service.root, b"a")).obj_attributes.nlink == 2
        with pytest.raises(OperationRefused):
            await service.getattr(SUPERUSER, ROOT)


def test_a_live_volume_keeps_its_id(small: SnapshotCluster) -> None:
    top = plant_volume(small)
    before = small.live()
    assert restore(small, "/ --exact")["kept"] is None
    for words in ("/", "/t --overwrite", "/t/v", "/t/v/d --exact", "/t/v --exact", "/t --exact", "/ --exact"):
        small.do(remove_all, top)
        small.do(lambda user: user.service.mkdir(SUPERUSER, top, b"d", sattr3(mode=0o755)))
        assert restore(small, words)["volumes"] == []
        assert small.do(volume_of, "/t/v/d/b") == top
    after = small.live()
    assert without_kept(after) == before
    for path in ("/", "/t"):
        assert restore(small, f"{path} --exact")["kept"] is None
    assert small.live() == after
    newer = small.do(make_volume, "/t/newer")
    done = restore(small, "/ --exact", code=4)
    assert list(done["reasons"]) == ["/t/newer"]
    assert [path.partition(".")[0] for path in (done["kept"], *done["also_kept"])] == ["/t/", "/t/v/"]
    assert small.do(volume_of, done["kept"] + "/newer") == newer
    assert without_kept(small.live()) == before
    small.text("fsck")


def test_a_removed_volume_becomes_a_new_one(small: SnapshotCluster) -> None:
    top = plant_volume(small)
    for words in ("/t/v", "/t/v/d/b", "/ --exact"):
        small.do(remove_all)
        assert "--volume /t/v" in small.text("snapshot restore", "latest", *words.split())
        assert small.do(volume_of, "/t/v/d/b") == small.do(make_volume, "/t/v") != top
    small.do(remove_all)
    small.do(make_volume, "/t/v/other")
    check_refused(small, "/t/v", "/t/v/a")
    assert list(restore(small, "/t/v --to /t/v", code=4)["reasons"]) == ["/t/v"]


def test_swapped_volumes_get_only_their_own_files(small: SnapshotCluster) -> None:
    small.do(make_volume, "/t/w")
    top = plant_volume(small)
    before = small.live()
    small.do(remove_all, top)
    small.do(rename, "/t", b"v", b"w", RENAME_EXCHANGE)
    check_refused(small, *EVERY_FORM, "/ --to /", "/t/v/a --to /t/v/b", "/t/v --to /t/v/old --exact")
    restore(small, "/t/v --to /t/w --exact")
    small.do(rename, "/t", b"v", b"w", RENAME_EXCHANGE)
    assert below(small.live(), "/t/v") == below(before, "/t/v")
    assert below(small.live(), "/t/w") == below(before, "/t/w")


def test_a_volume_below_a_renamed_directory_is_not_created_twice(small: SnapshotCluster) -> None:
    top = plant_volume(small)
    small.do(rename, "/", b"t", b"u", 0)
    check_refused(small, *EVERY_FORM)
    assert restore(small, "/ --to / --exact", code=4)["volumes"] == ["/t/v"]
    assert small.do(volume_of, "/t/v/a") not in (0, top)


def test_a_new_volume_gets_old_files_only_on_request(small: SnapshotCluster) -> None:
    plant_volume(small)
    small.do(remove_all)
    newer = small.do(make_volume, "/t/v")
    check_refused(small, *EVERY_FORM)
    restore(small, "/t/v --to /t/v --exact")
    assert small.do(volume_of, "/t/v/d/b") == newer
    restore(small, "/t --overwrite")


def test_a_directory_that_has_become_a_volume_gets_no_old_files(small: SnapshotCluster) -> None:
    small.planted()
    small.take()
    small.do(remove_all, small.do(User.attributes, b"d").fileid)
    small.do(make_volume, "/d")
    check_refused(small, "/", "/d --exact", "/d/large", "/d/large --exact")


def test_copies_join_the_volume_of_their_destination_and_links_end_at_its_border(small: SnapshotCluster) -> None:
    small.planted()
    small.do(add_link, b"f", b"f")
    plant_volume(small)
    other = small.do(make_volume, "/w/d")
    check_refused(small, "/ --to /w --overwrite")
    restore(small, "/d --to /w/d --overwrite")
    assert restore(small, "/ --to /w --overwrite")["unlinked"] == ["/w/f"]
    restore(small, "/t/v --to /w/d/v --exact")
    assert [small.do(volume_of, path) for path in ("/w/t/v/a", "/w/d/large", "/w/d/v/a")] == [0, other, other]
    after = small.live()
    assert below(after, "/w/d/large") == below(after, "/d/large")
    assert small.then(small.take()) == after
    small.text("fsck")


def test_a_client_is_confined_after_a_load_and_a_resize(small: SnapshotCluster, tmp_path) -> None:
    plant_volume(small)
    small.text("dump", tmp_path / "live")
    small.text("dump", tmp_path / "old", "--snapshot", "latest")
    assert (tmp_path / "live").read_text().splitlines()[1:-1] == (tmp_path / "old").read_text().splitlines()[1:-1]
    with running(0) as site, resized_by_command(site) as resize:
        said_here("load", tmp_path / "old", site.cluster.directory)
        site.text("client add", "ann", "--volume", "/t/v")
        trio.run(check_confined, site)
        for command, *words in (["snapshot take"], ["snapshot list"], ["snapshot restore", "latest", "/"]):
            with pytest.raises(LocalError, match="confined"):
                site.text(command, *words, "--client", "ann")
        with pytest.raises(LocalError, match="confined"):
            trio.run(open_snapshot(site.cluster, "ann", "latest", print).__aenter__)
        resize(0)
        trio.run(check_confined, site)
