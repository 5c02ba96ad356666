"""What commits a file besides its own close: a sync of a directory, and a new name."""

import errno
import os
import time

import pytest

from qunfs.client.vfs.errors import StatusError
from tests.client.vfs.steps import at_replicas, written

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


async def two_written(one, **how):
    handles = [await one.open(await one.create(name)) for name in (b"f", b"g")]
    for handle in handles:
        await one.io.write(handle, 0, b"data", **how)
    return handles


async def sizes(one, handles):
    return [(await at_replicas(one, handle.file.object)).size for handle in handles]


async def test_a_directorys_sync_commits_every_open_file(start):
    one = start()
    handles = await two_written(one)
    await one.io.sync_all()
    assert await sizes(one, handles) == [4, 4]


async def test_it_leaves_files_elsewhere_alone(start):
    one = start()
    below, _ = handles = await two_written(one)
    await one.io.sync_all(lambda obj: obj == below.file.object)
    assert await sizes(one, handles) == [4, 0]


async def test_closed_ones_too(mount):
    one = mount(replicated=False)
    below, _ = handles = await two_written(one)
    for handle in handles:
        await one.io.release(handle)
    await one.io.sync_all(lambda obj: obj == below.file.object)
    assert [one.store.syncing.is_unsynced(handle.file.object) for handle in handles] == [False, True]


async def test_it_fails_as_long_as_writes_wait_that_may_yet_be_stored(mount, blocks):
    one = mount()
    handles = await two_written(one)
    blocks.is_full = True
    for _ in range(2):
        with pytest.raises(OSError, match="full"):
            await one.io.sync_all()
    blocks.is_full = False
    await one.io.sync_all()
    assert await sizes(one, handles) == [4, 4]


async def test_it_reports_dropped_writes_once_although_their_writer_goes_on(mount):
    one = mount()
    handle, _ = await two_written(one)
    one.files.drop_writes(handle.file, "a lock is lost")
    with pytest.raises(StatusError, match="NFS3ERR_IO"):
        await one.io.sync_all()
    await one.io.write(handle, 0, b"more")
    await one.io.sync_all()
    with pytest.raises(StatusError, match="NFS3ERR_IO"):
        await one.io.flush(handle)


async def test_it_syncs_local_contents_once_and_goes_on_behind_a_failure(mount, monkeypatch):
    one = mount(replicated=False)
    synced = []
    bad, good = handles = await two_written(one)

    def fsync(fd):
        if fd == bad.file.local.contents.fd:
            raise OSError(errno.EIO, "bad disk")
        synced.append(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    for _ in range(2):
        await one.io.write(bad, 0, b"data")
        with pytest.raises(OSError, match="Errno 5"):
            await one.io.sync_all()
        await one.io.sync_all()
    with pytest.raises(OSError, match="Errno 5"):
        await one.io.fsync(bad)
    assert synced.count(good.file.local.contents.fd) == 1
    assert await sizes(one, handles) == [0, 4]


async def test_it_syncs_closed_files_and_reports_once_that_one_has_failed(mount, monkeypatch):
    one = mount(replicated=False)
    real_fsync = os.fsync
    bad, good = handles = await two_written(one)
    inode = os.fstat(bad.file.local.contents.fd).st_ino
    for handle in handles:
        await one.io.release(handle)

    def fsync(fd):
        if os.fstat(fd).st_ino == inode:
            raise OSError(errno.EIO, "bad disk")
        real_fsync(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    assert one.store.syncing.is_unsynced(good.file.object)
    with pytest.raises(StatusError, match="NFS3ERR_IO"):
        await one.io.sync_all()
    assert not one.store.syncing.is_unsynced(good.file.object)
    await one.io.sync_all()


async def test_it_reports_mapped_pages_that_were_lost_after_the_close(mount, blocks):
    one = mount()
    first, _ = await two_written(one, mapped=True)
    blocks.is_full = True
    with pytest.raises(OSError, match="full"):
        await one.io.release(first)
    blocks.is_full = False
    await one.io.sync_all(lambda obj: obj != first.file.object)
    with pytest.raises(StatusError, match="NFS3ERR_IO"):
        await one.io.sync_all()
    await one.io.sync_all()


@pytest.mark.parametrize("mapped", [False, True])
async def test_a_name_waits_for_mapped_pages(mount, mapped):
    one = mount()
    handles = await two_written(one, mapped=mapped)
    await one.io.commit_mapped()
    assert await sizes(one, handles) == [4 * mapped] * 2


@pytest.mark.parametrize("ahead_s", [120, 365 * 86400])
async def test_writes_have_the_present_time_after_a_clock_was_ahead(start, ahead_s):
    one = start()
    day = 86400 * 10**9
    now = time.time_ns() + day
    one.core.state.now = now + ahead_s * 10**9
    obj, handle = await written(one)
    one.core.state.now = now
    for _ in range(2):
        before = await at_replicas(one, obj)
        await one.io.write(handle, 0, b"data")
        shown = one.files.seen_here(before)
        await one.io.sync_all()
        after = await at_replicas(one, obj)
        assert now <= shown.mtime == after.mtime < now + 10**9
        assert before.ctime < after.ctime
        assert shown.shown_ctime == after.shown_ctime == after.mtime
        assert before.mtime != after.mtime
