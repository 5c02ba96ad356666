"""A store with damaged rows gives the right result or an error, and knows afterwards which objects to repair."""

import signal
from contextlib import closing, contextmanager, suppress
from random import Random
from types import SimpleNamespace

import pytest

from qunfs.protocol.model.errors import DataLost, ObjectDamaged, StorageError
from qunfs.protocol.model.history import ZERO_TIMESTAMP
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.replica.startup_state import CORRECTED
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.layout import HEADER, PACKED, REAPED, STATE, key_of
from qunfs.protocol.store.versions import VersionStore
from qunfs.server import database_checks
from qunfs.server.checksums import CHECKSUM_BYTES, RowDamaged
from qunfs.server.database_checks import PageScan, repair_objects
from qunfs.server.disk_rows import DiskRows
from qunfs.server.read_only import open_read_only
from qunfs.server.store import open_store
from tests.support.every_row import ACTIVE, FETCHED, GENESIS, LOGGED, OBJECTS, READS, RESTING, UNUSED, fill, shown
from tests.support.flipped_bits import flip, flipped, replace_rows, stored_rows
from tests.support.records import method_at

pytestmark = pytest.mark.full


class Data:
    """A data directory that can be put back as it was, with the results of ``READS``."""

    def __init__(self, directory):
        self.directory = directory
        with closing(DiskRows(directory, "async", journal_bytes=8192)) as rows:
            fill(VersionStore(rows, GENESIS))
        self.rows = stored_rows(directory)
        with (directory / "data.mdb").open("rb") as file:
            self._pages = file.read(1 << 17)
        with self.opened() as store:
            self.right = [read(store) for read in READS]
        self.put_back()

    def put_back(self):
        with (self.directory / "data.mdb").open("r+b") as file:
            file.write(self._pages)

    def row(self, prefix):
        return next(row for row in self.rows if row[0].startswith(prefix))

    @contextmanager
    def opened(self, can_repair=None):
        """Yield the store, verified first unless ``can_repair`` is None."""
        if can_repair is not None:
            repair_objects(self.directory, can_repair)
        with closing(DiskRows(self.directory, "async")) as rows:
            yield VersionStore(rows, GENESIS)

    def check(self, store):
        """Require the right results for all objects that are not marked, and return the others."""
        for obj, right in zip(OBJECTS, self.right, strict=False):
            assert obj in store.damaged or store.is_unknown(obj) or shown(store, obj) == right
        if not store.damaged and not store.lost_ranges():
            assert [read(store) for read in READS] == self.right
        return store.damaged


@pytest.fixture
def data(tmp_path):
    return Data(tmp_path)


def flips(rows, count, seed):
    chance = Random(seed)
    for _ in range(count):
        key, stored = row = chance.choice(rows)
        yield row, chance.randrange(8 * len(key if chance.random() < 0.5 else key + stored)), chance


def test_the_data_has_every_kind_of_row(data):
    assert {key[:1] for key, _ in data.rows} == {bytes([kind]) for kind in b"\0cdegmnoqrsvz"}


@pytest.mark.long(cases=["1", "2"])
@pytest.mark.parametrize("seed", range(3))
def test_a_thousand_flipped_bits_give_no_wrong_result(data, seed):
    noticed = marked = 0
    for row, bit, chance in flips(data.rows, 1000, seed):
        data.put_back()
        flip(data.directory, row, bit)
        try:
            with data.opened() as store:
                for at in chance.sample(range(len(READS)), len(READS)):
                    assert READS[at](store) == data.right[at], (row, bit)
        except RowDamaged:
            noticed += 1
        with data.opened(can_repair=(can_repair := chance.random() < 0.5)) as store:
            assert len(data.check(store)) <= can_repair, (row, bit)
            assert bool(store.note(CORRECTED)) != bool(store.damaged), (row, bit)  # Status counts either, once.
            marked += len(store.damaged)
    assert noticed > 900
    assert marked > 400


def test_a_row_that_moved_to_a_flipped_key_is_found_when_a_small_store_opens(data):
    key, stored = data.row(key_of(STATE, ACTIVE))
    replace_rows(data.directory, [(key, None), (flipped(key, 40), stored)])
    with closing(open_store(data.directory, GENESIS, "async")) as store:
        assert data.check(store) == {ACTIVE}


