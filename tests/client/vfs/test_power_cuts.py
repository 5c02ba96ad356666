"""Local contents after a power cut, which is played here.  tests/fuse_client/test_power_cuts.py has a real disk."""

import errno
import json
import os
import shutil
import threading
import time
import uuid
from functools import partial
from pathlib import Path

import pytest
import trio

from qunfs.client.vfs import layer, power_cuts, sync_tracker
from qunfs.client.vfs.content_file import START
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.power_cuts import NAME, PowerCuts
from qunfs.nfs.types import RENAME_EXCHANGE, sattr3
from qunfs.objects.ids import ROOT
from tests.support.content_files import content_file, cut_to, header_in
from tests.support.file_layers import ALICE, SUPERUSER, SimulatedMount
from tests.support.programs import until
from tests.support.served_namespace import new_core
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


OLD = b"0123456789"


class RebootableHost:
    """Mounts that follow each other on one folder.  The replicas are elsewhere."""

    def __init__(self, folder, monkeypatch):
        self.folder = folder
        self._monkeypatch = monkeypatch
        self._core = new_core()
        self._number = 1
        self.store = None
        self.synced = []
        self.failures = []
        monkeypatch.setattr(os, "fsync", self._fsync)
        self.mount()

    def _fsync(self, fd):
        if self.failures:
            raise self.failures.pop()
        self.synced.append(Path(os.readlink(f"/proc/self/fd/{fd}")))

    def mount(self):
        """The last one is killed."""
        if self.store is not None:
            self.end()
        self._number += 1
        self.store = ContentStore(self.folder)
        self.store.cuts.note(self.store.cuts.mark)
        self.m = SimulatedMount(self._core.other_client(self._number), self.store, None, has_kernel=False)
        self.m.files.now_ns = time.time_ns
        self.synced.clear()

    def end(self):
        for file in self.m.files.all():
            file.local.close()
        self.store.close()
        self.store = None

    def cut(self):
        boot = str(uuid.uuid4())
        self._monkeypatch.setattr(power_cuts, "boot_id", lambda: boot)
        self.mount()

    def path(self, obj):
        return content_file(self.folder, obj).resolve()

    def snapshot(self, obj):
        """What puts contents back as they are now."""
        path = self.path(obj)
        kept = shutil.copy2(path, self.folder / "kept")
        return lambda: (self.path(obj).unlink(), os.rename(kept, path))

    async def file(self, data=OLD, name=b"f", synced=True):
        obj = await self.m.create(name)
        handle = await self.m.open(obj)
        await self.m.write(handle, 0, data)
        if synced:
            await self.m.io.fsync(handle)
        await self.m.io.release(handle)
        return obj

    async def committed(self, obj):
        return (await self.m.service.getattr(SUPERUSER, obj)).obj_attributes

    async def truncate(self, obj, size):
        handle = await self.m.open(obj)
        await self.m.io.truncate(handle.file, sattr3(size=size), ALICE)
        await self.m.io.release(handle)

    async def rename(self, name, to, flags=0, to_hint=None):
        hook = partial(self.m.io.before_naming, SUPERUSER)
        hint = (await self.m.service.lookup(SUPERUSER, ROOT, name)).object
        return await self.m.service.rename(SUPERUSER, ROOT, name, ROOT, to, flags, hint, to_hint, before_naming=hook)


@pytest.fixture
def machine(tmp_path, monkeypatch):
    made = RebootableHost(tmp_path / "contents", monkeypatch)
    yield made
    made.end()


def damaged():
    return pytest.raises(StatusError, match="NFS3ERR_IO")


# --- short contents ---------------------------------------------------------------------------------------------------


async def test_an_unsynced_end_is_lost_and_nothing_else(machine, caplog):
    obj = await machine.file()
    go_back = machine.snapshot(obj)
    await machine.m.put(obj, b"more", 10)
    await machine.m.service.setattr(ALICE, obj, sattr3(mode=0o4755, mtime=5))
    go_back()
    machine.cut()
    machine.mount()  # the cut is remembered
    assert machine.m.files.seen_here(await machine.committed(obj)).size == 10
    assert await machine.m.get(obj) == OLD
    after = await machine.committed(obj)
    assert (after.size, after.mode, after.mtime) == (10, 0o4755, 5)
    assert "has lost its last 4 bytes" in caplog.text


