"""A block store on a real disk."""

import contextlib
import errno
import fcntl
import os
import random
import sys
import tarfile
from pathlib import Path

import pytest

from qunfs.net.blocks.messages import BlockStatus, Overcommit
from qunfs.net.blocks.names import BLOCK_BYTES, SEALED_BYTES_MAX, name_of
from qunfs.server.blocks.log import HEADER_BYTES, PAGE_BYTES, SEGMENT_BYTES, Log, footprint
from qunfs.server.blocks.space import OVERCOMMIT_BYTES
from qunfs.server.blocks.store import RECENT_MAX, BlockStore
from tests.server.blocks.stores import fill, now, opened, spoil, verify
from tests.support.block_samples import IDENTITY, SEEDS, blocks_of
from tests.support.small_disk import run_on_a_small_disk


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_it_does_what_a_model_does_through_crashes(tmp_path, seed):
    rng = random.Random(seed)
    store = opened(tmp_path)
    blocks = blocks_of(seed, 8, 4040 + 4 * seed)
    held = set()
    marked = set()
    for _ in range(60):
        names = rng.sample(list(blocks), 3)
        match rng.randrange(5):
            case 0:
                held.update(fill(store, {name: blocks[name] for name in names}))
                marked -= set(names)
            case 1:
                assert store.condemn(names, now()) == held & set(names) - marked
                marked |= held & set(names)
            case 2:
                assert store.pardon(names) == marked & set(names)
                marked -= set(names)
            case 3:
                gone = marked & set(names)
                assert store.delete(names + names, now()) == gone
                held = held - gone
                marked = marked - gone
            case 4:
                store = opened(tmp_path, store)
                store.quotas = {1: 1 << 40}
                assert store.usage().clients.get(1, 0) == sum(footprint(len(blocks[name])) for name in held - marked)
        assert {name for name in blocks if store.get(name) == blocks[name]} == held
        assert store.usage()[1:3] == (len(held), sum(footprint(len(blocks[name])) for name in held))
    assert {listed.name for listed in store.page(b"") if listed.condemned_ns} == marked


def test_a_put_during_the_walk_protects_and_a_later_one_pardons(tmp_path):
    store = opened(tmp_path)
    blocks = blocks_of(0, 1)
    names = fill(store, blocks)
    for _ in range(100):  # The first put must look old even though the restart sets the run clock back.
        now()
    store.page(b"")
    began = now()
    fill(store, blocks)
    store = opened(tmp_path, store)
    assert not store.condemn(names, began)
    began = now()
    fill(store, blocks)
    assert not store.condemn(names, began)
    assert store.condemn(names, began := now())
    assert not store.delete(names, began)
    fill(store, blocks)
    assert not opened(tmp_path, store).delete(names, now())


@pytest.mark.parametrize("cut", [1, HEADER_BYTES - 1, HEADER_BYTES, 900])
def test_a_torn_tail_and_damage_cost_only_their_own_blocks(tmp_path, cut):
    store = opened(tmp_path)
    blocks = blocks_of(0, 4)
    names = fill(store, blocks)
    os.truncate(tmp_path / "00000000.segment", 3 * PAGE_BYTES + cut)
    spoil(tmp_path, PAGE_BYTES + cut)
    store = opened(tmp_path, store)
    verify(store)
    assert list(map(store.has, names)) == [True, False, True, False]
    fill(store, blocks)
    assert list(map(opened(tmp_path, store).get, names)) == list(blocks.values())


def test_a_rotten_copy_is_not_served_and_a_put_mends_it(tmp_path):
    store = opened(tmp_path)
    blocks = blocks_of(0, 1)
    (name,) = fill(store, blocks)
    spoil(tmp_path, 100)
    assert store.get(name) is None
    assert store.put(name, b"garbage", 1) is BlockStatus.WRONG_NAME
    fill(store, blocks)
    assert store.get(name) == blocks[name]


@pytest.mark.full
@pytest.mark.parametrize("durable", [True, False])
def test_puts_share_a_sync(tmp_path, monkeypatch, durable):
    synced = []
    monkeypatch.setattr(os, "fdatasync", synced.append)
    fill(BlockStore(tmp_path, IDENTITY, durable), blocks_of(0, 20))
    assert len(synced) == durable


