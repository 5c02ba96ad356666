"""Broken reaping: what replicas and clients do about dead objects."""

from qunfs.protocol.client import removal_check, repair
from qunfs.protocol.client.history_read import HistoryRead
from qunfs.protocol.client.update import _UpdateAttempts
from qunfs.protocol.client.update_round import UpdateRound
from qunfs.protocol.model import parsing
from qunfs.protocol.model.history import ZERO_HISTORY
from qunfs.protocol.model.messages import HistoryReply
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.replica import acceptance, execution, reaping_rule, rebuild_rule
from qunfs.protocol.replica.reaping import RemovedObjectReaper
from qunfs.protocol.replica.reaping_rule import RemovalReports
from qunfs.protocol.replica.replica_rebuild import Rebuild
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.store.versions import VersionStore
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

DEAD = "docs/internals/lost-data.md, dead objects"
RULES = "tests/protocol/replica/test_reaping.py"
EDGES = "tests/protocol/adversaries/test_reaping_edges.py"


@mutant("nothing builds on a final version", DEAD, f"{RULES}::test_nothing_builds_on_a_final_version")
def final_versions_are_built_on() -> None:
    """A group leaves a record on a removed object."""

    def blind(real, view, key):
        return None if key == FINAL_KEY else real(view, key)

    wrap(execution.Overlay.get, blind, inside=execution.run_update)


@mutant(
    "a missed final version becomes the base",
    DEAD,
    f"{RULES}::test_a_replica_that_missed_a_removal_takes_it_from_an_update_without_effect",
)
def missed_removals_stay_missed() -> None:
    """A replica that was down believes a removed file to be there."""
    returns(reaping_rule.take_missed_removals, 0)


@mutant("what is left out has no effect", DEAD, f"{RULES}::test_leaving_out_a_live_object_changes_nothing")
def left_out_objects_take_part() -> None:
    """A method runs on a live object as if it were removed."""
    returns(execution._names_removed, False)


@mutant("the home is never left out", DEAD, f"{RULES}::test_the_home_cannot_be_left_out")
def homes_may_be_left_out() -> None:
    """An update has no duplicate cache."""
    returns(parsing._fit, True)


@mutant("only a base is closed", DEAD, f"{RULES}::test_a_removal_that_may_still_lose_closes_nothing")
def final_heads_are_closed() -> None:
    """A removal is taken for good as soon as it is accepted."""
    replace(
        reaping_rule.is_closed, lambda store, obj, before: reaping_rule.is_due(store, obj, store.history(obj), before)
    )


@mutant(
    "closing applies the proof rule",
    DEAD,
    f"{RULES}::test_a_directory_goes_on_without_the_reaped_file_of_its_last_update",
)
def closing_proves_nothing_to_siblings() -> None:
    """The file is reaped, and the directory needs it for a repair."""
    returns(acceptance.prove_elsewhere, None, inside=RemovedObjectReaper._close)


@mutant("closing waits for bury_after", DEAD, f"{RULES}::test_nothing_is_closed_before_its_time")
def closed_at_once() -> None:
    """The answers in a removed object are lost while clients still ask for them."""
    replace(reaping_rule.due_before, lambda _limits, wall_ns: wall_ns)


@mutant("a quorum has closed", DEAD, f"{RULES}::test_nothing_is_reaped_before_a_quorum_has_closed_it")
def few_closers_reap() -> None:
    """b+1 that have closed an object are enough."""
    wrap(
        RemovalReports.allow_reaping,
        lambda real, it, obj: real(it, obj) or it._quorums.exceeds_malevolent(it.closed(obj)),
    )


@mutant("b+1 have reaped", DEAD, f"{RULES}::test_a_liar_reaps_nothing")
def one_tombstone_reaps() -> None:
    """A liar has a live object reaped."""
    replace(RemovalReports.show_tombstone, lambda it, obj: obj in it._reaped)


@mutant(
    "witnesses know the same incarnations", DEAD, f"{RULES}::test_what_is_said_under_other_incarnations_reaps_nothing"
)
def closers_of_any_incarnation() -> None:
    """The word of a server counts although it has lost its disk since."""
    wrap(
        RemovedObjectReaper.on_reply,
        lambda real, it, server, number, reply: real(
            it, server, number, reply._replace(incarnations=it._incarnations())
        ),
    )


@mutant("a tombstone stays", DEAD, f"{RULES}::test_an_old_update_does_not_bring_a_reaped_file_back")
def tombstones_are_erased() -> None:
    """A reaped object passes for one that was never made."""

    def unused(real, store, obj):
        try:
            return real(store, obj)
        except reaping_rule.ObjectDamaged:
            return ZERO_HISTORY

    wrap(VersionStore.history, unused)


@mutant("all objects are asked about", DEAD, f"{RULES}::test_a_removed_file_is_reaped_everywhere_and_a_live_one_is_not")
def only_removed_objects_are_asked_about() -> None:
    """A server that has missed a removal keeps the file."""
    returns(VersionStore.list_objects, ([], False), inside=RemovedObjectReaper._next_page)


REJOINS = f"{RULES}::test_a_server_that_lost_its_disk_rejoins_those_that_have_closed_or_reaped"


@mutant("a rebuilding server reaps", DEAD, REJOINS)
def rebuilds_ignore_tombstones() -> None:
    """It waits for histories that nobody has."""
    returns(RemovalReports.show_tombstone, False, inside=Rebuild._take_page)


