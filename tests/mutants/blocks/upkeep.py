"""Broken collectors and pushes.  Their killers need a cluster, so none is quick."""

from qunfs.blocks.client import BlockClient
from qunfs.scan.object_lists import Census
from qunfs.upkeep import garbage_collection, pushing, server_group
from qunfs.upkeep.inventory import BlockInventory
from qunfs.upkeep.reference_scan import ReferenceScan
from qunfs.upkeep.server_group import BlockServerGroup
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/blocks.md, why nothing in use is deleted"
GC = "tests/upkeep/test_garbage_collection.py"
FAULTS = "tests/upkeep/test_faults.py"
PUSH = "tests/upkeep/test_pushing.py"


async def _nothing(*_: object) -> None:
    pass


async def _with_a_new_clock(real, sweep, server: int) -> None:
    await sweep.read_clock(server)
    await real(sweep, server)


@mutant(
    "half-done commits are decided",
    WHERE,
    f"{FAULTS}::test_a_half_done_commit_does_not_outlive_its_blocks",
    quick=False,
)
def gc_settles_nothing() -> None:
    """A root takes effect after its blocks are gone."""
    replace(ReferenceScan._settle, _nothing)


@mutant("b+1 lists show a file", WHERE, f"{FAULTS}::test_a_lying_and_an_empty_replica_hide_no_file", quick=False)
def gc_wants_a_quorum_of_lists() -> None:
    """A liar hides files."""
    replace(Census._is_unused, lambda self, listings, _: len(listings) < self._quorums.q)


@mutant("b+1 lists show a file", WHERE, "tests/scan/test_object_lists.py::test_what_two_replicas_do_not_list_is_there")
def checks_want_a_quorum_of_lists() -> None:
    """A liar hides files from scrub, fsck and dump."""
    replace(Census._may_be_there, lambda self, listings: len(listings) >= self._quorums.q)


@mutant(
    "grace ends before the survey",
    WHERE,
    f"{GC}::test_the_marks_of_a_collector_that_overtakes_are_not_due",
    quick=False,
)
def gc_reads_the_clock_last() -> None:
    """Blocks go that were named behind the survey."""
    wrap(garbage_collection._Sweep.run, _with_a_new_clock)


@mutant("clocks are right", WHERE, f"{FAULTS}::test_clocks_that_jump_do_not_end_the_grace", quick=False)
def gc_believes_any_clock() -> None:
    """A jump ends the grace."""
    returns(garbage_collection.require_right_clock, None)


@mutant("named blocks are pardoned", WHERE, f"{GC}::test_a_root_that_comes_late_gets_a_whole_new_grace", quick=False)
def gc_pardons_nothing() -> None:
    """A file that is removed while open has no grace."""
    replace(BlockClient.pardon, _nothing)


@mutant("every root is read", WHERE, f"{GC}::test_nothing_goes_after_an_incomplete_survey", quick=False)
def gc_skips_unreadable_files() -> None:
    """Their blocks are garbage."""
    replace(ReferenceScan._ask_again, _nothing)


@mutant("n-t servers answer", WHERE, f"{GC}::test_nothing_goes_after_an_incomplete_survey", quick=False)
def upkeep_does_with_few_servers() -> None:
    """Files look lost whose servers are only away."""
    returns(BlockServerGroup.require_enough, None)


@mutant("a node may come back", WHERE, f"{FAULTS}::test_a_node_that_comes_back_finds_its_blocks", quick=False)
def gc_gives_nodes_up() -> None:
    """An outage becomes a loss."""
    returns(garbage_collection._require_that_no_node_returns, None)


@mutant("not during a load", WHERE, f"{FAULTS}::test_nothing_goes_during_a_load", quick=False)
def gc_runs_during_a_load() -> None:
    """The files that are still to come lose their blocks."""
    replace(ReferenceScan._require_no_load, _nothing)


@mutant("delays add up", WHERE, f"{FAULTS}::test_liars_that_answer_just_in_time_are_left_out", quick=False)
def upkeep_forgives_each_delay() -> None:
    """A liar costs a minute for every few blocks."""
    returns(BlockServerGroup._patience_s, server_group.PATIENCE_S)


@mutant(
    "local files are read twice", WHERE, f"{PUSH}::test_a_push_that_ends_during_a_survey_keeps_its_blocks", quick=False
)
def gc_overlooks_a_push() -> None:
    """Blocks slip from the anchor to the file unseen."""
    returns(BlockInventory.take_local, None)


@mutant("a long push has an anchor", WHERE, f"{PUSH}::test_a_long_push_outlasts_collections", quick=False)
def pushes_have_no_anchor() -> None:
    """The beginning of a file is collected before its end is stored."""
    replace(pushing._AnchorFile.hold, _nothing)
