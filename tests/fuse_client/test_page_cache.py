"""Which notifications the kernel gets, and in which order, when a file that is open changes its size."""

import errno
import mmap
import os
import threading
from types import SimpleNamespace

import pytest
import trio.testing

from qunfs.client.vfs import commits, replicated_backend
from qunfs.fuse_client import caller_syscalls, page_cache
from qunfs.fuse_client.binding.attributes import entry_attributes
from qunfs.fuse_client.binding.handlers import Write
from qunfs.fuse_client.binding.notifications import drop_pages, extend, to_kernel
from qunfs.fuse_client.caller_syscalls import FULL_BYTES
from qunfs.fuse_client.failed_writes import FailedWrites
from qunfs.fuse_client.page_cache import PageCacheIO
from qunfs.host import proc_files
from tests.support.file_layers import ALICE, blocks, mount
from tests.support.programs import TIMEOUT_S

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["blocks", "mount"]


APPEND = os.O_WRONLY | os.O_APPEND


@pytest.fixture
def notified(monkeypatch):
    calls = []

    async def send(*notifications):
        calls.extend(notifications)

    monkeypatch.setattr(to_kernel, "send", send)
    return calls


def append_of(offset, data, thread=1):
    return Write(1, thread, 0, 0, offset, data, APPEND, False)


async def reader_of(one):
    obj = await one.create()
    await one.put(obj, b"old")
    return obj, await one.open(obj, os.O_RDONLY), PageCacheIO(one.kernel, one.files, one.io)


async def test_pages_go_before_the_size_grows_and_no_answer_raises_it_sooner(mount, notified, monkeypatch):
    one = mount()
    invalidated = []
    monkeypatch.setattr(one.kernel, "_invalidate", invalidated.append)
    obj, _, pages = await reader_of(one)
    await mount().put(obj, b"new!", flags=APPEND)
    attributes = (await one.service.getattr(ALICE, obj)).obj_attributes
    one.files.cache(attributes, 0.0)
    for expected in ([drop_pages(obj), extend(obj, 7), drop_pages(obj)], []):
        notified.clear()
        invalidated.clear()
        one.kernel.answered(obj, attributes.size, one.files.find)
        assert bool(invalidated) == bool(expected)
        await pages.before_answer(entry_attributes(attributes, 1.0))
        assert notified == expected


async def test_no_answer_raises_the_size_over_the_pages_of_replaced_local_contents(mount, monkeypatch):
    one = mount(replicated=False)
    invalidated = []
    one.kernel.watches = True
    obj, handle, pages = await reader_of(one)
    one.kernel.answered(obj, 3, one.files.find)
    await pages.read(handle, 0, 4096)
    await mount(replicated=False).put(obj, b"longer", flags=os.O_WRONLY | os.O_TRUNC)
    await pages.fetch(handle)
    monkeypatch.setattr(one.kernel, "_invalidate", invalidated.append)
    one.kernel.answered(obj, 6, one.files.find)
    assert invalidated == [obj]


async def test_a_size_that_is_on_its_way_to_the_kernel_outlasts_a_truncation(mount, monkeypatch):
    """Otherwise the next append would seem to have RWF_NOAPPEND, and leave a hole."""

    async def truncate(*_notifications):
        one.kernel.resized(entry_attributes(attributes._replace(size=0), 1.0), 7)

    one = mount()
    obj, reader, pages = await reader_of(one)
    await mount().put(obj, b"new!", flags=APPEND)
    one.files.cache(attributes := (await one.service.getattr(ALICE, obj)).obj_attributes, 0.0)
    monkeypatch.setattr(to_kernel, "send", truncate)
    await pages.raise_size(reader.file)
    assert one.kernel.may_grow(obj, 0) == len(b"oldnew!")


