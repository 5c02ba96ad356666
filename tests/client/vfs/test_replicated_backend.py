"""The rules of docs/internals/file-layer.md, "Replicated contents", between mounts."""

import errno
import os
import random

import pytest
import trio
import trio.testing

from qunfs.client.blocks.read_ahead import STREAM_FROM
from qunfs.client.vfs import replicated_backend
from qunfs.client.vfs.errors import StatusError
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.contents import FRESH_NS
from qunfs.objects.ids import ROOT
from tests.support.file_layers import ALICE, BOB, SUPERUSER

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


async def test_writers_interleave_by_ranges(mount):
    one = mount()
    two = mount()
    obj = await one.create()
    await one.put(obj, b"......")
    handle = await one.open(obj)
    await one.write(handle, 1, b"11")
    await two.put(obj, b"22", 2)
    await one.io.release(handle)
    assert await two.get(obj) == await one.get(obj) == b".112.."


async def test_a_commit_keeps_a_size_that_another_has_set(mount):
    one = mount()
    two = mount()
    obj = await one.create()
    handle = await one.open(obj)
    await one.write(handle, 0, b"1")
    await two.io.truncate((await two.open(obj)).file, sattr3(size=3), ALICE)
    await one.io.release(handle)
    assert await two.get(obj) == b"1\0\0"


async def test_a_second_attempt_sends_whole_blocks_no_more(mount, blocks):
    one = mount()
    two = mount()
    data = random.Random(1).randbytes(4 * BLOCK_BYTES)
    obj = await one.create()
    one.core.before_update.append(lambda: two.put(obj, b"2"))
    await one.put(obj, data, BLOCK_BYTES)
    assert blocks.sent <= 4 + 1 + 3
    assert await mount().get(obj) == b"2".ljust(BLOCK_BYTES, b"\0") + data


async def test_a_busy_writer_does_not_starve_another(mount, nursery):
    one = mount()
    two = mount()
    obj = await one.create()
    handle = await one.open(obj)

    async def hammer():
        for number in range(10**6):
            await one.write(handle, 0, b"%6d" % number)
            await one.io.flush(handle)

    nursery.start_soon(hammer)
    for _ in range(10):
        await trio.lowlevel.checkpoint()
    await two.put(obj, b"2", 6)
    assert (await two.get(obj))[6:] == b"2"


async def test_blocks_are_stored_again_after_a_long_sleep(mount, blocks):
    one = mount()
    data = b"x" * BLOCK_BYTES
    obj = await one.create()
    handle = await one.open(obj)
    await one.write(handle, 0, data)

    async def sleep():
        one.core.state.now += FRESH_NS + 1
        blocks.kept.clear()

    one.core.before_update.append(sleep)
    await one.io.truncate(handle.file, sattr3(size=len(data)), ALICE)
    assert await mount().get(obj) == data


async def test_only_readers_get_the_root(mount):
    one = mount()
    obj = await one.create(mode=0o602)
    await one.put(obj, b"secret")
    refused = await one.service.contents(BOB, obj)
    assert (refused.status, refused.root) == (nfsstat3.NFS3ERR_ACCES, b"")
    with pytest.raises(StatusError):
        await one.get(obj, BOB)
    await mount().put(obj, b"!", flags=os.O_WRONLY | os.O_APPEND, who=BOB)
    assert await one.get(obj) == b"secret!"


async def test_a_refused_write_stays_until_there_is_free_space(mount, blocks):
    one = mount()
    two = mount()
    obj = await one.create()
    await one.put(obj, b"old")
    handle = await one.open(obj)
    blocks.is_full = True
    await one.write(handle, 0, b"newer")
    with pytest.raises(OSError, match="full"):
        await one.io.fsync(handle)
    assert await two.get(obj) == b"old"
    blocks.is_full = False
    await one.io.fsync(handle)
    assert await two.get(obj) == b"newer"


