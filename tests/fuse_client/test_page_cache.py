"""What the kernel is told, and in which order, when a file that is open changes its size."""

import errno
import os
import threading
from contextlib import nullcontext
from types import SimpleNamespace

import pyfuse3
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
from qunfs.fuse_client.page_cache import reader_of as thread_of
from qunfs.host import proc_files
from tests.support.file_layers import ALICE, blocks, mount
from tests.support.programs import PATIENCE_S

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


__all__ = ["blocks", "mount"]


APPEND = os.O_WRONLY | os.O_APPEND


@pytest.fixture
def told(monkeypatch):
    calls = []

    async def send(*notifications):
        calls.extend(notifications)

    monkeypatch.setattr(to_kernel, "send", send)
    monkeypatch.setattr(to_kernel, "send_in_steps", lambda notification, _: send(notification))
    return calls


def append_of(offset, data, thread=1):
    return Write(1, thread, 0, 0, offset, data, APPEND, False)


async def reader_of(one):
    obj = await one.create()
    await one.put(obj, b"old")
    return obj, await one.open(obj, os.O_RDONLY), PageCacheIO(one.kernel, one.files, one.io)


async def test_pages_go_before_the_size_grows_and_no_answer_raises_it_sooner(mount, told):
    one = mount()
    obj, _, pages = await reader_of(one)
    await mount().put(obj, b"new!", flags=APPEND)
    attributes = (await one.service.getattr(ALICE, obj)).obj_attributes
    one.files.learn(attributes, 0.0)
    for expected in ([drop_pages(obj), extend(obj, 7), drop_pages(obj)], []):
        told.clear()
        news = one.kernel.size_of(obj).generation
        one.kernel.answered(obj, attributes.size, one.files.find)
        assert (one.kernel.size_of(obj).generation > news) == bool(expected)
        await pages.before_answer(entry_attributes(attributes, 1.0))
        assert told == expected


@pytest.mark.parametrize("waits_for_the_read", [False, True])
async def test_emptied_local_contents_get_no_reply_that_the_kernel_would_ignore(
    mount, monkeypatch, nursery, waits_for_the_read
):
    async def send(*_):
        await trio.sleep(3600 if waits_for_the_read else 0.05)

    one, invalidated = mount(replicated=False), []
    obj, handle, pages = await reader_of(one)
    other = mount(replicated=False)
    await other.io.release(await other.open(obj, os.O_WRONLY | os.O_TRUNC))
    await pages.fetch(handle)
    monkeypatch.setattr(to_kernel, "send", send)
    nursery.start_soon(pages.refresh, handle.file)
    await trio.testing.wait_all_tasks_blocked()
    monkeypatch.setattr(one.kernel, "_invalidate", invalidated.append)
    if waits_for_the_read:
        with pytest.raises(pyfuse3.FUSEError) as raised:
            await pages.read(handle, 0, 4096)
        assert raised.value.errno == errno.ESTALE
    else:
        assert await pages.read(handle, 0, 4096) == b""
        assert (handle.file.may_have_old_pages, invalidated) == (False, [])


async def test_a_size_that_is_on_its_way_to_the_kernel_outlasts_a_truncation(mount, monkeypatch):
    """Otherwise the next append would seem to have RWF_NOAPPEND, and leave a hole."""

    async def truncate(*_notifications):
        one.kernel.resized(entry_attributes(attributes._replace(size=0), 1.0))

    one = mount()
    obj, reader, pages = await reader_of(one)
    await mount().put(obj, b"new!", flags=APPEND)
    one.files.learn(attributes := (await one.service.getattr(ALICE, obj)).obj_attributes, 0.0)
    monkeypatch.setattr(to_kernel, "send", truncate)
    await pages.raise_size(reader.file)
    assert one.kernel.may_grow(obj, 0) == len(b"oldnew!")


async def test_an_append_that_bypasses_the_pages_drops_them_only_beside_a_reader(mount, told):
    one = mount()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    for offset, reads in enumerate([False, True, False], 3):
        told.clear()
        if reads:
            await pages.read(reader, 0, 4096)
        await pages.write(log, append_of(offset, b"x"), True)
        assert told == [drop_pages(obj)] * reads
    await pages.raise_size(log.file)
    assert not told


