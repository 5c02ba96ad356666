"""A write that lengthens a mapped file's last page, in each order with the write-back that wipes it in the kernel."""

import errno
import os
from concurrent.futures import Future
from mmap import PAGESIZE

import pytest
import trio.testing

from qunfs.client.vfs.errors import StatusError
from qunfs.fuse_client import kernel_caches, last_pages
from qunfs.fuse_client.binding.handlers import Write, current
from qunfs.fuse_client.binding.notifications import drop_pages, to_kernel
from qunfs.fuse_client.page_cache import PageCacheIO
from qunfs.nfs.types import nfsstat3
from tests.support.file_layers import blocks, mount
from tests.support.syscalls import refused

__all__ = ["blocks", "mount"]


def end_trial(monkeypatch, wipes):
    """With None, the trial of the kernel never ends."""
    trial = Future()
    if wipes is not None:
        trial.set_result(wipes)
    monkeypatch.setattr(last_pages, "_trial", lambda: trial)


class Log:
    """The requests for a mapped file of three bytes.  A drop ends once ``dropping`` is set."""

    def __init__(self, one, handle):
        self.one = one
        self.handle = handle
        self.object = handle.file.object
        self.pages = PageCacheIO(one.kernel, one.files, one.io)
        self.drops = []
        self.dropping = trio.Event()
        self.dropping.set()

    async def send(self, notification):
        self.drops.append(notification)
        await self.dropping.wait()

    def is_announced(self):
        return bool(current.cached_ends[self.object % len(current.cached_ends)])

    async def begin_call(self):
        if self.is_announced():
            await self.pages.before_write_call(self.object)

    async def write(self, offset, data, meanwhile=None, *, is_refilled=False, part=0):
        async def writing():
            if meanwhile:
                await meanwhile()
            return await self.pages.write(self.handle, request, False)

        request = Write(1, 7, 0, 0, offset, data, os.O_RDWR, False, is_refilled=is_refilled, part=part)
        await self.pages.guard_pages(self.handle.file, request, writing())

    async def write_back(self, data):
        request = Write(1, 0, 0, 0, 0, data, 0, True)
        await self.one.io.watch_pages(self.handle.file, self.pages.write(self.handle, request, False))

    async def stored(self):
        return await self.one.io.read(self.handle, 0, 2 * PAGESIZE)


@pytest.fixture(params=[False, True], ids=["local", "replicated"])
async def log(request, mount, monkeypatch):
    monkeypatch.setattr(kernel_caches, "MAY_WIPE", True)
    end_trial(monkeypatch, True)
    monkeypatch.setattr(current, "cached_ends", type(current.cached_ends)())
    one = mount(request.param)
    await one.put(obj := await one.create(), b"old")
    made = Log(one, await one.open(obj))
    one.kernel.may_map(made.handle.file)
    monkeypatch.setattr(to_kernel, "send", made.send)
    return made


async def test_a_call_first_drops_the_last_page_if_that_may_be_cached(log):
    await log.begin_call()
    await log.write(3, b"x" * PAGESIZE)
    await log.pages.read(log.handle, 0, PAGESIZE)
    await log.begin_call()
    assert log.drops == [drop_pages(log.object)]
    await log.pages.read(log.handle, PAGESIZE, PAGESIZE)
    await log.begin_call()
    assert log.drops[1:] == [drop_pages(log.object, PAGESIZE)]


@pytest.mark.parametrize(("wipes", "drops"), [(True, 10), (None, 10), (False, 1)])
async def test_only_a_kernel_that_wipes_gets_drops_again_and_again(log, monkeypatch, wipes, drops):
    end_trial(monkeypatch, wipes)
    for _ in range(10):
        await log.pages.read(log.handle, 0, PAGESIZE)
        await log.begin_call()
    assert len(log.drops) == drops


@pytest.mark.parametrize("is_read", [False, True])
async def test_a_call_does_not_rely_on_a_drop_that_has_not_ended(log, is_read):
    """Any program can ask for security.capability, without the inode's lock."""
    log.dropping = trio.Event()
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(log.begin_call)
            await trio.testing.wait_all_tasks_blocked()
        if is_read:
            await log.pages.read(log.handle, 0, PAGESIZE)
        log.dropping.set()
    assert (len(log.drops), log.is_announced()) == (2, is_read)


