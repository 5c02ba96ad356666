"""Small writes do not fetch the blocks below them, and so may overlay lost blocks.  That harms no other data."""

import errno
import random
from collections import Counter

import pytest

from qunfs.client.blocks import deltas, tree
from qunfs.client.blocks.encrypted_store import EncryptedStore
from qunfs.net.blocks.names import BLOCK_BYTES, HOLE
from qunfs.objects.contents import is_root
from qunfs.objects.state import blocks_in
from tests.support.block_trees import alive, collect, opened
from tests.support.file_layers import SEAL

KIB = 1024


async def commit(blocks, version, writes, size=None, **options):
    """Commit as a client that has nothing cached, and return its draft."""
    draft = opened(blocks, version, **options)
    for at, data in writes:
        draft.write(at, data)
    draft.begin_at(await draft.store(size))
    return draft


async def leaf_of(blocks, version, index):
    store = EncryptedStore(blocks, SEAL)
    return await tree.name_at(store, (await tree.unstacked(store, version.root))[0], index)


async def stack_of(blocks, root):
    return (await tree.unstacked(EncryptedStore(blocks, SEAL), root))[1]


@pytest.mark.parametrize("syncs", [False, True])
@pytest.mark.parametrize(("within", "length"), [(8192, 4096), (777, 8192), (-5000, 16 * KIB), (12345, 64 * KIB)])
async def test_scattered_writes_fetch_no_data_blocks(mount, blocks, syncs, within, length):
    chance = random.Random(0)
    one = mount()
    other = mount()
    model = bytearray(chance.randbytes(20 * BLOCK_BYTES))
    await one.put(obj := await one.create(), bytes(model))
    handle = await other.open(obj)
    for index in [*range(1, 20), *range(1, 20)]:
        at = index * BLOCK_BYTES + within
        model[at : at + length] = data = chance.randbytes(length)
        await other.write(handle, at, data)
        if syncs:
            await other.io.flush(handle)
    await other.io.release(handle)
    assert blocks.fetched_bytes < KIB
    assert await one.get(obj) == model


async def test_a_merge_fetches_the_stacks_of_its_blocks_together(blocks):
    chance = random.Random(0)
    version = (await commit(blocks, None, [(0, chance.randbytes(20 * BLOCK_BYTES))])).base
    for turn in range(4):
        blocks.gets = blocks.fetched_bytes = 0
        writes = [(index * BLOCK_BYTES + turn * 9000, chance.randbytes(8192)) for index in range(20)]
        version = (await commit(blocks, version, writes)).base
        assert blocks.gets <= 3
        assert blocks.fetched_bytes < (1 + 20 * turn) * 9000