async def test_an_append_that_bypasses_the_pages_drops_them_only_beside_a_reader(mount, notified):
    one = mount()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    for offset, reads in enumerate([False, True, False], 3):
        notified.clear()
        if reads:
            await pages.read(reader, 0, 4096)
        await pages.write(log, append_of(offset, b"x"), True)
        assert notified == [drop_pages(obj)] * reads
    await pages.raise_size(log.file)
    assert not notified


async def test_mapped_pages_that_come_back_during_a_direct_overwrite_do_not_undo_it(mount, monkeypatch):
    async def write_back(*_notifications):
        for offset in (0, 4, 8):
            await pages.write(mapper, Write(2, 0, 0, 0, offset, b"....", 0, True), False)

    one = mount()
    await one.put(obj := await one.create(), bytes(12))
    log = await one.open(obj, APPEND)
    mapper = await one.open(obj)
    pages = PageCacheIO(one.kernel, one.files, one.io)
    await pages.read(mapper, 0, 4096)
    monkeypatch.setattr(to_kernel, "send", write_back)
    await pages.write(log, Write(1, 0, 0, 0, 3, b"abc", os.O_WRONLY, False), True)
    assert await one.get(obj) == b"...abc......"
    await write_back()
    assert await one.get(obj) == b"." * 12


@pytest.mark.parametrize(("flags", "size"), [(os.O_WRONLY, 2), (APPEND, 3)])
async def test_a_getattr_merges_writes_with_a_smaller_size_and_leaves_the_pages_to_the_kernel(
    mount, notified, flags, size
):
    one = mount()
    obj, reader, pages = await reader_of(one)
    await one.io.release(reader)
    handle = await one.open(obj, flags)
    one.kernel.answered(obj, 3, one.files.find)
    await mount().put(obj, b"ab", flags=os.O_WRONLY | os.O_TRUNC)
    await pages.write(handle, Write(1, 7, 0, 0, 3 * (flags == APPEND), b"y", flags, False), False)
    one.files.cache((await one.service.getattr(ALICE, obj)).obj_attributes, one.files.inodes.now())
    notified.clear()
    await pages.drop_outdated(handle.file)
    assert (handle.file.draft.size, handle.file.size, notified) == (size, size, [])


async def test_a_second_lock_drops_nothing_if_nothing_was_cached_since_the_first(mount, notified):
    _, reader, pages = await reader_of(mount())
    await pages.read(reader, 0, 4096)
    for _ in range(2):
        await pages.refresh(reader.file)
    assert notified == [drop_pages(reader.file.object)]


@pytest.mark.parametrize("cause", ["memory", "reader"])
async def test_a_stream_of_full_requests_is_committed_between_two_calls(mount, nursery, monkeypatch, cause):
    one = mount(lists_unsaved=False)  # its writes would count as the program's, whose thread it shares here
    part = bytes(FULL_BYTES)
    sizes = set()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    monkeypatch.setattr(commits, "NEXT_PART_S", 1000)
    monkeypatch.setattr(commits, "_PARTS_MAX", 5)
    if cause == "memory":
        monkeypatch.setattr(replicated_backend, "FILE_HELD_MAX", 2 * len(part))
    for number in range(9):
        if number % 3 == 0:
            with open(os.devnull, "wb", buffering=0) as null:  # noqa: ASYNC230 - a write(2) of this thread returns
                null.write(b".")
        await pages.write(log, append_of(log.file.size, part, threading.get_native_id()), False)
        if cause == "reader" and number == 0:
            nursery.start_soon(one.io.read, reader, 0, 99)
        await trio.testing.wait_all_tasks_blocked()
        sizes.add((log.file.known.size - len(b"old")) / len(part))
    assert {0, 3} <= sizes <= {0, 3, 6}


@pytest.fixture
def thread(monkeypatch):
    """A thread that waits in writev(2) of descriptor 3, by the numbers of 32-bit x86."""
    seen = SimpleNamespace(count=b"1", call=b"146 0x3")
    monkeypatch.setattr(caller_syscalls, "_writes_of", lambda *_: seen.count)
    monkeypatch.setattr(proc_files, "_BLOCKING_S", TIMEOUT_S)  # The test's clock does not wait for threads.
    monkeypatch.setattr(caller_syscalls, "call_of", lambda _: seen.call)
    monkeypatch.setattr(caller_syscalls, "_appends", lambda _, descriptor, __: descriptor == 3)
    return seen


