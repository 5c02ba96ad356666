import os
import shutil
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore, mark, mark_cut, unmark
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import pushing
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.protocol.model.errors import LocalError
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.long


DATA = os.urandom(3 * BLOCK_BYTES + 7)
FAR = 1 << 36
MTIME = 1_000_000_007


async def local(
    user: User, folder: Path, name: bytes, data: bytes, told: int, at: int = 0, flag: Callable[[int], None] = unmark
) -> None:
    """A file as a mount leaves it, of which the replicas were told a size."""
    obj = await user.create(name)
    with closing(ContentStore(folder)) as store:
        fd = store.create(obj)
        os.pwrite(fd, data, at)
        flag(fd)
        os.close(fd)
        if told:
            await user.service.setattr(SUPERUSER, obj, sattr3(size=told, mtime=MTIME, wrote=True, store=store.identity))


def copies_in(folder: Path) -> list[bytes]:
    return [path.read_bytes() for path in folder.glob("data/*/*")]


def test_files_move_as_a_mount_would_show_them(house: UpkeepCluster, tmp_path: Path) -> None:
    async def before(user: User) -> None:
        await local(user, tmp_path, b"plain", DATA, len(DATA))
        await local(user, tmp_path, b"sparse", b"end", FAR + 3, at=FAR)
        await local(user, tmp_path, b"untold", b"new", 0)
        await local(user, tmp_path, b"longer", b"appended", 3)
        await local(user, tmp_path, b"marked", b"ab", 5, flag=mark)
        await local(user, tmp_path, b"cut", b"keep this", 4, flag=mark_cut)
        await local(user, tmp_path, b"short", b"rest", 9)
        await local(user, tmp_path / "other", b"foreign", b"x", 1)

    async def after(user: User) -> None:
        expected = {b"plain": DATA, b"untold": b"new", b"longer": b"appended", b"marked": b"ab", b"cut": b"keep"}
        assert {name: await user.read(name) for name in expected} == expected
        assert await user.read(b"sparse", FAR - 2) == b"\0\0end"
        assert (await user.attributes(b"plain")).mtime == MTIME

    house.do(before)
    planned = house.json("contents push", "--contents", tmp_path, "--dry-run", code=4)
    done = house.json("contents push", "--contents", tmp_path, code=4)
    assert done == {**planned, "dry_run": False}
    assert (done["files"], done["elsewhere"], list(done["left"])) == (6, 1, ["/short"])
    assert copies_in(tmp_path) == [b"rest"]
    house.do(after)


@pytest.mark.parametrize("step", [(pushing.FileDraft, "store"), (MetadataService, "push"), (ContentStore, "detach")])
def test_a_push_that_is_broken_off_can_be_repeated(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: tuple[type, str]
) -> None:
    def die(*_: object, **__: object) -> None:
        raise LocalError("broken off")

    house.do(local, tmp_path, b"file", DATA, len(DATA))
    with monkeypatch.context() as patch:
        patch.setattr(*step, die)
        assert "broken off" in house.text("contents push", "--contents", tmp_path, code=1)
    assert copies_in(tmp_path) == [DATA]
    house.text("contents push", "--contents", tmp_path)
    assert (copies_in(tmp_path), house.do(User.read, b"file")) == ([], DATA)


def test_a_long_push_outlasts_collections(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hold, anchored = pushing._AnchorFile.hold, []

    async def hold_and_collect(*arguments: object) -> None:
        await hold(*arguments)
        anchored.append((await trio.to_thread.run_sync(house.do, lambda user: collect(user.survey, 0))).files)

    monkeypatch.setattr(pushing, "STEP_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(pushing, "ANCHOR_AFTER_NS", 0)
    monkeypatch.setattr(pushing._AnchorFile, "hold", hold_and_collect)
    house.do(local, tmp_path, b"file", DATA, len(DATA))
    house.text("contents push", "--contents", tmp_path)
    assert anchored == [1, 1, 1]
    assert (house.do(User.names), house.do(User.read, b"file")) == ([b"file"], DATA)


def test_a_push_that_ends_during_a_survey_keeps_its_blocks(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file is read while it is still local, and the anchor when it is gone."""
    find = ReferenceScan.find_files

    async def race(user: User) -> None:
        await local(user, tmp_path, b"file", DATA, len(DATA))
        file, version = await user.attributes(b"file"), await user.store(DATA)

        async def find_and_push(*arguments: object) -> None:
            await find(*arguments)
            await user.service.push(SUPERUSER, file.fileid, file.ctime, version.root, time.time_ns())

        monkeypatch.setattr(ReferenceScan, "find_files", find_and_push)
        await collect(user.survey, 0)

    house.do(race)
    assert house.do(User.read, b"file") == DATA


@pytest.mark.full
def test_outdated_contents_are_not_pushed(house: UpkeepCluster, tmp_path: Path) -> None:
    async def before(user: User) -> None:
        await local(user, tmp_path / "live", b"file", b"old", 3)
        with closing(ContentStore(tmp_path / "live")) as store:
            store.cuts.note(None, 0)
        shutil.copytree(tmp_path / "live", tmp_path / "copy")
        new = sattr3(size=3, wrote=True, store=store.identity)
        await user.service.setattr(SUPERUSER, (await user.attributes(b"file")).fileid, new, version=1 << 22)

    house.do(before)
    done = house.json("contents push", "--contents", tmp_path / "copy", code=4)
    assert (done["files"], list(done["left"])) == (0, ["/file"])


def test_folders_that_are_not_ready_are_refused(shared: UpkeepCluster, tmp_path: Path) -> None:
    assert "is not a contents folder" in shared.text("contents push", "--contents", tmp_path, code=1)
    with closing(ContentStore(tmp_path)):
        assert "is in use" in shared.text("contents push", "--contents", tmp_path, code=1)
    shutil.copy(Path(__file__).parents[2] / "support" / "journal-040ff6c-sealed", tmp_path / "journal")
    assert "has not sent" in shared.text("contents push", "--contents", tmp_path, code=1)