async def test_the_kernel_keeps_only_pages_of_the_present_root(mount):
    one = mount()
    two = mount()
    obj = await one.create()
    await one.put(obj, b"old")
    assert one.kernel.keeps_pages(await one.open(obj))
    await two.put(obj, b"new")
    first = await one.open(obj)
    second = await one.open(obj)
    assert (one.kernel.keeps_pages(first), one.kernel.keeps_pages(second)) == (False, False)
    await one.io.release(first)
    assert one.kernel.keeps_pages(await one.open(obj))


async def test_local_files_stay_local_until_they_are_truncated(mount):
    before = mount(replicated=False)
    other = mount()
    obj = await before.create()
    await before.put(obj, b"local")
    after = mount(store=before.store)
    await after.put(obj, b"L")
    assert await after.get(obj) == b"Local"
    with pytest.raises(StatusError, match="REMOTE"):
        await other.get(obj)
    await after.put(obj, b"shared", flags=os.O_WRONLY | os.O_TRUNC)
    assert await other.get(obj) == b"shared"
    assert not after.store.has(obj)


async def test_a_local_mount_that_takes_a_file_over_ends_its_root(mount):
    one = mount()
    local = mount(replicated=False)
    obj = await one.create()
    await one.put(obj, b"shared")
    with pytest.raises(StatusError, match="REMOTE"):
        await local.get(obj)
    await local.put(obj, b"local", flags=os.O_WRONLY | os.O_TRUNC)
    assert (await one.service.contents(ALICE, obj)).root == b""


@pytest.mark.parametrize("files", [1, 12])
@pytest.mark.parametrize("removed", [False, True])
async def test_memory_is_bounded(mount, monkeypatch, files, removed):
    monkeypatch.setattr(replicated_backend, "FILE_HELD_MAX", 2 * BLOCK_BYTES)
    monkeypatch.setattr(replicated_backend, "HELD_MAX", 4 * BLOCK_BYTES)
    one = mount()
    piece = random.Random(1).randbytes(100_000)
    handles = [await one.open(await one.create(b"%d" % number)) for number in range(files)]
    for number in range(files * removed):
        await one.service.remove(SUPERUSER, ROOT, b"%d" % number)
    for turn in range(16):
        for handle in handles:
            await one.write(handle, turn * len(piece), piece)
            assert sum(each.file.draft.held for each in handles) < min(5, 3 * files) * BLOCK_BYTES
    for handle in handles:
        assert await one.io.read(handle, 0, 10**7) == 16 * piece


@pytest.mark.parametrize("replicated", [False, True])
async def test_a_file_that_stays_open_is_committed_within_a_second(autojump_clock, mount, nursery, replicated):
    one = mount(replicated)
    nursery.start_soon(one.io.commit_regularly)
    obj = await one.create()
    await one.write(await one.open(obj), 0, b"a line")
    await trio.sleep(1.1)
    assert (await mount().service.getattr(SUPERUSER, obj)).obj_attributes.size == 6
    assert await (mount() if replicated else one).get(obj) == b"a line"


async def test_a_commit_that_fails_is_repeated_only_every_ten_seconds(autojump_clock, mount, nursery, monkeypatch):
    async def failing(_file, **_):
        tried.append(round(trio.current_time() - began))
        raise OSError(errno.EIO, "lost")

    one = mount()
    tried = []
    await one.write(await one.open(await one.create()), 0, b"a line")
    monkeypatch.setattr(one.io.contents, "commit", failing)
    began = trio.current_time()
    nursery.start_soon(one.io.commit_regularly)
    await trio.sleep(25)
    first, second, third = tried
    assert first == 1
    assert min(second - first, third - second) >= 10


async def test_a_commit_that_waits_holds_up_no_other_file(autojump_clock, mount, nursery, monkeypatch):
    async def waiting(file, **_):
        tried.append(file.object)
        await trio.sleep_forever()

    one = mount()
    tried = []
    objects = [await one.create(name) for name in (b"f", b"g")]
    for obj in objects:
        await one.write(await one.open(obj), 0, b"a line")
    monkeypatch.setattr(one.io.contents, "commit", waiting)
    nursery.start_soon(one.io.commit_regularly)
    await trio.sleep(5)
    assert sorted(tried) == sorted(objects)