@pytest.mark.parametrize("is_missing", [False, True])
async def test_stat_shows_the_outcome_while_a_shortened_file_is_committed(machine, is_missing):
    obj = await machine.file(synced=False)
    cut_to(machine.path(obj), 4)
    if is_missing:
        machine.path(obj).unlink()
    machine.cut()
    before = await machine.committed(obj)
    shown = []

    async def stat():
        shown.append(machine.m.files.seen_here(before))

    machine.m.core.before_update.append(stat)
    data = await machine.m.get(obj)
    assert [(each.size, each.mtime) for each in shown] == [(len(data), before.mtime)]


@pytest.mark.parametrize("is_reported", [False, True])
@pytest.mark.parametrize("saved", [0, 3, 8])
async def test_zeros_in_the_place_of_an_append_are_cut_off(machine, saved, is_reported):
    old = OLD + bytes(2)
    new = b"one\0two\0"
    obj = await machine.file(old, synced=False)
    await machine.store.syncing.checkpoint()
    await machine.m.put(obj, new[:3], len(old))
    handle = await machine.m.open(obj)
    await machine.m.write(handle, len(old) + 3, new[3:])
    if not os.listxattr(machine.path(obj)):
        pytest.skip("this disk has no extended attributes")
    if is_reported:
        await machine.m.io.release(handle)
    with machine.path(obj).open("r+b") as contents:
        os.pwrite(contents.fileno(), bytes(len(new) - saved), START + len(old) + saved)
    machine.cut()
    assert await machine.m.get(obj) == old + new[:saved]
    assert (await machine.committed(obj)).size == len(old) + saved


async def test_a_file_that_never_reached_the_disk_is_empty(machine):
    obj = await machine.file(synced=False)
    machine.path(obj).unlink()
    machine.cut()
    await machine.rename(b"f", b"g")
    await machine.m.put(obj, b"new", 10, os.O_WRONLY | os.O_APPEND)
    assert await machine.m.get(obj) == b"new"


async def test_a_removal_that_the_replicas_have_lost_leaves_no_empty_file(machine):
    obj = await machine.file()
    machine.store.discard(obj)
    machine.cut()
    machine.mount()
    assert machine.m.files.seen_here(await machine.committed(obj)).size == len(OLD)
    with damaged():
        await machine.m.get(obj)


async def test_zeros_that_were_written_over_an_append_stay(machine):
    obj = await machine.file()
    await machine.m.put(obj, b"more", 10)
    await machine.m.put(obj, bytes(4), 10)
    await machine.store.syncing.sync_all()
    machine.cut()
    assert await machine.m.get(obj) == OLD + bytes(4)


async def test_a_cut_costs_later_files_no_look_at_the_disk(machine, monkeypatch):
    machine.cut()
    await machine.m.io.recovery.run()
    committed = await machine.committed(await machine.file())
    monkeypatch.setattr(machine.store, "open", lambda _: pytest.fail("it is opened"))
    assert machine.m.files.seen_here(committed) == committed


async def test_the_times_and_modes_of_the_folder_do_not_change_what_a_cut_explains(machine):
    obj = await machine.file()
    go_back = machine.snapshot(obj)
    await machine.m.put(obj, b"more", 10)
    go_back()
    for path in machine.folder.glob("**"):
        os.utime(path, (1, 1))
        path.chmod(0o700)
    machine.cut()
    assert await machine.m.get(obj) == OLD


async def test_a_kill_explains_no_loss(machine):
    obj = await machine.file(synced=False)
    cut_to(machine.path(obj), 4)
    machine.mount()
    with damaged():
        await machine.m.get(obj)


async def test_a_cut_does_not_explain_the_loss_of_what_was_synced(machine):
    obj = await machine.file()
    cut_to(machine.path(obj), 4)
    machine.cut()
    with damaged():
        await machine.m.get(obj)


@pytest.mark.parametrize("is_last", [False, True])
async def test_a_cut_does_not_explain_the_loss_of_what_a_checkpoint_has_covered(machine, is_last):
    obj = await machine.file(synced=False)
    await machine.store.syncing.checkpoint(is_last)
    assert machine.path(obj) in machine.synced
    cut_to(machine.path(obj), 4)
    machine.cut()
    with damaged():
        await machine.m.get(obj)