async def test_a_call_does_not_wait_for_a_read_that_waits_for_a_touch(log):
    log.pages.sizes.active[log.object] = None
    await log.begin_call()
    assert not log.drops
    assert log.is_announced()


async def test_the_calls_on_a_closed_file_are_not_announced(log):
    assert log.is_announced()
    await log.one.io.release(log.handle)
    assert not log.is_announced()


async def test_a_write_that_may_have_been_wiped_must_be_repeated(log):
    await log.begin_call()
    await log.write_back(b"Old")
    with refused(errno.EINTR):
        await log.write(2, b"D\0\0")
    assert await log.stored() == b"Old"
    await log.begin_call()
    await log.write(2, b"D\0\0")
    await log.one.io.fsync(log.handle)
    assert await log.stored() == b"OlD\0\0"


@pytest.mark.parametrize(
    "parts", [[bytes(3)], [b"new"], [b"n" * PAGESIZE], [b"n", b"ew"], [b"n" * PAGESIZE, b"ew"]], ids=range(5)
)
async def test_every_close_fails_if_the_write_back_comes_after_the_write(log, parts):
    for number, data in enumerate(parts, 1):
        await log.write(log.handle.file.size, data, part=number)
    with refused(errno.EIO):
        await log.write_back(b"Old")
    assert (await log.stored()).startswith(b"Old")
    for finish in (log.one.io.flush, log.one.io.flush, log.one.io.fsync):  # A child process may close its copy first.
        with pytest.raises(StatusError) as caught:
            await finish(log.handle)
        assert caught.value.status is nfsstat3.NFS3ERR_IO


async def test_bytes_that_arrive_after_a_write_back_cause_no_error(log):
    await log.write(3, b"\0ew", lambda: log.write_back(b"Old"))
    await log.one.io.fsync(log.handle)
    assert await log.stored() == b"Old\0ew"


async def test_a_write_back_during_an_overwrite_causes_no_error(log):
    await log.write(1, b"L")
    await log.write(2, b"D", lambda: log.write_back(b"OLD"))
    await log.one.io.fsync(log.handle)
    assert await log.stored() == b"OLD"


@pytest.mark.parametrize("record", [bytes(3), b"new"])
async def test_a_kernel_that_does_not_wipe_gets_no_error_and_its_pages_are_believed(log, monkeypatch, record):
    end_trial(monkeypatch, False)
    await log.write_back(b"Old")
    await log.write(3, record)
    await log.write_back(b"OLd")
    await log.write_back(b"OLD\0\0\0")
    await log.one.io.fsync(log.handle)
    assert await log.stored() == b"OLD\0\0\0"


@pytest.mark.parametrize(
    ("command", "wipes"), [(["printf", "+"], False), (["printf", r"\0"], True), (["false"], True), (["/"], True)]
)
def test_only_a_trial_that_keeps_its_byte_clears_the_kernel(monkeypatch, command, wipes):
    monkeypatch.setattr(last_pages, "_PROBE", command)
    assert last_pages.wipes() is wipes


async def test_zeros_that_are_added_between_write_backs_cause_no_error(log):
    await log.write_back(b"Old")
    await log.begin_call()
    await log.write(3, bytes(3))
    await log.write_back(b"OLd\0\0\0")
    await log.one.io.fsync(log.handle)
    assert await log.stored() == b"OLd\0\0\0"


@pytest.mark.parametrize(("offset", "size"), [(0, PAGESIZE), (0, 2 * PAGESIZE), (3, PAGESIZE)])
async def test_a_write_does_not_wait_for_the_page_of_the_old_end(log, monkeypatch, offset, size):
    """The mended kernels keep it locked until the reply, even if it is full."""

    async def until_blocked(notification):
        unawaited.append(notification)

    unawaited = []
    monkeypatch.setattr(to_kernel, "send_until_blocked", until_blocked)
    await log.write(offset, b"x" * size, is_refilled=True)
    assert (log.drops, unawaited) == ([], [drop_pages(log.object, offset, size)])


async def test_it_does_if_a_read_has_held_that_page(log):
    await log.write(0, b"x" * PAGESIZE, lambda: log.pages.read(log.handle, 0, PAGESIZE))
    assert log.drops == [drop_pages(log.object, 0, PAGESIZE)]