async def test_mapped_pages_that_come_back_during_a_direct_overwrite_do_not_undo_it(mount, monkeypatch):
    async def write_back(*_notifications):
        for offset in (0, 4, 8):
            await pages.write(mapper, Write(2, 0, 0, 0, offset, b"....", 0, True), False)

    one = mount()
    await one.put(obj := await one.create(), bytes(12))
    log, mapper = await one.open(obj, APPEND), await one.open(obj)
    pages = PageCacheIO(one.kernel, one.files, one.io)
    await pages.read(mapper, 0, 4096)
    monkeypatch.setattr(to_kernel, "send", write_back)
    await pages.write(log, Write(1, 0, 0, 0, 3, b"abc", os.O_WRONLY, False), True)
    assert await one.get(obj) == b"...abc......"
    await write_back()
    assert await one.get(obj) == b"." * 12


async def test_a_short_read_that_the_kernel_would_fill_with_zeros_fails_once(mount):
    one = mount()
    obj, reader, pages = await reader_of(one)
    await one.write(await one.open(obj, APPEND), 3, b"x")
    await mount().put(obj, b"", flags=os.O_WRONLY | os.O_TRUNC)
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await pages.read(reader, 0, 4096)
    assert raised.value.errno == errno.ESTALE
    assert await pages.read(reader, 0, 4096) == b"x"


async def shortened_under(mount, one, thread=7):
    """A handle of a thread that has just got a lock.  The kernel still has the size from before."""
    obj, _, pages = await reader_of(one)
    handle = await one.open(obj)
    one.kernel.answered(obj, 3, one.files.find)
    await mount().put(obj, b"x", flags=os.O_WRONLY | os.O_TRUNC)
    await one.io.contents.know(handle.file, ALICE)
    await pages.refresh(handle.file)
    pages.goes_on(handle.file, thread)
    return handle, pages


async def answer_getattr(one, pages, file, thread):
    """Whether the kernel may keep the attributes."""
    may_keep = one.kernel.answered(file.object, file.size, one.files.find)
    await pages.before_answer(entry_attributes(file.known, 1.0), thread)
    return may_keep


async def test_nothing_disturbs_the_kernel_until_it_has_taken_a_smaller_size(mount, told):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    file, had = handle.file, one.kernel.size_of(handle.file.object)
    told.clear()
    news = had.generation
    assert not await answer_getattr(one, pages, file, 7)
    await pages.send_mapped(file)
    await pages.refresh(file)
    one.kernel.invalidate(file.object)
    assert (told, had.generation) == ([], news)
    await pages.read(handle, 0, 1, 7)
    await pages.send_mapped(file)
    assert told == [drop_pages(file.object)]
    assert await pages.read(handle, 0, 4096, 7) == b"x"
    assert await answer_getattr(one, pages, file, 7)


@pytest.mark.parametrize("caller", [thread_of(7, 1), thread_of(0, 1)], ids=["seen", "hidden"])
async def test_news_may_come_before_a_thread_wakes_and_while_its_read_is_queued(mount, told, caller):
    one = mount()
    handle, pages = await shortened_under(mount, one, caller)
    await answer_getattr(one, pages, handle.file, caller)
    await pages.read(await one.open(handle.file.object), 0, 1)
    await pages.send_mapped(handle.file)
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, 0, 4096, caller)
    assert await pages.read(handle, 0, 4096, caller) == b"x"


async def test_a_drop_that_waits_for_a_short_read_does_not_fail_its_repetition(
    autojump_clock, mount, nursery, monkeypatch
):
    """The kernel repeats a read page by page, so a second failure would give the program a short count."""

    async def block(_notification, on_begun):
        on_begun()
        await trio.sleep_forever()

    handle, pages = await shortened_under(mount, mount())
    await pages.read(handle, 0, 1, 7)
    monkeypatch.setattr(to_kernel, "send_in_steps", block)
    nursery.start_soon(pages.send_mapped, handle.file)
    await trio.testing.wait_all_tasks_blocked()
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, 0, 8192, 7)
    assert await pages.read(handle, 0, 4096, 7) == b"x"


async def test_a_lock_on_another_file_also_shows_that_the_kernel_takes_the_smaller_size(mount, told):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    pages.has_locked((await one.open(await one.create(b"guard"))).file, 8)
    await answer_getattr(one, pages, handle.file, 8)
    await pages.read(handle, 0, 1, 8)
    await pages.send_mapped(handle.file)
    assert await pages.read(handle, 0, 4096, 8) == b"x"


