"""What the kernel is told, and in which order, when a file that is open changes its size."""

import errno
import os
import threading
from types import SimpleNamespace

import pyfuse3
import pytest
import trio.testing

from qunfs.fuse_client import append_calls
from qunfs.fuse_client.append_calls import FULL_BYTES
from qunfs.fuse_client.binding.attributes import entry_attributes
from qunfs.fuse_client.binding.notifications import drop_pages, store, to_kernel
from qunfs.fuse_client.kernel_pages import KernelPages
from qunfs.vfs import commits, replicated
from tests.contents.conftest import ALICE

APPEND = os.O_WRONLY | os.O_APPEND


@pytest.fixture
def told(monkeypatch):
    calls = []

    async def send(*notifications):
        calls.extend(notifications)

    monkeypatch.setattr(to_kernel, "send", send)
    return calls


async def reader_of(one):
    obj = await one.create()
    await one.put(obj, b"old")
    return obj, await one.open(obj, os.O_RDONLY), KernelPages(one.kernel, one.files, one.io)


async def test_pages_go_before_the_size_grows_and_no_answer_raises_it_sooner(mount, told):
    one = mount()
    obj, _, pages = await reader_of(one)
    await mount().put(obj, b"new!", flags=APPEND)
    attributes = (await one.service.getattr(ALICE, obj)).obj_attributes
    one.files.learn(attributes, 0.0)
    for expected in ([drop_pages(obj), store(obj, 6, b"!"), drop_pages(obj)], []):
        told.clear()
        news = one.kernel.size_of(obj).news
        one.kernel.answered(obj, attributes.size)
        assert (one.kernel.size_of(obj).news > news) == bool(expected)
        await pages.before_answer(entry_attributes(attributes, 1.0))
        assert told == expected


async def test_an_append_that_bypasses_the_pages_drops_them_only_beside_a_reader(mount, told):
    one = mount()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    log.is_direct = True
    for offset, reads in enumerate([False, True, False], 3):
        told.clear()
        if reads:
            await pages.read(reader, 0, 4096)
        await pages.write(log, offset, b"x", APPEND, 1, mapped=False)
        assert told == [drop_pages(obj)] * reads
    await pages.raise_size(log.file)
    assert not told


async def test_a_short_read_that_the_kernel_would_fill_with_zeros_fails_once(mount):
    one = mount()
    obj, reader, pages = await reader_of(one)
    await one.write(await one.open(obj, APPEND), 3, b"x")
    await mount().put(obj, b"", flags=os.O_WRONLY | os.O_TRUNC)
    with pytest.raises(pyfuse3.FUSEError) as raised:
        await pages.read(reader, 0, 4096)
    assert raised.value.errno == errno.ESTALE
    assert await pages.read(reader, 0, 4096) == b"x"


async def shortened_under(mount, one):
    """A handle of thread 7, which has just got a lock.  The kernel still has the size from before."""
    obj, _, pages = await reader_of(one)
    handle = await one.open(obj)
    one.kernel.answered(obj, 3)
    await mount().put(obj, b"x", flags=os.O_WRONLY | os.O_TRUNC)
    await one.io.know(handle.file, ALICE)
    await pages.refresh(handle.file)
    pages.goes_on(handle.file, 7)
    return handle, pages


async def answer_getattr(one, pages, file, thread):
    """Whether the kernel may keep the attributes."""
    may_keep = one.kernel.answered(file.object, file.size)
    await pages.before_answer(entry_attributes(file.known, 1.0), thread)
    return may_keep


async def test_nothing_disturbs_the_kernel_until_it_has_taken_a_smaller_size(mount, told):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    file, had = handle.file, one.kernel.size_of(handle.file.object)
    told.clear()
    news = had.news
    assert not await answer_getattr(one, pages, file, 7)
    await pages.write_back(file)
    await pages.refresh(file)
    one.kernel.invalidate(file.object)
    assert (told, had.news) == ([], news)
    await pages.read(handle, 0, 1, 7)
    await pages.write_back(file)
    assert told == [drop_pages(file.object)]
    assert await pages.read(handle, 0, 4096, 7) == b"x"
    assert await answer_getattr(one, pages, file, 7)