async def test_a_cut_does_not_explain_later_damage(machine):
    before = await machine.file(synced=False)
    machine.cut()
    await machine.m.io.recovery.run()
    after = await machine.file(name=b"g", synced=False)
    cut_to(machine.path(before), 4)
    machine.path(after).unlink()
    for obj in (before, after):
        with damaged():
            await machine.m.get(obj)


async def test_a_copy_of_a_folder_in_use_has_had_no_cut(machine, tmp_path):
    obj = await machine.file(synced=False)
    copy = shutil.copytree(machine.folder, tmp_path / "copy")
    await machine.m.put(obj, b"more", 10)
    machine.folder = copy
    machine.cut()
    with damaged():
        await machine.m.get(obj)


def test_format_2_is_read(tmp_path):
    path = tmp_path / NAME
    path.touch()
    note = {"inode": path.stat().st_ino, "format": 2, "data": 0, "cache": "6fa459ea-ee8a-5ca4-894e-db77e160355e"}
    note |= {"run": 7, "mark": 9, "is_running": True, "is_in_doubt": False, "cuts": [[5, 3, True]]}
    path.write_text(json.dumps(note))
    cuts = PowerCuts(tmp_path)
    assert (cuts.past, cuts.is_new) == ([(5, 3, True), (7, 9, False)], True)
    cuts.note(9, is_running=False)
    assert json.loads(path.read_text()).keys() == note.keys()
    assert PowerCuts(tmp_path).past == cuts.past


@pytest.mark.parametrize("text", ["", "[]", '{"format": 2}', '{"format": 1}', "\0" * 90])
def test_a_damaged_note_explains_nothing(tmp_path, caplog, text):
    (tmp_path / NAME).write_text(text)
    assert PowerCuts(tmp_path).past == []
    assert "cannot be read" in caplog.text


# --- the replicas' word -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", [0, 4])
async def test_a_truncation_stands(machine, size):
    obj = await machine.file()
    go_back = machine.snapshot(obj)
    machine.synced.clear()
    await machine.truncate(obj, size)
    before = await machine.committed(obj)
    if machine.path(obj) not in machine.synced:
        go_back()
    machine.cut()
    assert await machine.m.get(obj) == OLD[:size]
    assert await machine.committed(obj) == before


@pytest.mark.parametrize("new", [b"new", b"new and longer"])
@pytest.mark.parametrize("has_new_header", [False, True])
async def test_a_rewrite_that_the_disk_has_lost_leaves_the_old_file_whole(machine, new, has_new_header):
    obj = await machine.file()
    go_back = machine.snapshot(obj)
    await machine.m.put(obj, new, flags=os.O_WRONLY | os.O_TRUNC)
    header = machine.path(obj).read_bytes()[:START]
    go_back()
    if has_new_header:
        with machine.path(obj).open("r+b") as contents:
            contents.write(header)
    machine.cut()
    assert machine.m.files.seen_here(await machine.committed(obj)).size == len(OLD)
    assert await machine.m.get(obj) == OLD
    assert (await machine.committed(obj)).size == len(OLD)
    assert header_in(machine.path(obj)).size == len(OLD)


@pytest.mark.parametrize("flags", [0, os.O_TRUNC])
async def test_a_rename_costs_no_write_that_a_killed_mount_has_left(machine, flags):
    obj = await machine.file()
    kept = b"" if flags else OLD
    handle = await machine.m.open(obj, os.O_WRONLY | flags)
    await machine.m.write(handle, len(kept), b"more")
    machine.mount()
    await machine.rename(b"f", b"g")
    machine.cut()
    assert await machine.m.get(obj) == kept + b"more"


async def test_a_header_that_was_left_dirty_changes_neither_mode_nor_mtime(machine):
    obj = await machine.file()
    handle = await machine.m.open(obj)
    await machine.m.write(handle, 0, b"x")
    marked = machine.path(obj).read_bytes()
    await machine.m.io.release(handle)
    before = (await machine.m.service.setattr(ALICE, obj, sattr3(mode=0o4755, mtime=5))).obj_wcc.after
    machine.path(obj).write_bytes(marked)
    machine.cut()
    assert await machine.m.get(obj) == b"x" + OLD[1:]
    after = await machine.committed(obj)
    assert (after.mode, after.mtime) == (before.mode, before.mtime)


async def test_unreported_writes_that_have_reached_the_disk_are_kept(machine):
    log = await machine.file()
    rewritten = await machine.file(name=b"g")
    await machine.m.write(await machine.m.open(log), 10, b"more")
    await machine.m.write(await machine.m.open(rewritten, os.O_WRONLY | os.O_TRUNC), 0, b"new")
    machine.cut()
    assert (await machine.m.get(log), await machine.m.get(rewritten)) == (OLD + b"more", b"new")


