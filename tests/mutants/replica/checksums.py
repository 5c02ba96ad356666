"""Rows whose damage goes unnoticed, or is noticed and not repaired."""

from qunfs.protocol.store import loading, object_counts
from qunfs.server import _checksums, _damaged_rows
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "docs/internals/protocol.md, damaged objects"
ROWS = "tests/server/test_checksums.py"
STORE = "tests/server/test_damaged_rows.py"
HIDDEN = f"{ROWS}::test_a_damaged_key_hides_no_row"
MISPLACED = f"{ROWS}::test_a_damaged_key_misleads_no_write"
LOST = f"{STORE}::test_a_row_that_cannot_be_corrected_marks_its_object"


def _without(kind):
    """Leave the rows of one kind out of what replaces the damage."""

    def changed(real, *arguments):
        damage = real(*arguments)
        return damage._replace(changes={key: value for key, value in damage.changes.items() if key[:1] != kind})

    wrap(_damaged_rows.find_damage, changed)


@mutant("a row that is read is verified", WHERE, HIDDEN)
def rows_read_unverified() -> None:
    """A damaged row passes for the row of a key, or for the one after it."""
    returns(_checksums._verify, None, inside=_checksums.get)


@mutant("a key is absent only between sound rows", WHERE, HIDDEN)
def absent_after_a_damaged_row() -> None:
    """A key that damage has made smaller hides rows."""
    returns(_checksums._verify_previous, None, inside=_checksums.get)


@mutant("a range begins after a sound row", WHERE, HIDDEN)
def range_after_a_damaged_row() -> None:
    """A listing lacks its first row."""
    returns(_checksums._verify_previous, None, inside=_checksums.scan)


@mutant("a new row precedes a sound row, and replaces no damaged one", WHERE, MISPLACED)
def written_before_a_damaged_row() -> None:
    """A row is written where a damaged key has led the search."""
    returns(_checksums._verify, None, inside=_checksums.change)


@mutant("a new row follows a sound row", WHERE, MISPLACED)
def written_after_a_damaged_row() -> None:
    """The same from the other side."""
    returns(_checksums._verify_previous, None, inside=_checksums.change)


@mutant("a damaged row marks its object", WHERE, LOST)
def damaged_rows_only_deleted() -> None:
    """The object is served without the row."""
    _without(b"x")


@mutant("an area without an owner is deleted", WHERE, LOST)
def ownerless_areas_kept() -> None:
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
    returns(_damaged_rows._has, False)


@mutant("the scan comes back", WHERE, f"{STORE}::test_the_scan_reads_every_row_once_a_day")
def rows_scanned_once() -> None:
    """Damage to an idle object stays until the next start."""
    wrap(_damaged_rows.RowScan.step, lambda real, self, limits, now: real(self, limits, 0))


@mutant("no version descends from itself", WHERE, f"{STORE}::test_without_checksums_no_flipped_bit_makes_a_store_loop")
def cycles_loaded() -> None:
    """Pruning loops for ever."""
    returns(loading._has_cycle, False)
