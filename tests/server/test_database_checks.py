"""Whatever happens to a database's pages, a store gives right results, knows what it lacks, or names the damage."""

import faulthandler
import multiprocessing
import resource
import shutil
import sys
from contextlib import closing, suppress
from itertools import count
from random import Random

import pytest

from qunfs.protocol.model.errors import DataLost, ObjectDamaged, StorageError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.store.layout import DAMAGED, HEADER, PACKED, REAPED, STATE
from qunfs.protocol.store.versions import VersionStore
from qunfs.server import database_checks
from qunfs.server.checksums import RowDamaged
from qunfs.server.damaged_rows import Survey
from qunfs.server.database_checks import PageScan, repair_structure
from qunfs.server.disk_rows import DiskRows
from qunfs.server.lmdb_rows import LmdbRows
from qunfs.server.pages import Pages
from qunfs.server.read_only import open_read_only
from qunfs.server.store import open_store
from tests.support.damaged_pages import KINDS, File
from tests.support.every_row import GENESIS, shown, update

pytestmark = pytest.mark.full

OBJECTS = [1, *sorted(Random(0).sample(range(2, 1 << 62), 150))]
NEVER_USED = (1 << 63) + 1
MEMORY_BYTES = 256 << 20
DISK_BYTES = 32 << 20
RARE_SEEDS = (184, 640, 1265)
"""Seeds that make a live page the root, cut a key short, and change an id without changing its place."""
LOSSLESS = (
    "zeroed free list",
    "header: map size",
    "header: last",
    "header: flags",
    "header: depth",
    "header: page count",
    "header: entries",
    "leaf: row count, lower",
    "leaf: flags",
    "leaf: a row's offset",
    "branch: a key",
)
"""The kinds of damage that must cost nothing."""
MAY_REFUSE = ("zeroed header", "zeroed branch", "truncated", "header: root", "header: transaction", "branch: ")
"""The kinds that can stop a store although the page with its own rows is intact."""


class Sample:
    """A cleanly closed store whose tree has three levels, and all that it shows."""

    def __init__(self, directory):
        self.directory = directory
        chance = Random(1)
        with closing(DiskRows(directory, "async", journal_bytes=1 << 16)) as rows:
            store = VersionStore(rows, GENESIS)
            for obj in OBJECTS:
                update(store, obj, {b"name 1": chance.randbytes(9000 if chance.random() < 0.05 else 60)})
                update(store, obj, {bytes([70 + key]) * 200: b"" for key in range(chance.randrange(4))})
            store.checkpoint()
            for obj in OBJECTS[5::10]:
                update(store, obj, {FINAL_KEY: (77).to_bytes(8)})
            for obj in OBJECTS[5::20]:
                store.reap(obj)
            store.set_note(b"starts", b"mine")
            store.rest(OBJECTS[1::2])
            store.set_note(b"starts", b"newest")
            store.commit()
        with closing(open_store(directory, GENESIS, "async")) as store:
            self.right = {obj: shown(store, obj) for obj in [*OBJECTS, NEVER_USED]}
        self.pages = bytes(File(directory).data)

    def copy(self, directory, seed=0):
        shutil.rmtree(directory, ignore_errors=True)
        shutil.copytree(self.directory, directory, ignore=shutil.ignore_patterns("data.mdb"))
        (directory / "data.mdb").write_bytes(self.pages)
        return File(directory, seed)

    def lacking(self, store):
        """Require that every object is right or refused, and return the refused ones."""
        refused = set()
        for obj, right in self.right.items():
            try:
                assert shown(store, obj) == right
            except ObjectDamaged:
                refused.add(obj)
        assert store.note(b"starts") == b"newest"
        assert not refused or store.damaged or store.lost_ranges()
        return refused


@pytest.fixture(scope="module")
def sample(tmp_path_factory):
    return Sample(tmp_path_factory.mktemp("sample") / "data")


def in_child(work, *arguments):
    """Run a function with little memory, disk and processor time, and return the exit code."""

    def limited():
        faulthandler.disable()  # An abort is judged by the exit code.
        with open("/proc/self/statm") as sizes:
            held = int(sizes.read().split()[5]) * resource.getpagesize()
        limits = {resource.RLIMIT_DATA: held + MEMORY_BYTES, resource.RLIMIT_CPU: 60, resource.RLIMIT_CORE: 0}
        for limit, most in {**limits, resource.RLIMIT_FSIZE: DISK_BYTES}.items():
            resource.setrlimit(limit, (most, most))
        work(*arguments)

    child = multiprocessing.get_context("fork").Process(target=limited)
    child.start()
    child.join()
    return child.exitcode