async def test_news_may_come_before_a_thread_wakes_and_while_its_read_is_queued(mount, told):
    one = mount()
    handle, pages = await shortened_under(mount, one)
    await answer_getattr(one, pages, handle.file, 7)
    await pages.read(await one.open(handle.file.object), 0, 1)
    await pages.write_back(handle.file)
    with pytest.raises(pyfuse3.FUSEError):
        await pages.read(handle, 0, 4096, 7)
    assert await pages.read(handle, 0, 4096, 7) == b"x"


@pytest.mark.parametrize("cause", ["memory", "reader"])
async def test_a_stream_of_full_requests_is_committed_between_two_calls(mount, nursery, monkeypatch, cause):
    one = mount(lists_unsaved=False)  # its writes would count as the program's, whose thread it shares here
    part, sizes = bytes(FULL_BYTES), set()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    monkeypatch.setattr(commits, "NEXT_PART_S", 1000)
    monkeypatch.setattr(commits, "_PARTS_MAX", 5)
    if cause == "memory":
        monkeypatch.setattr(replicated, "FILE_HELD_MAX", 2 * len(part))
    for number in range(9):
        if number % 3 == 0:
            with open(os.devnull, "wb", buffering=0) as null:  # noqa: ASYNC230 - a write(2) of this thread returns
                null.write(b".")
        await pages.write(log, log.file.size, part, APPEND, threading.get_native_id(), mapped=False)
        if cause == "reader" and number == 0:
            nursery.start_soon(one.io.read, reader, 0, 99)
        await trio.testing.wait_all_tasks_blocked()
        sizes.add((log.file.known.size - len(b"old")) / len(part))
    assert {0, 3} <= sizes <= {0, 3, 6}


@pytest.fixture
def thread(monkeypatch):
    """Of a program that waits in writev(2)."""
    seen = SimpleNamespace(count=b"1", call=append_calls._WRITES[2] + b" 0x3")
    monkeypatch.setattr(append_calls, "_writes_of", lambda _: seen.count)
    monkeypatch.setattr(append_calls, "call_of", lambda _: seen.call)
    return seen


async def appender_of(one):
    obj, _, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    log.is_direct = True
    return log, lambda data: pages.write(log, log.file.size, data, APPEND, 1, mapped=False)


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
        monkeypatch.setattr(replicated, "FILE_HELD_MAX" if cause == "memory" else "HELD_MAX", 1000)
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


async def test_nor_is_one_of_io_uring_right_after_an_fsync(autojump_clock, mount, monkeypatch, thread):
    """A mount that is not root's may see no system calls."""
    one, thread.call = mount(), b""
    monkeypatch.setattr(append_calls, "read_proc", {"/proc/1/comm": b"iou-wrk-7\n"}.get)
    log, append = await appender_of(one)
    for _ in range(2):
        assert await append(bytes(300)) == 300
        log.file.note_append(False)
        await one.io.fsync(log)


async def test_no_part_waits_for_the_page_of_a_reader_who_waits_for_the_rest(mount, nursery, told, thread):
    one = mount()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    log.is_direct = True
    await pages.write(log, 3, bytes(FULL_BYTES), APPEND, 1, mapped=False)
    nursery.start_soon(pages.read, reader, 0, 4096)
    await trio.testing.wait_all_tasks_blocked()
    await pages.write(log, log.file.size, bytes(FULL_BYTES), APPEND, 1, mapped=False)
    assert (told, log.file.known.size) == ([], 3)


async def test_a_reader_does_not_wait_behind_a_short_part(autojump_clock, mount, told, thread):
    one, began = mount(), trio.current_time()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    log.is_direct = True
    await pages.write(log, 3, b"x" * 300, APPEND, 1, mapped=False)
    assert (await pages.read(reader, 0, 303), trio.current_time()) == (b"old" + b"x" * 300, began)
