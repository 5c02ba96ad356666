"""Broken pins, catalogs and reports of losses."""

from qunfs.maintenance.snapshots import catalog, chains, restoring, table
from qunfs.server.blocks import pins, process, request_handler, store
from qunfs.server.blocks.folder import DataDirectory
from qunfs.server.blocks.index import Index
from qunfs.server.blocks.log import Log
from qunfs.server.blocks.losses import LostDataRecord
from qunfs.server.blocks.pins import Pins
from qunfs.server.blocks.store import BlockStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

SERVER = "server/blocks/pins.py"
SAFE = "docs/internals/maintenance.md, why that is safe"
READING = "qunfs/maintenance/snapshots/scrubbing.py"
LOSS = "server/blocks/losses.py"
PINS = "tests/server/blocks/test_pins.py::test_"
LOSSES = "tests/server/blocks/test_losses.py::test_"
LATEST = "tests/maintenance/snapshots/test_latest.py::test_"
CATALOG = "tests/maintenance/snapshots/test_catalog.py::test_"


@mutant("1: a pin keeps a block", SERVER, f"{PINS}a_pin_keeps_a_block_and_no_request_shortens_it")
def pins_keep_nothing() -> None:
    """An admin client deletes a snapshot."""
    returns(store.is_spared, False)


@mutant("1: a date only grows", SERVER, f"{PINS}a_pin_keeps_a_block_and_no_request_shortens_it")
def pins_can_be_shortened() -> None:
    """An admin client pins a block until yesterday."""
    pins._EXTEND = pins._EXTEND.replace("WHERE until < ?3 OR since > ?2", "").replace("max(until, ?3)", "?3")


@mutant("1: keep_max", SERVER, f"{PINS}dates_beyond_keep_max_are_refused")
def pins_last_for_ever() -> None:
    """An admin client fills the disks for good."""
    returns(request_handler.RequestHandler._keeps_too_long, False)


@mutant("2: the grace follows the pin", SERVER, f"{PINS}the_grace_begins_when_the_pin_ends")
def no_grace_after_a_pin() -> None:
    """A gc deletes what a restore has just committed."""
    replace(store.is_spared, lambda until, _, now: until >= now)


@mutant("2: the server's own time counts", SERVER, f"{PINS}a_pin_keeps_a_block_and_no_request_shortens_it")
def the_deleter_tells_the_time() -> None:
    """An admin client says that the date is over."""
    replace(store.is_spared, lambda until, before, _: until >= before)


@mutant("3: awaited blocks stay", SERVER, f"{PINS}nobody_deletes_a_block_between_its_put_and_its_pin")
def awaited_blocks_are_deleted() -> None:
    """An admin client prevents snapshots by deleting their nodes at once."""
    wrap(BlockStore.pin, lambda real, self, *more: (real(self, *more), self._awaited.clear())[0])


@mutant("4: the head is pinned", SERVER, f"{PINS}a_row_needs_a_pinned_head_and_keeps_its_first_time")
def any_name_is_entered() -> None:
    """An admin client lists a name that begins like a good snapshot's id."""
    returns(Pins.until, 1 << 62, inside=BlockStore.enter)


@mutant("4: a row is written once", SERVER, f"{PINS}a_row_needs_a_pinned_head_and_keeps_its_first_time")
def rows_are_overwritten() -> None:
    """A client that has taken a snapshot ends it."""
    pins._ENTER = "INSERT OR REPLACE INTO catalog VALUES (?, ?, ?, ?, ?)"


@mutant("5: a share of the rows", SERVER, f"{PINS}a_flood_of_rows_evicts_none_and_leaves_room_for_others")
def one_client_takes_all_rows() -> None:
    """An admin client prevents all others' snapshots."""
    replace(pins.has_space, lambda _, total: total < pins.ROWS_MAX)


@mutant("6: heads are for root", SERVER, f"{PINS}a_restricted_client_learns_no_head")
def heads_are_for_all() -> None:
    """Any client reads every file."""
    replace(request_handler.shown_head, lambda _, head: head)


@mutant("7: a drop is done once", SERVER, f"{PINS}a_drop_ends_what_is_young_once")
def drops_are_repeated() -> None:
    """Each start ends the snapshots since an old drop."""
    replace(BlockStore.drop, lambda self, since, version: self._pins.drop(since, version, self.now()))


@mutant("7: old pins stay", SERVER, f"{PINS}a_drop_ends_what_is_young_once")
def extended_pins_are_young() -> None:
    """A drop ends the pins of older snapshots."""
    pins._EXTEND = pins._EXTEND.replace("iif(until < ?4, ?2, min(since, ?2))", "?2")


@mutant("7: no row across a drop", SERVER, f"{PINS}a_snapshot_that_a_drop_has_cut_into_is_not_entered")
def rows_outlast_their_pins() -> None:
    """A snapshot is listed whose blocks can be deleted."""
    wrap(
        BlockStore.enter, lambda real, self, head, until, client, _: real(self, head, until, client, self._pins.dropped)
    )


@mutant("4: a head keeps its time", SERVER, f"{PINS}the_row_of_another_client_inherits_the_time")
def prolonged_snapshots_get_younger() -> None:
    """A good snapshot is listed as taken after the break-in."""
    pins._ENTER = pins._ENTER.replace("min(at)", "NULL")


