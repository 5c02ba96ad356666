"""Small writes are stored as pieces: what they cost, that no byte is lost, and what is refused."""

import errno
import random
from collections import Counter

import pytest

from qunfs.client.blocks import deltas, tree
from qunfs.client.blocks.deltas import DeltaBlock
from qunfs.client.blocks.draft import ContentsVersion
from qunfs.client.blocks.encrypted_store import BlockBatch, EncryptedStore
from qunfs.client.blocks.encryption import Damaged
from qunfs.net.blocks.names import BLOCK_BYTES, HOLE
from qunfs.objects.contents import is_root
from qunfs.server.blocks.log import footprint
from tests.support.block_trees import alive, collect, opened
from tests.support.file_layers import SEAL

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


KIB = 1024
COPIES = 3


async def put(draft, offset, data):
    draft.write(offset, data)
    draft.begin_at(await draft.store())


def stored(blocks):
    return COPIES * sum(footprint(len(sealed)) for sealed in blocks.kept.values())


@pytest.mark.parametrize(
    ("origin", "span"),
    [(0, 30 * KIB), (0, BLOCK_BYTES + 99), (0, 3 * BLOCK_BYTES), ((256**2 - 1) * BLOCK_BYTES, 2 * BLOCK_BYTES)],
)
@pytest.mark.parametrize(("seed", "pieces_max"), [(0, 3), (1, 3), (2, deltas.PIECES_MAX)])
async def test_two_writers_and_a_collector_leave_an_array_of_bytes(blocks, monkeypatch, origin, span, seed, pieces_max):
    """Each writer lays its ranges over what the other has committed meanwhile.  All garbage goes at once."""
    monkeypatch.setattr(deltas, "PIECES_MAX", pieces_max)
    chance = random.Random(seed)
    seen = Counter()
    model = bytearray(chance.randbytes(span // 2))
    writers = [(opened(blocks), []), (opened(blocks), [])]
    await put(first := opened(blocks), origin, bytes(model))
    version = first.base
    for _ in range(300):
        who = chance.randrange(2)
        step = chance.random()
        draft, written = writers[who]
        draft.base = version
        if step < 0.6:
            at = chance.choice([len(model) % span, chance.randrange(span), min(span, BLOCK_BYTES) - 50])
            length = chance.choices([1, 100, 4096, 9000, span // 2], [5, 10, 10, 3, 1])[0]
            data = chance.choice([chance.randbytes(length)] * 4 + [bytes(length), b"x".ljust(length, b"\0")])
            draft.write(origin + at, data)
            written.append((at, data))
        shown = model.copy()
        for at, data in written:
            shown = shown.ljust(at, b"\0")
            shown[at : at + len(data)] = data
        if step > 0.4:
            size = chance.randrange(span // 3, span) if step > 0.97 else len(shown)
            model = shown = shown.ljust(size, b"\0")[:size]
            version = await draft.store(origin + size if step > 0.97 else None)
            assert is_root(*version)
            collect(blocks, version.root)
            seen.update(depth for depth, _ in alive(blocks, version.root))
            draft = opened(blocks, memory_bytes=chance.choice([0, 1 << 22])) if chance.random() < 0.3 else draft
            draft.begin_at(version)
            writers[who] = draft, []
            assert await opened(blocks, version).read(origin, 2 * span) == model
        at = chance.randrange(span)
        assert await draft.read(origin + at, 5000) == shown[at : at + 5000]
    assert any(depth >= tree.STACKED for depth in seen)
    assert span < 2 * BLOCK_BYTES or seen[tree.STACKED], "no stack over a block"


@pytest.mark.parametrize("origin", [0, 1 << 40])
async def test_an_append_costs_a_page_on_each_server(blocks, origin):
    """The nodes on the way to the end are full, and so cost most."""
    chance = random.Random(0)
    draft = opened(blocks)
    count = 1200
    for level in range(4 if origin else 0):
        draft.write(origin - (BLOCK_BYTES << 8 * level), b"x")
    at = origin and origin - BLOCK_BYTES
    model = chance.randbytes(210_000 + 100 * count)
    await put(draft, at, model[:210_000])
    before = stored(blocks)
    for start in range(210_000, len(model), 100):
        await put(draft, at + start, model[start : start + 100])
    assert (stored(blocks) - before) / count < 14 * KIB
    assert await opened(blocks, draft.base).read(at, len(model)) == model


async def test_pages_all_over_a_file_cost_little_and_are_read_in_few_steps(blocks):
    chance = random.Random(0)
    draft = opened(blocks)
    count = 1000
    model = bytearray(chance.randbytes(24 * BLOCK_BYTES))
    await put(draft, 0, bytes(model))
    before = stored(blocks)
    for _ in range(count):
        at = 4096 * chance.randrange(len(model) // 4096)
        model[at : at + 4096] = page = chance.randbytes(4096)
        await put(draft, at, page)
    assert (stored(blocks) - before) / count < 96 * KIB
    collect(blocks, draft.base.root)
    assert stored(blocks) < 1.5 * before
    reader = opened(blocks, draft.base)
    blocks.gets = 0
    await reader.prefetch(range(24))
    assert await reader.read(0, len(model)) == model
    assert blocks.gets <= 5


async def test_small_files_and_large_writes_have_no_pieces(blocks):
    chance = random.Random(0)
    draft = opened(blocks)
    for length in [100] * 40 + [5000, BLOCK_BYTES, BLOCK_BYTES]:
        await put(draft, draft.size, chance.randbytes(length))
        assert all(depth < tree.STACKED for depth, _ in alive(blocks, draft.base.root))


@pytest.mark.parametrize(("stride", "together"), [(BLOCK_BYTES, 1), (BLOCK_BYTES, 70), (2, 1), (2, 70)])
async def test_scattered_bytes_keep_to_the_bounds(blocks, stride, together):
    draft = opened(blocks)
    await put(draft, 0, b"-" * 20_000)
    for number in range(140):
        draft.write(number * stride, b"x")
        if (number + 1) % together == 0:
            draft.begin_at(await draft.store())
            assert await opened(blocks, draft.base).read(number * stride, 1) == b"x"


async def test_a_cut_leaves_nothing_of_a_piece_behind_the_end(blocks):
    draft = opened(blocks)
    await put(draft, 0, b"-" * 3 * BLOCK_BYTES)
    draft.write(BLOCK_BYTES + 50_000, b"over a block")
    await put(draft, 2 * BLOCK_BYTES, b"+" * BLOCK_BYTES)
    base = draft.base
    assert tree.is_stacked(await tree.name_at(EncryptedStore(blocks, SEAL), base.root, 1))
    for last in (b"", b"over the tree"):
        draft.begin_at(base)
        await put(draft, BLOCK_BYTES + 49_999, last)
        draft.begin_at(await draft.store(BLOCK_BYTES + 50_004))
        draft.begin_at(await draft.store(3 * BLOCK_BYTES))
        assert (await draft.read(BLOCK_BYTES + 50_000, 2 * BLOCK_BYTES)).rstrip(b"\0") == (last[1:5] or b"over")


def hostile_tops(batch):
    sound = DeltaBlock(HOLE, [], [(0, b"x")]).encode()
    large = batch.add(DeltaBlock(HOLE, [], [(0, b"x" * 200_000)]).encode())
    yield from (sound[:length] + b"\1" for length in range(len(sound) - 1) if length != 33)
    yield sound[:-1] + b"\2"
    yield sound + b"\1"
    yield HOLE + b"\5\1"
    yield DeltaBlock(HOLE, [batch.add(sound)] * deltas.PIECES_MAX, []).encode()
    yield DeltaBlock(HOLE, [], [(0, b"x")] * (deltas.RUNS_MAX + 1)).encode()
    yield DeltaBlock(HOLE, [large, large], []).encode()
    yield DeltaBlock(HOLE, [HOLE], []).encode()
    yield DeltaBlock(HOLE, [batch.add(b"no piece")], []).encode()
    yield DeltaBlock(HOLE, [], [(2 * n * BLOCK_BYTES + BLOCK_BYTES - 1, b"xx") for n in range(33)]).encode()


async def test_a_hostile_stack_is_an_error(blocks):
    batch = BlockBatch(EncryptedStore(blocks, SEAL))
    roots = [tree.stacked(b"", batch.add(top)) for top in hostile_tops(batch)]
    roots += [tree.stacked(b"", HOLE), b"\2" + batch.add(bytes(8192) + b"\1"), b"\1" + batch.add(bytes(8224) + b"\1")]
    await batch.store()
    for root in roots:
        with pytest.raises(Damaged):
            await opened(blocks, ContentsVersion(root, 9000)).read(0, 1)
    assert not is_root(b"\x87" + HOLE, 1)


async def test_no_piece_is_laid_over_a_lost_block(blocks):
    await put(draft := opened(blocks), 0, b"x" * 9000)
    blocks.kept.clear()
    with pytest.raises(OSError, match="gone") as raised:
        await put(opened(blocks, draft.base), 9000, b"more")
    assert raised.value.errno == errno.EIO
