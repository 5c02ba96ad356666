"""Broken run clocks, and jobs that are misled by dates."""

from qunfs.maintenance.snapshots import catalog, taking
from qunfs.maintenance.snapshots.catalog import Catalog
from qunfs.maintenance.snapshots.pinning import SnapshotPinner
from qunfs.maintenance.upkeep.garbage_collection import _Sweep
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.server.blocks import pins, run_clock
from qunfs.server.blocks.index import Index
from qunfs.server.blocks.run_clock import RunClock
from qunfs.server.blocks.store import BlockStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "server/blocks/run_clock.py"
EXPIRY = "qunfs/maintenance/snapshots/catalog.py"
CLOCK = "tests/server/blocks/test_run_clock.py::test_"
DATES = "tests/maintenance/snapshots/test_dates.py::test_"


async def _nothing(*_) -> set[bytes]:
    return set()


@mutant("an outage does not count", WHERE, f"{CLOCK}neither_an_outage_nor_a_wrong_date_counts")
def the_run_clock_starts_at_the_date() -> None:
    """No snapshot is left after a month off."""
    wrap(RunClock.__init__, lambda real, self, _, *clocks: real(self, 0, *clocks))


@mutant("a change of the date does not count", WHERE, f"{CLOCK}neither_an_outage_nor_a_wrong_date_counts")
def the_run_clock_follows_the_date() -> None:
    """A wrong date expires all snapshots."""
    run_clock._STEP_NS = 1 << 63


@mutant("a pause does not count", WHERE, f"{CLOCK}a_paused_machine_does_not_age")
def paused_machines_age() -> None:
    """No snapshot is left when a virtual machine resumes."""
    run_clock._PAUSE_NS = 1 << 63


@mutant("the clock is saved", WHERE, f"{CLOCK}a_crash_sets_the_clock_back_by_less_than_a_minute")
def idle_servers_forget_their_run_time() -> None:
    """A server that restarts daily keeps its snapshots for ever."""
    returns(BlockStore.tick, None)


@mutant("the index has the clock too", WHERE, f"{CLOCK}marks_keep_their_age_if_the_pins_are_lost")
def the_index_has_no_clock() -> None:
    """The loss of the pins ends all grace periods."""
    wrap(Index.save, lambda real, self, entries, end, _: real(self, entries, end, 0))


@mutant("a deletion saves the clock", WHERE, f"{CLOCK}a_crash_brings_back_no_snapshot_whose_blocks_are_deleted")
def crashes_revive_snapshots() -> None:
    """A snapshot is listed without its blocks."""
    returns(BlockStore._save_clock, None, inside=BlockStore.delete)


@mutant("converted times fit", WHERE, f"{CLOCK}no_time_in_a_request_moves_the_clock_or_overflows")
def converted_times_overflow() -> None:
    """An admin client crashes the server."""
    replace(run_clock._shifted, lambda time_ns, by_ns: time_ns and time_ns + by_ns)


@mutant(
    "a pin's start is moved back from the future",
    WHERE,
    f"{CLOCK}a_drop_spares_an_earlier_snapshot_that_shares_pins_from_a_wrong_date",
)
def pins_keep_a_future_start() -> None:
    """A drop of later snapshots takes the blocks of an earlier one."""
    pins._EXTEND = pins._EXTEND.replace("min(since, ?2)", "since")


@mutant("a job notices a new date", WHERE, f"{DATES}a_date_that_changes_during_a_snapshot_fails_it")
def pins_are_made_under_any_date() -> None:
    """A snapshot outlasts its pins."""
    replace(SnapshotPinner._require_same_date, _nothing)


@mutant(
    "gc notices a new date",
    WHERE,
    "tests/maintenance/upkeep/test_faults.py::test_a_date_that_is_set_back_during_gc_stops_the_sweep",
    quick=False,
)
def gc_sweeps_under_any_date() -> None:
    """All marks look old."""
    returns(JobClock.require_same, None, inside=_Sweep._sweep)


@mutant(
    "a resize compares the dates",
    WHERE,
    "tests/maintenance/resize/test_blocks.py::test_no_pin_is_carried_between_different_dates",
)
def pins_are_carried_under_any_date() -> None:
    """The snapshots expire as they arrive."""
    returns(JobClock.require_same, None)


@mutant(
    "a resize carries the time left",
    EXPIRY,
    "tests/maintenance/resize/test_blocks.py::test_pins_from_old_servers_with_a_wrong_date_keep_their_length",
)
def pins_are_carried_by_date() -> None:
    """Old servers with a wrong date fill the new disks."""
    returns(catalog.correction_ns, 0)


@mutant("catalogs are compared by the time left", EXPIRY, f"{DATES}the_time_left_does_not_depend_on_any_date")
def catalogs_are_compared_by_date() -> None:
    """A scrub prolongs all snapshots by a year."""
    replace(catalog.redated, lambda rows, *_: rows)


@mutant(
    "an expired snapshot stays expired", EXPIRY, f"{DATES}a_server_that_was_down_and_a_liar_revive_no_expired_snapshot"
)
def returning_servers_revive_snapshots() -> None:
    """A snapshot is listed whose blocks are gone."""
    replace(Catalog._outlived, _nothing)


@mutant(
    "pins from another date are not relied on",
    EXPIRY,
    "tests/maintenance/snapshots/test_taking.py::test_pins_from_a_wrong_date_are_not_relied_on",
    quick=False,
)
def misdated_pins_are_relied_on() -> None:
    """A snapshot loses its files when an older one expires."""
    returns(taking.SnapshotCreator._premises, b"")