@pytest.mark.parametrize("request_kind", ["write", "lock or close", "open"])
async def test_any_request_of_a_thread_shows_that_it_has_taken_the_smaller_size(mount, told, request_kind):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await answer_getattr(one, pages, handle.file, 7)
    if request_kind == "write":
        await pages.write(handle, Write(1, 7, 0, 0, 0, b"x", os.O_RDWR, False), False)
    elif request_kind == "open":
        await pages.before_open_reply(handle.file, 7)
    else:
        pages.returned(handle.file, 7)
    await pages.write(handle, Write(1, 8, 0, 0, 0, b"y", os.O_RDWR, False), False)
    assert await pages.read(handle, 0, 4096, 7) == b"y"


@pytest.mark.parametrize(("flags", "fails"), [(os.O_RDWR, False), (os.O_RDWR | os.O_DIRECT, True)])
async def test_a_write_disturbs_its_own_threads_next_read_only_if_it_may_be_asynchronous(mount, told, flags, fails):
    one = mount()
    one.kernel.orders_writes = False
    handle, pages = await shortened_under(mount, one)
    await pages.write(handle, Write(1, 7, 0, 0, 0, b"y", flags, False), False)
    if fails:
        with pytest.raises(pyfuse3.FUSEError):
            await pages.read(handle, 0, 4096, 7)
    assert await pages.read(handle, 0, 4096, 7) == b"y"


async def test_threads_that_only_write_and_read_do_not_fail_each_others_reads(mount, told):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    for thread in (8, 9):
        await pages.write(handle, Write(1, thread, 0, 0, 0, b"y", os.O_RDWR, False), False)
    assert await pages.read(handle, 0, 4096, 8) == b"y"


@pytest.mark.parametrize(("offset", "size"), [(0, 8192), (1, 4096)], ids=["readahead", "past the end"])
async def test_a_read_that_may_have_overlapped_an_earlier_write_is_repeated(mount, told, offset, size):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await pages.write(handle, Write(1, 8, 0, 0, 0, b"y", os.O_RDWR, False), False)
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, offset, size, 9)
    assert await pages.read(handle, offset, size, 9) == b"y"[offset:]


@pytest.mark.parametrize(("writer", "reader"), [(8, 8), (0, thread_of(0, 1))], ids=["seen", "hidden"])
async def test_readahead_after_the_threads_own_write_is_not_repeated(mount, told, writer, reader):
    """A failure would leave pages in the cache, whose reads the kernel does not repeat."""
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await pages.write(handle, Write(1, writer, 0, 0, 0, b"y", os.O_RDWR, False), False)
    assert await pages.read(handle, 0, 8192, reader) == b"y"


async def test_a_write_can_be_read_back_if_that_read_discovers_the_smaller_size(mount, told, monkeypatch):
    one = mount()
    obj, _, pages = await reader_of(one)
    handle = await one.open(obj)
    one.kernel.answered(obj, 3, one.files.find)
    await mount().put(obj, b"ab", flags=os.O_WRONLY | os.O_TRUNC)
    await pages.write(handle, Write(1, 7, 0, 0, 0, b"y", os.O_RDWR, False), False)
    monkeypatch.setattr(one.kernel, "must_confirm", lambda _: True)
    generation = one.kernel.generation
    assert await pages.read(handle, 0, 4096, 7) == b"yb"
    assert one.kernel.generation == generation  # An invalidation would make the kernel ignore the short reply.


@pytest.mark.parametrize("size", [4096, 12288])
async def test_only_a_repeated_read_past_the_end_gives_the_kernel_a_size(mount, told, size):
    """The kernel would take the offset for the size, and ignore the short read that contains the real end."""
    one = mount()
    handle, pages = await shortened_under(mount, one)
    for _ in range(2):
        with pytest.raises(pyfuse3.FUSEError):
            await pages.read(handle, 8192, size, 7)
        assert await pages.read(handle, 4096 + size, 4096, 7) == b""
        await pages.refresh(handle.file)  # The failed pages are gone, so the next read may be readahead again.


async def test_another_thread_may_repeat_a_read_past_the_end(mount, told):
    """io_uring leaves the repetition to a worker thread."""
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await pages.write(handle, Write(1, 7, 0, 0, 0, b"y", os.O_RDWR, False), False)
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, 8192, 4096, 7)
    assert await pages.read(handle, 8192, 4096, 8) == b""


