"""Mutants of what replicas do for a mirror: the ring, the row log, holds and rights."""

import math

from qunfs.objects import resize_methods
from qunfs.protocol.model import change_feed_pages
from qunfs.protocol.replica import admission, state_machine, update_pauses
from qunfs.protocol.replica import change_feed_replies as listing
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.replica.update_pauses import UpdatePauses
from qunfs.protocol.store import row_log
from qunfs.protocol.store.row_log import RowLog
from tests.mutants.mirror.passes import HOLDS, LARGE, PASSES, TESTS
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap


@mutant("the ring has any number of readers", PASSES, f"{TESTS}readers_of_the_ring_do_not_disturb_each_other")
def reading_empties_the_ring() -> None:
    """Two takers make each other list everything."""

    def consume(real, log, *arguments):
        page = real(log, *arguments)
        log._first += len(log._keys) // log._key_bytes
        log._keys.clear()
        return page

    wrap(change_feed_pages.ChangeLog.changes, consume)


@mutant("the ring is bounded", PASSES, f"{TESTS}a_cursor_that_has_left_the_ring_gets_everything")
def the_ring_grows_forever() -> None:
    """One snapshot makes a replica run out of memory later."""
    replace(change_feed_pages.ChangeLog.note, lambda log, key: log._keys.extend(key))


@mutant(
    "a cursor that has left the ring gets everything", PASSES, f"{TESTS}a_cursor_that_has_left_the_ring_gets_everything"
)
def old_cursors_skip_ahead() -> None:
    """The mirror misses changes."""

    def skip(real, log, cursor, *arguments):
        began_ns, told, *rest = change_feed_pages._CURSOR.unpack(cursor)
        return real(log, change_feed_pages._CURSOR.pack(began_ns, max(told, log._first), *rest), *arguments)

    wrap(change_feed_pages.ChangeLog.changes, skip)


@mutant("only root gets lists", PASSES, f"{TESTS}only_root_may_ask[lists]")
def anybody_gets_changes() -> None:
    """Any client learns all ids."""
    returns(admission.may_list, True, inside=Replica._list_changes)


@mutant("only root gets differences", PASSES, f"{TESTS}only_root_may_ask[differences]")
def anybody_gets_differences() -> None:
    """Any client watches any directory."""
    returns(admission.may_list, True, inside=Replica._answer_sync)


@mutant("only root reads rows", PASSES, f"{TESTS}only_root_reads_rows")
def anybody_reads_the_namespace() -> None:
    """Any client reads any file's rows."""
    returns(admission.may_list, True, inside=Reader._answer_item)


@mutant("pages lack the protocol's rows", PASSES, f"{TESTS}pages_hide_other_types_and_the_protocols_rows")
def pages_have_reserved_rows() -> None:
    """A client reads the answers that others got."""
    assert resize_methods.FIRST_ROW
    resize_methods.FIRST_ROW = b""


@mutant("pages are only of directories and files", PASSES, f"{TESTS}pages_hide_other_types_and_the_protocols_rows")
def pages_have_any_type() -> None:
    """A client bypasses the methods of other types."""
    replace(
        resize_methods.read_namespace,
        lambda views, call: resize_methods._page(views[call.objects[0]], resize_methods.FIRST_ROW, 0, 1 << 30),
    )


@mutant("differences lack the protocol's rows", PASSES, f"{TESTS}differences_hide_the_protocols_rows")
def differences_have_reserved_rows() -> None:
    """A client reads the answers that others got."""
    assert listing.FIRST_ROW
    listing.FIRST_ROW = b""


@mutant("differences are only of directories and files", PASSES, f"{TESTS}differences_hide_other_types")
def differences_have_any_type() -> None:
    """A client bypasses the methods of other types."""
    returns(admission.may_move, True, inside=Replica._answer_sync)


@mutant("a resize gets all rows of a difference", PASSES, f"{TESTS}a_resize_patches_a_large_object")
def a_resize_gets_filtered_differences() -> None:
    """The duplicate cache of a large directory is outdated, so an update runs twice."""
    returns(admission.may_move, False, inside=Replica._answer_sync)


