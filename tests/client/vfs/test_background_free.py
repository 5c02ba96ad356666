"""No request frees blocks in the request loop, and no program notices that freeing lags."""

import errno
import fcntl
import os
import threading
from contextlib import closing, contextmanager

import pytest
import trio

from qunfs.client.vfs import background_free
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.namespace import KernelNameHooks, Namespace
from qunfs.client.vfs.range_operations import RangeOperations
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT
from tests.support.content_files import plant
from tests.support.disks import disk
from tests.support.file_layers import ALICE, SUPERUSER, SimulatedMount
from tests.support.programs import skip_without_fuse
from tests.support.served_namespace import new_core
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


MIB = 1 << 20
BIG = b"b" * (3 * MIB)


class Holding(KernelNameHooks):
    def may_hold(self, _obj):
        return True


@pytest.fixture
def small(tmp_path):
    skip_without_fuse()
    if os.geteuid() != 0:
        pytest.skip("only the superuser mounts a disk")
    with disk(tmp_path / "small", "size=4m,nr_inodes=40") as path:
        yield path


@pytest.fixture
def m(small):
    with closing(ContentStore(small / "contents")) as store, store.freeing.running():
        yield SimulatedMount(new_core(), store, None, has_kernel=False)


@contextmanager
def lagging(m):
    """The thread does nothing until somebody waits for it, or the block ends."""
    goes = threading.Event()
    m.store.freeing.later(goes.wait)
    with pytest.MonkeyPatch.context() as patch:
        result = background_free.Future.result
        patch.setattr(background_free.Future, "result", lambda future: goes.set() or result(future))
        try:
            yield goes
        finally:
            goes.set()


def used(m):
    free_space = m.store.statvfs()
    return (free_space.f_blocks - free_space.f_bfree) * free_space.f_frsize // MIB


async def big(m, name=b"big"):
    obj = await m.create(name)
    await m.put(obj, BIG)
    return obj


async def remove(m, obj, how="unlink"):
    names = Namespace(m.files, m.io.before_naming, Holding() if how == "forget" else None)
    handle = await m.open(obj) if how == "last close" else None
    if how == "rename":
        await m.create(b"other")
        await names.rename(m.service, SUPERUSER, (ROOT, b"other"), (ROOT, b"big"))
    elif how == "detach":  # as when a queued removal arrives after the last close
        m.files.detach(obj)
    else:
        await names.remove(m.service, SUPERUSER, (ROOT, b"big"), obj)
    m.files.forgotten(obj)
    if handle is not None:
        await m.io.release(handle)


async def test_statfs_promises_a_confined_client_no_more_files_than_the_folder_has_inodes(m):
    async def file_allowance():
        return 9000, 8000

    m.service.file_allowance = file_allowance
    assert (await m.io.statvfs()).f_favail == m.store.statvfs().f_favail


@pytest.mark.parametrize("how", ["unlink", "forget", "rename", "last close", "detach"])
async def test_the_thread_frees_and_statfs_waits_for_it(m, how):
    obj = await big(m)
    with lagging(m):
        await remove(m, obj, how)
        assert (m.store.has(obj), used(m)) == (False, 3)
        free_space = await m.io.statvfs()
        assert (free_space.f_blocks - free_space.f_bfree) * free_space.f_frsize < MIB


@pytest.mark.parametrize("how", ["unlink", "forget"])
@pytest.mark.parametrize("is_synced", [False, True])
async def test_a_small_file_needs_the_thread_only_if_it_has_been_synced(m, small, how, is_synced):
    obj = await m.create(b"big")
    await m.put(obj, b"small")
    if is_synced:
        await m.store.syncing.sync_all()
    with lagging(m):
        await remove(m, obj, how)
        assert len(os.listdir(small / "contents/spare")) == is_synced


async def test_the_last_close_leaves_it_to_the_thread_although_that_is_idle(m):
    obj = await big(m)
    handle = await m.open(obj)
    await remove(m, obj)
    await m.store.freeing.finished()
    with lagging(m):
        await m.io.release(handle)
        assert used(m) == 3
    await m.store.freeing.finished()
    assert used(m) == 0


@pytest.mark.parametrize("how", ["write", "allocate"])
async def test_the_space_of_a_removed_file_can_be_used_at_once(m, how):
    obj = await big(m)
    with lagging(m):
        await remove(m, obj)
        handle = await m.open(await m.create(b"next"))
        if how == "allocate":
            await RangeOperations(m.io, m.files).allocate(handle, 0, 0, len(BIG))
        await m.write(handle, 0, BIG)
        with refused(errno.ENOSPC):
            await m.write(handle, len(BIG), BIG)
        await m.io.release(handle)
    assert await m.get(handle.file.object) == BIG


def test_the_inode_of_a_removed_file_can_be_used_at_once(m):
    made = []
    with refused(errno.ENOSPC):
        for obj in range(0x100, 0x10000, 0x100):
            m.store.create(obj).close()
            made.append(obj)
    with lagging(m):
        m.store.discard(made[0])
        m.store.create(obj).close()


def test_contents_that_are_made_again_are_not_freed_with_the_old_ones(m):
    with lagging(m):
        for data in (b"first", b"second"):
            m.store.discard(7)
            plant(m.store, 7, data)
        m.store.set_aside(7)
        m.store.freeing._last[-1].result()
    with m.store.opened(7) as contents:
        assert contents.read(0, 10) == b"second"


async def test_the_next_start_frees_what_a_kill_has_left(m):
    obj = await big(m)
    with lagging(m):
        await remove(m, obj)
        fcntl.flock(m.store._lock_fd, fcntl.LOCK_UN)  # as the end of the process does
        with closing(ContentStore(m.store.folder)):
            assert used(m) == 0


@pytest.mark.parametrize(("descriptors", "waiting"), [(1 << 20, background_free.BEHIND_MAX), (1024, 128)])
def test_only_so_many_files_wait(request, monkeypatch, descriptors, waiting):
    monkeypatch.setattr(background_free.resource, "getrlimit", lambda _: (descriptors, descriptors))
    m = request.getfixturevalue("m")
    with lagging(m) as goes:
        for _ in range(waiting - 1):
            m.store.freeing.later(int)
        assert not goes.is_set()
        m.store.freeing.later(int)
        assert goes.is_set()


@pytest.mark.parametrize("size", [0, 5])
async def test_others_are_served_during_a_truncation_and_see_nothing_behind_the_new_end(m, monkeypatch, size):
    handle = await m.open(await big(m))
    began = threading.Event()
    goes = threading.Event()
    ftruncate = os.ftruncate

    def slowly(fd, length):
        began.set()
        assert threading.current_thread() is not threading.main_thread()
        goes.wait()
        ftruncate(fd, length)

    monkeypatch.setattr(os, "ftruncate", slowly)
    async with trio.open_nursery() as nursery:
        try:
            nursery.start_soon(m.io.truncate, handle.file, sattr3(size=size), ALICE)
            await trio.to_thread.run_sync(began.wait)
            await m.io.contents.fetch(handle.file, ALICE)
            assert await m.io.read(handle, 0, 100) == BIG[:size]
        finally:
            goes.set()
    assert used(m) == 0
    await m.io.release(handle)
    assert await m.get(handle.file.object) == BIG[:size]


async def test_a_folder_that_serves_has_the_thread_and_waits_for_it_in_the_end(tmp_path):
    threads = []
    with closing(ContentStore(tmp_path)) as store:
        async with store.serving():
            store.freeing.later(lambda: threads.append(threading.current_thread()))
        assert threads[0] is not threading.current_thread()
        assert not threads[0].is_alive()
