"""A file that is removed while it is open outlasts the collection of garbage."""

import random

import pytest
import trio

from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.objects.ids import ROOT
from tests.support.file_layers import SUPERUSER

pytestmark = pytest.mark.full


GRACE_S = 600


@pytest.mark.parametrize("here", [True, False])
async def test_it_keeps_its_blocks_until_it_is_closed(autojump_clock, mount, blocks, here):
    one = mount(grace_s=GRACE_S)
    two = mount()
    obj = await one.create()
    data = bytearray(random.Random(1).randbytes(20 * BLOCK_BYTES))
    await two.put(obj, bytes(data))
    for at in range(0, 40 * 30_000, 30_000):  # stacks over blocks, and one over the tree
        data[at : at + 5000] = piece = random.Random(at).randbytes(5000)
        await two.put(obj, piece, at)
    handle = await one.open(obj)
    removal = await two.service.remove(SUPERUSER, ROOT, b"f")
    if here:
        one.files.removed(obj, removal.obj_attributes)

    async def collect():
        """Keep only what is stored again within the grace."""
        put = blocks.put
        stored = {}

        async def noting(new):
            stored.update(new)
            await put(new)

        blocks.put = noting
        await trio.sleep(GRACE_S)
        blocks.put = put
        blocks.kept = stored

    await collect()
    await collect()
    assert await one.io.read(handle, 0, len(data)) == data
    await one.io.release(handle)
    await trio.sleep(1)
    await collect()
    assert not blocks.kept


async def test_a_file_with_a_name_is_not_stored_again(autojump_clock, mount, blocks):
    one = mount(grace_s=GRACE_S)
    obj = await one.create()
    await one.put(obj, b"text")
    await one.open(obj)
    await trio.sleep(GRACE_S)
    assert blocks.sent == 1