def test_large_files_leave_the_kernels_cache_once_they_are_synced(tmp_path, monkeypatch):
    store = opened(tmp_path)
    calls = []
    chance = random.Random(0)
    monkeypatch.setattr(os, "fdatasync", lambda _: calls.append("sync"))
    monkeypatch.setattr(os, "posix_fadvise", lambda _, start, length, advice: calls.append((start, length, advice)))
    for size, count in [(40_000, 60), (BLOCK_BYTES, 8)]:
        fill(store, {name_of(block): block for block in (chance.randbytes(size) for _ in range(count))})
    assert calls == ["sync", "sync", (2 << 20, 2 << 20, os.POSIX_FADV_DONTNEED)]


def test_the_end_of_a_segment_leaves_the_kernels_cache(tmp_path, monkeypatch):
    store = opened(tmp_path)
    starts = []
    fill(store, blocks_of(0, 1))
    store._log.end = SEGMENT_BYTES - PAGE_BYTES
    store.page(b"")
    monkeypatch.setattr(os, "posix_fadvise", lambda _, start, *__: starts.append(start))
    full_block(store)
    assert starts == [SEGMENT_BYTES - (2 << 20)]


def test_the_log_goes_on_behind_a_full_segment_that_was_removed(tmp_path):
    store = opened(tmp_path)
    names = fill(store, blocks_of(0, 1))
    store._log.end = SEGMENT_BYTES - PAGE_BYTES
    store.condemn(names, now())
    assert store.delete(names, now())
    name, block = full_block(store)
    assert store.get(name) == block


def full_block(store):
    block = random.Random(0).randbytes(SEALED_BYTES_MAX)
    return fill(store, {name_of(block): block})[0], block


def test_a_full_block_enters_the_kernels_cache_only_when_it_is_asked_for_again(tmp_path, monkeypatch):
    def noting(file, buffers, at, preadv=os.preadv):
        flags.append(fcntl.fcntl(file, fcntl.F_GETFL) & os.O_DIRECT)
        return preadv(file, buffers, at)

    store = opened(tmp_path)
    flags = []
    try:
        os.close(os.open(tmp_path / "format", os.O_RDONLY | os.O_DIRECT))
    except OSError:
        pytest.skip("the temporary folder has no O_DIRECT")
    name, block = full_block(store)
    monkeypatch.setattr(os, "preadv", noting)
    assert [store.get(name) == block for _ in range(3)] == [True] * 3
    assert flags == [os.O_DIRECT]
    assert all(map(store.get, fill(store, blocks_of(0, 1))))


def test_a_full_block_is_served_where_direct_reads_fail(tmp_path, monkeypatch):
    def refusing(*_):
        raise OSError(errno.EINVAL, "not here")

    store = opened(tmp_path)
    name, block = full_block(store)
    monkeypatch.setattr(os, "preadv", refusing)
    assert store.get(name) == block


def test_a_full_block_that_is_damaged_is_not_served(tmp_path):
    store = opened(tmp_path)
    name, _ = full_block(store)
    spoil(tmp_path, 100)
    assert [store.get(name), store.get(name)] == [None, None]


def test_damage_on_the_disk_drops_the_pages_that_could_hide_it(tmp_path, monkeypatch):
    store = opened(tmp_path)
    advice = []
    name, _ = full_block(store)
    monkeypatch.setattr(os, "preadv", lambda *_: HEADER_BYTES)
    monkeypatch.setattr(fcntl, "fcntl", lambda *_: 0)
    monkeypatch.setattr(os, "posix_fadvise", lambda _, *given: advice.append(given))
    store.get(name)
    assert advice == [(0, 0, os.POSIX_FADV_DONTNEED)]


def test_a_copy_that_a_killed_server_has_mended_is_synced_before_it_counts(tmp_path, monkeypatch):
    store = opened(tmp_path)
    blocks = blocks_of(0, 1)
    synced = []
    (name,) = fill(store, blocks)
    store._log.end = SEGMENT_BYTES
    fill(store, blocks_of(1, 1))
    store.page(b"")
    spoil(tmp_path, 100)
    store.put(name, blocks[name], 1)
    monkeypatch.setattr(os, "fdatasync", lambda file: synced.append(os.fstat(file).st_ino))
    fill(opened(tmp_path, store), blocks)
    assert (tmp_path / "00000000.segment").stat().st_ino in synced


def test_a_passing_error_is_not_taken_for_damage(tmp_path, monkeypatch):
    def no_memory_for_blocks(file, size, at, pread=os.pread):
        if size != HEADER_BYTES:
            raise OSError(errno.ENOMEM, "no memory")
        return pread(file, size, at)

    store = opened(tmp_path)
    (name,) = fill(store, blocks_of(0, 1))
    monkeypatch.setattr(os, "pread", no_memory_for_blocks)
    with pytest.raises(OSError, match="no memory"):
        store.get(name)
    with pytest.raises(OSError, match="no memory"):  # or the next put would overwrite it
        opened(tmp_path, store)