@pytest.mark.parametrize("can_repair", [False, True])
def test_a_row_that_cannot_be_corrected_marks_its_object(data, can_repair):
    for key, stored in data.rows:
        data.put_back()
        flip(data.directory, (key, stored), 8 * len(key), 8 * len(key) + 1)
        if key[:1] in b"\0mn":
            with pytest.raises(DataLost) as raised, data.opened(can_repair):
                pass
            assert raised.type is DataLost
            continue
        owner = {b"s": FETCHED}.get(key[:1], int.from_bytes(key[1:9]))
        is_of_nobody = key[:1] in b"cdz" or key.endswith(b"half")
        with data.opened(can_repair) as store:
            assert data.check(store) == (set() if is_of_nobody else {owner}), key
            assert bool(store.lost_ranges()) == (key[:1] == PACKED), key  # No other row bears out its id.
            store.forget_lost_ranges()
            store.erase_damaged(store.damaged_objects())
            counted = store.object_counts()
            assert counted["live_objects"] + counted["dead_objects"] == len(store.list_objects(0, 99)[0])
            building = store.build(UNUSED)
            record = method_at(9, UNUSED)
            store.add_built(UNUSED, record.lt, building, b"")
            assert not list(store.open(UNUSED, record.lt).scan())  # No area with old rows is used again.


def test_a_key_that_was_cut_short_is_not_dropped_silently(data):
    key, stored = data.row(key_of(PACKED, RESTING))
    replace_rows(data.directory, [(key, None), (key[:-1], key[-1:] + stored[:-1])])
    with data.opened(can_repair=True) as store:
        data.check(store)
        assert store.is_unknown(RESTING)


def test_a_row_that_was_written_again_is_not_replaced_by_its_hidden_predecessor(data):
    key, stored = data.row(b"nstarts")
    with data.opened() as store:
        store.set_note(b"starts", b"newer")
        store.commit()
    replace_rows(data.directory, [(flipped(key, 20), stored)])
    with data.opened(can_repair=True) as store:
        assert store.note(b"starts") == b"newer"


def test_damage_is_removed_once_and_its_marks_stay(data):
    replace_rows(data.directory, [(key_of(HEADER, LOGGED), b"short"), (key_of(PACKED, RESTING), b"")])
    replace_rows(data.directory, [(key_of(REAPED, obj), b"") for obj in range(100, 2000)])
    for is_damaged in (True, False):
        assert repair_objects(data.directory, can_repair=True) == is_damaged
        with data.opened() as store:
            assert (data.check(store), store.object_counts()["tombstones"]) == ({LOGGED, RESTING}, 1901)


def test_the_scan_reads_every_row_once_a_day(data, monkeypatch):
    monkeypatch.setattr(database_checks, "SLICE_BYTES", 1000)
    with data.opened():
        pass
    last = stored_rows(data.directory)[-1]
    with closing(DiskRows(data.directory, "async")) as rows:
        clock = SimpleNamespace(now=0)
        scan = PageScan(rows.table, is_checked=True, clock=lambda: clock.now)

        def run(start, stop):
            for clock.now in range(start, stop):
                scan.step(DEFAULT_LIMITS)

        run(0, 100)
        flip(data.directory, last, 0)
        run(86_300, 86_401)
        with pytest.raises(RowDamaged):
            run(86_401, 86_500)


def test_a_salvage_corrects_a_flipped_bit_and_changes_nothing(data):
    for row, bit, _ in flips(data.rows, 200, 0):
        data.put_back()
        flip(data.directory, row, bit)
        before = stored_rows(data.directory)
        with open_read_only(data.directory) as rows:
            with pytest.raises(DataLost):
                list(rows.scan(b""))
            assert not rows.skip_damage().is_sound
            assert not data.check(VersionStore(rows, GENESIS)), (row, bit)
        assert stored_rows(data.directory) == before


def test_a_salvage_leaves_out_only_the_object_of_a_lost_row(data):
    replace_rows(data.directory, [(data.row(key_of(STATE, ACTIVE))[0], b"short")])
    with open_read_only(data.directory) as rows:
        rows.skip_damage()
        assert data.check(VersionStore(rows, GENESIS)) == {ACTIVE}


@contextmanager
def within(seconds):
    """Fail if the block uses this much processor time, as an endless loop does."""
    before = signal.signal(signal.SIGPROF, lambda *_: pytest.fail("an endless loop"))
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)


@pytest.mark.pure
def test_without_checksums_no_flipped_bit_makes_a_store_loop(tmp_path):
    sound = [(key, value[:-CHECKSUM_BYTES]) for key, value in Data(tmp_path).rows[1:]]
    for (key, value), bit, _ in flips([row for row in sound if row[0][:1] in b"gov"], 3000, 0):
        rows = MemoryRows()
        spoiled = flipped(key + value, bit)
        rows.apply([*sound, (key, None), (spoiled[: len(key)], spoiled[len(key) :])])
        with within(2), suppress(StorageError, AttributeError, TypeError):  # A value may be of another type.
            store = VersionStore(rows, GENESIS)
            for obj in OBJECTS:
                with suppress(ObjectDamaged):
                    shown(store, obj)
                    store.difference(obj, ZERO_TIMESTAMP, store.history(obj).head.src, b"", 1 << 20)
                    store.rest([obj])


def test_damage_that_does_not_last_stops_the_server(data):
    with pytest.raises(StorageError) as raised:
        open_store(data.directory, GENESIS, "async", verify=True)
    assert raised.type is StorageError
