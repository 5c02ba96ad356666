"""``snapshot restore --exact`` makes a path what it was, and keeps what it replaces."""

import itertools
import os
import time

import pytest

from qunfs.client.driver.client import QuClient
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import chains
from qunfs.maintenance.snapshots.exact_restore import ExactRestore
from qunfs.nfs.calls import changes_of
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.objects.locks import LOCK
from tests.maintenance.snapshots.trees import add_link, below, ransom, restore, without_kept
from tests.support.snapshot_cluster import SnapshotCluster, destroy, remove_all
from tests.support.upkeep_cluster import User

pytestmark = pytest.mark.full


def exact(site: SnapshotCluster, path: str, *more: str) -> dict:
    return site.json("snapshot restore", "latest", path, "--exact", *more)


def test_a_directory_is_swapped_once_and_the_replaced_one_is_kept(small: SnapshotCluster) -> None:
    before = small.planted()
    _ = small.take()
    small.do(ransom)
    small.do(add_link, b"note", b"newer")
    damaged = small.live()
    assert exact(small, "/d", "--dry-run")["plan"] == {
        "replace": ["/d/", "/d/large", r"/d/\udcff\n/link"],
        "remove": ["/d/newer"],
        "restore": ["/d/soft"],
    }
    assert small.live() == damaged
    kept = exact(small, "/d")["kept"]
    after = small.live()
    assert without_kept(after) == before | {"/note": after["/note"]}
    assert below(after, kept) == below(damaged, "/d")
    assert (exact(small, "/d")["kept"], small.live()) == (None, after)
    small.text("fsck")


def test_the_roots_entries_are_kept_where_only_its_owner_can_look(small: SnapshotCluster) -> None:
    before = small.planted()
    _ = small.take()
    small.do(ransom)
    small.do(lambda user: user.service.setxattr(SUPERUSER, ROOT, b"user.newer", b""))
    damaged = small.live()
    kept = exact(small, "/")["kept"]
    after = small.live()
    assert without_kept(after) == before
    assert below(after, kept) | {"": None} == below(damaged, "") | {"": None}
    assert after[kept][2:4] == (0o700, before[""][3])
    assert (exact(small, "/")["kept"], small.live()) == (None, after)
    small.text("fsck")


def test_an_intruder_keeps_nothing_by_owning_the_root_or_imitating_kept_names(small: SnapshotCluster) -> None:
    async def intrude(user: User) -> None:
        await user.write(b".replaced-file", b"backdoor")
        await user.service.mkdir(SUPERUSER, ROOT, b".replaced-open", sattr3(mode=0o755))
        await user.service.mkdir(SUPERUSER, ROOT, b".replaced-own", sattr3(mode=0o700, uid=666))
        await user.service.setattr(SUPERUSER, ROOT, sattr3(uid=666))

    small.take()
    small.do(intrude)
    kept = exact(small, "/")["kept"]
    assert list(small.do(User.names)) == [kept[1:].encode()]
    assert small.live()[kept][2:4] == (0o700, 0)


def test_a_relative_path_in_a_removed_directory_is_refused(small: SnapshotCluster, tmp_path, monkeypatch) -> None:
    small.take()
    (gone := tmp_path / "gone").mkdir()
    monkeypatch.chdir(gone)
    gone.rmdir()
    assert "beginning with /" in small.text("snapshot restore", "latest", "d", "--exact", code=1)


@pytest.mark.parametrize("name", [b"d", b"f" * 255], ids=["directory", "file"])
def test_whatever_has_the_name_now_is_replaced(small: SnapshotCluster, name: bytes) -> None:
    small.do(User.write, b"f" * 255, b"old")
    before = small.planted()
    _ = small.take()
    path = f"/{name.decode()}"
    for make in (
        remove_all,
        lambda user: user.write(name, b"new"),
        lambda user: user.service.mkdir(SUPERUSER, ROOT, name, sattr3()),
        lambda user: user.service.symlink(SUPERUSER, ROOT, name, sattr3(), b"/"),
    ):
        small.do(remove_all)
        small.do(make)
        there = small.live()
        kept = exact(small, path)["kept"]
        after = small.live()
        assert below(after, path) == below(before, path)
        assert (below(after, kept) if kept else {}) == below(there, path)