@mutant("a rebuilding server closes", DEAD, REJOINS)
def rebuilds_ignore_closers() -> None:
    """It waits for a quorum of histories, and the others for it."""
    returns(rebuild_rule.found_closed, None)


@mutant(
    "a rebuilding server renews what is closed",
    DEAD,
    f"{RULES}::test_a_rebuilding_server_takes_no_record_from_a_liar_that_has_closed",
)
def rebuilds_take_a_closers_record() -> None:
    """A correct server holds, and vouches for, a record that a liar has made up."""
    replace(rebuild_rule.private_renewal, lambda _obj, shown: shown)


@mutant("t+1 say that an object is gone", DEAD, f"{RULES}::test_a_liar_makes_no_file_seem_gone")
def one_witness_is_enough() -> None:
    """A liar makes a file vanish."""
    wrap(
        removal_check._RemovalCheck.__init__,
        lambda real, it, quorums, *rest: real(it, Altered(quorums, exceeds_faulty=bool), *rest),
    )


@mutant("b+1 are too few for that", DEAD, f"{RULES}::test_a_liar_and_a_fast_clock_take_no_answer_away")
def fast_clocks_are_witnesses() -> None:
    """A caller hears that nobody knows, although most replicas have its answer."""
    wrap(
        removal_check._RemovalCheck.__init__,
        lambda real, it, quorums, *rest: real(it, Altered(quorums, exceeds_faulty=quorums.exceeds_malevolent), *rest),
    )


@mutant("closers are witnesses", DEAD, f"{RULES}::test_one_tombstone_and_one_silent_server_hold_nobody_up")
def only_tombstones_are_witnesses() -> None:
    """Neither a quorum serves the object, nor do b+1 say that it is gone."""
    wrap(HistoryReply.closed_or_reaped, lambda real, reply: real(reply._replace(closed=())))


@mutant("a repair starts over", DEAD, f"{RULES}::test_a_repair_lets_go_of_a_sibling_that_is_reaped_meanwhile")
def repairs_cling_to_siblings() -> None:
    """It reads a reaped sibling again and again."""
    returns(HistoryRead.meets_tombstone, False, inside=repair.repair)
    returns(UpdateRound.meets_tombstone, False, inside=repair.repair)


@mutant(
    "a lost answer is an error",
    DEAD,
    f"{RULES}::test_an_update_that_may_have_run_on_a_reaped_home_is_not_told_that_it_failed",
)
def reaped_homes_never_ran_anything() -> None:
    """An update that took effect is reported as stale."""
    wrap(
        _UpdateAttempts._without_home, lambda real, self, operation: real(Altered(self, may_have_run=False), operation)
    )


@mutant(
    "a repair starts over from fresh histories",
    DEAD,
    f"{EDGES}::test_what_a_server_showed_before_it_went_down_ties_no_directory_to_a_buried_file",
)
def old_histories_ask_for_siblings() -> None:
    """A record that has lost looks repairable for as long as a server is down."""
    returns(repair._forget_histories, None)


@mutant(
    "closing counts as accepting",
    "docs/internals/lost-data.md, starts",
    f"{EDGES}::test_a_copy_of_a_disk_from_before_it_closed_an_object_is_found_out",
)
def closing_marks_no_time() -> None:
    """A copy of the disk from before passes for the disk."""

    def without_promises(real, replica, now):
        replica._reaper.promises = 0
        return real(replica, now)

    wrap(Replica.announce_start, without_promises)


@mutant(
    "a read that tombstones foil has failed",
    DEAD,
    f"{RULES}::test_a_repair_does_not_go_on_from_old_histories_of_a_reaped_file",
)
def foiled_reads_go_unnoticed() -> None:
    """A repair puts barrier after barrier on a live object, planned from old histories of a reaped one."""
    returns(repair.JointRead.is_foiled, False)


SIMULATED = "tests/simulation/test_reaping.py::test_a_few_seeds_reap_and_break_no_rule"


@mutant("a tombstone stays", DEAD, SIMULATED, quick=False)
def dead_objects_are_erased() -> None:
    """Nothing is left of an object that a quorum has closed, so its id can be made again."""

    def erase(real, store, obj):
        real(store, obj)
        del store._reaped[obj][0]
        store.checkpoint()

    wrap(VersionStore._reap, erase)


@mutant("closing comes before reaping", DEAD, SIMULATED, quick=False)
def reaped_without_closing() -> None:
    """An object is reaped as soon as a quorum shows its removal, and its directory may be stuck."""

    def close(real, reaper, obj, *rest):
        store = reaper._store
        reaper._store = Altered(store, set_history=lambda obj, _history: store.reap(obj))
        try:
            real(reaper, obj, *rest)
        finally:
            reaper._store = store

    wrap(acceptance.prove_elsewhere, lambda real, store, *rest: isinstance(store, Altered) or real(store, *rest))
    wrap(RemovedObjectReaper._close, close)


@mutant(
    "a reaper pings overdue peers",
    "qunfs/protocol/model/in_flight.py",
    "tests/protocol/replica/test_reaping.py::test_a_dropped_request_beside_a_stopped_server_does_not_pass_for_a_slow_link",
)
def reapers_never_ping() -> None:
    """Each dropped request stops the reaping for half a minute."""
    returns(RemovedObjectReaper._ping, None)
