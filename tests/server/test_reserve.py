"""What goes on when others have filled the disk, used up a quota or taken the last inode."""

import itertools
from pathlib import Path

import pytest

from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import StorageError
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import RESERVE_BYTES
from qunfs.server.store import open_store
from tests.support.disks import disk, fill, fill_inodes

pytestmark = pytest.mark.full


KEY = b"%06d"
VALUE = bytes(300)


def change(rows: DiskRows, numbers: range) -> None:
    """Log some changes and apply them when it is time, as a store does."""
    waiting: dict[bytes, bytes | None] = {}
    for number in numbers:
        waiting[KEY % (number * 7919 % 100_003)] = VALUE
        if not rows.append(b"record" * 50, len(waiting)):
            rows.apply(list(waiting.items()))
            waiting.clear()
    rows.apply(list(waiting.items()))


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_the_reserve_lasts_for_thousands_of_changes(small_disk: Path, durability: str) -> None:
    rows = DiskRows(small_disk / "data", durability)
    change(rows, range(3000))
    fill(small_disk / "ballast")
    before = rows.free_space()
    assert before >= RESERVE_BYTES // 2
    change(rows, range(3000, 9000))
    left = rows.free_space()
    assert RESERVE_BYTES // 16 < left < before
    for _ in range(30):  # what is changed and not added needs no more space
        change(rows, range(500))
    assert left - rows.free_space() < 1 << 18
    (small_disk / "ballast").unlink()
    assert rows.free_space() >= RESERVE_BYTES // 2
    change(rows, range(9000, 12_000))
    rows.close()


def test_many_rows_do_not_wait_for_blocks_that_others_may_take(small_disk: Path) -> None:
    """The disk is filled while as many rows wait as may."""
    rows = DiskRows(small_disk / "data", "async")
    change(rows, range(10_000))
    waiting: dict[bytes, bytes | None] = {}
    for number in itertools.count():
        waiting[KEY % (number * 7919 % 100_003)] = VALUE[1:]
        if not rows.append(b"record", len(waiting)):
            break
    fill(small_disk / "ballast")
    rows.apply(list(waiting.items()))
    assert rows.get(KEY % 7919) == VALUE[1:]
    rows.close()


def test_a_store_says_how_much_room_there_is_and_waits_for_more(small_disk: Path) -> None:
    store = open_store(small_disk / "data", {}, "async")
    assert store.free_space() is SpaceLevel.ENOUGH
    fill(small_disk / "ballast")
    seen = []
    for number in itertools.count():
        store.set_note(b"%d" % number, bytes(50_000))
        try:
            store.commit()
        except StorageError:
            pytest.fail("it is to wait")
        if store.free_space() not in seen:
            seen.append(store.free_space())
        if seen[-1] is SpaceLevel.NONE:
            break
    assert seen == [SpaceLevel.ENOUGH, SpaceLevel.SHORT, SpaceLevel.LOW, SpaceLevel.NONE]
    waits = []

    def wait() -> bool:
        waits.append(number)
        if len(waits) == 3:
            (small_disk / "ballast").unlink()
        return True

    store.disk.table.wait_for_space = wait
    store.set_note(b"large", bytes(3 << 20))
    store.commit()
    assert len(waits) == 3
    assert store.free_space() is SpaceLevel.ENOUGH
    assert len(store.note(b"large")) == 3 << 20
    store.close()


def test_a_store_is_closed_and_opened_on_a_full_disk(tmp_path: Path) -> None:
    with disk(tmp_path / "few", "size=40m,nr_inodes=40") as few:
        open_store(few / "data", {}, "async").close()
        fill_inodes(few)
        fill(few / "data" / "owner.lock")
        for durability in ("async", "sync", "async"):
            store = open_store(few / "data", {}, durability)
            store.set_note(b"a", durability.encode())
            store.close()
        store = open_store(few / "data", {}, "sync")
        assert store.note(b"a") == b"async"
        store.close()
