"""With ``-o asyncdio``, the kernel sends all parts of a direct write at once, even if one of them fails."""

import errno
import os
import random
import threading
from contextlib import closing
from types import SimpleNamespace

import pyfuse3
import pytest
import trio.testing

from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.layer import FileLayer
from qunfs.fuse_client import caller_syscalls
from qunfs.fuse_client.assembly import assemble
from qunfs.fuse_client.binding.handlers import Read, Write
from qunfs.fuse_client.binding.notifications import drop_pages, to_kernel
from qunfs.fuse_client.caller_syscalls import FULL_BYTES
from qunfs.fuse_client.failed_writes import FailedWrites
from qunfs.fuse_client.page_cache import PageCacheIO
from qunfs.host import proc_files, thread_status
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
from tests.support.file_layers import blocks, mount
from tests.support.served_namespace import SERVERS, new_core

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]

__all__ = ["blocks", "mount"]

APPEND = os.O_RDWR | os.O_APPEND | os.O_DIRECT
USER = SimpleNamespace(uid=0, gid=0, umask=0, pid=0)


def part(offset, data, fh=1):
    return Write(fh, 0, 0, 0, offset, data, APPEND, False)


async def test_no_part_of_an_append_overtakes_one_that_waits(tmp_path, monkeypatch):
    write = FileLayer.write
    may_write = trio.Event()

    async def write_first_part_late(layer, handle, offset, *rest, **more):
        if not offset:
            await may_write.wait()
        return await write(layer, handle, offset, *rest, **more)

    monkeypatch.setattr(FileLayer, "write", write_first_part_late)
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)
    with closing(ContentStore(tmp_path / "contents")) as store:
        service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
        handlers = assemble(service, store, async_dio=True)
        opened, _ = await handlers.create(ROOT, b"f", 0o644, APPEND, USER)
        async with trio.open_nursery() as nursery:
            for offset, data in enumerate([b"1", b"2", b"3"]):
                nursery.start_soon(handlers.on_write, part(offset, data, opened.fh))
                await trio.testing.wait_all_tasks_blocked()
            may_write.set()
        assert await handlers.on_read(Read(opened.fh, 0, 0, 9)) == b"123"
        await handlers.release(opened.fh)


@pytest.fixture
async def log(mount):
    one = mount()
    one.kernel.orders_writes = False
    handle = await one.open(await one.create(), APPEND)
    pages = PageCacheIO(one.kernel, one.files, one.io)
    return SimpleNamespace(mount=one, handle=handle, pages=pages)


async def test_no_part_is_cut_short(log, monkeypatch):
    monkeypatch.setattr(caller_syscalls, "UNSEEN_BYTES_MAX", FULL_BYTES)
    for offset in range(0, 3 * FULL_BYTES, FULL_BYTES):
        assert await log.pages.write(log.handle, part(offset, bytes(FULL_BYTES)), True) == FULL_BYTES


async def test_the_rollback_of_a_call_whose_middle_part_has_failed_is_refused(log, mount):
    writes = FailedWrites(log.mount.files, log.mount.kernel, log.pages)
    obj = log.handle.file.object

    async def fail():
        raise BlockingIOError

    def append(request):
        return writes.write(log.handle, request, True, log.pages.write(log.handle, request, True))

    await mount().put(obj, b"theirs;", flags=os.O_WRONLY | os.O_APPEND)
    await append(part(0, b"1"))
    with pytest.raises(BlockingIOError):
        await writes.write(log.handle, part(1, b"2"), True, fail())
    await append(part(2, b"3"))
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await writes.refuse_rollback(log.handle, 0, 0)
    assert raised.value.errno == errno.EIO
    await append(part(0, b"next"))  # The kernel has counted none of the parts.
    assert await log.mount.get(obj) == b"theirs;13next"


async def test_the_event_loop_reads_nothing_about_a_writer_who_may_not_be_waiting(log, tmp_path, monkeypatch):
    readers = set()

    def read(path):
        if str(path).startswith("/proc/7/"):
            readers.add(threading.current_thread())
        return {"io": b"syscw: 1", "syscall": b"1 0x3"}.get(os.path.basename(path), b"")

    for module, name in [(caller_syscalls, "read_proc"), (proc_files, "read_whole"), (thread_status, "read_whole")]:
        monkeypatch.setattr(module, name, read)
    monkeypatch.setattr(pyfuse3, "invalidate_inode", lambda *_, **__: None)
    log.mount.kernel.bounds.may_rise(log.handle.file.object, 2 * FULL_BYTES)
    await log.pages.write(log.handle, Write(1, 7, 0, 0, 0, bytes(FULL_BYTES), APPEND, False), True)
    log.handle.file.note_append(False)
    await log.mount.io.commit(log.handle.file)
    with pytest.raises(BlockingIOError):  # To decide that, the mount reads the most files.
        await log.pages.write(log.handle, Write(1, 7, 0, 0, FULL_BYTES, bytes(FULL_BYTES), APPEND, False), True)
    with closing(ContentStore(tmp_path / "contents")) as store:
        service = MetadataService(new_core(), SERVERS, random.Random(1).getrandbits)
        handlers = assemble(service, store, async_dio=True)
        opened, _ = await handlers.create(ROOT, b"f", 0o6777, APPEND, USER)
        await handlers.on_write(Write(opened.fh, 7, 1000, 1000, 0, b"x", APPEND, False))
        await handlers.release(opened.fh)
    assert readers
    assert threading.current_thread() not in readers


async def with_asyncdio(one, flags):
    one.kernel.orders_writes = False
    return await one.open(await one.create(), flags), PageCacheIO(one.kernel, one.files, one.io)


async def test_a_write_does_not_wait_for_a_read_that_is_queued_behind_it(mount, monkeypatch):
    async def never_finish(*_):
        await trio.sleep_forever()

    handle, pages = await with_asyncdio(one := mount(), os.O_WRONLY | os.O_APPEND)
    await pages.read(await one.open(handle.file.object), 0, 4096)
    monkeypatch.setattr(to_kernel, "send", never_finish)
    with trio.fail_after(5):
        assert await pages.write(handle, Write(1, 0, 0, 0, 0, b"x", APPEND & ~os.O_DIRECT, False), True) == 1


@pytest.mark.parametrize("replicated", [False, True])
async def test_a_write_drops_pages_that_may_have_been_read_since_it_was_submitted(mount, monkeypatch, replicated):
    notified = []
    flags = os.O_RDWR | os.O_DIRECT

    async def send(notification):
        notified.append(notification)

    monkeypatch.setattr(to_kernel, "send_until_blocked", send)
    handle, pages = await with_asyncdio(mount(replicated), flags)
    for direct in (True, False):
        await pages.read(handle, 0, 8192, direct=direct)
        await pages.write(handle, Write(1, 0, 0, 0, 4096, bytes(512), flags, False), False)
        assert notified == [drop_pages(handle.file.object, 4096, 512)] * (not direct)
