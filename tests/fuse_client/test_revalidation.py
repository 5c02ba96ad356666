"""When the mount drops the pages of an open file, on a simulated clock and without a kernel."""

import os
from types import SimpleNamespace

import pytest
import trio

from qunfs.client.vfs.errors import StatusError
from qunfs.fuse_client.binding.notifications import drop_pages, to_kernel
from qunfs.fuse_client.page_cache import PageCacheIO
from qunfs.fuse_client.revalidation import IDLE_S, PageCacheRevalidator
from qunfs.nfs.types import nfsstat3, sattr3
from tests.support.file_layers import ALICE, blocks, mount

pytestmark = pytest.mark.full


__all__ = ["blocks", "mount"]


@pytest.fixture(params=["replicated", "local"])
async def reader(request, mount, nursery, monkeypatch):
    """A mount that has read a file and keeps it open."""
    is_replicated = request.param == "replicated"
    dropped = []
    one = mount(is_replicated)
    other = mount(is_replicated)
    one.kernel.watches = True
    obj = await one.create()
    await one.put(obj, b"old")

    async def send(*notifications):
        assert notifications == (drop_pages(obj),)
        dropped.append(trio.current_time())

    monkeypatch.setattr(to_kernel, "send", send)
    one.kernel.answered(obj, 3, one.files.find)
    pages = PageCacheIO(one.kernel, one.files, one.io)
    handle = await one.open(obj, os.O_RDONLY)
    nursery.start_soon(PageCacheRevalidator(one.service, one.files, one.kernel, pages, 1.0).run)
    assert await pages.read(handle, 0, 3) == b"old"
    return SimpleNamespace(one=one, other=other, obj=obj, handle=handle, pages=pages, dropped=dropped)


async def rewrite(reader):
    await reader.other.put(reader.obj, b"new", flags=os.O_WRONLY | os.O_TRUNC)


async def assert_sees_the_rewrite(reader):
    if reader.handle.file.replicated is None:
        with pytest.raises(StatusError) as raised:
            await reader.pages.read(reader.handle, 0, 3)
        assert raised.value.status is nfsstat3.NFS3ERR_REMOTE
    else:
        assert await reader.pages.read(reader.handle, 0, 3) == b"new"


async def test_pages_outlast_own_writes_and_changes_of_the_mode(reader, autojump_clock):
    await reader.one.put(reader.obj, b"own")
    for mode in (0o600, 0o640) * 10:
        await reader.other.service.setattr(ALICE, reader.obj, sattr3(mode=mode))
        await trio.sleep(0.2)
    assert not reader.dropped


@pytest.mark.parametrize("after_s", [0.0, 0.41, 7.0])
async def test_another_mounts_write_drops_them_within_the_timeout(reader, autojump_clock, after_s):
    await trio.sleep(after_s)
    await rewrite(reader)
    await trio.sleep(1.0)
    assert len(reader.dropped) == 1
    await assert_sees_the_rewrite(reader)


async def test_the_drop_waits_for_a_pause_in_the_reads_but_not_beyond_the_timeout(reader, autojump_clock):
    await rewrite(reader)
    began = trio.current_time()
    while not reader.dropped:
        reader.one.kernel.watch(reader.handle.file)
        assert trio.current_time() - began <= 1.0
        await trio.sleep(0.01)
    assert reader.dropped[0] - began > 0.75


@pytest.mark.parametrize("state", ["removed", "delegated"])
async def test_a_file_that_others_cannot_change_is_not_polled_but_loses_stale_pages(
    reader, autojump_clock, monkeypatch, state
):
    file = reader.handle.file
    if state == "removed":
        file.removed = True
    else:
        monkeypatch.setattr(reader.one.files.write_back, "lease_on", lambda _: b"lease")
    await trio.sleep(1.0)
    polls = []
    attributes_of = reader.one.service.attributes_of
    monkeypatch.setattr(reader.one.service, "attributes_of", lambda *call: polls.append(call) or attributes_of(*call))
    await trio.sleep(2.0)
    assert (polls, reader.dropped) == ([], [])
    file.note_misplaced()
    for _ in range(100):
        reader.one.kernel.watch(file)
        await trio.sleep(0.01)
    assert reader.dropped


async def test_they_expire_while_the_replicas_do_not_reply(reader, autojump_clock, monkeypatch):
    monkeypatch.setattr(reader.one.service, "attributes_of", lambda *_: trio.Event().wait())
    await rewrite(reader)
    await trio.sleep(1.001)
    assert len(reader.dropped) == 1
    await assert_sees_the_rewrite(reader)


async def test_an_idle_file_is_not_polled_forever(reader, autojump_clock):
    await trio.sleep(IDLE_S - 1)
    assert not reader.dropped
    await trio.sleep(2)
    assert (len(reader.dropped), reader.one.kernel.watched) == (1, {})


async def test_a_closed_file_keeps_its_pages_without_polls(reader, autojump_clock):
    await reader.one.io.release(reader.handle)
    assert not reader.one.kernel.watched
    await trio.sleep(2 * IDLE_S)
    assert not reader.dropped


async def test_a_read_of_a_polled_file_does_not_repeat_the_kernels_check(reader):
    kernel = reader.one.kernel
    file = reader.handle.file
    reader.one.files.inodes.forget(reader.obj)
    assert kernel.must_confirm(file)
    kernel.checks_reads = True
    assert not kernel.must_confirm(file)
    kernel.unwatch(file)
    assert kernel.must_confirm(file)