def test_hard_links_out_of_the_tree_hold_unless_the_file_has_changed(small: SnapshotCluster) -> None:
    small.planted()
    for name in (b"same", b"changed"):
        small.do(add_link, name, name)
    small.take()
    small.do(User.write, b"changed", b"newer")
    assert exact(small, "/d")["unlinked"] == ["/d/changed"]
    after = small.live()
    assert "/same" in after["/d/same"][-1]
    assert (after["/changed"][0], after["/d/changed"][0]) == (b"newer", b"")


def test_refusals_change_nothing(small: SnapshotCluster) -> None:
    small.do(User.write, b"f", b"lost")
    assert small.do(destroy)
    small.take(code=4)
    small.do(User.write, b"f", b"good")
    before = small.live()
    words = ("snapshot restore", "latest", "--exact")
    assert list(small.json(*words, "/f", code=4)["reasons"]) == ["/f"]
    assert "needs a new path" in small.text(*words, "/f", "--to", "/", code=1)
    assert "has no /g" in small.text(*words, "/g", code=1)
    assert "only one" in small.text(*words, "/", "--overwrite", code=2)
    assert small.live() == before


def test_files_whose_contents_the_snapshot_lacks_stay_and_the_rest_is_restored(small: SnapshotCluster) -> None:
    async def store_unusable(user: User) -> None:
        await user.service.create(SUPERUSER, ROOT, b"local", createmode3.GUARDED, sattr3(size=1, store=b"x" * 16))
        for name, depth in ((b"leaf", 0), (b"node", 6), (b"stack", 0x81)):
            obj = await user.create(name)
            root = bytes([depth]) + os.urandom(32)
            await user.service.commit(SUPERUSER, obj, sattr3(size=(1 << 63) - 1), None, root, time.time_ns())

    small.do(store_unusable)
    small.do(User.write, b"z", b"good")
    small.take(code=4)
    local = small.do(User.attributes, b"local").fileid
    for name in (b"node", b"z"):
        small.do(User.write, name, b"newer")
    for words in ("/ --exact --dry-run", "/ --exact"):
        assert {"/local", "/node"} <= set(restore(small, words, code=4)["reasons"])
    assert [small.do(User.read, name) for name in (b"node", b"z")] == [b"newer", b"good"]
    assert small.do(User.attributes, b"local").fileid == local


@pytest.mark.parametrize("path", ["/", "/f", "/d"])
def test_a_file_that_has_lost_bytes_moves_aside_with_its_mark(small: SnapshotCluster, path: str) -> None:
    async def mark(user: User) -> int:
        await user.service.note(SUPERUSER, obj := await user.create(b"f"), loss=nfsstat3.NFS3ERR_NOSPC, author=7)
        await user.service.setattr(SUPERUSER, (await user.attributes(b"d")).fileid, sattr3(mode=0))
        if path == "/f":
            await user.service.setattr(SUPERUSER, obj, sattr3(mode=0))
        return obj

    small.do(lambda user: user.service.mkdir(SUPERUSER, ROOT, b"d", sattr3(mode=0o755)))
    small.do(add_link, b"f", b"link")
    before = small.live()
    _ = small.take()
    obj = small.do(mark)
    assert exact(small, path)["kept"]
    assert below(without_kept(small.live()), path.rstrip("/")) == below(before, path.rstrip("/"))
    assert small.do(lambda user: user.service.getattr(SUPERUSER, obj)).obj_attributes.rdev[0] == 7 << 8 | 28


