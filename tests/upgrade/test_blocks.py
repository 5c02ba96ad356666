"""A block store of the first format opens."""

import contextlib
import sys
import tarfile
from pathlib import Path

import pytest

from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks.store import BlockStore
from qunfs.upgrade.blocks import convert
from tests.support.block_samples import IDENTITY
from tests.support.files_as_found import files_in
from tests.support.small_disk import run_on_a_small_disk

pytestmark = pytest.mark.full

SEGMENT = "00000000.segment"


def unpack(directory):
    with tarfile.open(Path(__file__).with_name("blocks-db44abf.tar.xz")) as archive:
        for member in archive:
            (directory / member.name).write_bytes(archive.extractfile(member).read())


def converted(directory):
    convert(directory, IDENTITY)
    return BlockStore(directory, IDENTITY)


@pytest.mark.parametrize("is_cut_short", [False, True])
def test_it_gets_segments_that_nobody_takes_for_logs(tmp_path, is_cut_short):
    unpack(tmp_path)
    if is_cut_short:
        converted(tmp_path).close()
        (tmp_path / SEGMENT).rename(tmp_path / "00000000.log")
    store = converted(tmp_path)
    assert not list(tmp_path.glob("*.log"))
    assert (tmp_path / "format").read_text().startswith("qunfs blocks 2\n")
    assert (store.usage().blocks, store.condition().losses) == (3, 0)
    found = {store.get(listed.name): bool(listed.condemned_ns) for listed in store.page(b"")}
    assert found == {b"kept": False, b"condemned": True, b"tail": False}
    assert store.usage().clients == {1: 8192, 2: 4096}
    (tmp_path / SEGMENT).unlink()
    assert store.condition().losses == 1


def test_another_clusters_store_is_left_as_it_is(tmp_path):
    unpack(tmp_path)
    before = files_in(tmp_path)
    with pytest.raises(StorageError):
        convert(tmp_path, b"another identity")
    with pytest.raises(StorageError, match="another cluster"):
        BlockStore(tmp_path, b"another identity")
    assert files_in(tmp_path) == before


def test_it_is_converted_on_a_full_disk(tmp_path):
    run_on_a_small_disk(__name__, tmp_path, 16)


if __name__ == "__main__":
    unpack(small := Path(sys.argv[1]))
    (small / "ballast").write_bytes(bytes(8 << 20))
    with contextlib.suppress(OSError):
        (small / "others").write_bytes(bytes(16 << 20))
    assert converted(small).usage().blocks == 3
