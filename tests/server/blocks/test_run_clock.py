"""Pins, catalog rows and garbage marks age only while the server runs, whatever the date."""

import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import pytest

from qunfs.net.blocks.messages import BlockMetadata, CatalogRow
from qunfs.server.blocks.run_clock import Uptime
from qunfs.server.blocks.store import BlockStore
from tests.server.blocks.stores import fill
from tests.support.block_samples import IDENTITY, blocks_of

SECOND = 10**9
DAY = 86400 * SECOND
NEVER = (1 << 63) - 1


class Machine:
    """This has a store with a snapshot of one block that is kept for 7 days, and a block that is marked as garbage."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.date = 20000 * DAY
        self.uptime = 0
        self.start()
        self.head, self.garbage = self.names = fill(self.store, blocks_of(0, 2))
        self.run(SECOND)
        assert self.store.condemn(self.names, self.date) == set(self.names)
        self.take(self.head, 7 * DAY)

    def start(self) -> None:
        self.store = BlockStore(self.directory, IDENTITY, False, lambda: self.date, lambda: self.uptime)

    def restart(self, later: int, without: str = "") -> None:
        self.store.close()
        if without:
            (self.directory / without).unlink()
        self.date += later
        self.uptime = 0
        self.start()

    def run(self, duration: int) -> None:
        self.date += duration
        self.uptime += duration
        self.store.tick()

    def take(self, head: bytes, keep: int) -> None:
        self.store.pin([head], self.date + keep, 1)
        assert self.store.enter(head, self.date + keep, 1, 0)

    def left(self) -> list[int]:
        return sorted(row.until_ns - self.date for row in self.store.catalog())

    def collect(self) -> set[bytes]:
        return self.store.delete(self.names, self.date - DAY)


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize("days", [31, 365, -365, -19999])
@pytest.mark.parametrize("is_running", [False, True])
def test_neither_an_outage_nor_a_wrong_date_counts(machine: Machine, days: int, is_running: bool) -> None:
    machine.run(DAY // 2)
    for change in (days * DAY, -days * DAY, days * DAY):
        if is_running:
            machine.date += change
        else:
            machine.restart(change)
        machine.take(machine.garbage, 0)  # This removes the expired rows.
        assert machine.left() == [0, 7 * DAY - DAY // 2]
        assert [one.condemned_ns for one in machine.store.page(b"")] == [machine.date - DAY // 2] * 2
        assert not machine.collect()
        assert not machine.store.delete([machine.head], NEVER)
    machine.run(6 * DAY)
    assert (machine.collect(), machine.left()) == ({machine.garbage}, [DAY // 2])
    machine.run(2 * DAY)
    assert (machine.collect(), machine.left()) == ({machine.head}, [])


@pytest.mark.parametrize("days", [365, -365])
def test_what_is_pinned_or_carried_under_a_wrong_date_lasts_as_long_as_asked(machine: Machine, days: int) -> None:
    machine.date += days * DAY
    machine.take(machine.head, 8 * DAY)
    machine.store.carry({machine.garbage: BlockMetadata(0, machine.date, machine.date + 9 * DAY)})
    assert machine.store.carry_row(CatalogRow(machine.garbage, 1, False, machine.date, machine.date + 9 * DAY))
    machine.date -= days * DAY
    assert machine.left() == [8 * DAY, 9 * DAY]
    machine.run(9 * DAY)
    assert list(map(machine.store.is_pinned, machine.names)) == [False, True]
    machine.run(1)
    assert not machine.store.is_pinned(machine.garbage)


@pytest.mark.parametrize("days", [1, 9])
def test_a_drop_spares_an_earlier_snapshot_that_shares_pins_from_a_wrong_date(machine: Machine, days: int) -> None:
    machine.date += 365 * DAY
    machine.store.pin([machine.garbage], machine.date + 8 * DAY, 1)
    machine.date -= 365 * DAY
    machine.take(machine.garbage, days * DAY)
    machine.store.drop(machine.date + SECOND, 1)
    machine.run(DAY // 2)
    assert not machine.store.delete(machine.names, NEVER)
    machine.run(7 * DAY)
    assert machine.store.is_pinned(machine.garbage)


@pytest.mark.parametrize("without", ["", "index.db"])
def test_a_crash_sets_the_clock_back_by_less_than_a_minute(machine: Machine, without: str) -> None:
    machine.run(DAY)
    machine.run(59 * SECOND)
    machine.restart(31 * DAY, without)
    assert machine.left() == [6 * DAY]


def test_marks_keep_their_age_if_the_pins_are_lost(machine: Machine) -> None:
    machine.restart(31 * DAY, "pins.db")
    assert [one.condemned_ns for one in machine.store.page(b"")] == [machine.date] * 2


def test_a_crash_brings_back_no_snapshot_whose_blocks_are_deleted(machine: Machine) -> None:
    machine.run(7 * DAY - SECOND)
    machine.run(2 * SECOND)
    assert machine.store.delete(machine.names, NEVER) == set(machine.names)
    machine.restart(0)
    assert not machine.left()


@pytest.mark.parametrize("days", [365, -365])
def test_no_time_in_a_request_moves_the_clock_or_overflows(machine: Machine, days: int) -> None:
    machine.restart(days * DAY)
    for time_ns in (-NEVER - 1, 0, 1, NEVER):
        machine.store.condemn(machine.names, time_ns)
        machine.store.pin([machine.garbage], time_ns, 2)
        machine.store.enter(machine.head, time_ns, 2, 0)
        assert not machine.store.delete([machine.head], time_ns)
        assert machine.store.carry_row(CatalogRow(machine.garbage, 2, True, time_ns, 1))
    machine.restart(0)
    assert machine.left() == [7 * DAY]


def test_a_paused_machine_does_not_age() -> None:
    uptime = Uptime(iter([DAY, DAY + SECOND, 32 * DAY, 32 * DAY + SECOND]).__next__)
    assert [uptime(), uptime(), uptime()] == [SECOND, 61 * SECOND, 62 * SECOND]


def test_the_dates_of_an_earlier_release_stay_valid(machine: Machine) -> None:
    machine.store.close()
    for name in ("index.db", "pins.db"):
        with closing(sqlite3.connect(machine.directory / name)) as db:
            db.execute("DROP TABLE clock")
    machine.restart(DAY)
    assert machine.left() == [6 * DAY]
    machine.restart(31 * DAY)
    assert machine.left() == [6 * DAY]


def test_a_stored_clock_goes_on(tmp_path: Path) -> None:
    """The archive is of a ``Machine`` that has run for a day after a month off."""
    with tarfile.open(Path(__file__).with_name("run-clock.tar.xz")) as archive:
        for member in archive:
            (tmp_path / member.name).write_bytes(archive.extractfile(member).read())
    with closing(BlockStore(tmp_path, IDENTITY, False, lambda: 30000 * DAY)) as store:
        assert [row.until_ns for row in store.catalog()] == [30006 * DAY]
        assert [one.condemned_ns for one in store.page(b"")] == [29999 * DAY] * 2


def test_a_put_during_the_walk_protects_although_a_restart_forgets_it(tmp_path):
    machine = Machine(tmp_path)
    blocks = blocks_of(2, 1)
    names = fill(machine.store, blocks)
    machine.store.page(b"")
    machine.run(DAY)
    began = machine.date
    machine.run(SECOND)
    fill(machine.store, blocks)
    machine.run(DAY)
    machine.restart(SECOND)
    machine.run(SECOND)
    assert not machine.store.condemn(names, began)
    assert machine.store.condemn(names, machine.date) == set(names)
    machine.store.close()
