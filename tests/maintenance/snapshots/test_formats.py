"""A block server's store with a snapshot, as its first format wrote them, stays readable."""

import lzma
import shutil
import tarfile
from contextlib import closing
from hashlib import sha256
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.maintenance.mirror.cache import cached_mirror, mirror_path
from qunfs.maintenance.mirror.namespace import FORMAT, Mirror
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots.catalog import believed, parse_head_untrusted
from qunfs.maintenance.snapshots.table import SnapshotReader
from qunfs.nfs.service import MetadataService
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.quorum import threshold
from qunfs.server.blocks.store import BlockStore

TAKEN_NS = 1798526254 * 10**9


class Stored:
    """This stands for the block servers."""

    def __init__(self, store: BlockStore) -> None:
        self._store = store

    async def get(self, names):
        return list(map(self._store.get, names))


@pytest.mark.full
async def test_the_first_snapshot_is_listed_pinned_and_read(tmp_path: Path) -> None:
    with tarfile.open(Path(__file__).with_name("bd8d3e3.tar.xz")) as archive:
        for member in archive:
            (tmp_path / member.name).write_bytes(archive.extractfile(member).read())
    identity = bytes.fromhex((tmp_path / "format").read_text().split("\n")[1])
    store = BlockStore(tmp_path, identity, date=lambda: TAKEN_NS + 10**12)
    seal = ContentsCipher(bytes.fromhex((tmp_path / "contents.key").read_text()))
    assert not store.delete([listed.name for listed in store.page(b"")], 1 << 62)
    (listing,) = believed(0, {0: store.catalog()})
    head = parse_head_untrusted(seal.open(store.get(listing.name)))
    assert (head.label, head.files, store.condition().losses) == ("first", 1, 0)
    old = MetadataService(SnapshotReader(Stored(store), seal, head.depth, bytes.fromhex(head.top)), 1, int)
    root = (await old.contents(SUPERUSER, (await old.lookup(SUPERUSER, ROOT, b"letter")).object)).root
    assert seal.open(store.get(root[1:])) == b"hello"


def test_a_mirror_opens_as_long_as_its_format_has_the_same_name(tmp_path: Path) -> None:
    stored = Path(__file__).with_name(f"{FORMAT.replace(' ', '-')}.db.xz")
    (path := tmp_path / "mirror.db").write_bytes(lzma.decompress(stored.read_bytes()))
    with closing(Mirror(threshold(0), print, str(path))) as mirror:
        assert (mirror.totals["directories"], mirror.totals["files"], mirror.has_matching_links()) == (3, 5, True)
        assert ROOT.to_bytes(8) + b"ed" in dict(mirror.rows())


@pytest.mark.parametrize(("number", "files"), [(1, 0), (2, 5)])
def test_a_cached_mirror_without_loss_marks_is_read_anew(tmp_path: Path, number: int, files: int) -> None:
    made = cluster.create(tmp_path / "c", b=0)
    stored = lzma.decompress(Path(__file__).with_name(f"qunfs-mirror-{number}.db.xz").read_bytes())
    made.run_directory.mkdir(exist_ok=True)
    mirror_path(made).write_bytes(stored)
    checksum = sha256(f"qunfs mirror {number} {made.server_set} ".encode() + made.identity + stored)
    mirror_path(made).with_suffix(".sum").write_bytes(checksum.digest())
    with cached_mirror(made, print) as mirror:
        assert mirror.totals["files"] == files


def test_a_stored_order_to_drop_the_oldest_snapshots(tmp_path: Path) -> None:
    shutil.copy(Path(__file__).with_name("cluster-with-drop.toml"), tmp_path / "cluster.toml")
    assert cluster.load(tmp_path).snapshots.drops == ((2, 1798600000, (1798640000 * 10**9,)),)


def test_a_stored_head_that_follows_a_misdated_one() -> None:
    head = parse_head_untrusted(Path(__file__).with_name("head-with-after.json").read_bytes())
    assert (head.keep_s, head.after_ns) == (3600, 1900000000 * 10**9)
