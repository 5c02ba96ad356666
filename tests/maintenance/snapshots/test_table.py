"""A table answers as the replicas did, shares what has not changed, and is finite whoever made it."""

import io
from contextlib import closing

import msgpack
import pytest

from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.maintenance.dump.taking import write_copy
from qunfs.maintenance.dump.writing import LineGenerator
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.rows import RowSorter
from qunfs.maintenance.snapshots.table import MalformedSnapshot, SnapshotReader, TableBuilder
from qunfs.maintenance.snapshots.tree_diff import SubtreeCopy
from qunfs.net.blocks.names import name_of
from qunfs.nfs.calls import query_call
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import ROOT
from tests.support.damage import N
from tests.support.dumps import bench, grow, load, new_core, quiet, tree_of
from tests.support.metadata import ALICE, ROOT_USER

pytestmark = pytest.mark.full


__all__ = ["bench"]

SEAL = ContentsCipher(bytes(32))


class Shelf(dict):
    """This stands for the block servers."""

    def add(self, plain: bytes) -> bytes:
        sealed = SEAL.seal(plain)
        self[name_of(sealed)] = sealed
        return name_of(sealed)

    async def get(self, names):
        return [self[name] for name in names]


async def freeze(core, shelf: Shelf) -> SnapshotReader:
    with SubtreeCopy(core, N, quiet) as tree, closing(RowSorter()) as rows:
        await tree.read(ROOT)
        await LineGenerator(tree, rows.put, quiet, True).give()
        builder = TableBuilder(shelf.add)
        for key, value in rows.in_order():
            builder.add(key, value)
    return SnapshotReader(shelf, SEAL, *builder.finish())


async def test_a_table_has_all_of_a_tree_and_refuses_changes(bench) -> None:
    ids = await grow(bench)
    frozen = await freeze(bench.core, Shelf())
    file = io.BytesIO()
    with SubtreeCopy(frozen, N, quiet) as tree:
        await tree.read(ROOT)
        written = await write_copy(tree, file, quiet, True, None)
    await load(other := new_core(), file.getvalue())
    assert tree_of(other) == tree_of(bench.core)
    assert (written.left_out, written.mended) == (0, 0)
    old = MetadataService(frozen, N, int)
    for obj in (ROOT, *ids.values()):
        assert await old.getattr(ALICE, obj) == await bench.service.getattr(ALICE, obj)
    assert (await old.getxattr(ALICE, ROOT, b"trusted.\xff\n")).status is nfsstat3.NFS4ERR_NOXATTR
    assert (await old.setattr(ROOT_USER, ROOT, sattr3(mode=0))).status is nfsstat3.NFS3ERR_ROFS


async def test_a_change_makes_only_the_nodes_on_its_path(bench) -> None:
    ids = await grow(bench, names=400)
    shelf = Shelf()
    await freeze(bench.core, shelf)
    before = len(shelf)
    await freeze(bench.core, shelf)
    assert len(shelf) == before > 8
    await bench.service.setattr(ROOT_USER, ids["deep"], sattr3(mode=0o700))
    frozen = await freeze(bench.core, shelf)
    assert len(shelf) - before == frozen._top[0] + 1


async def test_a_node_that_is_named_twice_makes_a_table_forged() -> None:
    add = (shelf := Shelf()).add
    root = ROOT.to_bytes(8)
    leaf = add(msgpack.packb([(root + b"e1", b"")]))
    top = add(msgpack.packb([(root + b"e1", leaf), (root + b"e2", leaf)]))
    with pytest.raises(MalformedSnapshot):
        await SnapshotReader(shelf, SEAL, 1, top).query(query_call(SUPERUSER, "fsck.rows", ROOT, (b"", 999)))


@pytest.mark.parametrize("node", [b"", b"\x90", b"\x01", msgpack.packb([(1, 2)]), msgpack.packb([(b"k" * 9, b"")] * 2)])
async def test_a_node_that_makes_no_sense_is_an_error(node: bytes) -> None:
    top = (shelf := Shelf()).add(node)
    with pytest.raises(MalformedSnapshot):
        await SnapshotReader(shelf, SEAL, 0, top).query(query_call(SUPERUSER, "attr.getattr", ROOT))