@mutant("8: retained pins stay", SERVER, f"{PINS}a_drop_of_the_oldest_ends_only_what_was_not_retained")
def shared_pins_are_dropped() -> None:
    """A younger snapshot loses the blocks that it shares with a dropped one."""
    pins._UNRETAINED = "1"


@mutant(
    "8: later rows keep all pins", SERVER, f"{PINS}a_snapshot_from_after_the_preparation_keeps_all_pins_until_its_date"
)
def later_snapshots_lose_pins() -> None:
    """A snapshot that is taken before the order arrives loses blocks."""
    returns(Pins.catalog, [], inside=Pins.drop_oldest)


@mutant("b+1 servers list it", SAFE, f"{CATALOG}liars_alone_list_nothing_and_move_no_time")
def one_server_is_believed() -> None:
    """A liar makes up a snapshot, or makes one older."""
    wrap(catalog.believed, lambda real, _, catalogs: real(0, catalogs))


@mutant("a doubtful latest is refused", READING, f"{LATEST}a_removed_clients_snapshot_must_be_chosen_explicitly")
def latest_is_never_in_doubt() -> None:
    """A restore brings back an intruder's files."""
    returns(catalog.Catalog.doubt, "")


@mutant(
    "a rename never runs without the other members",
    "qunfs/maintenance/snapshots/restoring.py",
    "tests/maintenance/snapshots/test_chains.py::test_a_refused_file_gets_no_name_and_holds_up_no_other",
)
def refused_files_are_renamed() -> None:
    """A file gets its name without its contents."""

    async def one_by_one(real, core, protocol, sequences):
        refusals = {}
        for index, calls in enumerate(sequences):
            for refused in (await real(core, protocol, [[call] for call in calls])).values():
                refusals.setdefault(index, refused)
        return refusals

    wrap(chains.run_sequences, one_by_one)


@mutant(
    "a rerun first finds the hard-linked files in all drafts",
    "qunfs/maintenance/snapshots/restoring.py",
    "tests/maintenance/snapshots/test_chains.py::test_a_rerun_links_to_a_file_in_a_later_directorys_draft",
)
def drafts_are_found_late() -> None:
    """Two names of one file become two files."""
    returns(restoring.Restore._find_links_in_drafts, None)


@mutant("a future date is not believed", READING, f"{LATEST}a_future_date_is_refused_until_a_later_snapshot_is_taken")
def future_dates_are_believed() -> None:
    """An old snapshot stays the latest."""
    returns(catalog.Catalog._is_future, False)


@mutant(
    "no endless tables",
    READING,
    "tests/maintenance/snapshots/test_table.py::test_a_node_that_is_named_twice_makes_a_table_forged",
)
def nodes_lie_anywhere() -> None:
    """A false snapshot has more rows than anybody can read."""
    wrap(
        table.TableView._below,
        lambda real, self, depth, name, _, *more: real(self, depth, name, (b"", table._END), *more),
    )


@mutant("segments are looked at", LOSS, f"{LOSSES}a_lost_segment_is_told_and_its_blocks_are_denied")
def lost_segments_go_unnoticed() -> None:
    """A server promises blocks that are gone."""
    returns(BlockStore._cut_to_segments, None)


@mutant("the index hears of new segments", LOSS, f"{LOSSES}a_lost_segment_is_told_and_its_blocks_are_denied")
def new_segments_are_unknown() -> None:
    """The newest blocks are lost in silence."""
    returns(Index.expect, None)


@mutant("erased blocks are denied", LOSS, f"{LOSSES}a_block_that_was_erased_just_before_a_crash_is_denied")
def erased_blocks_are_pinned() -> None:
    """A snapshot counts a copy that a crash has left only in the index."""
    returns(Log.is_erased, False)


@mutant("damaged copies are denied", LOSS, f"{LOSSES}a_damaged_copy_is_denied_until_it_is_mended")
def damaged_copies_count() -> None:
    """A quick scrub leaves a copy that is known to be bad."""
    returns(LostDataRecord.__contains__, False)


@mutant("only a later scrub counts", LOSS, f"{LOSSES}only_a_scrub_that_began_later_ends_the_report")
def any_scrub_ends_a_loss() -> None:
    """What is lost during a scrub waits for a week."""
    wrap(LostDataRecord.scrubbed, lambda real, self, _: real(self, 1 << 62))


@mutant("a missing database is a loss", LOSS, f"{LOSSES}a_missing_database_is_a_loss")
def lost_pins_go_unnoticed() -> None:
    """A server has forgotten its promises, and nobody renews them."""
    returns(DataDirectory.lacks, False)


@mutant("also while it runs", LOSS, f"{LOSSES}a_running_server_promises_nothing_once_a_database_is_removed")
def pins_go_to_a_removed_file() -> None:
    """Snapshots are acknowledged, and gone at the next start."""
    returns(DataDirectory.require, None)


@mutant("an empty folder is a loss", LOSS, f"{LOSSES}an_empty_folder_is_a_loss_unless_it_is_the_first")
def empty_folders_are_new() -> None:
    """A disk that was swapped stays empty for a week."""
    returns(LostDataRecord.note, None, inside=process._open)