def test_who_brings_garbage_back_pays_for_it(tmp_path):
    store = opened(tmp_path)
    blocks = blocks_of(0, 1)
    (name,) = fill(store, blocks)
    assert store.put(name, blocks[name], 2, quota_bytes=0) is BlockStatus.OK
    store.condemn([name], now())
    assert store.put(name, blocks[name], 2, quota_bytes=0) is BlockStatus.OVER_QUOTA
    assert store.put(name, blocks[name], 2, quota_bytes=PAGE_BYTES) is BlockStatus.OK
    store.commit()
    assert store.usage().clients == opened(tmp_path, store).usage().clients == {2: PAGE_BYTES}


def test_a_clock_that_is_set_back_condemns_nothing(tmp_path):
    store = opened(tmp_path)
    began = now() + 10**9
    assert not store.condemn(fill(store, blocks_of(0, 1)), began)


def test_garbage_from_the_future_goes_too(tmp_path):
    ahead = 10**18
    store = BlockStore(tmp_path, IDENTITY, date=lambda: now() + ahead, uptime=lambda: now() + ahead)
    names = fill(store, blocks_of(0, 2))
    assert store.condemn(names[:1], now() + ahead)
    ahead = 0
    assert not store.condemn(names, now())
    assert store.condemn(names, now()) == store.delete(names, now()) == set(names)


def test_a_start_reads_only_the_tail_unless_the_index_is_lost(tmp_path, monkeypatch):
    store = opened(tmp_path)
    read = Log.read
    reads = []
    names = fill(store, blocks_of(0, RECENT_MAX + 5))
    monkeypatch.setattr(Log, "read", lambda log, record: reads.append(record) or read(log, record))
    opened(tmp_path, store).close()
    assert len(reads) == 5
    (tmp_path / "index.db").unlink()
    assert all(map(opened(tmp_path).get, names))


@pytest.mark.full
def test_stored_charges_to_volumes_are_read(tmp_path):
    """The fixture has three blocks of client 1.  gc has charged one to client 2 and one to nobody."""
    with tarfile.open(Path(__file__).with_name("charged.tar.xz")) as archive:
        for member in archive:
            (tmp_path / member.name).write_bytes(archive.extractfile(member).read())
    store = opened(tmp_path)
    assert {store.get(listed.name) for listed in store.page(b"")} == {b"own", b"volume", b"nobody"}
    assert store.usage().clients == {0: 4096, 1: 4096, 2: 4096}


@pytest.mark.full
def test_room_comes_back_on_a_disk_that_is_full_to_the_last_byte(tmp_path):
    run_on_a_small_disk(__name__, tmp_path, 96)


def on_a_small_disk(directory: Path) -> None:
    def free() -> int:
        return os.statvfs(directory).f_bavail * os.statvfs(directory).f_frsize

    store = opened(directory)
    names = []
    store.space.reserve_bytes = 16 << 20
    while store.put(name_of(block := (b"%d" % len(names)).ljust(BLOCK_BYTES)), block, 1) is BlockStatus.OK:
        names.append(name_of(block))
    store.commit()
    assert 16 << 20 <= free() < 17 << 20
    with contextlib.suppress(OSError):
        (directory / "others").write_bytes(bytes(20 << 20))
    assert free() == 0
    store = opened(directory, store)
    assert store.condemn(names[:-1], now()) == set(names[:-1])
    assert store.delete(names[:-1:2], now())
    assert free() > 30 << 20
    assert all(map(store.get, names[1::2]))
    store.delete(names, now())
    assert [path.name for path in directory.glob("*.segment")] == ["00000001.segment"]
    assert store.get(names[-1])
    fill(store, blocks_of(0, 1))


if __name__ == "__main__":
    on_a_small_disk(Path(sys.argv[1]))


def test_truncations_overdraw_from_the_usage_at_which_a_quota_was_lowered(tmp_path, monkeypatch):
    size = footprint(5000)
    monkeypatch.setitem(OVERCOMMIT_BYTES, Overcommit.SHORTENING, 2 * size)
    store = opened(tmp_path)
    blocks = [bytes([number]) * 5000 for number in range(10)]

    def put(quota, overcommit=Overcommit.NOTHING):
        block = blocks.pop()
        return store.put(name_of(block), block, 1, quota, overcommit) is not BlockStatus.OVER_QUOTA

    assert all(put(100 * size) for _ in range(6))
    assert not put(size)
    assert [put(size, Overcommit.SHORTENING) for _ in range(3)] == [True, True, False]
    store.close()
