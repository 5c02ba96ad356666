"""Every observer hears of every kind of loss, and hears of it once."""

import errno
import os
from contextlib import suppress
from unittest.mock import Mock

import pytest

from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.open_file import Handle
from qunfs.client.vfs.write_errors import take_refused
from qunfs.fuse_client.binding.handlers import errno_of
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from tests.support.file_layers import ALICE, SUPERUSER

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


APPEND = os.O_WRONLY | os.O_APPEND


async def outcome(call):
    """Return the errno that a program gets, or 0."""
    try:
        await call
    except StatusError as error:
        return errno_of(error.status)
    except OSError as error:
        return error.errno
    return 0


async def dirty(one, obj, flags=os.O_WRONLY):
    handles = [await one.open(obj, flags) for _ in range(2)]
    await one.write(handles[0], 0, b"mine")
    return handles


async def by_a_lost_lock(mount, _monkeypatch):
    one = mount()
    handles = await dirty(one, await one.create())
    one.files.drop_writes(handles[0].file, "a lock is lost")
    return one, handles, errno.EIO


async def by_blocks_in_place_of_a_folder(mount, _monkeypatch):
    before = mount(replicated=False)
    await before.put(obj := await before.create(), b"old")
    one = mount(store=before.store)
    handles = await dirty(one, obj)
    await mount().put(obj, b"theirs", flags=os.O_WRONLY | os.O_TRUNC)
    await one.get(obj)
    return one, handles, errno.EREMOTE


async def by_a_removal(mount, _monkeypatch, replicated=True, flags=APPEND):
    one = mount(replicated=replicated)
    handles = await dirty(one, await one.create(), flags)
    await mount().service.remove(SUPERUSER, ROOT, b"f")
    await one.io.commit(handles[0].file)
    return one, handles, errno.ESTALE


async def by_the_disk(mount, monkeypatch):
    one = mount(replicated=False)
    handles = await dirty(one, await one.create())
    await one.io.commit(handles[0].file)
    inode = os.fstat(handles[0].file.local.contents.fd).st_ino
    real = os.fsync
    failure = Mock(side_effect=OSError(errno.EIO, "bad disk"))
    with monkeypatch.context() as patches:
        patches.setattr(os, "fsync", lambda fd: (failure if os.fstat(fd).st_ino == inode else real)(fd))
        await one.store.syncing.checkpoint()
    return one, handles, errno.EIO


CAUSES = [
    by_a_lost_lock,
    by_blocks_in_place_of_a_folder,
    by_a_removal,
    by_the_disk,
]


@pytest.fixture(params=CAUSES)
async def loss(request, mount, monkeypatch):
    return await request.param(mount, monkeypatch)


@pytest.mark.parametrize("directory_first", [False, True])
async def test_each_handle_and_the_directory_hear_once(loss, directory_first):
    one, (first, second), number = loss

    async def sync(handle):
        with suppress(StatusError, OSError):  # A disk that has lost writes fails every fsync.
            await one.io.fsync(handle)

    async def close_and_sync(handle):
        try:
            await one.io.flush(handle)
        finally:
            await sync(handle)

    calls = [lambda: close_and_sync(first), lambda: close_and_sync(second)]
    calls.insert(0 if directory_first else 2, one.io.sync_all)
    assert [await outcome(call()) for call in calls] == [number] * 3
    assert [await outcome(call()) for call in calls] == [0] * 3


async def test_a_handle_whose_fsync_has_failed_closes_without_an_error(loss):
    one, (handle, _), number = loss
    assert [await outcome(call(handle)) for call in (one.io.fsync, one.io.flush)] == [number, 0]


async def test_closing_a_duplicate_does_not_use_the_error_up(loss):
    one, (handle, _), number = loss
    assert [await outcome(call(handle)) for call in (one.io.flush, one.io.flush, one.io.fsync)] == [number] * 3


async def test_an_unlock_hears_until_a_writer_has(loss):
    one, (handle, _), number = loss
    await outcome(one.io.sync_all())
    await outcome(one.io.flush(handle))
    await outcome(one.io.fsync(Handle(handle.file, ALICE, writes=False)))
    assert errno_of(one.files.errors.error_since(handle.file.object)) == number
    await outcome(one.io.fsync(handle))
    assert one.files.errors.error_since(handle.file.object) is None


