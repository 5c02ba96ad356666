"""A small versioned store on disk, for tests that kill its process."""

from pathlib import Path

from qunfs.protocol.model.history import ZERO_TIMESTAMP, method
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.store.interface import MemoryRows, Rows
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.disk_rows import DiskRows
from tests.support.records import history_of, method_at, timestamp

HOT = 1
OBJECTS = 10
GENESIS = {HOT: {b"mode": b"0755"}}
LIMITS = Limits(versions_kept_per_object=2)


def open_small(directory: Path, durability: str) -> tuple[DiskRows, VersionStore]:
    """A checkpoint every few commits, because of the rows or because of the log."""
    rows = DiskRows(directory, durability, rows_max=14, journal_bytes=8_000)
    return rows, store_on(rows)


def store_on(rows: Rows) -> VersionStore:
    return VersionStore(rows, GENESIS, LIMITS)


def commit_one(store: VersionStore, number: int) -> None:
    """An update of two objects, of which one is changed each time; now and then a contender, and one that wins."""
    objects = (HOT, OBJECTS + number % 4)
    for obj in objects:
        last = store.history(obj).latest
        view = store.open(obj, last.lt)
        view.put(b"number", b"%d" % number)
        view.put(b"row %d" % (number % 3), bytes(1 if number % 5 else 6_000))
        view.delete(b"row %d" % (number % 2))
        view.delete(b"mode")
        store.add_version(obj, timestamp(number), last.lt, view, b"%d" % number)
        store.set_history(obj, history_of(last, method(timestamp(number), objects, (ZERO_TIMESTAMP,) * 2)))
    if number % 3 == 0:
        contender = method_at(number, HOT, client=2)
        store.add_version(HOT, contender.lt, store.kept(HOT)[1], {b"contended": b"%d" % number}, b"")
        if number % 2 == 0:
            store.set_history(HOT, history_of(store.history(HOT).base, contender))
    store.commit()


def content(store: VersionStore) -> object:
    return [
        (lt, store.answer(obj, lt), store.history(obj), list(store.open(obj, lt).scan()))
        for obj in (HOT, *range(OBJECTS, OBJECTS + 4))
        for lt in store.kept(obj)
    ]


def number_of(store: VersionStore) -> int:
    """How many commits a store has, and that it has just what they make."""
    number = max(store.history(obj).latest.lt.time for obj in (HOT, *range(OBJECTS, OBJECTS + 4)))
    expected = store_on(MemoryRows())
    for i in range(1, number + 1):
        commit_one(expected, i)
    assert content(store) == content(expected)
    return number
