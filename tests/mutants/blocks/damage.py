"""Block servers that mishandle a damaged disk."""

from qunfs.server.blocks.index import Index
from qunfs.server.blocks.losses import LostDataRecord
from qunfs.server.blocks.store import BlockStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns

RULES = "server/blocks/losses.py"
TESTS = "tests/server/blocks/test_verification.py::test_"
SERVER = "server/blocks/store.py"
DISKS = "tests/server/blocks/test_file_systems.py::test_"
DATABASES = "server/blocks/database.py"
ROWS = "tests/server/blocks/test_database.py::test_"


@mutant("one damaged block starts a verification", RULES, f"{TESTS}one_damaged_block_reveals_all")
def other_blocks_are_trusted() -> None:
    """A server is called healthy with most of its blocks damaged."""
    returns(BlockStore.verify_next, False)


@mutant("unverified blocks are denied", RULES, f"{TESTS}one_quick_scrub_is_enough_at_any_time")
def unverified_blocks_are_claimed() -> None:
    """A quick scrub that overtakes the verification leaves damaged blocks."""
    returns(LostDataRecord.is_unverified, False, inside=BlockStore.has)


@mutant("a verification is resumed", RULES, f"{TESTS}it_resumes_after_a_restart")
def a_restart_ends_the_verification() -> None:
    """The remaining blocks are never read."""
    returns(Index.verification, None)


@mutant("known damage starts no verification", RULES, f"{TESTS}no_client_prolongs_it")
def known_damage_is_news() -> None:
    """A client that keeps asking for a damaged block keeps the disk busy for ever."""
    returns(BlockStore._is_here, True, inside=BlockStore._note_damaged)


@mutant("every earlier put counts", RULES, f"{TESTS}blocks_that_an_earlier_release_has_dated_ahead_are_verified")
def dates_are_taken_for_new_puts() -> None:
    """The blocks that were put after going back to an earlier release are never read."""
    returns(Index.latest_put_ns, 0)


@mutant("a gap in the log is a loss", RULES, f"{TESTS}damage_to_blocks_that_were_not_indexed_yet_starts_it_once")
def gaps_are_torn_ends() -> None:
    """The newest blocks vanish unnoticed."""
    returns(LostDataRecord.note_gap, None)


@mutant("shared extents are copied", SERVER, f"{DISKS}a_segment_with_shared_extents_is_copied_once_also_on_a_full_disk")
def old_segments_stay() -> None:
    """On btrfs, gc frees nothing of what an earlier release has written."""
    returns(BlockStore.reclaim, None)


@mutant("the values in a database are checked", DATABASES, f"{ROWS}wrong_rows_cost_one_restart")
def rows_are_trusted() -> None:
    """The server fails at the same row after every restart."""
    returns(BlockStore.check_databases, None)
