"""Holes, fallocate and copies, with both kinds of contents."""

import errno
import os
import random
from unittest.mock import AsyncMock, Mock

import pytest

from qunfs.client.blocks import holes, tree
from qunfs.client.vfs import range_operations
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.range_operations import FallocateMode, RangeOperations
from qunfs.net.blocks.names import BLOCK_BYTES, NAME_BYTES
from qunfs.nfs.types import nfsstat3, sattr3
from tests.support.file_layers import ALICE

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


PUNCH = FallocateMode.PUNCH_HOLE | FallocateMode.KEEP_SIZE
DATA = random.Random(0).randbytes(3 * BLOCK_BYTES)


def ranges_of(one):
    return RangeOperations(one.io, one.files)


async def new(one, name=b"f", data=b""):
    handle = await one.open(await one.create(name))
    await one.write(handle, 0, data)
    await one.io.flush(handle)
    return handle


async def runs(one, handle):
    """Where the data is."""
    found = []
    end = 0
    while (start := await ranges_of(one).seek(handle, end, hole=False)) is not None:
        end = await ranges_of(one).seek(handle, start, hole=True)
        found.append((start, end))
    return found


@pytest.mark.parametrize("seed", range(3))
async def test_files_are_arrays_of_bytes_and_holes_have_only_zeros(start, seed):
    one = start()
    dice = random.Random(seed)
    models = {await new(one, name): bytearray() for name in (b"a", b"b")}

    def put(at, data):
        if data:
            model.extend(bytes(max(0, at - len(model))))
            model[at : at + len(data)] = data

    def number():
        return dice.randrange(4) * BLOCK_BYTES + dice.choice([0, 1, dice.randrange(BLOCK_BYTES)])

    for _ in range(40):
        (handle, model), (other, others) = dice.sample(list(models.items()), 2)
        at, length = number(), number() + 1
        match dice.choice(["write", "punch", "zero", "copy", "flush", "truncate"]):
            case "write":
                put(at, data := dice.randbytes(dice.choice([10, BLOCK_BYTES])))
                await one.write(handle, at, data)
            case "punch":
                put(at, bytes(len(model[at : at + length])))
                await ranges_of(one).allocate(handle, PUNCH, at, length)
            case "zero":
                try:
                    await ranges_of(one).allocate(handle, FallocateMode.ZERO_RANGE, at, length)
                    put(at, bytes(length))
                except StatusError:
                    assert handle.file.replicated is None, "only the folder's disk may lack it"
            case "copy":
                source = number()
                put(at, data := others[source : source + length])
                assert await ranges_of(one).copy(other, source, handle, at, length) == len(data)
            case "flush":
                await one.io.flush(handle)
            case "truncate":
                model[:] = model[:at].ljust(at, b"\0")
                await one.io.truncate(handle.file, sattr3(size=at), ALICE)
        assert await one.io.read(handle, 0, len(model) + 1) == model
        assert sum(end - at - model.count(0, at, end) for at, end in await runs(one, handle)) == len(
            model
        ) - model.count(0)
    for handle, model in models.items():
        await one.io.release(handle)
        assert await one.get(handle.file.object) == model


async def test_holes_are_found_punched_and_kept_by_a_copy(start):
    one = start()
    far = 300 * BLOCK_BYTES
    source = await new(one, b"a", DATA)
    target = await new(one, b"b")
    await one.write(source, far, DATA[:BLOCK_BYTES])
    assert await runs(one, source) == [(0, len(DATA)), (far, far + BLOCK_BYTES)]
    await one.io.truncate(source.file, sattr3(size=1 << 40), ALICE)
    await ranges_of(one).allocate(source, PUNCH, BLOCK_BYTES, BLOCK_BYTES)
    left = [(0, BLOCK_BYTES), (2 * BLOCK_BYTES, 3 * BLOCK_BYTES), (far, far + BLOCK_BYTES)]
    assert await runs(one, source) == left
    assert await ranges_of(one).copy(source, 0, target, 0, 1 << 41) == target.file.size == 1 << 40
    assert (await runs(one, target))[:3] == left
    await ranges_of(one).allocate(source, PUNCH, 0, 1 << 40)
    assert await runs(one, source) == []


async def test_a_long_copy_returns_early_and_says_how_far_it_came(start, monkeypatch):
    monkeypatch.setattr(range_operations, "COPIED_MAX", 1000)
    one = start()
    source = await new(one, b"a", DATA)
    target = await new(one, b"b")
    assert await ranges_of(one).copy(source, 5, target, 0, len(DATA)) == 1000
    assert await one.io.read(target, 0, 2000) == DATA[5:1005]


async def test_local_contents_reserve_space(mount):
    one = mount(replicated=False)
    handle = await new(one)
    await ranges_of(one).allocate(handle, FallocateMode.KEEP_SIZE, 0, len(DATA))
    assert handle.file.size == 0
    assert os.fstat(handle.file.local.contents.fd).st_blocks * 512 >= len(DATA)
    with pytest.raises(OSError, match=os.strerror(errno.EFBIG)):
        await ranges_of(one).allocate(handle, 0, 1 << 62, 1 << 62)
    assert handle.file.size == 0


@pytest.mark.parametrize("flags", [os.O_RDWR, os.O_WRONLY, os.O_WRONLY | os.O_APPEND])
@pytest.mark.parametrize(("mode", "size"), [(0, 1 << 40), (FallocateMode.KEEP_SIZE, 4)])
async def test_replicated_contents_preallocate_at_once_and_store_nothing(mount, blocks, flags, mode, size):
    one = mount()
    other = mount()
    obj = (await new(one, data=b"data")).file.object
    sent = blocks.sent
    await ranges_of(one).allocate(await one.open(obj, flags), mode, 0, 1 << 40)
    seen = await other.open(obj)
    assert (seen.file.size, blocks.sent) == (size, sent)
    assert await other.io.read(seen, 0, 6) == b"data\0\0"[:size]


