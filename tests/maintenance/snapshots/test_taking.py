"""The taker's mirror saves work, and never changes what a snapshot contains or how long it lasts."""

import io
import shutil
import sqlite3
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import structs
from msgspec.structs import astuple

from qunfs.client.driver.client import open_client
from qunfs.client.driver.registers import open_registers
from qunfs.cluster import Cluster
from qunfs.maintenance.dump.copy import ASIDE, NamespaceCopy
from qunfs.maintenance.dump.reading import MetadataWalk
from qunfs.maintenance.dump.taking import Dump, write_copy
from qunfs.maintenance.mirror.cache import cached_mirror, mirror_path
from qunfs.maintenance.mirror.incremental_copy import Copier
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import table, taking
from qunfs.maintenance.snapshots.catalog import Snapshot
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.snapshots.tree_diff import follow
from qunfs.maintenance.upkeep import job_clock, missing_blocks, scrubbing
from qunfs.nfs.types import sattr3
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT
from tests.support.clusters import temporary_replicas
from tests.support.dumps import quiet
from tests.support.intruder import DAY_S, UPKEEP, Servers
from tests.support.notices import post_fields
from tests.support.snapshot_cluster import destroy, picture, plant, remove_all

pytestmark = pytest.mark.full


FILES = 24
YEAR_NS = 365 * DAY_S * 10**9


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with temporary_replicas(0, "async", contents="replicated") as system:
        yield system.cluster


class MirroredTree(Servers):
    """A tree of many small leaves.  ``read`` and ``pinned`` are the objects and blocks of the last snapshot's work."""

    read: set[int]
    pinned: set[bytes]
    contents: list[bytes]

    async def snapshot(self, days: float) -> Snapshot:
        self.read = set()
        self.pinned = set()
        async with self.user() as user:
            return (await taking.SnapshotCreator(user.survey).take(days * DAY_S)).snapshot

    async def require_equal_to_live(self, snapshot: Snapshot) -> None:
        async with self.user() as user:
            assert await picture(self.catalog().open(snapshot), user.encrypted_store, 1) == await picture(
                self.core, user.encrypted_store, 1
            )

    def require_pins(self, snapshot: Snapshot) -> None:
        assert min(map(self.answerers[0].store._pins.until, self.contents)) >= snapshot.until_ns


