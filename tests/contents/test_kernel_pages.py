"""What the kernel is told, and in which order, when a file that is open changes its size."""

import errno
import os
import threading

import pyfuse3
import pytest
import trio.testing

from qunfs.fuse_client import kernel_pages
from qunfs.fuse_client.attributes import entry_attributes
from qunfs.fuse_client.kernel_pages import KernelPages
from qunfs.fuse_client.notifications import drop_pages, store, to_kernel
from qunfs.vfs import appending, replicated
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


@pytest.mark.parametrize("cause", ["memory", "reader"])
async def test_a_stream_of_full_requests_is_committed_between_two_calls(mount, nursery, monkeypatch, cause):
    one, part, sizes = mount(), bytes(kernel_pages._FULL_BYTES), set()
    obj, reader, pages = await reader_of(one)
    log = await one.open(obj, APPEND)
    monkeypatch.setattr(appending, "NEXT_PART_S", 1000)
    monkeypatch.setattr(appending, "_PARTS_MAX", 5)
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