def scan_all(table):
    scan = PageScan(table, is_checked=False, clock=count(0, 10).__next__)
    while not scan._is_checked:
        scan.step(DEFAULT_LIMITS)


def served(sample, directory):
    """Start as a server does, and again after RowDamaged.  Return the objects that are refused."""
    with suppress(RowDamaged):
        return served_once(sample, directory, verify=False)
    return served_once(sample, directory, verify=True)


def served_once(sample, directory, verify):
    store = open_store(directory, GENESIS, "sync", verify=verify, can_repair=False)
    try:
        scan_all(store.disk.table)
        refused = sample.lacking(store)
        store.checkpoint()
    finally:
        store.close(clean=store.disk.table.failure is None)
    return refused


def judge(sample, directory, kind, may_refuse):
    try:
        refused = served(sample, directory)
    except RowDamaged:
        raise
    except DataLost:
        assert may_refuse
        return
    assert not refused or not kind.startswith(LOSSLESS)
    assert len(refused) < len(OBJECTS) // 2 or may_refuse or kind in ("swapped leaves", "free list: a live page")
    assert served_once(sample, directory, verify=False) == refused
    assert sum(path.stat().st_blocks * 512 for path in directory.iterdir()) < DISK_BYTES // 2


def run_rounds(sample, directory, seeds, monkeypatch):
    for seed in seeds:
        kind = list(KINDS)[seed % len(KINDS)]
        is_large = (seed // len(KINDS) + seed % len(KINDS)) % 2 == 1
        monkeypatch.setattr(database_checks, "_VERIFIED_BYTES_MAX", 0 if is_large else 1 << 30)
        file = sample.copy(directory, seed)
        own = [leaf for leaf in file.leaves if file.keys(leaf)[0] < HEADER]
        KINDS[kind](file)
        file.save()
        has_hit_own = any(file.data[at : at + file.size] != sample.pages[at : at + file.size] for at in own)
        # A misplaced page may also have had any key after the row before it.
        after = file.leaves[len(own)]
        has_hit_own |= file.data[after : after + file.size] != sample.pages[after : after + file.size]
        may_refuse = (has_hit_own or kind.startswith(MAY_REFUSE)) and not kind.startswith(LOSSLESS)
        may_refuse |= kind == "free list: a live page"
        code = in_child(judge, sample, directory, kind, may_refuse)
        if is_large and code < 0:  # LMDB may meet the page before the scan does, but only once.
            code = in_child(judge, sample, directory, kind, may_refuse)
        assert code == 0, (seed, kind)


def test_the_sample_has_three_levels_and_large_values(sample):
    file = File(sample.directory)
    assert len(file.branches) > 2
    assert file.overflows


def test_each_kind_of_damage(sample, tmp_path, monkeypatch):
    run_rounds(sample, tmp_path / "data", [*range(len(KINDS)), *RARE_SEEDS], monkeypatch)


@pytest.mark.long
def test_two_thousand_damaged_files(sample, tmp_path, monkeypatch):
    run_rounds(sample, tmp_path / "data", range(2000), monkeypatch)


def zero_a_leaf_of(file, kind):
    """Zero a leaf that has only rows of one kind, and return their objects."""
    leaf = [leaf for leaf in file.leaves if {key[:1] for key in file.keys(leaf)} == {kind}][1]
    objects = {int.from_bytes(key[1:9]) for key in file.keys(leaf)}
    file.zero(leaf)
    file.save()
    return objects


@pytest.mark.parametrize("kind", [HEADER, PACKED, STATE])
def test_a_lost_page_costs_its_objects_and_at_most_the_next(sample, tmp_path, kind):
    objects = zero_a_leaf_of(sample.copy(tmp_path / "data"), kind)
    with open_read_only(tmp_path / "data") as rows:
        assert not rows.skip_damage().is_sound
        salvaged = sample.lacking(VersionStore(rows, GENESIS))
    refused = served(sample, tmp_path / "data")
    assert objects <= refused == salvaged
    assert len(refused - objects) <= 1


@pytest.mark.parametrize("was_damaged", [False, True])
def test_an_object_stays_damaged_when_its_mark_is_lost(sample, tmp_path, was_damaged):
    sample.copy(tmp_path / "data")
    with closing(open_store(tmp_path / "data", GENESIS)) as store:
        if was_damaged:
            store._damage(OBJECTS[2])
    file = File(tmp_path / "data")
    for leaf in [leaf for leaf in file.leaves if file.keys(leaf)[-1][:1] in (DAMAGED, REAPED)]:
        file.zero(leaf)
    file.save()
    assert (OBJECTS[2] in served(sample, tmp_path / "data")) == was_damaged


def test_a_large_store_is_checked_at_its_start_only_after_a_crash(sample, tmp_path, monkeypatch):
    monkeypatch.setattr(database_checks, "_VERIFIED_BYTES_MAX", 0)
    objects = zero_a_leaf_of(sample.copy(tmp_path / "data"), STATE)
    store = open_store(tmp_path / "data", GENESIS)
    assert not store.damaged
    store.close(clean=False)
    with closing(open_store(tmp_path / "data", GENESIS)) as store:
        assert objects <= store.damaged


def test_a_crash_while_a_large_store_opens_is_not_repeated(sample, tmp_path, monkeypatch):
    monkeypatch.setattr(database_checks, "_VERIFIED_BYTES_MAX", 0)
    objects = zero_a_leaf_of(sample.copy(tmp_path / "data"), STATE)
    with monkeypatch.context() as patch, pytest.raises(SystemExit):  # noqa: PT012 - The patch is for this call.
        patch.setattr(LmdbRows, "_open_environment", lambda *_: sys.exit())
        open_store(tmp_path / "data", GENESIS)
    with closing(open_store(tmp_path / "data", GENESIS)) as store:
        assert objects <= store.damaged


def test_a_repair_without_space_changes_nothing(sample, tmp_path, monkeypatch):
    file = sample.copy(tmp_path / "data")
    zero_a_leaf_of(file, STATE)
    usage = shutil.disk_usage(tmp_path)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=1 << 20))
    with pytest.raises(StorageError) as raised:
        open_store(tmp_path / "data", GENESIS)
    assert (raised.type, file.path.read_bytes()) == (StorageError, file.data)


