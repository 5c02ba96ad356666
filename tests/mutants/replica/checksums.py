"""Rows whose damage goes unnoticed, or is noticed and not repaired."""

import math

from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.replica import range_search, sibling_records
from qunfs.protocol.store import loading, lost_ranges, object_counts
from qunfs.server import checksums, damaged_rows, database_checks, pages, store
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "server/checksums.py"
ROWS = "tests/server/test_checksums.py"
STORE = "tests/server/test_damaged_rows.py"
HIDDEN = f"{ROWS}::test_a_damaged_key_hides_no_row"
MISPLACED = f"{ROWS}::test_a_damaged_key_misleads_no_write"
LOST = f"{STORE}::test_a_row_that_cannot_be_corrected_marks_its_object"


def _without(kind):
    """Leave the rows of one kind out of what replaces the damage."""

    def without(real, self, *arguments, **options):
        real(self, *arguments, **options)
        self.changes = {key: value for key, value in self.changes.items() if key[:1] != kind}

    wrap(damaged_rows.Replacement.__init__, without)


@mutant("a row that is read is verified", WHERE, HIDDEN)
def rows_read_unverified() -> None:
    """A damaged row passes for the row of a key, or for the one after it."""
    returns(checksums._verify, None, inside=checksums.get)


@mutant("a key is absent only between sound rows", WHERE, HIDDEN)
def absent_after_a_damaged_row() -> None:
    """A key that damage has made smaller hides rows."""
    returns(checksums._verify_previous, None, inside=checksums.get)


@mutant("a range begins after a sound row", WHERE, HIDDEN)
def range_after_a_damaged_row() -> None:
    """A listing lacks its first row."""
    returns(checksums._verify_previous, None, inside=checksums.scan)


@mutant("a new row precedes a sound row, and replaces no damaged one", WHERE, MISPLACED)
def written_before_a_damaged_row() -> None:
    """A row is written where a damaged key has led the search."""
    returns(checksums._verify, None, inside=checksums.change)


@mutant("a new row follows a sound row", WHERE, MISPLACED)
def written_after_a_damaged_row() -> None:
    """The same from the other side."""
    returns(checksums._verify_previous, None, inside=checksums.change)


@mutant("a damaged row marks its object", WHERE, LOST)
def damaged_rows_only_deleted() -> None:
    """The object is served without the row."""
    _without(b"x")


@mutant("an area without an owner is deleted", WHERE, LOST)
def ownerless_key_ranges_kept() -> None:
    """The next large state is built on its rows."""
    _without(b"d")


@mutant("a correction is noted", WHERE, f"{STORE}::test_a_thousand_flipped_bits_give_no_wrong_result")
def corrections_unnoted() -> None:
    """Status does not say that the disk may be failing."""
    _without(b"n")


@mutant("objects are counted anew after damage", WHERE, LOST)
def counts_kept_after_damage() -> None:
    """Objects that have lost their header still count."""
    returns(object_counts._count, 0)


@mutant(
    "a corrected key does not replace a sound row",
    WHERE,
    f"{STORE}::test_a_row_that_was_written_again_is_not_replaced_by_its_hidden_predecessor",
)
def corrections_overwrite() -> None:
    """An old value returns."""
    returns(damaged_rows.Replacement._has, False)


@mutant("the scan comes back", WHERE, f"{STORE}::test_the_scan_reads_every_row_once_a_day")
def rows_scanned_once() -> None:
    """Damage to an idle object stays until the next start."""

    def once(real, self, limits):
        self._began = math.inf if self._began > -math.inf else self._began
        return real(self, limits)

    wrap(database_checks.PageScan.step, once)


@mutant("no version descends from itself", WHERE, f"{STORE}::test_without_checksums_no_flipped_bit_makes_a_store_loop")
def cycles_loaded() -> None:
    """Pruning loops for ever."""
    returns(loading._has_cycle, False)


PAGES = "tests/server/test_database_checks.py"
COST = f"{PAGES}::test_a_lost_page_costs_its_objects_and_at_most_the_next"
RANGES = "tests/protocol/adversaries/test_lost_ranges.py"


@mutant("a lost page marks the objects that had rows in it", WHERE, COST)
def lost_pages_unmarked() -> None:
    """A directory is served without some of its names."""
    returns(damaged_rows.Replacement._partly_lost, set())


@mutant("an object without rows in a lost range is not absent", WHERE, COST)
def lost_objects_absent() -> None:
    """A file whose only row is lost does not exist."""
    returns(lost_ranges.is_in, False)


@mutant(
    "a header is checked before LMDB uses it",
    WHERE,
    f"{PAGES}::test_rows_without_objects_or_checksums_are_kept_whole_or_refused",
)
def headers_believed() -> None:
    """One bit makes a server take all free space."""
    returns(pages.Pages.check_header, True)


@mutant(
    "a start without a check is marked first", WHERE, f"{PAGES}::test_a_crash_while_a_large_store_opens_is_not_repeated"
)
def unchecked_start_unmarked() -> None:
    """A bad page crashes every start."""
    wrap(store._write_mark, lambda real, path, mode, boot: None if mode == "sync" else real(path, mode, boot))


@mutant("a listing ends before a lost range", WHERE, f"{RANGES}::test_a_listing_claims_nothing_about_a_lost_range")
def lost_ranges_listed() -> None:
    """A server tells its peers that the objects it has lost never existed."""
    wrap(range_search.cut_before_loss, lambda real, _, *arguments: real([], *arguments))


@mutant(
    "a repairable set lists a lost range",
    WHERE,
    f"{RANGES}::test_a_repairable_set_lists_a_range_and_its_objects_outlast_a_restart",
)
def lost_ranges_dropped() -> None:
    """The objects in the range are forgotten."""
    returns(range_search.RangeSearch.is_done, True)


@mutant(
    "an object that only a kept record names is rebuilt",
    WHERE,
    f"{RANGES}::test_an_object_that_no_peer_lists_waits_for_its_siblings_record",
)
def unlisted_siblings_forgotten() -> None:
    """The server shows a record on one object, and denies it on the other."""
    returns(sibling_records.SiblingRecords.named, [])


@mutant(
    "the only replica names a loss",
    WHERE,
    "tests/protocol/adversaries/test_lost_data.py::test_the_only_replica_names_a_loss[False]",
)
def lost_data_awaited() -> None:
    """A program waits for ever for an object that nobody has."""
    returns(Client.waits_for_lost_data, False)