@pytest.mark.parametrize(
    ("flags", "offset", "size", "is_partial"),
    [(os.O_RDWR, 12300, 1, True), (os.O_RDWR, 12288, 4096, False), (APPEND, 3, 12300, False)],
    ids=["part of a page", "whole page", "direct"],
)
async def test_only_a_partly_written_page_past_the_end_reads_as_empty(mount, told, flags, offset, size, is_partial):
    one = mount()
    obj, _, pages = await reader_of(one)
    handle = await one.open(obj)
    await pages.write(handle, Write(1, 7, 0, 0, offset, b"y" * size, flags, False), flags == APPEND)
    await one.io.fsync(handle)
    await mount().put(obj, b"x", flags=os.O_WRONLY | os.O_TRUNC)
    await pages.fetch(handle)
    with nullcontext() if is_partial else pytest.raises(pyfuse3.FUSEError):  # Otherwise the read is readahead.
        assert await pages.read(handle, 12288, 4096, 7) == b""


async def test_a_read_that_the_mounts_own_truncation_overtakes_does_not_fail(mount, told):
    one = mount()
    obj, handle, pages = await reader_of(one)
    await one.put(obj, b"x", flags=os.O_WRONLY | os.O_TRUNC)
    assert await pages.read(handle, 4096, 4096, 7) == b""


@pytest.mark.parametrize(("flags", "size"), [(os.O_WRONLY, 2), (APPEND, 3)])
async def test_a_getattr_merges_writes_with_a_smaller_size_and_leaves_the_kernel_undisturbed(mount, told, flags, size):
    one = mount()
    obj, reader, pages = await reader_of(one)
    await one.io.release(reader)
    handle = await one.open(obj, flags)
    one.kernel.answered(obj, 3, one.files.find)
    await mount().put(obj, b"ab", flags=os.O_WRONLY | os.O_TRUNC)
    await pages.write(handle, Write(1, 7, 0, 0, 3 * (flags == APPEND), b"y", flags, False), False)
    one.files.learn((await one.service.getattr(ALICE, obj)).obj_attributes, one.files.inodes.now())
    generation = one.kernel.generation
    await pages.drop_outdated(handle.file)
    assert (handle.file.draft.size, handle.file.size, one.kernel.generation) == (size, size, generation)


async def test_a_hidden_write_may_be_another_threads(mount, told):
    one, caller = mount(), thread_of(0, 1)
    handle, pages = await shortened_under(mount, one, caller)
    await answer_getattr(one, pages, handle.file, caller)
    await pages.write(handle, Write(1, 0, 0, 0, 0, b"y", os.O_RDWR, False), False)
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, 0, 4096, caller)


@pytest.mark.parametrize("reader", [7, 8], ids=["own readahead", "thread without a record"])
@pytest.mark.parametrize("step", ["fetch", "read"])
@pytest.mark.parametrize("size", [4096, 8192])
async def test_a_write_disturbs_a_read_that_is_waiting(mount, told, monkeypatch, size, step, reader):
    async def beside_a_write(*arguments):
        await pages.write(handle, Write(1, 7, 0, 0, 0, b"y", os.O_RDWR, False), False)
        return await original(*arguments)

    one = mount()
    handle, pages = await shortened_under(mount, one)
    original = getattr(owner := pages if step == "fetch" else pages.layer, step)
    monkeypatch.setattr(owner, step, beside_a_write)
    monkeypatch.setattr(one.kernel, "must_confirm", lambda _: step == "fetch")
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, 0, size, reader)


async def test_an_open_does_not_disturb_another_threads_read(mount, told):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await pages.read(handle, 0, 1, 7)
    await pages.before_open_reply((await one.open(handle.file.object, os.O_RDONLY)).file, 8)
    assert await pages.read(handle, 0, 4096, 7) == b"x"


async def test_an_open_leaves_no_pages_whose_drop_could_disturb_its_read(mount, told):
    """Otherwise the return of a lock, which drops the pages of all files that may be mapped, could fail the read."""
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await pages.write(handle, Write(1, 8, 0, 0, 0, b"y", os.O_RDWR, False), False)
    reader = await one.open(handle.file.object, os.O_RDONLY)
    await pages.before_open_reply(reader.file, 7)
    await pages.send_mapped(handle.file)
    assert await pages.read(reader, 0, 4096, 7) == b"y"


async def test_two_locks_that_come_together_drop_the_pages_once(mount, nursery, monkeypatch):
    one, told, dropped = mount(), [], trio.Event()
    _, reader, pages = await reader_of(one)
    await pages.read(reader, 0, 4096)

    async def send(*notifications):
        told.extend(notifications)
        await dropped.wait()

    monkeypatch.setattr(to_kernel, "send", send)
    for _ in range(2):
        nursery.start_soon(pages.refresh, reader.file)
    await trio.testing.wait_all_tasks_blocked()
    dropped.set()
    await trio.testing.wait_all_tasks_blocked()
    assert told == [drop_pages(reader.file.object)]


