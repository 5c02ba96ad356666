"""Broken collectors and pushes.  Their killers need a cluster, so none is quick."""

import dataclasses

from qunfs.admin import contents
from qunfs.admin.health import probe
from qunfs.client.blocks import tree
from qunfs.client.blocks.client import BlockClient
from qunfs.cluster import Cluster, register_rights
from qunfs.maintenance.scan.object_lists import ObjectListComparison
from qunfs.maintenance.snapshots import scrubbing
from qunfs.maintenance.upkeep import garbage_collection, missing_blocks, pushing, server_group
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.scrubbing import Scrub
from qunfs.maintenance.upkeep.server_group import BlockServerGroup
from qunfs.maintenance.upkeep.writers import await_commits
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/blocks.md, why nothing in use is deleted"
GC = "tests/maintenance/upkeep/test_garbage_collection.py"
FAULTS = "tests/maintenance/upkeep/test_faults.py"
MISSING = "tests/maintenance/upkeep/test_missing_blocks.py::test_"
SCRUBS = "qunfs/maintenance/upkeep/scrubbing.py"
LOADED = f"{MISSING}a_loaded_cluster_keeps_its_blocks_and_warns_until_all_are_there"
PUSH = "tests/maintenance/upkeep/test_pushing.py"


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
    replace(ObjectListComparison._is_unused, lambda self, listings, _: len(listings) < self._quorums.q)


@mutant(
    "b+1 lists show a file",
    WHERE,
    "tests/maintenance/scan/test_object_lists.py::test_what_two_replicas_do_not_list_is_there",
)
def checks_want_a_quorum_of_lists() -> None:
    """A liar hides files from scrub, fsck and dump."""
    replace(ObjectListComparison._may_be_there, lambda self, listings: len(listings) >= self._quorums.q)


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
    returns(JobClock.require_same, None)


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
    replace(garbage_collection._require_that_no_node_returns, _nothing)


@mutant("not during a load", WHERE, f"{FAULTS}::test_nothing_goes_during_a_load", quick=False)
def gc_runs_during_a_load() -> None:
    """The files that are still to come lose their blocks."""
    replace(ReferenceScan.require_no_load, _nothing)


@mutant("delays add up", WHERE, f"{FAULTS}::test_liars_that_answer_just_in_time_are_left_out", quick=False)
def upkeep_forgives_each_delay() -> None:
    """A liar costs a minute for every few blocks."""
    returns(BlockServerGroup._timeout_s, server_group.TIMEOUT_S)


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


@mutant(
    "blocks are stored before a local copy goes",
    "qunfs/maintenance/upkeep/pushing.py",
    f"{PUSH}::test_a_push_that_is_broken_off_can_be_repeated",
    quick=False,
)
def pushes_do_not_wait_for_blocks() -> None:
    """A file loses its only copy."""
    replace(pushing._Push._store_blocks, _nothing)


@mutant(
    "each file of a pushed group has its own status",
    "qunfs/maintenance/upkeep/pushing.py",
    f"{PUSH}::test_a_file_that_changes_meanwhile_holds_up_no_other",
    quick=False,
)
def pushes_ignore_refusals() -> None:
    """A file that is still local loses its only copy."""
    returns(pushing._expect, None)


@mutant("a lost node may come back", WHERE, f"{MISSING}blocks_wait_for_a_lost_index_block", quick=False)
def gc_ignores_losses() -> None:
    """Blocks go while the rest of their disk is still being copied."""
    replace(garbage_collection._cause_of_missing_blocks, _nothing)


@mutant("a scrub records what stays lost", WHERE, f"{MISSING}blocks_wait_for_a_lost_index_block", quick=False)
def scrubs_forget_losses() -> None:
    """A scrub that repairs nothing lets gc delete the rest of a file."""
    wrap(scrubbing._record_missing, lambda real, registers, before, done, _: real(registers, before, done, False))


@mutant("a load records that blocks are missing", WHERE, LOADED, quick=False)
def loads_record_nothing() -> None:
    """A cluster without contents is healthy, and collects those that arrive."""
    replace(contents.post_missing, _nothing)


@mutant("nodes are read again", WHERE, f"{MISSING}an_index_block_that_arrives_behind_the_scan_counts", quick=False)
def gc_overlooks_the_end_of_a_copy() -> None:
    """Blocks go whose index block has just arrived."""
    wrap(ReferenceScan.read_trees, lambda real, survey: _nothing() if survey.lacks_nodes else real(survey))


@mutant(
    "a resumed scrub reads changed files",
    SCRUBS,
    "tests/maintenance/upkeep/test_job_progress.py::test_a_resumed_scrub_reads_the_files_that_have_changed",
    quick=False,
)
def resumed_scrubs_skip_new_files() -> None:
    """A scrub vouches for blocks that none has read."""
    returns(BlockInventory.is_changed, False)


@mutant(
    "the check needs the contents key",
    "docs/reference/security.md, replicated contents",
    "tests/admin/health/test_probe.py::test_the_probe_needs_the_contents_key[wrong]",
    quick=False,
)
def checks_need_no_contents_key() -> None:
    """A machine that can read no file is healthy."""
    returns(Cluster.contents_key, bytes(32), inside=probe.run_probe)


@mutant(
    "a resize carries the record of missing blocks",
    WHERE,
    "tests/maintenance/resize/test_snapshots.py::test_lost_files_that_fsck_has_found_are_still_known_afterwards[options1]",
    quick=False,
)
def resizes_forget_missing_blocks() -> None:
    """The new servers collect the blocks of an unfinished copy."""
    replace(missing_blocks.cause_at, _nothing, inside=contents.carry_losses)


@mutant(
    "the record counts as set after a resize",
    WHERE,
    "tests/maintenance/resize/test_snapshots.py::test_gc_waits_for_index_blocks_after_a_resize_in_any_doubt[no_admin]",
    quick=False,
)
def new_servers_miss_nothing() -> None:
    """A resize that cannot carry the record clears it."""
    assert missing_blocks.NOT_CARRIED
    missing_blocks.NOT_CARRIED = missing_blocks.Record("")


@mutant(
    "short blocks keep the record", WHERE, f"{MISSING}a_scrub_during_a_copy_leaves_the_record_alone[short]", quick=False
)
def short_blocks_have_arrived() -> None:
    """A copy to full servers counts as finished."""
    wrap(
        scrubbing._record_missing,
        lambda real, at, before, done, losses: real(at, before, dataclasses.replace(done, short=0), losses),
    )


@mutant(
    "only admins write the record",
    WHERE,
    "tests/registers/test_server.py::test_only_admin_clients_record_missing_blocks",
    quick=False,
)
def any_client_records_losses() -> None:
    """Any client can stop gc."""
    returns(register_rights._owners, {})


@mutant("index blocks are fetched first", WHERE, LOADED, quick=False)
def copies_go_in_name_order() -> None:
    """No garbage is collected until a long copy ends."""
    returns(tree.downwards, (), inside=Scrub.run)
    returns(BlockInventory.is_node, False)


@mutant(
    "a short grace period waits for commits",
    "docs/internals/blocks.md, why nothing in use is deleted",
    "tests/maintenance/upkeep/test_writers.py::test_each_mount_must_have_committed_once_after_the_start",
)
def gc_ignores_writers() -> None:
    """The blocks of a file that is being written look like garbage."""
    wrap(await_commits, lambda real, cluster, _wait_s: real(cluster, 0))
