"""A block store on real file systems that free space differently."""

import os
import shutil
import subprocess

import pytest

from qunfs.host import daemon_records
from qunfs.net.blocks.messages import BlockStatus, Overcommit
from qunfs.server.blocks import log
from tests.server.blocks.stores import fill, now, opened, spoil
from tests.support import disks
from tests.support.block_samples import blocks_of

pytestmark = pytest.mark.full

SIZE = 250_000


@pytest.fixture
def directory(tmp_path, kind):
    disks.format_image(tmp_path / "image", kind)
    with disks.disk(tmp_path / "disk", "loop", tmp_path / "image") as path:
        (path / "blocks").mkdir()
        yield path / "blocks"
    (tmp_path / "image").unlink()


def free(directory):
    """Return the bytes that are free or in the ballast."""
    subprocess.run(["sync", "-f", directory], check=True)
    return shutil.disk_usage(directory).free + sum(path.stat().st_size for path in directory.glob("ballast"))


def fill_disk(directory):
    disks.leave_free(directory.parent, 4096)
    for _ in range(2):
        disks.fill(directory.parent / "rest")
        free(directory)


def delete(store, names):
    store.condemn(names, now())
    assert store.delete(names, now()) == set(names)


@pytest.mark.parametrize("kind", ["xfs", "btrfs"])
def test_a_full_disk_allows_a_restart_a_truncation_and_gc(directory):
    store = opened(directory)
    blocks = blocks_of(0, 80, SIZE)
    names = fill(store, blocks)
    store.condition()
    fill_disk(directory)
    ((name, block),) = blocks_of(1, 1, SIZE).items()
    assert store.put(name, block, 1) == BlockStatus.FULL
    assert store.put(name, block, 1, overcommit=Overcommit.SHORTENING) == BlockStatus.OK
    store.commit()
    store = opened(directory, store)
    before = free(directory)
    delete(store, names[::2])
    assert free(directory) - before > 36 * SIZE
    assert list(map(store.get, names[1::2])) == list(blocks.values())[1::2]
    store.close()


@pytest.mark.parametrize("kind", ["btrfs"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_segment_with_shared_extents_is_copied_once_also_on_a_full_disk(directory, monkeypatch, restarts):
    blocks = blocks_of(0, 80, SIZE)
    with monkeypatch.context() as patch:
        patch.setattr(log, "is_on_btrfs", lambda _: False)
        store = opened(directory)
        store._log._start_writing = lambda *_, **__: None
        names = fill(store, blocks)
    store = opened(directory, store)
    store.condition()
    spoil(directory, 0)  # A block with a damaged header can still be read.
    fill_disk(directory)
    kept = names[::4]
    delete(store, [name for name in names if name not in kept])
    if restarts:
        store = opened(directory, store)
    store.reclaim()
    assert free(directory) > 85 * SIZE
    inode = (directory / "00000000.segment").stat().st_ino
    before = free(directory)
    delete(store, kept[1::2])
    store.reclaim()
    assert (directory / "00000000.segment").stat().st_ino == inode
    assert free(directory) - before > 8 * SIZE
    store = opened(directory, store)
    assert (list(map(store.get, kept[::2])), store.condition().losses) == (list(map(blocks.get, kept[::2])), 0)
    store.close()


@pytest.mark.parametrize("kind", ["btrfs"])
def test_the_record_is_written_on_a_full_disk(directory):
    path = directory.parent / "run" / "blocks-0.json"
    with daemon_records.claimed(path):
        pass
    disks.fill_for_good(directory.parent)
    with daemon_records.claimed(path, message="again"):
        assert daemon_records.read(path).record.message == "again"
        assert int(path.with_suffix(".pid").read_text()) == os.getpid()
