"""What happens elsewhere while a file is open, or between the steps of a call."""

import os
import random

import pytest
import trio

from qunfs.client.vfs import replicated_backend
from qunfs.client.vfs.errors import StatusError
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from tests.support.file_layers import ALICE, SUPERUSER

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


ANEW = os.O_WRONLY | os.O_TRUNC


@pytest.mark.parametrize("writes", [False, True])
async def test_an_idle_descriptor_outlives_the_blocks_of_its_version(mount, blocks, writes):
    one = mount()
    two = mount()
    obj = await one.create()
    await two.put(obj, b"old")
    handle = await one.open(obj)
    blocks.kept.clear()
    await two.put(obj, b"new", flags=ANEW)
    if writes:
        await one.write(handle, 0, b"N")
        await one.io.flush(handle)
    assert await one.io.read(handle, 0, 9) == (b"New" if writes else b"new")


async def test_the_later_commit_does_not_take_the_time_back(mount):
    one = mount()
    two = mount()
    obj = await one.create()
    handle = await one.open(obj)
    await one.write(handle, 0, b"1")
    one.core.state.now += 10**9
    await two.put(obj, b"2", 1)
    before = (await two.service.getattr(ALICE, obj)).obj_attributes
    await one.io.release(handle)
    assert (await two.service.getattr(ALICE, obj)).obj_attributes.mtime > before.mtime


async def test_local_writes_that_a_takeover_has_lost_are_an_error(mount):
    before = mount(replicated=False)
    other = mount()
    obj = await before.create()
    await before.put(obj, b"local")
    one = mount(store=before.store)
    handle = await one.open(obj)
    await other.put(obj, b"shared", flags=ANEW)
    await one.write(handle, 0, b"lost")
    assert await one.get(obj) == b"shared"
    with pytest.raises(StatusError, match="REMOTE"):
        await one.io.fsync(handle)


async def test_local_writes_that_a_takeover_has_lost_do_not_show_in_the_size(mount):
    before = mount(replicated=False)
    other = mount()
    obj = await before.create()
    await before.put(obj, b"local")
    one = mount(store=before.store)
    await one.write(await one.open(obj), 0, b"lost")
    await other.put(obj, b"shared", flags=ANEW)
    seen = (await one.service.getattr(SUPERUSER, obj)).obj_attributes
    one.files.cache(seen, one.files.inodes.now())
    assert one.files.seen_here(seen).size == len(b"shared")
    one.files.removed(obj, seen)
    assert one.files.seen_here(seen).size == len(b"shared")


async def test_memory_is_bounded_with_many_writers_at_once(mount, monkeypatch):
    monkeypatch.setattr(replicated_backend, "HELD_MAX", 100_000)
    one = mount()
    handles = [await one.open(await one.create(b"%d" % number)) for number in range(20)]
    await one.write(handles[0], 0, b"x" * 100_000)
    async with trio.open_nursery() as nursery:
        for handle in handles:
            nursery.start_soon(one.write, handle, 0, b"x")
    for handle in handles:
        await one.write(handle, 0, b"x" * 50_000)
        assert sum(each.file.draft.held for each in handles) < 160_000


@pytest.mark.parametrize("seed", range(4))
async def test_what_is_closed_is_seen_however_the_calls_interleave(mount, seed):
    mounts = [mount() for _ in range(3)]
    dice = random.Random(seed)
    obj = await mounts[0].create()

    async def work(offset):
        for value in range(1, 9):
            await dice.choice(mounts).put(obj, bytes([value]), offset)
            for _ in range(dice.randrange(5)):
                await trio.lowlevel.checkpoint()
            assert (await dice.choice(mounts).get(obj))[offset] == value

    async with trio.open_nursery() as nursery:
        for offset in (0, 1, 2, 3, BLOCK_BYTES, BLOCK_BYTES + 1):
            nursery.start_soon(work, offset)


@pytest.mark.parametrize("depth", [0, 1, 6])
@pytest.mark.parametrize("stored", [False, True])
async def test_a_hostile_root_is_an_error_until_the_file_is_written_anew(mount, blocks, depth, stored):
    one = mount()
    name = b"n" * 32
    obj = await one.create()
    blocks.kept.update({name: b"garbage"} if stored else {})
    made = await one.service.commit(ALICE, obj, sattr3(size=1 << 62), None, bytes([depth]) + name, 1 << 62)
    assert made.status is nfsstat3.NFS3_OK
    with pytest.raises(OSError, match="Errno 5"):
        await one.io.read(await one.open(obj), 0, 9)
    with pytest.raises(OSError, match="Errno 5"):
        await one.put(obj, b"x")
    await one.put(obj, b"anew", flags=ANEW)
    assert await mount().get(obj) == b"anew"


@pytest.mark.parametrize("newer", [b"s", b"much longer"])
async def test_a_removed_file_has_the_size_of_the_bytes_that_it_keeps(mount, newer):
    one = mount()
    two = mount()
    obj = await one.create()
    await two.put(obj, b"old")
    handle = await one.open(obj)
    await two.put(obj, newer, flags=ANEW)
    one.files.cache((await one.service.getattr(ALICE, obj)).obj_attributes, 0.0)
    one.files.removed(obj, (await one.service.remove(SUPERUSER, ROOT, b"f")).obj_attributes)
    await one.write(handle, handle.file.size, b"+")
    assert await one.io.read(handle, 0, 99) == b"old+"
