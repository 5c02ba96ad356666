"""When a short read is answered, with a model of the kernel in place of the notifier."""

import errno
import math
import os
import random
from contextlib import asynccontextmanager, closing, suppress
from types import SimpleNamespace

import pyfuse3
import pytest
import trio

from qunfs.client.vfs.content_store import ContentStore
from qunfs.fuse_client.assembly import assemble
from qunfs.fuse_client.binding.attributes import entry_attributes
from qunfs.fuse_client.binding.notifications import Notifications, to_kernel
from qunfs.fuse_client.binding.touches import TouchState, touches
from qunfs.fuse_client.page_cache import PageCacheIO
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from tests.support.file_layers import ALICE, SUPERUSER, blocks, mount
from tests.support.served_namespace import new_core

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("autojump_clock")]

__all__ = ["blocks", "mount"]

OLD = b"0123456789"


class Kernel:
    """A kernel that has the size of an open file, and takes another only from a touch."""

    def __init__(self, one, handle):
        self.one = one
        self.handle = handle
        self.pages = PageCacheIO(one.kernel, one.files, one.io)
        self.inode = handle.file.object
        self.size = len(OLD)
        self.touches = 0
        self.is_blocked = False
        self.has_path = True
        self.ignores = 0
        self._is_done = False

    async def look(self):
        return TouchState(self.size, self.is_blocked, self._is_done)

    @asynccontextmanager
    async def touch(self, _inode):
        self.touches = self.touches + 1
        self._is_done = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._chown)
            yield self

    async def _chown(self):
        while self.is_blocked:  # noqa: ASYNC110 - the clock is simulated
            await trio.sleep(0.01)
        with suppress(pyfuse3.FUSEError):
            if self.has_path:
                size = (await self.pages.touched(self.inode)).size
                await trio.sleep(0.05)
                self.size = self.size if self.ignores else size
                self.ignores = max(0, self.ignores - 1)
        self._is_done = True

    async def shorten(self, size):
        await self.one.io.truncate(self.handle.file, sattr3(size=size), ALICE)

    async def read(self, size=4096):
        return await self.pages.read(self.handle, 0, size)

    async def fails(self, size=4096):
        with pytest.raises(pyfuse3.FUSEError) as raised:
            await self.read(size)
        return raised.value.errno == errno.ESTALE


@pytest.fixture(params=[True, False], ids=["replicated", "local"])
async def kernel(request, mount, monkeypatch):
    one = mount(request.param)
    await one.put(obj := await one.create(), OLD)
    one.kernel.answered(obj, len(OLD), one.files.find)
    made = Kernel(one, await one.open(obj, os.O_RDWR))
    monkeypatch.setattr(Notifications, "is_connected", True)
    monkeypatch.setattr(touches, "of", made.touch)
    return made


async def test_an_unchanged_file_needs_no_touch(kernel):
    await kernel.pages.lower_sizes()
    assert (await kernel.read(), kernel.touches) == (OLD, 0)


@pytest.mark.parametrize("ignores", [0, 2])
async def test_a_short_read_waits_until_the_kernel_has_the_size(kernel, ignores):
    kernel.ignores = ignores
    await kernel.shorten(3)
    assert (await kernel.read(2), kernel.touches) == (OLD[:2], 0)
    assert (await kernel.read(), kernel.size, kernel.touches) == (OLD[:3], 3, ignores + 1)


async def test_a_touch_never_raises_the_size(kernel):
    """That would show the zeros of a cached last page."""
    await kernel.shorten(3)
    kernel.size = 2
    await kernel.pages.lower_sizes()
    assert (kernel.size, kernel.pages.sizes.exceeds(kernel.handle.file)) == (2, False)


async def test_a_read_gives_way_to_a_blocked_touch_but_a_lock_waits(kernel):
    await kernel.shorten(3)
    kernel.is_blocked = True
    assert await kernel.fails()
    with trio.move_on_after(10) as waiting:
        await kernel.pages.lower_sizes()
    assert waiting.cancelled_caught
    kernel.is_blocked = False
    await kernel.pages.lower_sizes()
    assert kernel.size == 3


async def test_a_read_waits_for_a_touch_that_is_behind_a_commit(kernel, nursery):
    async def commit():
        async with kernel.handle.file.lock:
            await trio.sleep(5)
        kernel.is_blocked = False

    await kernel.shorten(3)
    kernel.is_blocked = True
    nursery.start_soon(commit)
    assert await kernel.read() == OLD[:3]


async def test_without_a_path_even_the_first_page_fails(kernel):
    """Otherwise the failure of the last page would look like the end of the file."""
    await kernel.shorten(3)
    kernel.has_path = False
    await kernel.pages.lower_sizes()
    assert await kernel.fails(2)
    kernel.has_path = True
    assert await kernel.read() == OLD[:3]


@pytest.mark.parametrize("proof", ["its thread", "the inode's lock", None])
async def test_the_mounts_own_truncation_counts_once_the_kernel_has_applied_it(kernel, proof):
    await kernel.shorten(3)
    kernel.one.kernel.resized(entry_attributes(kernel.handle.file.known, 0), 7)
    kernel.size = 3
    kernel.is_blocked = True
    bounds = kernel.one.kernel.bounds
    bounds.returned(kernel.inode, 7 if proof == "its thread" else 8)
    if proof == "the inode's lock":
        bounds.locked(kernel.inode)
    assert (await kernel.read(), kernel.touches) == (OLD[:3], proof is None)
    kernel.is_blocked = False
    await kernel.pages.sizes.wait_for_end(kernel.inode)


@pytest.mark.parametrize("kernel", [True], indirect=True)
async def test_a_larger_size_on_its_way_to_the_kernel_outlasts_a_touch(kernel, mount, monkeypatch):
    async def send(*_):
        await arrives.wait()
        kernel.size = 20

    arrives = trio.Event()
    file = kernel.handle.file
    await mount().put(kernel.inode, OLD, flags=os.O_WRONLY | os.O_APPEND)
    kernel.one.files.cache((await kernel.one.service.getattr(ALICE, kernel.inode)).obj_attributes, -math.inf)
    monkeypatch.setattr(to_kernel, "send", send)
    with trio.move_on_after(1):
        await kernel.pages.raise_size(file)
    await kernel.shorten(3)
    assert await kernel.fails()
    arrives.set()
    assert (await kernel.read(), kernel.size) == (OLD[:3], 3)


async def test_a_create_that_finds_an_emptied_file_waits_for_no_touch(tmp_path, monkeypatch):
    """The touch would wait for the directory's lock, which the kernel holds during the CREATE."""
    service = MetadataService(new_core(), 6, random.getrandbits)
    user = SimpleNamespace(uid=0, gid=0, umask=0, pid=1)
    with closing(ContentStore(tmp_path)) as store:
        operations = assemble(service, store)
        obj = (await service.create(SUPERUSER, ROOT, b"f", createmode3.GUARDED, sattr3(mode=0o666))).obj
        operations._kernel.bounds.may_rise(obj, 1000)
        monkeypatch.setattr(operations._pages.sizes, "lower", lambda _: pytest.fail("it waits"))
        opened, entry = await operations.create(ROOT, b"f", 0o666, os.O_RDWR, user)
        assert (entry.st_ino, entry.st_size) == (obj, 0)
        await operations.release(opened.fh)