async def test_a_truncation_that_the_replicas_have_lost_stands(machine):
    obj = await machine.file()
    rows = machine.m.core.state.rows[obj]
    before = list(rows.scan(b"", None))
    await machine.truncate(obj, 4)
    for row in before:
        rows.put(*row)
    machine.mount()
    assert (await machine.committed(obj)).size == 10
    assert await machine.m.get(obj) == OLD[:4]


# --- syncing ----------------------------------------------------------------------------------------------------------


async def test_fsync_saves_a_new_name_once(machine):
    obj = await machine.file()
    path = machine.path(obj)
    assert machine.synced == [path, path.parent, path.parent.parent]
    await machine.m.io.fsync(await machine.m.open(obj))
    assert machine.synced[3:] == [path]


async def test_a_failed_fsync_is_not_forgotten_until_the_file_is_written_anew(machine):
    await machine.file(name=b"conf")
    obj = await machine.file(synced=False)
    machine.failures.append(OSError(errno.EIO, "bad sector"))
    for _ in range(2):
        handle = await machine.m.open(obj)
        with refused(errno.EIO):
            await machine.m.io.fsync(handle)
        await machine.m.io.release(handle)
    with refused(errno.EIO):
        await machine.rename(b"f", b"conf")
    await machine.m.io.fsync(await machine.m.open(obj, os.O_WRONLY | os.O_TRUNC))


async def test_a_failed_fsync_in_the_background_is_not_forgotten(machine):
    obj = await machine.file()
    await machine.m.put(obj, b"more", 10)
    machine.failures.append(OSError(errno.EIO, "bad sector"))
    await machine.store.syncing.checkpoint()
    with refused(errno.EIO):
        await machine.m.io.fsync(await machine.m.open(obj))


@pytest.mark.parametrize(("flags", "to_hint"), [(0, None), (0, 0), (RENAME_EXCHANGE, None)])
@pytest.mark.parametrize("is_open", [False, True])
async def test_a_file_is_synced_and_reported_before_it_replaces_another(machine, flags, to_hint, is_open):
    await machine.file(name=b"conf")
    obj = await machine.m.create()
    handle = await machine.m.open(obj)
    await machine.m.write(handle, 0, b"new")
    if not is_open:
        await machine.m.io.release(handle)
    machine.synced.clear()
    await machine.rename(b"f", b"conf", flags, to_hint)
    assert machine.synced[:2] == [machine.path(obj), machine.path(obj).parent]
    assert (await machine.committed(obj)).size == 3


async def test_nothing_else_waits_for_the_disk(machine):
    await machine.file(name=b"synced")
    machine.synced.clear()
    obj = await machine.file(synced=False)
    await machine.m.put(obj, b"again", flags=os.O_WRONLY | os.O_TRUNC)
    await machine.rename(b"f", b"g")
    machine.m.files.removed(obj, (await machine.rename(b"synced", b"g")).replaced_attributes)
    assert machine.synced == []


async def test_a_write_during_a_sync_stays_unsynced(machine, monkeypatch):
    obj = await machine.file()
    handle = await machine.m.open(obj)
    monkeypatch.setattr(machine.m.io, "_writes_never_wait", True)  # Only a mount's writes pass a commit.
    monkeypatch.setattr(os, "fsync", lambda _: trio.from_thread.run(machine.m.write, handle, 0, b"x"))
    await machine.m.io.fsync(handle)
    assert machine.store.syncing.is_unsynced(obj)


async def test_a_rewritten_file_is_synced_behind_its_close_and_all_at_the_end(machine, monkeypatch):
    monkeypatch.setattr(sync_tracker, "sync_file_system", lambda _: None)
    async with machine.store.syncing.running():
        obj = await machine.file()
        other = await machine.file(name=b"g", synced=False)
        machine.synced.clear()
        await machine.m.put(obj, b"new", flags=os.O_WRONLY | os.O_TRUNC)
        await until(lambda: machine.path(obj) in machine.synced)
        assert machine.path(other) not in machine.synced
    assert machine.path(other) in machine.synced
    assert PowerCuts(machine.folder).was_left_synced


