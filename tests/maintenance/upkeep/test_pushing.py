import os
import shutil
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import QuClient
from qunfs.client.vfs.content_file import Header
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.journal import FORMAT
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import pushing
from qunfs.maintenance.upkeep.garbage_collection import collect
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, OperationRefused
from tests.support.content_files import bytes_in, plant
from tests.support.journal_samples import SEALED
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.long


DATA = os.urandom(3 * BLOCK_BYTES + 7)
FAR = 1 << 36
MTIME = 1_000_000_007


async def local(
    user: User, folder: Path, name: bytes, data: bytes, told: int, at: int = 0, header: Header | None = None
) -> None:
    """A file as a mount leaves it, of which the replicas were told a size."""
    obj = await user.create(name)
    with closing(ContentStore(folder)) as store:
        plant(store, obj, data, header, at)
        if told:
            await user.service.setattr(SUPERUSER, obj, sattr3(size=told, mtime=MTIME, wrote=True, store=store.identity))


def copies_in(folder: Path) -> list[bytes]:
    return [bytes_in(path) for path in folder.glob("data/*/*")]


def test_files_move_as_a_mount_would_show_them(house: UpkeepCluster, tmp_path: Path) -> None:
    async def before(user: User) -> None:
        await local(user, tmp_path, b"plain", DATA, len(DATA))
        await local(user, tmp_path, b"sparse", b"end", FAR + 3, at=FAR)
        await local(user, tmp_path, b"untold", b"new", 0)
        await local(user, tmp_path, b"longer", b"appended", 3)
        await local(user, tmp_path, b"marked", b"ab", 5, header=Header(is_dirty=True))
        await local(user, tmp_path, b"cut", b"keep this", 4, header=Header(size=4))
        await local(user, tmp_path, b"short", b"rest", 9)
        await local(user, tmp_path, b"missing", b"gone", 4)
        with closing(ContentStore(tmp_path)) as store:
            store.detach((await user.attributes(b"missing")).fileid)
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
    assert (done["files"], done["elsewhere"], list(done["left"])) == (6, 1, ["/missing", "/short"])
    assert copies_in(tmp_path) == [b"rest"]
    house.do(after)


async def many(user: User, folder: Path, count: int) -> dict[bytes, bytes]:
    files = {b"%d" % number: os.urandom(100 + number) for number in range(count)}
    for name, data in files.items():
        await local(user, folder, name, data, len(data))
    return files


async def replicated(user: User) -> dict[bytes, bytes]:
    names = [name for name in await user.names() if (await user.attributes(name)).store == REPLICATED]
    return {name: await user.read(name) for name in names}


async def push(user: User, folder: Path) -> pushing.PushResult:
    with BlockInventory(user.survey.core.cluster.n) as inventory:
        return await pushing.push(
            replace(user.survey, inventory=inventory), user.service, user.encrypted_store, folder, False
        )