async def test_cached_blocks_cost_no_message(mount, blocks):
    one = mount()
    two = mount()
    obj = await one.create()
    await one.put(obj, b"text")
    assert [await each.get(obj) for each in (one, two, two)] == [b"text"] * 3
    assert blocks.gets == 1


async def test_a_stream_is_cached_only_when_it_is_read_again(mount, blocks):
    # which fit into the memory
    one = mount()
    two = mount()
    count = 120
    obj = await one.create()
    data = random.Random(2).randbytes(count * BLOCK_BYTES)
    await one.put(obj, data)
    fetched = []
    for _ in range(3):
        handle = await two.open(obj)
        before = blocks.fetched
        for at in range(0, len(data), BLOCK_BYTES):
            is_right = await two.io.read(handle, at, BLOCK_BYTES) == data[at : at + BLOCK_BYTES]
            assert is_right
            await trio.testing.wait_all_tasks_blocked()
        fetched.append(blocks.fetched - before)
    assert fetched[0] == count + 1  # and their node
    assert count // 2 <= fetched[1] <= count - STREAM_FROM
    assert fetched[2] == 0


async def test_a_write_in_place_stays_there(mount):
    """By a descriptor from which fcntl(2) has taken O_APPEND."""
    one = mount()
    two = mount()
    obj = await one.create()
    await two.put(obj, b"....")
    handle = await one.open(obj, os.O_WRONLY | os.O_APPEND)
    await one.io.write(handle, 2, b"x", appends=False)
    await one.io.release(handle)
    assert await two.get(obj) == b"..x."


async def test_a_stream_that_is_changed_on_the_way_is_fetched_once(mount, blocks):
    one = mount()
    two = mount()
    count = 100
    obj = await one.create()
    await one.put(obj, random.Random(3).randbytes(count * BLOCK_BYTES))
    handle = await two.open(obj)
    for at in range(0, count * BLOCK_BYTES, BLOCK_BYTES):
        await two.io.read(handle, at, BLOCK_BYTES)
        if at >= count // 2 * BLOCK_BYTES:
            await two.write(handle, at, b"x")
        await trio.testing.wait_all_tasks_blocked()
    await two.io.release(handle)
    assert blocks.fetched == count + 1


async def test_random_reads_near_each_other_fetch_nothing_ahead(mount, blocks):
    one = mount()
    two = mount()
    indices = (3, 9, 14, 16, 7)
    obj = await one.create()
    await one.put(obj, random.Random(4).randbytes(24 * BLOCK_BYTES))
    handle = await two.open(obj)
    for index in indices:
        await two.io.read(handle, index * BLOCK_BYTES, 4096)
        await trio.testing.wait_all_tasks_blocked()
    assert blocks.fetched == len(indices) + 1


async def test_streams_share_what_is_fetched_ahead(mount, blocks):
    one = mount()
    two = mount()
    streams = 6
    count = 60
    handles = []
    for number in range(streams):
        obj = await one.create(b"%d" % number)
        await one.put(obj, random.Random(number).randbytes(count * BLOCK_BYTES))
        handles.append(await two.open(obj))
    for at in range(0, count * BLOCK_BYTES, BLOCK_BYTES):
        for handle in handles:
            await two.io.read(handle, at, BLOCK_BYTES)
            await trio.testing.wait_all_tasks_blocked()
    assert blocks.fetched == streams * (count + 1)


async def test_files_that_are_read_in_turn_each_get_all_of_it(mount, blocks):
    one = mount()
    two = mount()
    ahead = []
    for number in range(5):
        obj = await one.create(b"%d" % number)
        await one.put(obj, random.Random(number).randbytes(24 * BLOCK_BYTES))
        handle = await two.open(obj)
        before = blocks.fetched
        for index in range(24):
            await two.io.read(handle, index * BLOCK_BYTES, BLOCK_BYTES)
            await trio.testing.wait_all_tasks_blocked()
            if index == 6:
                ahead.append(blocks.fetched - before)
    assert ahead == [ahead[0]] * 5