@pytest.mark.parametrize("seed", range(6))
async def test_a_lost_block_fails_only_what_touches_it(blocks, monkeypatch, seed):
    """A full block, the partial last one, or a piece is lost."""
    monkeypatch.setattr(deltas, "PIECES_MAX", 3)
    monkeypatch.setattr(deltas, "RUNS_MAX", 4)
    chance = random.Random(seed)
    seen = Counter()
    lost = 3 if seed % 3 == 1 else 1
    model = bytearray(chance.randbytes(3 * BLOCK_BYTES + 100_000))
    start = lost * BLOCK_BYTES
    version = (await commit(blocks, None, [(0, bytes(model))])).base
    if seed % 3 == 2:
        model[start : start + 5] = b"piece"
        version = (await commit(blocks, version, [(0, bytes(model[: start + 5]))])).base
    name = tree.split(await leaf_of(blocks, version, lost))[1]
    sealed = blocks.kept.pop(name)
    holes = 0

    def touches(at, length):
        return at < start + BLOCK_BYTES and start < at + length

    for _ in range(120):
        writes = []
        size = None
        near = chance.choice([lost, lost, *range(5)]) * BLOCK_BYTES
        for _ in range(chance.choice([0, 1, 1, 1, 3])):
            length = chance.choices([1, 4096, 60_000, 140_000], [4, 8, 2, 1])[0]
            at = max(0, near + chance.choice([-50, chance.randrange(BLOCK_BYTES)]))
            writes.append((at, chance.randbytes(length) if chance.random() < 0.9 else bytes(length)))
        if chance.random() < 0.15:
            size = start + chance.choice([BLOCK_BYTES, chance.randrange(1, 3 * BLOCK_BYTES)])
        new = model.copy()
        for at, data in writes:
            new = new.ljust(at, b"\0")
            new[at : at + len(data)] = data
        is_cut_within = size is not None and size < min(len(model), start + BLOCK_BYTES)
        is_touched = is_cut_within or any(touches(at, len(data)) for at, data in writes)
        try:
            draft = await commit(blocks, version, writes, size)
        except OSError as error:
            assert (is_touched, error.errno) == (True, errno.EIO)  # noqa: PT017
            seen["refused"] += 1
            continue
        version = draft.base
        model = new if size is None else new.ljust(size, b"\0")[:size]
        assert is_root(*version)
        assert version.size == len(model)
        seen["over it"] += is_touched
        reader = opened(blocks, version)
        for at, data in writes[-1:]:
            assert await reader.read(at, len(data)) == model[at : at + len(data)]
        assert await reader.read(0, start) == model[:start]
        assert await reader.read(start + BLOCK_BYTES, len(model)) == model[start + BLOCK_BYTES :]
        # If the block turns up again, gc must have kept it, and every write over it must still be there.
        blocks.kept[name] = sealed
        collect(blocks, version.root)
        reader = opened(blocks, version)
        assert await reader.read(start, BLOCK_BYTES) == model[start : start + BLOCK_BYTES]
        holes += draft.more_holes
        assert holes == sum([not await reader.first_data(range(i, i + 1)) for i in range(blocks_in(len(model)))])
        blocks.kept.pop(name, None)  # The writes may have replaced all of it by now.
    assert min(seen["refused"], seen["over it"]) > 0
    model[start : start + BLOCK_BYTES] = data = chance.randbytes(BLOCK_BYTES)
    version = (await commit(blocks, version, [(start, data)])).base
    assert name not in {one for _, one in alive(blocks, version.root)}
    assert await opened(blocks, version).read(0, len(model)) == model


async def test_a_piece_may_overlay_a_lost_block(blocks):
    version = (await commit(blocks, None, [(0, b"a" * BLOCK_BYTES + b"b" * BLOCK_BYTES)])).base
    del blocks.kept[await leaf_of(blocks, version, 0)]
    assert await (await commit(blocks, version, [(0, b"x")])).read(0, 1) == b"x"


async def test_a_full_stack_over_a_lost_block_survives_the_merges_of_other_writes(blocks):
    version = (await commit(blocks, None, [(0, b"a" * BLOCK_BYTES + b"b" * BLOCK_BYTES)])).base
    del blocks.kept[await leaf_of(blocks, version, 0)]
    places = range(0, 200 * deltas.PIECES_MAX * deltas.RUNS_MAX, 200)
    for at in range(0, len(places), deltas.RUNS_MAX):
        version = (await commit(blocks, version, [(place, b"x") for place in places[at : at + deltas.RUNS_MAX]])).base
    for number in range(3):
        version = (await commit(blocks, version, [(BLOCK_BYTES + number, b"y")])).base
        assert len((await stack_of(blocks, version.root)).names) == deltas.PIECES_MAX
    reader = opened(blocks, version)
    assert {await reader.read(place, 1) for place in places} == {b"x"}
    assert await reader.read(BLOCK_BYTES, 4) == b"yyyb"
    with pytest.raises(OSError, match="gone"):
        await reader.read(0, 2)


async def test_a_piece_over_a_lost_node_does_not_stop_merges_elsewhere(blocks):
    far = tree.FAN_OUT * BLOCK_BYTES
    version = (await commit(blocks, None, [(0, b"near"), (far, b"far")])).base
    node = tree.children(await EncryptedStore(blocks, SEAL).get(version.root[1:]), 2)[1]
    assert node != HOLE
    version = (await commit(blocks, version, [(far, b"all of it")])).base
    del blocks.kept[node]
    reader = opened(blocks, (await commit(blocks, version, [(0, b"x" * BLOCK_BYTES)])).base)
    assert (await reader.read(0, 4), await reader.read(far, 99)) == (b"xxxx", b"all of it")