async def appender_of(one):
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    return log, lambda data: pages.write(log, append_of(log.file.size, data), True)


@pytest.mark.parametrize("is_seen", [False, True])
async def test_a_commit_waits_for_the_rest_of_many_short_buffers(autojump_clock, mount, nursery, thread, is_seen):
    one = mount()
    thread.count = b"1" * is_seen
    log, append = await appender_of(one)
    await append(b"a" * 256)
    nursery.start_soon(one.io.commit, log.file)
    await trio.sleep(0.2 if is_seen else 0.01)
    await append(b"b" * 256)
    assert log.file.known.size == len(b"old")
    thread.count = b"2" * is_seen
    await trio.sleep(0.01 if is_seen else 0.03)
    assert await mount().get(log.file.object) == b"old" + b"a" * 256 + b"b" * 256


@pytest.mark.parametrize("cause", ["memory", "all memory", "space", "time"])
async def test_the_rest_of_an_append_that_had_to_be_cut_is_refused(
    autojump_clock, mount, blocks, monkeypatch, thread, cause
):
    one = mount()
    log, append = await appender_of(one)
    await append(first := os.urandom(300_000))
    if cause == "time":
        await one.io.commit(log.file)
    elif cause == "space":
        blocks.capacity = 500_000
    else:
        monkeypatch.setattr(replicated_backend, "FILE_HELD_MAX" if cause == "memory" else "HELD_MAX", 1000)
    with pytest.raises(BlockingIOError):
        await append(b"rest")
    await mount().put(log.file.object, b"other", flags=APPEND)
    thread.count = b"2"
    await append(b"rest")
    await one.io.flush(log)
    assert await one.get(log.file.object) == b"old" + first + b"otherrest"


@pytest.mark.parametrize("call", [b"209 0x1", b""], ids=["io_submit", "hidden"])
async def test_an_asynchronous_append_is_not_taken_for_the_rest_of_the_last(autojump_clock, mount, thread, call):
    one = mount()
    thread.call = call
    log, append = await appender_of(one)
    for _ in range(2):
        assert await append(bytes(300)) == 300
        await one.io.commit(log.file)


async def test_an_io_uring_append_after_an_fsync_is_not_taken_for_the_rest_of_the_last(
    autojump_clock, mount, monkeypatch, thread
):
    """A mount that is not root's may see no system calls."""
    one = mount()
    thread.call = b""
    monkeypatch.setattr(caller_syscalls, "read_proc", {"/proc/1/comm": b"iou-wrk-7\n"}.get)
    log, append = await appender_of(one)
    for _ in range(2):
        assert await append(bytes(300)) == 300
        log.file.note_append(False)
        await one.io.fsync(log)


async def test_no_part_waits_for_the_page_of_a_reader_who_waits_for_the_rest(mount, nursery, notified, thread):
    one = mount()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    await pages.write(log, append_of(3, bytes(FULL_BYTES)), True)
    nursery.start_soon(pages.read, reader, 0, 4096)
    await trio.testing.wait_all_tasks_blocked()
    await pages.write(log, append_of(log.file.size, bytes(FULL_BYTES)), True)
    assert (notified, log.file.known.size) == ([], 3)


async def test_a_reader_does_not_wait_behind_a_short_part(autojump_clock, mount, notified, thread):
    one = mount()
    began = trio.current_time()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    await pages.write(log, append_of(3, b"x" * 300), True)
    assert (await pages.read(reader, 0, 303), trio.current_time()) == (b"old" + b"x" * 300, began)


