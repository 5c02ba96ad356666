"""A lock costs what it guards.  These tests count round trips and dropped pages."""

import os

import pytest
import trio

from qunfs.nfs.types import sattr3
from tests.client.locks.lockers import lock
from tests.support.file_layers import ALICE

pytestmark = pytest.mark.full


class Dropped(list):
    """This stands for a kernel, and lists the files whose pages it is told to drop."""

    def __init__(self, site):
        super().__init__()
        site.locks.pages = self

    async def refresh(self, file):
        self.append(file.object)

    send_mapped = refresh

    async def lower_sizes(self): ...


async def write(site, obj, data):
    handle = await site.open(obj)
    await site.layer.write(handle, 0, data)
    await site.layer.release(handle)


async def keep_open(writer, reader, count):
    """Return handles of new files, through which the reader has read them."""
    handles = []
    for number in range(count):
        obj = await writer.create(b"data %d" % number)
        await write(writer, obj, b"old")
        handles.append(await reader.layer.open(obj, os.O_RDONLY, ALICE))
        assert await reader.layer.read(handles[-1], 0, 9) == b"old"
    return handles


async def cost_of_a_lock(site, obj):
    """Return how many queries the first lock on a file sends, not counting those of the mailbox."""
    methods = []
    query = site.link.query
    site.link.query = lambda *calls: (methods.append(calls[0].method), query(*calls))[1]
    assert await site.take(lock(obj))
    site.link.query = query
    return len([method for method in methods if method != "lock.hear"])


@pytest.mark.parametrize("count", [1, 40])
async def test_open_files_cost_a_lock_one_query_together_and_keep_their_pages(site, clock, count):
    a = site()
    b = site()
    await cost_of_a_lock(b, await a.create(b"first"))  # What a new locker asks at its start depends on the schedule.
    alone = await cost_of_a_lock(b, await a.create())
    await keep_open(a, b, count)
    dropped = Dropped(b)
    obj = await a.create(b"g")
    assert await cost_of_a_lock(b, obj) == alone + 1
    await b.locks.unlock(lock(obj))
    assert await a.take(lock(obj))
    assert dropped == []


async def test_a_lock_drops_the_pages_of_just_those_open_files_whose_contents_have_changed(site, clock):
    a = site()
    b = site()
    written, chmodded, _ = await keep_open(a, b, 3)
    dropped = Dropped(b)
    obj = await a.create()
    assert await a.take(lock(obj))
    await write(a, written.file.object, b"new")
    await a.service.setattr(ALICE, chmodded.file.object, sattr3(mode=0o644))
    await a.locks.unlock(lock(obj))
    assert await b.take(lock(obj))
    assert dropped == [written.file.object]
    assert await b.layer.read(written, 0, 9) == b"new"


@pytest.mark.parametrize("how", ["commit", "unlink"])
async def test_a_lock_drops_old_pages_once_although_the_new_root_is_known_already(site, clock, how):
    a = site()
    b = site()
    (handle,) = await keep_open(a, b, 1)
    file = handle.file
    dropped = Dropped(b)
    await write(a, file.object, b"new")
    if how == "commit":
        await write(b, file.object, b"n")
    else:
        await b.layer.contents.know(file, ALICE)
        b.files.removed_elsewhere(file)
    for name in (b"f", b"g"):
        assert await b.take(lock(await a.create(name)))
        assert dropped == [file.object]


async def test_a_claim_that_is_kept_asks_about_no_open_file(site, clock):
    a = site()
    b = site()
    await keep_open(a, b, 3)
    obj = await a.create()
    assert await b.take(lock(obj))
    await b.locks.unlock(lock(obj))
    await trio.sleep(5)
    assert await cost_of_a_lock(b, obj) == 0