@pytest.mark.parametrize("cause", ["memory", "reader"])
async def test_a_stream_of_full_requests_is_committed_between_two_calls(mount, nursery, monkeypatch, cause):
    one = mount(lists_unsaved=False)  # its writes would count as the program's, whose thread it shares here
    part, sizes = bytes(FULL_BYTES), set()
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
    monkeypatch.setattr(proc_files, "_BLOCKING_S", PATIENCE_S)  # The test's clock does not wait for threads.
    monkeypatch.setattr(caller_syscalls, "call_of", lambda _: seen.call)
    monkeypatch.setattr(caller_syscalls, "_appends", lambda _, descriptor, __: descriptor == 3)
    return seen


async def appender_of(one):
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    return log, lambda data: pages.write(log, append_of(log.file.size, data), True)


@pytest.mark.parametrize("is_seen", [False, True])
async def test_a_commit_waits_for_the_rest_of_many_short_buffers(autojump_clock, mount, nursery, thread, is_seen):
    one, thread.count = mount(), b"1" * is_seen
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
    one, thread.call = mount(), call
    log, append = await appender_of(one)
    for _ in range(2):
        assert await append(bytes(300)) == 300
        await one.io.commit(log.file)


async def test_an_io_uring_append_after_an_fsync_is_not_taken_for_the_rest_of_the_last(
    autojump_clock, mount, monkeypatch, thread
):
    """A mount that is not root's may see no system calls."""
    one, thread.call = mount(), b""
    monkeypatch.setattr(caller_syscalls, "read_proc", {"/proc/1/comm": b"iou-wrk-7\n"}.get)
    log, append = await appender_of(one)
    for _ in range(2):
        assert await append(bytes(300)) == 300
        log.file.note_append(False)
        await one.io.fsync(log)


async def test_no_part_waits_for_the_page_of_a_reader_who_waits_for_the_rest(mount, nursery, told, thread):
    one = mount()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    await pages.write(log, append_of(3, bytes(FULL_BYTES)), True)
    nursery.start_soon(pages.read, reader, 0, 4096)
    await trio.testing.wait_all_tasks_blocked()
    await pages.write(log, append_of(log.file.size, bytes(FULL_BYTES)), True)
    assert (told, log.file.known.size) == ([], 3)


async def test_a_reader_does_not_wait_behind_a_short_part(autojump_clock, mount, told, thread):
    one, began = mount(), trio.current_time()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    await pages.write(log, append_of(3, b"x" * 300), True)
    assert (await pages.read(reader, 0, 303), trio.current_time()) == (b"old" + b"x" * 300, began)


@pytest.mark.parametrize("call", [b"209 0x1", None], ids=["io_submit", "hidden"])
async def test_a_full_request_right_behind_a_commit_is_refused_if_no_call_is_seen(autojump_clock, mount, thread, call):
    one, thread.call, thread.count = mount(), call, b"1" if call else b""
    log, append = await appender_of(one)
    await append(bytes(FULL_BYTES))
    await one.io.contents.commit(log.file, whole=False)
    with pytest.raises(BlockingIOError):
        await append(b"rest")


async def test_a_full_request_behind_a_commit_is_accepted_once_the_last_call_is_over(autojump_clock, mount, thread):
    one, thread.count = mount(), b""
    obj, _, pages = await reader_of(one)
    logs = [await one.open(obj, APPEND) for _ in range(2)]

    async def append(log):
        assert await pages.write(log, append_of(log.file.size, bytes(FULL_BYTES)), True) == FULL_BYTES
        await one.io.contents.commit(log.file, whole=False)

    await append(logs[0])
    await append(logs[1])
    pages.end_append(logs[1].file)
    await append(logs[1])
    await trio.sleep(1)
    await append(logs[1])


async def test_an_overwrite_that_runs_past_the_end_continues_no_earlier_append(mount, thread, told, monkeypatch):
    """With RWF_NOAPPEND, the request that begins at the end of the file looks like a later part of an append."""

    async def write(offset, data, part):
        return await pages.write(log, Write(1, 1, 0, 0, offset, data, os.O_RDWR | os.O_APPEND, False, part=part), False)

    one = mount()
    monkeypatch.setattr(to_kernel, "send_until_blocked", to_kernel.send)
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, os.O_RDWR | os.O_APPEND)
    await write(3, b"log", 1)
    await one.io.contents.commit(log.file, whole=False)
    assert [await write(2, b"first", 1), await write(7, b"second", 2)] == [5, 6]
    assert await pages.read(log, 0, 4096, direct=True) == b"olfirstsecond"


