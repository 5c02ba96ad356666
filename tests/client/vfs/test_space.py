"""A write fails when the block servers have no space for it."""

import errno
import os
import random
from unittest.mock import AsyncMock, Mock

import pytest

from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import sattr3
from tests.support.file_layers import ALICE

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


MIB = 1 << 20


async def test_writes_to_all_files_count_and_each_that_succeeds_is_kept(mount, blocks):
    one, blocks.capacity, dice = mount(), 4 * MIB, random.Random(0)
    handles = [await one.open(await one.create(b"%d" % number)) for number in range(5)]
    kept = dict.fromkeys(handles, b"")
    with pytest.raises(OSError, match="no space"):  # noqa: PT012 - some write
        for handle in handles * 20:
            await one.io.write(handle, len(kept[handle]), data := dice.randbytes(BLOCK_BYTES))
            kept[handle] += data
    assert sum(map(len, kept.values())) >= 3 * MIB
    for handle, data in kept.items():
        await one.io.flush(handle)
        assert await mount().get(handle.file.object) == data


async def test_the_first_write_asks_and_no_other_while_there_is_space(mount, blocks):
    one = mount()
    blocks.capacity = 64 * MIB
    for number in range(200):
        await one.put(await one.create(b"%d" % number), b"%d" % number)
    assert (blocks.asked, blocks.sent) == (1, 200)


async def test_the_first_write_fails_too(mount, blocks):
    one = mount()
    blocks.capacity = 0
    handle = await one.open(await one.create())
    with pytest.raises(OSError, match="no space") as caught:
        await one.io.write(handle, 0, b"x")
    assert (caught.value.errno, handle.file.dirty) == (errno.EDQUOT, False)


@pytest.mark.parametrize("data", [bytes(BLOCK_BYTES), os.urandom(BLOCK_BYTES)], ids=["zeros", "equal blocks"])
async def test_what_takes_no_space_is_not_refused(mount, blocks, data):
    one = mount()
    blocks.capacity = MIB
    handle = await one.open(await one.create())
    for index in range(12):
        await one.io.write(handle, index * BLOCK_BYTES, data)
    await one.io.release(handle)
    assert await mount().get(handle.file.object) == data * 12


async def test_a_file_can_be_shortened_when_nothing_can_be_written(mount, blocks):
    one = mount()
    data = random.Random(1).randbytes(MIB)
    await one.put(obj := await one.create(), data)
    handle = await one.open(obj)
    blocks.is_full = True
    await one.io.truncate(handle.file, sattr3(size=300_000), ALICE)
    assert await mount().get(obj) == data[:300_000]


async def test_little_space_does_not_cut_an_append_in_two(mount, blocks):
    one = mount()
    blocks.capacity = MIB
    handle = await one.open(await one.create(), os.O_WRONLY | os.O_APPEND)
    await one.io.write(handle, 0, b"half a ", expects_more=True)
    await one.io.write(handle, 7, b"line")
    assert blocks.sent == 0


async def test_a_write_fails_if_its_lock_is_lost_while_it_asks_for_space(mount, blocks, monkeypatch):
    one = mount()
    handle = await one.open(obj := await one.create())
    one.io._locker = locker = Mock(keepers={obj: None})

    def lose(*_):
        locker.admits.side_effect = OSError(errno.EIO, "lock lost")

    monkeypatch.setattr(blocks, "ask_for_space", AsyncMock(side_effect=lose))
    with pytest.raises(OSError, match="lock lost"):
        await one.io.write(handle, 0, b"late")
    assert not handle.file.dirty
