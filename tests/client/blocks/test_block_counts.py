"""The space that a replicated file shows."""

import os
import random

import pytest

from qunfs.client.blocks import block_counts, tree
from qunfs.client.blocks.draft import ContentsVersion, FileDraft
from qunfs.client.blocks.encrypted_store import BlockBatch, EncryptedStore
from qunfs.maintenance.dump.lines import EntryLine, ObjectMetadata, as_argument, pack_line, parse_line
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.codes import HOLE_BYTES, REPLICATED
from qunfs.objects.dump_loading import parse_attributes
from qunfs.objects.ids import ROOT
from qunfs.objects.state import Attributes, blocks_in, unpack_attributes
from tests.support.file_layers import ALICE, SEAL

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


async def data_blocks(draft):
    """As SEEK_DATA finds them."""
    found = 0
    rest = range(blocks_in(draft.size))
    while run := await draft.first_data(rest):
        found = found + len(run)
        rest = range(run.stop, rest.stop)
    return found


async def seen(one, obj):
    return (await one.service.getattr(ALICE, obj)).obj_attributes


async def cut(one, obj, size):
    handle = await one.open(obj)
    await one.io.truncate(handle.file, sattr3(size=size), ALICE)
    await one.io.release(handle)


def test_a_hole_is_a_block():
    assert HOLE_BYTES == BLOCK_BYTES


@pytest.mark.parametrize("seed", range(6))
async def test_the_differences_add_up_to_the_holes_that_a_seek_finds(blocks, seed):
    chance = random.Random(seed)
    draft = FileDraft(EncryptedStore(blocks, SEAL))
    holes = 0
    origins = [0, 0, 254, 256**2 - 2, 256**3 + 5][: 2 + seed]
    for _ in range(150):
        at = max(0, (chance.choice(origins) + chance.randrange(4)) * BLOCK_BYTES + chance.choice([-9, 0, 0, 5000]))
        length = chance.choice([1, 30, 9000, BLOCK_BYTES, 2 * BLOCK_BYTES + 9])
        step = chance.random()
        if step < 0.6:
            draft.write(at, chance.randbytes(length) if step < 0.4 else bytes(length))
            continue
        draft.begin_at(await draft.store(at if step > 0.9 else None))
        holes = holes + draft.more_holes if draft.size else 0
        assert holes == blocks_in(draft.size) - await data_blocks(draft)


async def test_every_mount_sees_the_space_of_writes_that_were_merged(mount):
    one = mount()
    other = mount()
    await cut(one, obj := await one.create(), 100 * BLOCK_BYTES + 1)
    assert (await seen(other, obj)).used == 0
    assert other.files.with_true_use(await seen(other, obj)).used == 1, "or tar takes it all for a hole"
    handle = await one.open(obj)
    await one.write(handle, 3 * BLOCK_BYTES, os.urandom(2 * BLOCK_BYTES))
    assert 2 * BLOCK_BYTES <= one.files.seen_here(handle.file.known).used < 3 * BLOCK_BYTES
    await other.put(obj, os.urandom(2 * BLOCK_BYTES), 4 * BLOCK_BYTES)
    await one.io.release(handle)
    assert (await seen(other, obj)).used == 3 * BLOCK_BYTES
    await other.put(obj, bytes(BLOCK_BYTES), 4 * BLOCK_BYTES)
    assert (await seen(one, obj)).used == 2 * BLOCK_BYTES
    await cut(other, obj, 4 * BLOCK_BYTES)
    assert ((await seen(one, obj)).used, (await seen(one, obj)).holes) == (BLOCK_BYTES, 3)


async def test_a_removed_file_keeps_its_holes(mount):
    one = mount()
    await cut(one, obj := await one.create(), 100 * BLOCK_BYTES)
    await one.put(obj, b"x")
    file = (await one.open(obj)).file
    one.files.removed(obj, file.known)
    assert one.files.seen_here(file.known).used == BLOCK_BYTES


@pytest.mark.parametrize("replicated", [True, False])
async def test_emptying_ends_the_count(mount, replicated):
    one = mount()
    other = mount(replicated)
    await cut(one, obj := await one.create(), 100 * BLOCK_BYTES)
    await other.put(obj, b"x" * 1000, flags=os.O_WRONLY | os.O_TRUNC)
    assert (await seen(one, obj)).used == 1024


@pytest.mark.parametrize(("told", "holes"), [(-5, 0), (2**62, 3), (2, 2)])
async def test_replicas_keep_the_count_within_the_size(mount, told, holes):
    one = mount()
    obj = await one.create()
    new = sattr3(size=3 * BLOCK_BYTES)
    status, wcc = await one.service.commit(ALICE, obj, new, None, b"", one.files.now_ns(), None, told)
    assert (status, wcc.after.holes) == (nfsstat3.NFS3_OK, holes)


async def test_a_tree_of_nodes_that_name_each_other_is_cut_at_once(blocks):
    batch = BlockBatch(store := EncryptedStore(blocks, SEAL))
    top = batch.add(b"data")
    for _ in range(4):
        top = batch.add(top * tree.FAN_OUT)
    await batch.store()
    draft = FileDraft(store)
    draft.begin_at(ContentsVersion(b"\4" + top, 1 << 50))
    await draft.store(10)
    assert draft.more_holes < -block_counts.ALL // 2


async def test_a_file_is_shortened_although_the_nodes_of_its_end_are_gone(blocks):
    draft = FileDraft(EncryptedStore(blocks, SEAL))
    draft.write(0, b"kept")
    draft.write(300 * BLOCK_BYTES, b"gone")
    version = await draft.store()
    del blocks.kept[tree.children(await EncryptedStore(blocks, SEAL).get(version.root[1:]), 2)[1]]
    draft = FileDraft(EncryptedStore(blocks, SEAL))
    draft.begin_at(version)
    draft.begin_at(await draft.store(4))
    assert await draft.read(0, 9) == b"kept"
    assert draft.more_holes < -block_counts.ALL // 2


async def test_the_count_is_in_the_row_and_in_a_dump(mount):
    obj = await mount().create()
    row = Attributes(1, 0o644, 1, 0, 0, 9 * BLOCK_BYTES, (0, 0), 0, 0, 0, REPLICATED, 0, 9).pack()
    assert parse_attributes(obj, as_argument(unpack_attributes(row)), b"").pack() == row
    assert unpack_attributes(row).holes == 9
    line = pack_line(EntryLine(ROOT, b"f", 3, obj, 1, ObjectMetadata(unpack_attributes(row))))
    assert parse_line(line).item.attributes.pack() == row