@pytest.mark.parametrize("is_reported", [False, True])
async def test_umount_hears_what_nobody_else_has(loss, is_reported):
    one, (handle, _), _ = loss
    if is_reported:
        await outcome(one.io.flush(handle))
        await one.io.release(handle)
    await one.io.close()
    assert take_refused(one.store.folder) == (not is_reported)


async def test_umount_hears_of_writes_that_end_with_the_mount(mount, blocks):
    one = mount()
    await dirty(one, await one.create())
    blocks.is_full = True
    await one.io.close()
    assert take_refused(one.store.folder) == 1


@pytest.mark.parametrize("replicated", [False, True])
async def test_writes_that_another_folder_has_overtaken_fail_each_commit_but_only_one_directory_sync(mount, replicated):
    one = mount(replicated=replicated)
    await one.put(obj := await one.create(), b"old")
    handles = await dirty(one, obj)
    await mount(replicated=False).put(obj, b"theirs", flags=os.O_WRONLY | os.O_TRUNC)
    assert [await outcome(one.io.sync_all()) for _ in range(2)] == [errno.EREMOTE, 0]
    assert [await outcome(one.io.flush(handle)) for handle in handles * 2] == [errno.EREMOTE] * 4
    await one.io.close()
    assert take_refused(one.store.folder) == 1


async def test_a_reader_does_not_take_the_error_from_a_writer(mount):
    one, (writer, _), number = await by_a_lost_lock(mount, None)
    reader = await one.open(writer.file.object, os.O_RDONLY)
    assert [await outcome(one.io.fsync(handle)) for handle in (reader, writer)] == [number, number]


async def test_a_later_handle_hears_only_what_no_other_has(mount):
    one, handles, number = await by_a_lost_lock(mount, None)
    for handle in handles:
        one.io.abandon(handle)
    obj = handles[0].file.object
    assert [await outcome(one.io.fsync(await one.open(obj))) for _ in range(2)] == [number, 0]


async def test_a_directory_hears_of_a_close_that_a_shell_has_ignored(mount, blocks):
    one = mount()
    handle = await one.open(await one.create())
    await one.write(handle, 0, b"mine")
    blocks.is_full = True
    assert [await outcome(call(handle)) for call in (one.io.flush, one.io.release)] == [errno.ENOSPC] * 2
    assert [await outcome(one.io.sync_all()) for _ in range(2)] == [errno.EIO, 0]


@pytest.mark.parametrize("cause", [by_a_lost_lock, by_the_disk])
async def test_emptying_the_file_makes_up_for_it(mount, monkeypatch, cause):
    one, (handle, _), _ = await cause(mount, monkeypatch)
    await one.io.truncate(handle.file, sattr3(size=0), ALICE)
    await one.io.fsync(handle)
    await one.io.sync_all()


@pytest.mark.parametrize("replicated", [False, True])
@pytest.mark.parametrize("flags", [APPEND, os.O_WRONLY, os.O_RDWR | os.O_APPEND])
async def test_lines_that_a_rotation_has_overtaken_are_reported_and_the_log_stays_usable(mount, replicated, flags):
    one, (handle, _), number = await by_a_removal(mount, None, replicated, flags)
    assert await outcome(one.io.fsync(handle)) == number
    await one.write(handle, 4, b"more")
    await one.io.fsync(handle)


async def test_a_scratch_handle_that_has_come_and_gone_does_not_silence_a_log(start):
    one = start()
    handle, _ = await dirty(one, obj := await one.create())
    one.io.abandon(await one.open(obj, os.O_RDWR))
    await one.service.remove(SUPERUSER, ROOT, b"f")
    assert await outcome(one.io.flush(handle)) == errno.ESTALE


async def test_a_log_that_was_committed_before_its_removal_has_lost_nothing(start):
    one = start()
    handle, _ = await dirty(one, await one.create(), APPEND)
    await one.io.commit(handle.file)
    await one.service.remove(SUPERUSER, ROOT, b"f")
    one.files.removed_elsewhere(handle.file)
    await one.io.fsync(handle)