@pytest.mark.parametrize("theirs", [b"1234", b"12345678", b"123456789"])
@pytest.mark.parametrize("call", ["allocate", "zero", "copy"])
async def test_growing_changes_no_byte_of_a_commit_that_overtakes_it(mount, theirs, call):
    one = mount()
    other = mount()
    handle = await new(one)
    hole = await new(one, b"hole")
    await one.io.truncate(hole.file, sattr3(size=8), ALICE)
    one.core.before_update.append(lambda: other.put(handle.file.object, theirs))
    if call == "copy":
        await ranges_of(one).copy(hole, 0, handle, 0, 8)
    else:
        await ranges_of(one).allocate(handle, FallocateMode.ZERO_RANGE * (call == "zero"), 0, 8)
    await one.io.flush(handle)
    assert await other.get(handle.file.object) == theirs.ljust(8, b"\0")


@pytest.mark.parametrize("appends_first", [False, True])
async def test_a_size_keeps_its_place_among_appends_that_move(mount, appends_first):
    one = mount()
    other = mount()
    handle = await one.open(obj := await one.create(), os.O_WRONLY | os.O_APPEND)
    if appends_first:
        await one.write(handle, 0, b"a")
    await ranges_of(one)._extend(handle, 5)
    await one.write(handle, 0, b"b")
    await other.put(obj, b"xy")
    await one.io.flush(handle)
    assert await other.get(obj) == (b"xya\0\0b" if appends_first else b"xy\0\0\0b")


@pytest.mark.parametrize("mode", [0, FallocateMode.ZERO_RANGE])
@pytest.mark.parametrize("hole", [0, 2 << 20])
async def test_preallocating_more_than_the_servers_can_take_fails(mount, blocks, mode, hole):
    one = mount()
    blocks.capacity = 1 << 20
    handle = await new(one)
    await one.io.truncate(handle.file, sattr3(size=hole), ALICE)
    with pytest.raises(OSError, match="no space"):
        await ranges_of(one).allocate(handle, mode, 0, 2 << 20)
    assert handle.file.size == hole


async def test_a_copy_shares_its_blocks_and_stores_them_again_for_the_collector(mount, blocks):
    one = mount()
    source = await new(one, b"a", DATA)
    target = await new(one, b"b")
    kept = set(blocks.kept)
    sent = blocks.sent
    await ranges_of(one).copy(source, 0, target, 0, len(DATA))
    await one.io.flush(target)
    assert (set(blocks.kept), blocks.sent - sent) == (kept, len(kept))


@pytest.mark.parametrize("by", ["punch", "copy"])
async def test_zeros_cover_what_another_mount_has_just_put_into_a_hole(mount, by):
    one = mount()
    other = mount()
    handle = await new(one)
    hole = await new(one, b"hole")
    for each in (handle, hole):
        await one.io.truncate(each.file, sattr3(size=4), ALICE)
    await other.put(handle.file.object, b"data")
    if by == "punch":
        await ranges_of(one).allocate(handle, PUNCH, 0, 4)
    else:
        await ranges_of(one).copy(hole, 0, handle, 0, 4)
    await one.io.release(handle)
    assert await other.get(handle.file.object) == bytes(4)


async def test_punched_zeros_do_not_pass_for_those_that_a_power_cut_leaves(mount):
    one = mount(replicated=False)
    handle = await new(one, data=b"synced")
    await one.io.fsync(handle)
    await one.write(handle, 6, b"more")
    await ranges_of(one).allocate(handle, PUNCH, 6, 4)
    assert handle.file.local.contents.surviving_size() == 10


async def test_what_is_newer_than_the_root_is_no_hole(mount, monkeypatch):
    one = mount()
    other = mount()
    handle = await new(one, data=b"old")
    fetch = one.io.contents.refresh

    async def overtaken_by_stat(file, who):
        await fetch(file, who)
        writer = await other.open(file.object)
        await other.write(writer, file.size, DATA)
        await other.io.release(writer)
        one.files.cache(writer.file.known, one.files.inodes.now())

    monkeypatch.setattr(one.io.contents, "refresh", overtaken_by_stat)
    one.files.inodes.forget(handle.file.object)
    assert await ranges_of(one).seek(handle, 0, hole=True) == 3 + len(DATA)


async def test_a_node_that_a_tree_repeats_is_searched_once():
    names = [bytes([depth + 1]) * NAME_BYTES for depth in range(5)]
    nodes = [name * tree.FAN_OUT for name in reversed(names[:-1])]
    store = Mock(get=AsyncMock(side_effect=nodes * 2))  # down to the first block, then through all
    everything = range(tree.FAN_OUT**4)
    assert await holes.first_data(store, b"\4" + names[4], [], everything) == everything


async def test_holes_are_not_reported_under_a_lost_lock(start):
    one = start()
    hole = await new(one, b"hole")
    target = await new(one)
    await one.io.truncate(hole.file, sattr3(size=BLOCK_BYTES), ALICE)
    one.io._locker = Mock(keepers={}, admits=Mock(side_effect=StatusError(nfsstat3.NFS3ERR_IO)))
    with pytest.raises(StatusError):
        await ranges_of(one).seek(hole, 0, hole=False)
    with pytest.raises(StatusError):
        await ranges_of(one).copy(hole, 0, target, 0, BLOCK_BYTES)