@pytest.mark.parametrize("overlapping", ["mapped", "async overwrite", "async append"])
async def test_an_overwrite_that_can_overlap_an_append_does_not_hide_its_cut(mount, thread, overlapping):
    one = mount()
    one.kernel.orders_writes = False
    obj, _, pages = await reader_of(one)
    log, other = await one.open(obj, APPEND), await one.open(obj, os.O_RDWR)
    if overlapping == "async append":  # The kernel does not wait for a write below the size that it has.
        one.kernel.size_of(obj).most = 4 * FULL_BYTES
    await pages.write(log, append_of(3, bytes(FULL_BYTES)), True)
    await one.io.contents.commit(log.file, whole=False)
    flags = os.O_RDWR | os.O_DIRECT * (overlapping == "async overwrite")
    await pages.write(other, Write(1, 2, 0, 0, 0, b"O", flags, overlapping == "mapped"), False)
    with pytest.raises(BlockingIOError):
        await pages.write(log, append_of(3 + FULL_BYTES, b"rest"), True)


@pytest.mark.parametrize("is_seen", [False, True])
async def test_a_long_call_whose_end_would_not_show_is_ended(autojump_clock, mount, monkeypatch, thread, is_seen):
    one, thread.count = mount(), b"1" * is_seen
    monkeypatch.setattr(caller_syscalls, "UNSEEN_BYTES_MAX", 2 * FULL_BYTES)
    _, append = await appender_of(one)
    counts = [await append(bytes(FULL_BYTES)) for _ in range(4)]
    assert [count == FULL_BYTES for count in counts] == [True, True, is_seen, True]


@pytest.mark.parametrize("ended_by", ["a refusal", "a short count"])
async def test_with_o_direct_the_kernels_second_try_is_refused_too(
    autojump_clock, mount, monkeypatch, thread, ended_by
):
    one, thread.count = mount(), b""
    monkeypatch.setattr(caller_syscalls, "UNSEEN_BYTES_MAX", FULL_BYTES)
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, os.O_RDWR | os.O_APPEND)

    def append():
        return pages.write(log, Write(1, 0, 0, 0, log.file.size, bytes(FULL_BYTES), APPEND | os.O_DIRECT, False), False)

    await append()
    if ended_by == "a short count":
        assert await append() < FULL_BYTES
    else:
        await one.io.contents.commit(log.file, whole=False)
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
async def test_a_write_drops_a_page_that_is_read_while_it_waits(mount, told, replicated, offset, drops):
    async def read_and_write():
        await pages.read(reader, offset, 4096)
        return await pages.write(handle, request, False)

    obj, reader, pages = await reader_of(one := mount(replicated))
    handle, request = await one.open(obj), Write(1, 7, 0, 0, 1, b"L", os.O_RDWR, False)
    await pages.guard_pages(handle.file, request, read_and_write())
    assert told == [drop_pages(obj, 1, 1)] * drops


@pytest.mark.parametrize("replicated", [False, True])
async def test_an_append_overwrites_nothing_after_one_that_was_written_but_failed(mount, replicated):
    async def write_and_fail():
        await pages.write(log, request, replicated)
        raise OSError(errno.EIO, "the sync has failed")

    obj, _, pages = await reader_of(one := mount(replicated))
    log, request = await one.open(obj, APPEND), append_of(3, b"failed;")
    with pytest.raises(OSError, match="the sync has failed"):
        await FailedWrites(one.files, one.kernel, pages).write(log, request, replicated, write_and_fail())
    await pages.write(log, append_of(3, b"next"), replicated)  # The kernel's size has not grown.
    assert await one.get(obj) == b"oldfailed;next"


async def test_a_write_ends_on_a_kernel_that_keeps_its_pages_locked(mount, monkeypatch):
    obj, _, pages = await reader_of(one := mount())
    handle, request = await one.open(obj), Write(1, 7, 0, 0, 0, bytes(4096), os.O_RDWR, False, is_refilled=True)
    monkeypatch.setattr(page_cache, "_UNLOCKS_WRITTEN_PAGES", False)
    monkeypatch.setattr(to_kernel, "send", lambda _: trio.Event().wait())
    with trio.fail_after(PATIENCE_S):
        assert await pages.guard_pages(handle.file, request, pages.write(handle, request, False)) == 4096
