"""Broken rules of a replica's queue for contended objects."""

from qunfs.protocol.model.history import Kind
from qunfs.protocol.replica import contention_queue
from qunfs.protocol.replica.contention_control import ContentionControl
from qunfs.protocol.replica.contention_queue import ContentionQueue, Waiter
from qunfs.protocol.replica.state_machine import Replica
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered


def _rule(rule, test):
    return mutant(
        rule, "qunfs/protocol/replica/contention_queue.py", f"tests/protocol/replica/test_contention_queue.py::{test}"
    )


LIMITED = "test_the_time_at_the_front_is_limited_however_often_a_client_asks"
ONLY_FRONT = "test_only_the_front_may_update_and_its_update_calls_the_next"
TWO_OBJECTS = "test_a_waiter_for_two_objects_holds_neither_until_it_can_have_both"


@_rule("the lowest ticket is first", "test_the_lowest_ticket_is_first_even_if_another_was_called")
def waiters_are_called_as_they_arrive() -> None:
    """Each replica has an order of its own."""
    returns(contention_queue._rank, 0)


@_rule("even if another was called", "test_the_lowest_ticket_is_first_even_if_another_was_called")
def called_waiters_stay_first() -> None:
    """Replicas that have called different waiters stay out of step."""
    replace(contention_queue._rank, lambda waiter: (not waiter.calls, waiter.rank))


@_rule("the lot breaks ties", "test_the_lot_breaks_ties")
def ties_go_to_the_first_arrival() -> None:
    """Replicas disagree on waiters with the same ticket."""
    replace(contention_queue._rank, lambda waiter: waiter.rank[:2])


@_rule("only the front may update", ONLY_FRONT)
def the_queue_bars_nobody() -> None:
    """Outsiders race with the waiter that was called."""
    returns(ContentionQueue.bars, False)


@_rule("only the front may repair", "test_only_the_front_may_send_a_barrier")
def the_queue_bars_no_repairs() -> None:
    """An outsider's barrier makes the update at the front fail."""
    wrap(
        ContentionControl._ticket_for,
        lambda real, self, origin, new, own: real(self, origin, new, own) if new.kind is Kind.METHOD else 0,
    )


@_rule("places belong to connections", ONLY_FRONT)
def places_belong_to_clients() -> None:
    """Mounts that share keys race with each other."""
    wrap(
        ContentionQueue.bars,
        lambda real, self, origin, obj: real(self, origin, obj) and self.fronts[obj].client != origin.principal,
    )


@_rule("a waiter leaves when its update has run", ONLY_FRONT)
def served_waiters_stay() -> None:
    """Each update uses up its time at the front."""
    returns(ContentionQueue.served, None)


@_rule("a waiter leaves when it says so", TWO_OBJECTS)
def waiters_cannot_leave() -> None:
    """Each query and each cancelled update uses up its time at the front."""
    returns(ContentionQueue.leave, None, inside=ContentionControl.enqueue)


@_rule("a client steps back at all replicas", "test_a_client_that_steps_back_does_so_where_its_update_has_run_too")
def split_updates_split_the_order() -> None:
    """Replicas call different clients, until those ask for turns."""
    returns(ContentionQueue.step_back, None)


@_rule("a replica that is behind bars nobody", "test_a_replica_that_is_behind_bars_nobody")
def lagging_replicas_bar_updates() -> None:
    """A replica that missed an update stays out of step."""
    wrap(
        ContentionControl._ticket_for,
        lambda real, self, origin, new, own: real(
            self, origin, Altered(new, conditioned_on=lambda _: own[0].latest.lt), own
        ),
    )


@_rule("a waiter is called for all its objects", TWO_OBJECTS)
def waiters_are_called_for_one_object() -> None:
    """A joint update is called while another waiter has one of its objects."""

    def if_any_is_free(real, self, waiter, rights, now):
        real(self, waiter, rights, now)
        if any(obj not in self.fronts for obj in waiter.objects):
            self.to_call.append(waiter)

    wrap(ContentionQueue.join, if_any_is_free)


@_rule("a waiter holds nothing until it is called", TWO_OBJECTS)
def waiters_bar_all_their_objects() -> None:
    """A waiter that is blocked on one object keeps others from the rest."""
    wrap(ContentionQueue.bars, lambda real, self, origin, obj: any(obj in one.objects for one in self._waiters))


@_rule("the time at the front is limited", LIMITED)
def the_front_is_held_for_ever() -> None:
    """A dead waiter stops all others."""
    returns(ContentionQueue.tick, None)