def test_extended_attributes_that_traded_sizes_are_restored(small: SnapshotCluster) -> None:
    async def fill(user: User, short: bytes, long: bytes) -> None:
        await user.service.setxattr(SUPERUSER, ROOT, short, b"")
        await user.service.setxattr(SUPERUSER, ROOT, long, bytes(60_000))

    small.do(fill, b"user.b", b"user.a")
    before = small.live()
    _ = small.take()
    small.do(fill, b"user.a", b"user.b")
    exact(small, "/")
    assert small.live() == before
    for name in (b"user.a", b"user.b"):
        small.do(lambda user, name=name: user.service.removexattr(SUPERUSER, ROOT, name))


@pytest.mark.parametrize("how", ["--exact", "--overwrite"])
def test_refused_objects_are_reported_and_the_rest_is_restored(small: SnapshotCluster, monkeypatch, how: str) -> None:
    def invalid(new: sattr3) -> tuple:
        return changes_of(new._replace(uid=-1) if new.uid == 5 else new)

    before = small.planted()
    _ = small.take()
    small.do(remove_all)
    small.do(User.write, b"newer", b"")
    monkeypatch.setattr(chains, "changes_of", invalid)
    assert set(restore(small, f"/ {how}", code=4)["reasons"]) == {"/d", "/d/soft"}
    after = without_kept(small.live())
    assert set(after) - {"/newer"} == set(before) - {"/d/soft"}
    assert after["/d/large"] == before["/d/large"]


def test_a_failed_swap_leaves_only_a_draft_which_nobody_may_add_to(small: SnapshotCluster, monkeypatch) -> None:
    async def moved_away(self, place, real=ExactRestore._name_to_keep):
        await self._service.rename(SUPERUSER, ROOT, b"d", ROOT, b"moved")
        return await real(self, place)

    small.planted()
    small.take()
    small.do(ransom)
    monkeypatch.setattr(ExactRestore, "_name_to_keep", moved_away)
    assert "run this again" in small.text("snapshot restore", "latest", "/d", "--exact", code=1)
    (draft,) = set(small.do(User.names)) - {b"moved", b"note"}
    where = small.do(User.attributes, draft).fileid
    small.do(lambda user: user.service.mkdir(SUPERUSER, where, b"added", sattr3()))
    assert "move it away" in small.text("snapshot restore", "latest", "/d", "--exact", code=1)


@pytest.mark.long(cases=["every-update"])
@pytest.mark.parametrize(
    "steps", [[(MetadataService, "rename"), (chains, "_send")], [(QuClient, "update")]], ids=["renames", "every-update"]
)
def test_an_interrupted_restore_loses_nothing_and_can_be_repeated(
    small: SnapshotCluster, monkeypatch, steps: list
) -> None:
    async def fill(user: User, name: bytes) -> None:
        await remove_all(user)
        top = (await user.service.mkdir(SUPERUSER, ROOT, b"d", sattr3(mode=0o755))).obj
        await user.write(name, name)
        await add_link(user, name, b"link")
        await user.service.rename(SUPERUSER, ROOT, name, top, name)

    def killable(real):
        async def until_killed(*arguments):
            nonlocal left
            # The lock is returned, or each rerun would have to wait for it to expire.
            if not getattr(arguments[-1], "method", "").startswith(LOCK) and (left := left - 1) < 0:
                raise OSError(5, "killed")
            return await real(*arguments)

        return until_killed

    small.do(fill, b"old")
    before = small.live()
    _ = small.take()
    for path in ("/d", "/"):
        for allowed in itertools.count():
            small.do(fill, b"new")
            newer = below(small.live(), "/d")
            left = allowed
            with monkeypatch.context() as patch:
                for step in steps:
                    patch.setattr(*step, killable(getattr(*step)))
                try:
                    exact(small, path)
                except AssertionError:
                    assert left < 0
            assert below(small.live(), "/d") in [newer, below(before, "/d"), *[{}] * (path == "/")]
            exact(small, path)
            after = small.live()
            assert without_kept(after) == before
            assert newer in [below(after, top) for top in after]
            if path == "/d":
                assert [top for top in after if below(after, top) == below(before, "/d")] == ["/d"]
            if left >= 0:
                break
        assert allowed >= 4