def test_small_files_share_round_trips(house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    put = BlockClient.put
    puts = []
    operations = []

    async def counted_put(blocks: BlockClient, sealed: dict[bytes, bytes]) -> None:
        puts.append(len(sealed))
        await put(blocks, sealed)

    async def observed(user: User) -> None:
        user.survey.core.observers.append(operations.append)
        await push(user, tmp_path)

    files = house.do(many, tmp_path, 64)
    monkeypatch.setattr(BlockClient, "put", counted_put)
    house.do(observed)
    assert puts == [64]
    assert len(operations) <= 64 // 8 + 5
    assert (copies_in(tmp_path), house.do(replicated)) == ([], files)


def test_memory_is_bounded_although_files_are_longer_than_told(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put = BlockClient.put
    sizes = []

    async def measured_put(blocks: BlockClient, sealed: dict[bytes, bytes]) -> None:
        sizes.append(sum(map(len, sealed.values())))
        await put(blocks, sealed)

    async def before(user: User) -> None:
        for name, data in files.items():
            await local(user, tmp_path, name, data, 1)

    files = {b"%d" % number: os.urandom(BLOCK_BYTES // 2) for number in range(8)} | {b"large": DATA}
    house.do(before)
    monkeypatch.setattr(pushing, "STEP_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(BlockClient, "put", measured_put)
    house.do(push, tmp_path)
    assert max(sizes) < 2 * BLOCK_BYTES
    assert house.do(replicated) == files


@pytest.mark.parametrize(
    "step", [(BlockClient, "put"), (QuClient, "update"), (ContentStore, "detach")], ids=lambda step: step[1]
)
def test_a_push_that_is_broken_off_can_be_repeated(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: tuple[type, str]
) -> None:
    """Each attempt gets one step further than the one before, while other batches are at any stage."""
    original = getattr(*step)
    left = 0

    def die_when_due(*arguments: object) -> object:
        nonlocal left
        left -= 1
        if left < 0:
            raise LocalError("broken off")
        return original(*arguments)

    files = house.do(many, tmp_path, 16)
    monkeypatch.setattr(pushing, "_FILES_PER_BATCH", 2)
    monkeypatch.setattr(pushing, "_BATCHES_AT_ONCE", 2)
    for left in range(3):  # noqa: B007 - die_when_due reads it
        with monkeypatch.context() as patch:
            patch.setattr(*step, die_when_due)
            assert "broken off" in house.text("contents push", "--contents", tmp_path, code=1)
        assert {*copies_in(tmp_path), *house.do(replicated).values()} == set(files.values())
    house.text("contents push", "--contents", tmp_path)
    assert (copies_in(tmp_path), house.do(replicated)) == ([], files)


@pytest.mark.parametrize("refuses_groups", [False, True])
def test_a_file_that_changes_meanwhile_holds_up_no_other(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refuses_groups: bool
) -> None:
    put = BlockClient.put
    update = QuClient.update

    async def refusing(core: QuClient, call: Call) -> bytes:
        if call.members:
            raise OperationRefused("for the sake of one member")
        return await update(core, call)

    async def race(user: User) -> None:
        files = await many(user, tmp_path, 6)
        ids = {name: (await user.attributes(name)).fileid for name in files}
        removed, changed, emptied, *others = sorted(files, key=ids.get)  # The first holds the group's answer.

        async def change_and_put(*arguments: object) -> None:
            await user.service.remove(SUPERUSER, user.service.root, removed)
            await user.service.setattr(SUPERUSER, ids[changed], sattr3(mode=0o600))
            await user.service.commit(SUPERUSER, ids[emptied], sattr3(size=0), None, b"", time.time_ns())
            await put(*arguments)

        with monkeypatch.context() as patch:
            patch.setattr(BlockClient, "put", change_and_put)
            patch.setattr(QuClient, "update", refusing if refuses_groups else update)
            done = await push(user, tmp_path)
        assert (done.files, len(done.left)) == (3, 3)
        assert set(copies_in(tmp_path)) == {files[removed], files[changed], files[emptied]}
        assert (await push(user, tmp_path)).files == 1
        assert await replicated(user) == {name: files[name] for name in (changed, *others)} | {emptied: b""}

    house.do(race)


def test_a_long_push_outlasts_collections(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hold = pushing._AnchorFile.hold
    anchored = []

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
        file = await user.attributes(b"file")
        version = await user.store(DATA)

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
            store.cuts.note(0, is_running=False)
        shutil.copytree(tmp_path / "live", tmp_path / "copy")
        new = sattr3(size=3, wrote=True, store=store.identity)
        await user.service.setattr(SUPERUSER, (await user.attributes(b"file")).fileid, new, version=1 << 22)

    house.do(before)
    done = house.json("contents push", "--contents", tmp_path / "copy", code=4)
    assert (done["files"], list(done["left"])) == (0, ["/file"])


@pytest.mark.full
def test_only_a_real_push_converts_an_old_file(house: UpkeepCluster, tmp_path: Path) -> None:
    house.do(local, tmp_path, b"file", b"old", 3)
    (path,) = tmp_path.glob("data/*/*")
    old = path.rename(path.with_suffix(""))
    old.write_bytes(b"old")
    house.text("contents push", "--contents", tmp_path, "--dry-run", code=1)
    assert old.exists()
    assert house.json("contents push", "--contents", tmp_path)["files"] == 1
    assert house.do(User.read, b"file") == b"old"


def test_folders_that_are_not_ready_are_refused(shared: UpkeepCluster, tmp_path: Path) -> None:
    assert "is not a contents folder" in shared.text("contents push", "--contents", tmp_path, code=1)
    with closing(ContentStore(tmp_path)):
        assert "is in use" in shared.text("contents push", "--contents", tmp_path, code=1)
    (tmp_path / "journal").write_bytes(SEALED)
    assert "mount once" in shared.text("contents push", "--contents", tmp_path, code=1)
    (tmp_path / "journal").write_bytes(FORMAT + SEALED[len(FORMAT) :])
    assert "has not sent" in shared.text("contents push", "--contents", tmp_path, code=1)