@_rule("limited clients have less time", LIMITED)
def readers_hold_the_front_as_long_as_writers() -> None:
    """A read-only client holds an object for longer than it can with turns."""
    returns(contention_queue._hold_max_s, contention_queue.HOLD_MAX_S)


@_rule("only the called waiter ends its client's time", LIMITED)
def any_waiter_resets_the_time_at_the_front() -> None:
    """A client stays first by joining and leaving on another connection."""
    returns(ContentionQueue._was_last_called, True)


@_rule("a closed connection leaves", "test_a_closed_connection_leaves_the_queue")
def closed_connections_keep_their_places() -> None:
    """Each waiter that has crashed uses up its time at the front."""
    returns(Replica.disconnected, None)


@_rule("clients alternate", "test_a_client_that_was_at_the_front_goes_behind_whatever_tickets_it_shows")
def forged_tickets_stay_first() -> None:
    """A client with a low ticket is always first."""
    returns(ContentionQueue._send_back, None)


@_rule("only updates ahead excuse a delay", "test_only_updates_by_waiters_ahead_excuse_a_delay")
def all_updates_excuse_a_delay() -> None:
    """A rival holds one of a waiter's objects, and excuses that with quick updates of another."""
    wrap(ContentionQueue._count_passing, lambda real, self, obj, served: real(self, obj, Altered(served, rank=())))


@_rule("a waiter gets a few calls", "test_a_rival_cannot_flood_a_waiter_with_calls")
def waiters_are_called_without_end() -> None:
    """Each message of a rival makes the replica send histories to others."""
    returns(Waiter.is_due_a_reply, True)


@_rule("places are limited", "test_a_client_has_a_limited_number_of_places")
def any_number_of_places() -> None:
    """One client fills a replica's memory with waiters."""
    returns(ContentionQueue._has_space, True)


@_rule("each object takes a place", "test_a_client_has_a_limited_number_of_places")
def a_waiter_takes_one_place() -> None:
    """Waiters for many objects multiply the work for each message."""
    replace(
        ContentionQueue._has_space,
        lambda self, new: sum(one.client == new.client for one in self._waiters) < contention_queue.PLACES_MAX,
    )


@_rule("wasted time is limited", "test_a_client_that_wastes_its_time_at_the_front_gets_a_tenth")
def wasted_time_is_free() -> None:
    """A read-only client holds the front for most of the time, until somebody asks for turns."""
    returns(ContentionQueue._note_waste, None)


@_rule("a place is long enough", "test_a_client_that_has_wasted_its_time_gets_enough_for_an_update_or_no_place")
def places_shrink_to_nothing() -> None:
    """A busy client never gets out of debt."""
    contention_queue.LIMITED_HOLD_MAX_S = 0.0


@_rule("any update ends waste", "test_neither_is_time_that_ends_with_an_update_that_changes_nothing")
def refusals_are_waste() -> None:
    """Mounts that share keys, and compete to create one name, lose their places."""

    def remove(real, self, waiters, now, ticket=0, is_served=False):
        real(self, waiters, now, ticket, is_served and ticket > 0)

    wrap(ContentionQueue._remove, remove)


@_rule("a replica's pause is not charged", "test_a_pause_of_the_replica_costs_no_time_at_the_front")
def pauses_are_charged_to_the_front() -> None:
    """A stall costs a client its place."""
    replace(contention_queue.running_since, lambda last, now: last)


@_rule(
    "each object raises its own tickets",
    "test_a_place_does_not_depend_on_the_age_of_an_earlier_update_s_other_object[fails]",
)
def the_oldest_object_raises_all_tickets() -> None:
    """One failed rmdir stalls a mount."""
    wrap(
        ContentionQueue._floor_after,
        lambda real, self, _, waiter: max(real(self, obj, waiter) for obj in waiter.objects),
    )


@_rule(
    "waiters do not block each other",
    "test_waiters_that_are_first_on_one_object_each_do_not_let_all_others_pass",
)
def waiters_must_lead_every_object() -> None:
    """Two renames from an old directory into a busy one stall each other."""
    replace(contention_queue._is_first, lambda waiter, rivals: all(rivals[obj][0] is waiter for obj in waiter.objects))


@_rule("other waiters are not passed", "test_being_first_on_one_object_passes_only_those_who_need_it")
def leading_one_object_will_do() -> None:
    """A rival goes first by naming an idle object too."""
    replace(contention_queue._is_first, lambda waiter, rivals: any(rivals[obj][0] is waiter for obj in waiter.objects))