async def test_a_file_that_stays_open_is_synced_and_committed_in_time(machine, monkeypatch, nursery):
    monkeypatch.setattr(sync_tracker, "CHECKPOINT_S", 0.01)
    monkeypatch.setattr(layer, "COMMIT_EVERY_S", 0.01)
    nursery.start_soon(machine.m.io.commit_regularly)
    async with machine.store.syncing.running():
        handle = await machine.m.open(await machine.m.create())
        await machine.m.write(handle, 0, b"a line")
        await until(lambda: not handle.file.dirty and machine.path(handle.file.object) in machine.synced)


async def test_nobody_waits_for_a_checkpoint(machine, monkeypatch, nursery):
    began = threading.Event()
    ended = threading.Event()
    monkeypatch.setattr(sync_tracker, "_ONE_BY_ONE_MAX", 0)
    monkeypatch.setattr(sync_tracker, "sync_file_system", lambda _: (began.set(), ended.wait(120)))
    obj = await machine.file(synced=False)
    nursery.start_soon(machine.store.syncing.checkpoint)
    await until(began.is_set)
    await machine.m.put(obj, b"more", 10)
    await machine.file(name=b"g")
    await machine.rename(b"f", b"g")
    assert await machine.m.get(obj) == OLD + b"more"
    assert nursery.child_tasks
    ended.set()


async def test_what_a_killed_mount_has_written_is_synced_by_the_next(machine, monkeypatch):
    synced = []
    monkeypatch.setattr(sync_tracker, "sync_file_system", lambda fd: synced.append(Path(f"/proc/self/fd/{fd}")))
    await machine.file(synced=False)
    machine.mount()
    async with machine.store.syncing.running():
        assert [path.resolve() for path in synced] == [machine.folder]


def lose_write(_fd):
    raise OSError(errno.EIO, os.strerror(errno.EIO))


@pytest.mark.parametrize("is_known", [True, False], ids=["one file's fsync fails", "none does"])
async def test_an_error_of_the_whole_disk_costs_the_file_that_has_it_or_else_all(machine, monkeypatch, is_known):
    monkeypatch.setattr(sync_tracker, "_ONE_BY_ONE_MAX", 0)
    monkeypatch.setattr(sync_tracker, "sync_file_system", lose_write)
    await machine.file(name=b"synced")
    files = [await machine.file(name=name, synced=False) for name in (b"f", b"g")]
    bad = machine.path(files[0])
    monkeypatch.setattr(os, "fsync", lambda fd: is_known and bad.samefile(f"/proc/self/fd/{fd}") and lose_write(fd))
    await machine.store.syncing.sync_all()
    assert set(machine.m.files.errors.on_disk()) == set(files[:1] if is_known else files)


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_an_error_that_an_fsync_has_reported_neither_costs_nor_hides_a_later_file(
    machine, monkeypatch, is_repeated
):
    def sync_disk(fd):
        if unreported:
            unreported.clear()
            lose_write(fd)

    monkeypatch.setattr(sync_tracker, "_ONE_BY_ONE_MAX", 0)
    monkeypatch.setattr(sync_tracker, "sync_file_system", sync_disk)
    first = await machine.file(synced=False)
    unreported = ["first"]
    machine.failures.append(OSError(errno.EIO, "lost"))
    with refused(errno.EIO):
        await machine.store.sync(first)
    later = await machine.file(name=b"g", synced=False)
    if is_repeated:
        unreported.append("later")
    await machine.store.syncing.sync_all()
    assert machine.m.files.errors.is_on_disk(later) == is_repeated


@pytest.mark.parametrize("is_earlier", [False, True])
async def test_an_error_of_the_disk_costs_only_files_that_were_written_before_it(machine, monkeypatch, is_earlier):
    def strike():  # Like an error, this flag belongs to the descriptors that are open at the time.
        os.set_blocking(machine.store.syncing._disk, False)

    monkeypatch.setattr(sync_tracker, "_ONE_BY_ONE_MAX", 0)
    monkeypatch.setattr(sync_tracker, "sync_file_system", lambda fd: os.get_blocking(fd) or lose_write(fd))
    await machine.store.syncing.checkpoint()
    if is_earlier:
        strike()
    first = await machine.file(synced=False)
    if not is_earlier:
        strike()
    second = await machine.file(name=b"g", synced=False)
    await machine.store.syncing.sync_all()
    assert set(machine.m.files.errors.on_disk()) == (set() if is_earlier else {first, second})