@pytest.mark.parametrize("call", [b"209 0x1", None], ids=["io_submit", "hidden"])
async def test_a_full_request_right_behind_a_commit_is_refused_if_no_call_is_seen(autojump_clock, mount, thread, call):
    one = mount()
    thread.call = call
    thread.count = b"1" if call else b""
    log, append = await appender_of(one)
    await append(bytes(FULL_BYTES))
    await one.io.contents.commit(log.file, timeout_s=0)
    with pytest.raises(BlockingIOError):
        await append(b"rest")


async def test_a_full_request_behind_a_commit_is_accepted_once_the_last_call_is_over(autojump_clock, mount, thread):
    one = mount()
    thread.count = b""
    obj, _, pages = await reader_of(one)
    logs = [await one.open(obj, APPEND) for _ in range(2)]

    async def append(log):
        assert await pages.write(log, append_of(log.file.size, bytes(FULL_BYTES)), True) == FULL_BYTES
        await one.io.contents.commit(log.file, timeout_s=0)

    await append(logs[0])
    await append(logs[1])
    pages.end_append(logs[1].file)
    await append(logs[1])
    await trio.sleep(1)
    await append(logs[1])


@pytest.mark.parametrize("is_read", [False, True])
async def test_an_append_drops_its_incomplete_last_page_only_after_a_read(
    mount, thread, notified, monkeypatch, is_read
):
    async def append(offset, size):
        await pages.write(log, Write(1, 1, 0, 0, offset, bytes(size), os.O_RDWR | os.O_APPEND, False), False)

    one = mount()
    monkeypatch.setattr(to_kernel, "send_until_blocked", to_kernel.send)
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, os.O_RDWR | os.O_APPEND)
    await append(3, mmap.PAGESIZE - 3)
    if is_read:
        await pages.read(reader, 0, 3)
    notified.clear()
    await append(mmap.PAGESIZE, mmap.PAGESIZE + 100)
    assert notified == [drop_pages(obj, mmap.PAGESIZE, mmap.PAGESIZE + 100 * is_read)]


async def test_an_overwrite_that_runs_past_the_end_continues_no_earlier_append(mount, thread, notified, monkeypatch):
    """With RWF_NOAPPEND, the request that begins at the end of the file looks like a later part of an append."""

    async def write(offset, data, part):
        return await pages.write(log, Write(1, 1, 0, 0, offset, data, os.O_RDWR | os.O_APPEND, False, part=part), False)

    one = mount()
    monkeypatch.setattr(to_kernel, "send_until_blocked", to_kernel.send)
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, os.O_RDWR | os.O_APPEND)
    await write(3, b"log", 1)
    await one.io.contents.commit(log.file, timeout_s=0)
    assert [await write(2, b"first", 1), await write(7, b"second", 2)] == [5, 6]
    assert await pages.read(log, 0, 4096, direct=True) == b"olfirstsecond"


@pytest.mark.parametrize("overlapping", ["mapped", "async overwrite", "async append"])
async def test_an_overwrite_that_can_overlap_an_append_does_not_hide_its_cut(mount, thread, overlapping):
    one = mount()
    one.kernel.orders_writes = False
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    other = await one.open(obj, os.O_RDWR)
    if overlapping == "async append":  # The kernel does not wait for a write below the size that it has.
        one.kernel.bounds.may_rise(obj, 4 * FULL_BYTES)
    await pages.write(log, append_of(3, bytes(FULL_BYTES)), True)
    await one.io.contents.commit(log.file, timeout_s=0)
    flags = os.O_RDWR | os.O_DIRECT * (overlapping == "async overwrite")
    await pages.write(other, Write(1, 2, 0, 0, 0, b"O", flags, overlapping == "mapped"), False)
    with pytest.raises(BlockingIOError):
        await pages.write(log, append_of(3 + FULL_BYTES, b"rest"), True)