@pytest.fixture
async def scene(running: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[MirroredTree]:
    read = Copier._read
    pin = SnapshotPinner.pin

    async def counting_read(copier, source, objects, *more):
        made.read.update(objects)
        return await read(copier, source, objects, *more)

    async def counting_pin(pinner, names, *more):
        made.pinned.update(names)
        return await pin(pinner, names, *more)

    monkeypatch.setattr(Copier, "_read", counting_read)
    monkeypatch.setattr(SnapshotPinner, "pin", counting_pin)
    monkeypatch.setattr(table, "_ROWS_MIN", 2)
    monkeypatch.setattr(table, "_CUT_BITS", 1)
    mirror_path(running).unlink(missing_ok=True)
    with closing(MirroredTree(running, tmp_path / "servers")) as made:
        made.read = set()
        async with open_client(running, UPKEEP, REGISTRY) as made.core:
            async with made.user() as user:
                await remove_all(user)
                made.contents = [(await user.write(b"%d" % one, b"text %d" % one)).root[1:] for one in range(FILES)]
            yield made


async def test_only_changes_are_read_and_pinned_and_the_table_is_the_same(scene: MirroredTree) -> None:
    await scene.snapshot(30)
    async with scene.user() as user:
        await user.write(b"7", b"new")
        await user.service.remove(SUPERUSER, ROOT, b"8")
    second = await scene.snapshot(2)
    assert len(scene.read) == 3
    assert len(scene.pinned.intersection(scene.contents)) < FILES * 0.75
    await scene.require_equal_to_live(second)
    async with scene.user() as user:
        await plant(user)
        for one in range(0, FILES, 2):
            await user.service.remove(SUPERUSER, ROOT, b"%d" % one)
    third = (await scene.snapshot(2)).head
    mirror_path(scene.cluster).unlink()
    fresh = (await scene.snapshot(2)).head
    assert astuple(third)[5:] == astuple(fresh)[5:]
    assert (third.moment, third.directories, third.files) == (True, 3, FILES // 2 + 5)


async def test_a_large_directory_is_patched(scene: MirroredTree, monkeypatch: pytest.MonkeyPatch) -> None:
    names = [b"%0255d" % number for number in range(220)]
    written = []
    write = Mirror._write

    async def counting_write(mirror, pages):
        written.extend(chunk for page in pages for chunk in page.chunks)
        await write(mirror, pages)

    async with scene.user() as user:
        file = await user.create(b"linked")
        for name in names:
            await user.service.link(SUPERUSER, file, ROOT, name)
        await scene.snapshot(30)
        await user.service.remove(SUPERUSER, ROOT, names[200])
        await user.service.rename(SUPERUSER, ROOT, b"7", ROOT, names[100])
    monkeypatch.setattr(Mirror, "_write", counting_write)
    patched = await scene.snapshot(2)
    assert len(written) < 10
    mirror_path(scene.cluster).unlink()
    assert structs.astuple(patched.head)[5:] == structs.astuple((await scene.snapshot(2)).head)[5:]


async def test_a_snapshot_that_outlasts_the_earlier_ones_pins_everything(scene: MirroredTree) -> None:
    await scene.snapshot(2)
    scene.require_pins(await scene.snapshot(30))
    assert not scene.read


async def test_an_unchanged_snapshot_that_is_kept_equally_long_pins_no_file(scene: MirroredTree) -> None:
    first = await scene.snapshot(7)
    scene.require_pins(second := await scene.snapshot(7))
    assert not scene.pinned.intersection(scene.contents)
    assert first.until_ns < second.until_ns <= time.time_ns() + 7 * DAY_S * 10**9


async def test_pins_from_a_wrong_date_are_not_relied_on(scene: MirroredTree, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(job_clock, "time", SimpleNamespace(**vars(time) | {"time_ns": lambda: time.time_ns() + YEAR_NS}))
        scene.wrong_ns[0] = YEAR_NS
        await scene.snapshot(2)
    scene.wrong_ns[0] = 0
    await scene.snapshot(30)
    scene.behind_ns[0] = -29 * DAY_S * 10**9
    assert all(map(scene.answerers[0].store.is_pinned, scene.contents))


async def test_a_scrub_restores_the_margin_that_the_next_snapshot_relies_on(scene: MirroredTree) -> None:
    await scene.snapshot(7)
    scene.answerers[0].store._pins.forget(scene.contents)
    await scene.scrub()
    scene.require_pins(await scene.snapshot(7))


@pytest.mark.parametrize("event", ["drop", "loss", "unlisted"])
async def test_earlier_pins_are_not_relied_on_after(
    scene: MirroredTree, event: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.snapshot(30)
    pins = scene.answerers[0].store._pins
    begin = SnapshotPinner.begin_checked

    async def begin_with_loss(pinner: SnapshotPinner, keep_s: float) -> None:
        await begin(pinner, keep_s)
        pinner.conditions[0] = pinner.conditions[0]._replace(losses=1)

    pins.forget(scene.contents)
    if event == "drop":
        pins.dropped += 1
    elif event == "loss":
        monkeypatch.setattr(SnapshotPinner, "begin_checked", begin_with_loss)
    else:
        pins._db.execute("DELETE FROM catalog")
    scene.require_pins(await scene.snapshot(2))


@pytest.mark.parametrize("found", ["nothing", "lost_files", "damaged_snapshots", "unpublished"])
async def test_nothing_is_reused_after_a_scrub_has_found_a_loss(scene: MirroredTree, found: str) -> None:
    await scene.snapshot(30)
    scene.pinned = set()
    async with scene.user() as user, open_registers(scene.cluster, client=UPKEEP) as registers:
        clean = {"blocks": 0, "short": 0, "lost_files": 0, "quick": False, "suspects": []}
        await post_fields(registers, scrubbing.REGISTER, UPKEEP, clean | {found: 1})
        await missing_blocks.write(registers, missing_blocks.LOSS if found == "unpublished" else "")
        await taking.SnapshotCreator(user.survey, registers).take(2 * DAY_S)
    assert scene.pinned.issuperset(scene.contents) == (found != "nothing")


async def test_each_snapshot_reports_the_files_with_lost_blocks(scene: MirroredTree) -> None:
    async with scene.user() as user:
        await destroy(user)
    assert [(await scene.snapshot(days)).head.unprotected_files for days in (30, 2)] == [FILES, FILES]


@pytest.mark.parametrize("damage", ["one name", "truncated", "garbage", "older", "a directory"])
async def test_a_damaged_mirror_only_costs_time(scene: MirroredTree, damage: str) -> None:
    await scene.snapshot(1)
    older = (path := mirror_path(scene.cluster)).read_bytes()
    async with scene.user() as user:
        await user.write(b"thesis", b"text")
    await scene.snapshot(2)
    assert path.stat().st_mode & 0o777 == 0o600
    good = path.read_bytes()
    contents = {"one name": good.replace(b"thesis", b"thesir"), "truncated": good[:9000], "older": older}
    path.write_bytes(contents.get(damage, b"garbage"))
    if damage == "a directory":
        path.unlink()
        path.mkdir()
    try:
        await scene.require_equal_to_live(await scene.snapshot(3))
    finally:
        shutil.rmtree(path, ignore_errors=True)
    assert len(scene.read) > FILES


async def test_a_mirror_that_is_in_use_is_left_alone(scene: MirroredTree) -> None:
    await scene.snapshot(1)
    with cached_mirror(scene.cluster, quiet):
        await scene.require_equal_to_live(await scene.snapshot(1))
    await scene.snapshot(1)
    assert not scene.read


@pytest.mark.parametrize("step", ["touch", "save"])
async def test_a_full_disk_under_the_mirror_gives_one_snapshot(scene: MirroredTree, step: str, monkeypatch) -> None:
    real = getattr(Mirror, step)

    def fail_once(*_: object) -> None:
        monkeypatch.setattr(Mirror, step, real)
        raise sqlite3.OperationalError("database or disk is full")

    monkeypatch.setattr(Mirror, step, fail_once)
    await scene.require_equal_to_live(taken := await scene.snapshot(1))
    assert (await scene.ids(), mirror_path(scene.cluster).stat().st_size) == ([taken.id], 0)


async def test_a_file_that_no_replica_can_list_is_reported(
    scene: MirroredTree, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with scene.user() as user:
        damaged = (await user.attributes(b"0")).fileid
    is_wanted = Mirror._is_wanted
    monkeypatch.setattr(Mirror, "_is_wanted", lambda mirror, obj: obj != damaged and is_wanted(mirror, obj))
    head = (await scene.snapshot(1)).head
    assert (head.left_out, head.files) == (1, FILES - 1)


async def dump(scene: MirroredTree) -> tuple[bytes, bool]:
    file = io.BytesIO()
    dumping = Dump(scene.core, scene.cluster.quorums, quiet, 0, scene.cluster.key_fingerprint)
    moment = (await dumping.write(file)).is_consistent
    return file.getvalue(), moment


async def test_a_dump_from_the_mirror_equals_one_from_a_walk(scene: MirroredTree) -> None:
    async with scene.user() as user:
        await plant(user)
    file = io.BytesIO()
    with NamespaceCopy(scene.cluster.n) as copy:
        await MetadataWalk(scene.core, copy, scene.cluster.n, quiet).from_root()
        await write_copy(copy, file, quiet, True, scene.cluster.key_fingerprint)
    walked = file.getvalue()
    mirrored, moment = await dump(scene)
    assert (mirrored.splitlines()[1:-1], moment) == (walked.splitlines()[1:-1], True)


async def test_without_holds_a_restless_tree_is_stored_whole_and_marked(scene: MirroredTree, monkeypatch) -> None:
    """A file moves on to a new directory before each reading, so the mirror never has its name."""
    async with scene.user() as user:
        file = (await user.attributes(b"0")).fileid
        where = ROOT
        copy = Mirror._copy

        async def move_and_copy(*arguments: object) -> int:
            nonlocal where
            new = (await user.service.mkdir(SUPERUSER, ROOT, b"after %x" % where, sattr3())).obj
            await user.service.rename(SUPERUSER, where, b"0", new, b"0")
            where = new
            return await copy(*arguments)

        async def no_hold(*_: object) -> bool:
            return False

        with monkeypatch.context() as patch:
            patch.setattr(Mirror, "_copy", move_and_copy)
            patch.setattr(Mirror, "_finish_in_pause", no_hold)
            patch.setattr(taking, "_MOMENT_S", 0)
            taken = await scene.snapshot(30)
            (data, moment) = await dump(scene)
    assert (taken.head.moment, moment, taken.head.files, taken.head.set_aside) == (False, False, FILES, 1)
    assert (await follow(scene.catalog().open(taken), [ASIDE, b"%016x" % file]))[-1] == file
    assert data.count(b"moved-during-snapshot") == 1
    await scene.require_equal_to_live(await scene.snapshot(2))