@pytest.mark.parametrize("kind", ["header: last page, higher", "zeroed leaf", "leaf: row count, lower"])
def test_rows_without_objects_or_checksums_are_kept_whole_or_refused(tmp_path, kind):
    rows = [(b"%04d" % number, bytes(50)) for number in range(500)]
    with closing(LmdbRows(tmp_path, "sync", has_checksums=False)) as table:
        table.apply(rows)
        table.apply(rows[:1])
    file = File(tmp_path)
    KINDS[kind](file)
    file.save()
    if kind == "zeroed leaf":
        with pytest.raises(DataLost):
            repair_structure(tmp_path)
        return
    damaged = file.path.stat()
    repair_structure(tmp_path)
    assert file.path.stat().st_ino != damaged.st_ino
    with closing(LmdbRows(tmp_path, "sync", has_checksums=False)) as table:
        assert list(table.scan(b"")) == rows


@pytest.mark.parametrize("durability", ["sync", "async"])
def test_whatever_lmdb_writes_is_sound(tmp_path, durability):
    chance = Random(0)
    keys = [chance.randbytes(chance.randrange(1, 300)) for _ in range(3000)]
    values = [None, None, b"", bytes(61), bytes(2030), bytes(9001)]
    expected = {}
    with closing(LmdbRows(tmp_path, durability)) as table, (tmp_path / "data.mdb").open("rb") as file:
        for size in [0, 1, 1, 3000, 5, 3000, 1, 500, 500, 2, 0]:
            batch = {key: chance.choice(values) for key in chance.sample(keys, size)}
            batch = batch or dict.fromkeys(keys)
            table.apply(sorted(batch.items()))
            expected |= batch
            survey = Survey(Pages(file.fileno()))
            assert survey.is_sound
            assert list(survey.scan()) == sorted(row for row in expected.items() if row[1] is not None)


def test_a_long_list_of_free_pages_is_read_once_in_a_scan(tmp_path, monkeypatch):
    monkeypatch.setattr(database_checks, "_UNUSED_BYTES_MAX", 0)
    checks = []
    real = Pages.check_header
    monkeypatch.setattr(Pages, "check_header", lambda pages: checks.append(pages) or real(pages))
    with closing(LmdbRows(tmp_path, "async")) as table:
        table.apply([(b"%04d" % number, b"") for number in range(3 * database_checks.SLICE_ROWS)])
        scan_all(table)
    assert len(checks) == 1