@pytest.mark.parametrize("is_seen", [False, True])
async def test_a_long_call_whose_end_would_not_show_is_ended(autojump_clock, mount, monkeypatch, thread, is_seen):
    one = mount()
    thread.count = b"1" * is_seen
    monkeypatch.setattr(caller_syscalls, "UNSEEN_BYTES_MAX", 2 * FULL_BYTES)
    _, append = await appender_of(one)
    counts = [await append(bytes(FULL_BYTES)) for _ in range(4)]
    assert [count == FULL_BYTES for count in counts] == [True, True, is_seen, True]


@pytest.mark.parametrize("ended_by", ["a refusal", "a short count"])
async def test_with_o_direct_the_kernels_second_try_is_refused_too(
    autojump_clock, mount, monkeypatch, thread, ended_by
):
    one = mount()
    thread.count = b""
    monkeypatch.setattr(caller_syscalls, "UNSEEN_BYTES_MAX", FULL_BYTES)
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, os.O_RDWR | os.O_APPEND)

    def append():
        return pages.write(log, Write(1, 0, 0, 0, log.file.size, bytes(FULL_BYTES), APPEND | os.O_DIRECT, False), False)

    await append()
    if ended_by == "a short count":
        assert await append() < FULL_BYTES
    else:
        await one.io.contents.commit(log.file, timeout_s=0)
        with pytest.raises(BlockingIOError):
            await append()
    with pytest.raises(BlockingIOError):
        await append()
    assert await append() == FULL_BYTES


async def test_a_dirty_page_does_not_undo_an_appenders_write_in_place(mount, monkeypatch):
    one = mount()
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, os.O_RDWR | os.O_APPEND)

    async def write_back(*_):
        await pages.write(log, Write(1, 0, 0, 0, 0, b"olD", 0, True), False)

    monkeypatch.setattr(to_kernel, "send", write_back)
    await pages.read(log, 0, 4096)
    await pages.write(log, Write(1, 1, 0, 0, 0, b"O", os.O_RDWR, False), True)
    assert await pages.read(log, 0, 4096, direct=True) == b"OlD"


@pytest.mark.parametrize("replicated", [False, True])
@pytest.mark.parametrize(("offset", "drops"), [(0, True), (4096, False)], ids=["its page", "another page"])
async def test_a_write_drops_a_page_that_is_read_while_it_waits(mount, notified, replicated, offset, drops):
    async def read_and_write():
        await pages.read(reader, offset, 4096)
        return await pages.write(handle, request, False)

    obj, reader, pages = await reader_of(one := mount(replicated))
    handle = await one.open(obj)
    request = Write(1, 7, 0, 0, 1, b"L", os.O_RDWR, False)
    await pages.guard_pages(handle.file, request, read_and_write())
    assert notified == [drop_pages(obj, 1, 1)] * drops


@pytest.mark.parametrize("replicated", [False, True])
async def test_an_append_overwrites_nothing_after_one_that_was_written_but_failed(mount, replicated):
    async def write_and_fail():
        await pages.write(log, request, replicated)
        raise OSError(errno.EIO, "the sync has failed")

    obj, _, pages = await reader_of(one := mount(replicated))
    log = await one.open(obj, APPEND)
    request = append_of(3, b"failed;")
    with pytest.raises(OSError, match="the sync has failed"):
        await FailedWrites(one.files, one.kernel, pages).write(log, request, replicated, write_and_fail())
    await pages.write(log, append_of(3, b"next"), replicated)  # The kernel's size has not grown.
    assert await one.get(obj) == b"oldfailed;next"


async def test_a_write_ends_on_a_kernel_that_keeps_its_pages_locked(mount, monkeypatch):
    obj, _, pages = await reader_of(one := mount())
    handle = await one.open(obj)
    request = Write(1, 7, 0, 0, 0, bytes(4096), os.O_RDWR, False, is_refilled=True)
    monkeypatch.setattr(page_cache, "_UNLOCKS_WRITTEN_PAGES", False)
    monkeypatch.setattr(to_kernel, "send", lambda _: trio.Event().wait())
    with trio.fail_after(TIMEOUT_S):
        assert await pages.guard_pages(handle.file, request, pages.write(handle, request, False)) == 4096