@mutant("replicas log the rows of watched objects", LARGE, f"{TESTS}a_large_object_is_patched_even_after_reopening")
def the_row_log_stays_empty() -> None:
    """Each pass reads a large directory whole."""
    returns(RowLog.note, None)


@mutant("the log must connect two versions", LARGE, f"{TESTS}the_row_log_gives_net_differences_of_connected_versions")
def the_row_log_bridges_gaps() -> None:
    """A difference lacks what a replica has fetched whole."""

    def note(real, log, obj, old, *rest):
        real(log, obj, log.watched[obj][-1][1] if log.watched[obj] else old, *rest)

    wrap(RowLog.note, note)


@mutant("an object's row log is bounded", LARGE, f"{TESTS}the_row_log_is_bounded")
def one_row_log_grows_forever() -> None:
    """A difference outgrows a frame."""
    assert row_log.OBJECT_BYTES_MAX
    row_log.OBJECT_BYTES_MAX = math.inf


@mutant("all row logs together are bounded", LARGE, f"{TESTS}the_row_log_is_bounded")
def row_logs_are_never_evicted() -> None:
    """A client fills a replica's memory."""
    returns(RowLog._evict, None)


@mutant("held updates run afterwards", HOLDS, f"{TESTS}a_hold_expires_and_cannot_be_extended")
def held_updates_are_dropped() -> None:
    """Writers wait until they send again."""
    replace(Replica._rerun_waiting, lambda *_: [], inside=Replica._end_pause)


@mutant("repairs go on during a hold", HOLDS, f"{TESTS}repairs_go_on_during_a_hold")
def holds_delay_repairs() -> None:
    """The mirror's queries wait for its own hold."""

    def repair(real, replica, request, made, own, origin, payload, *times):
        if replica._pauses.link is not None:
            return replica._wait_for(origin, payload, [state_machine._PAUSE])
        return real(replica, request, made, own, origin, payload, *times)

    wrap(Replica._repair, repair)


@mutant("a hold expires", HOLDS, f"{TESTS}a_hold_expires_and_cannot_be_extended")
def holds_never_expire() -> None:
    """A taker that dies stops all writers."""
    returns(UpdatePauses.is_overdue, False)


@mutant("a hold cannot be extended", HOLDS, f"{TESTS}a_hold_expires_and_cannot_be_extended")
def holds_can_be_extended() -> None:
    """An admin client stops all writers."""

    def begin(real, state, *arguments):
        state.link = None
        real(state, *arguments)

    wrap(UpdatePauses.begin, begin)


@mutant("only its own connection ends a hold", HOLDS, f"{TESTS}only_its_own_connection_ends_a_hold")
def any_connection_ends_a_hold() -> None:
    """Two takers spoil each other's holds."""
    wrap(
        Replica._pause,
        lambda real, replica, origin, *rest: [
            send._replace(origin=origin) for send in real(replica, origin._replace(link=0), *rest)
        ],
    )


@mutant("only admin clients get a hold", HOLDS, f"{TESTS}only_admin_clients_get_a_hold")
def readers_get_holds() -> None:
    """A read-only client delays writers and uses up the budget."""
    replace(admission.may_hurry, admission.may_list, inside=Replica._pause)


@mutant("updates run between two holds", HOLDS, f"{TESTS}updates_run_for_as_long_as_they_were_held")
def holds_follow_at_once() -> None:
    """Holds in a row outlast a lease."""

    def end(real, state, now):
        real(state, now)
        state._next = now

    wrap(UpdatePauses.end, end)


@mutant("holds get a fiftieth of the time", HOLDS, f"{TESTS}all_holds_share_a_budget")
def holds_have_no_budget() -> None:
    """An admin client stops writers for half of the time."""
    assert update_pauses.SHARE
    update_pauses.SHARE = 1.0


@mutant("at most 5 s can be saved up", HOLDS, f"{TESTS}all_holds_share_a_budget")
def the_budget_for_holds_piles_up() -> None:
    """A quiet day pays for half an hour of holds."""
    assert update_pauses.BURST_S
    update_pauses.BURST_S = 1000000.0
