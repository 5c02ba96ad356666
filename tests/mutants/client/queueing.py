"""Broken rules of clients that wait in the queue for contended objects."""

from qunfs.protocol.client import contention, query_attempts, queueing, update, update_round
from qunfs.protocol.client.queueing import Place
from qunfs.protocol.client.repair import _RepairProgress, repair
from qunfs.protocol.client.update import _RetryPolicy, _UpdateAttempts
from qunfs.protocol.client.update_round import UpdateRound
from tests.mutants.client._patches import leaves_unchanged
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

QUEUE = "qunfs/protocol/replica/contention_queue.py"
REPAIR = "qunfs/protocol/client/repair.py"
CROWD = "tests/protocol/client/test_queueing.py"
NO_CONTENTION = f"{CROWD}::test_neither_stale_histories_nor_a_liar_make_a_client_queue"
LOSER = f"{CROWD}::test_a_client_that_loses_the_front_leaves_and_joins_with_a_later_ticket"
IN_TURN = f"{CROWD}::test_a_turn_from_the_queue_is_spent_without_a_read_or_a_pause"
LONG_WAITS = f"{CROWD}::test_only_repeated_long_waits_cause_turns"


@mutant("clients that contend queue", QUEUE, f"{CROWD}::test_mounts_that_share_keys_queue_like_any_clients")
def nobody_queues() -> None:
    """A crowd spends its time on repairs."""
    returns(Place.is_needed, False)


@mutant(
    "failed riders are left behind", QUEUE, f"{CROWD}::test_offers_that_fail_leave_a_crowd_its_update_per_round_trip"
)
def riders_are_always_taken() -> None:
    """A malevolent waiter makes every update take two round trips."""
    update._ALONE_S = 0.0


@mutant("one lost race is no contention", QUEUE, NO_CONTENTION)
def stale_clients_queue() -> None:
    """Each change of writer costs another round trip."""
    returns(_RetryPolicy.has_raced, True)


@mutant("a liar cannot make a client queue", QUEUE, NO_CONTENTION)
def one_replica_hands_out_tickets() -> None:
    """A liar chooses a client's place in the queue."""
    replace(update_round.credible, lambda _, told: max(told, default=(0, 0))[0], inside=UpdateRound.ticket)


@mutant(
    "a client joins when it is told to",
    QUEUE,
    f"{CROWD}::test_a_client_that_is_told_to_queue_does_not_race_again",
)
def tickets_are_ignored() -> None:
    """A client that is barred keeps retrying."""
    returns(UpdateRound.ticket, 0)


@mutant("a repair that fails joins", QUEUE, f"{CROWD}::test_a_repair_that_is_barred_waits_in_the_queue")
def repairs_never_queue() -> None:
    """A client that must repair a busy object is barred until it asks for turns."""
    returns(Place.is_needed, False, inside=repair)


@mutant(
    "a repair pauses for a busy replica",
    QUEUE,
    f"{CROWD}::test_a_repair_at_the_front_pauses_while_a_replica_stays_busy",
)
def the_front_never_waits_for_a_replica() -> None:
    """A liar makes the client send barriers without a pause."""
    leaves_unchanged(_RepairProgress.note_outcome, "_busy_steps")


@mutant("a repair knows that the queue has begun its turn", REPAIR, IN_TURN)
def a_turn_is_an_ordinary_call() -> None:
    """A repair reads before each step and pauses, so it outlasts its turn, and rivals undo it for ever."""
    returns(Place.begins_turn, False)


@mutant("a quorum must call", QUEUE, f"{CROWD}::test_a_crowd_beside_a_replica_that_lies_about_the_queue[early-calls]")
def the_first_call_is_enough() -> None:
    """A liar makes all waiters race."""
    replace(queueing._QueueWait.judge, lambda self, _final: self.replies > 0 or None)


@mutant("the update at the front goes to all", QUEUE, f"{CROWD}::test_the_update_at_the_front_goes_to_all_replicas")
def the_front_updates_only_a_quorum() -> None:
    """The spare replicas call the next waiter late, and with old histories."""
    returns(_UpdateAttempts._is_first, False, inside=_UpdateAttempts.run)


@mutant("in a crowd an update joins at once", QUEUE, f"{CROWD}::test_in_a_crowd_an_update_joins_without_a_first_try")
def crowds_are_forgotten() -> None:
    """Each update in a crowd is refused once."""
    returns(Place._note_crowd, None)


@mutant("the uncontended path has no queue", QUEUE, f"{CROWD}::test_a_client_that_is_left_alone_stops_queueing")
def crowds_are_for_ever() -> None:
    """An object that was once contended always costs two round trips."""
    wrap(Place._note_crowd, lambda real, self, has_changed: real(self, True))


@mutant("a waiter says that it leaves", QUEUE, f"{CROWD}::test_a_cancelled_update_leaves_the_queue")
def waiters_leave_silently() -> None:
    """A cancelled update uses up its time at the front."""
    returns(queueing.broadcast, None, inside=Place._leave)


@mutant("who loses the front leaves everywhere", QUEUE, LOSER)
def losers_keep_their_places() -> None:
    """Replicas that disagree on the front stay out of step."""
    returns(Place._leave, None, inside=Place.is_needed)


@mutant("who loses the front takes a later ticket", QUEUE, LOSER)
def losers_keep_their_tickets() -> None:
    """A waiter is first at some replicas, and last at those that have sent it back."""

    def keeping(real, self, *arguments):
        ticket = self._ticket
        is_needed = real(self, *arguments)
        self._ticket = ticket or self._ticket
        return is_needed

    wrap(Place.is_needed, keeping)


@mutant(
    "the last calls are not awaited long",
    QUEUE,
    f"{CROWD}::test_a_client_does_not_wait_long_for_the_last_call_of_a_quorum",
)
def every_call_is_awaited() -> None:
    """A liar and a lagging replica stall each update for seconds."""
    returns(queueing._QueueWait.shorten_hold, None)


@mutant(
    "a distant client waits no longer for them",
    QUEUE,
    f"{CROWD}::test_a_distant_client_stops_waiting_while_it_is_still_at_the_front",
)
def distant_clients_outwait_their_places() -> None:
    """The update arrives when its time at the front is over."""
    queueing._LAST_CALLS_MAX_S = 60.0


@mutant("who is not called asks for turns", QUEUE, f"{CROWD}::test_a_client_that_is_not_called_asks_for_turns")
def waiters_never_give_up() -> None:
    """A rival that holds up each replica at a different time starves a client."""
    returns(Place._asks_if_overdue, False)


@mutant("who loses time asks for turns", QUEUE, f"{LONG_WAITS}[three]")
def lost_time_is_not_counted() -> None:
    """A rival wastes its time at the front again and again."""
    returns(Place._count_delay, None)


@mutant("one wait counts for little", QUEUE, f"{LONG_WAITS}[two]")
def one_stall_causes_turns() -> None:
    """After a pause of the servers, a crowd takes turns for 10 s."""

    def uncapped(real, self):
        self._waits = 1 << 30
        real(self)

    wrap(Place._count_delay, uncapped)


@mutant("fast waits make up for slow ones", QUEUE, f"{LONG_WAITS}[made up]")
def delays_only_add_up() -> None:
    """Rare stalls cause turns in the end."""

    def growing(real, self):
        delays = self._context.delays
        before = self._context.delays.get(self._home, 0.0)
        real(self)
        delays[self._home] = max(before, delays.get(self._home, 0.0))

    wrap(Place._count_delay, growing)


@mutant("updates ahead excuse a delay", QUEUE, f"{CROWD}::test_a_large_crowd_that_shares_no_records_takes_no_turns")
def nothing_excuses_a_delay() -> None:
    """Every large crowd takes turns."""
    wrap(queueing._fair_trips, lambda real, _: real(0))


@mutant("only updates excuse a delay", QUEUE, f"{LONG_WAITS}[many short]")
def idle_rivals_excuse_a_delay() -> None:
    """A read-only client takes three quarters of another's speed."""
    wrap(queueing._fair_trips, lambda real, passed: real(max(1, passed)))


@mutant(
    "half-done updates at the front count",
    QUEUE,
    f"{CROWD}::test_a_client_that_keeps_repairing_at_the_front_asks_for_turns",
)
def repairs_at_the_front_are_free() -> None:
    """A rival leaves a half-done update before each of a client's."""
    returns(queueing.count_failure, None, inside=Place.finish)


@mutant(
    "a repair's count includes races", QUEUE, f"{CROWD}::test_races_before_a_repair_at_the_front_are_not_counted_twice"
)
def races_count_twice() -> None:
    """Three correct mounts in one directory ask for turns now and then."""
    wrap(Place.finish, lambda real, self, done=None: (setattr(self, "_steps_counted", 0), real(self, done))[1])


@mutant(
    "an overtaken client keeps its ticket",
    QUEUE,
    f"{CROWD}::test_three_clients_that_pause_between_updates_need_no_turns[2]",
    f"{CROWD}::test_three_clients_that_pause_between_updates_need_no_turns",
)
def the_overtaken_go_to_the_back() -> None:
    """The same two clients overtake a third until it asks for turns."""
    queueing._SURE_SHARE = 0.0


@mutant(
    "operations try the queue again",
    QUEUE,
    f"{CROWD}::test_an_operation_that_got_no_place_tries_the_queue_again_after_two_races",
)
def operations_race_for_good() -> None:
    """An operation that once got no place races for ever, and keeps asking for turns."""

    def for_good(real, self, objects):
        real(self, objects)
        self._races_left = 1 << 30

    wrap(Place._suspend, for_good)


@mutant(
    "an operation joins a few times", QUEUE, f"{CROWD}::test_an_operation_that_keeps_losing_the_front_asks_for_turns"
)
def waiters_join_without_end() -> None:
    """Rivals that take the front after each call starve a client."""

    def uncounted(real, self, *args):
        self._waits = 0
        return real(self, *args)

    wrap(Place.wait, uncounted)


@mutant(
    "turns on some objects do not restart the count",
    QUEUE,
    f"{CROWD}::test_turns_restart_the_count_of_waits_only_for_a_single_object",
)
def any_turn_restarts_the_count() -> None:
    """A rival starves a joint update through the object that has no turns."""

    def as_if_single(real, self, *arguments):
        self._is_joint = False
        return real(self, *arguments)

    wrap(Place.is_needed, as_if_single)


@mutant(
    "queries make up for lost steps",
    "qunfs/protocol/replica/time_slicing.py",
    f"{CROWD}::test_finished_queries_make_up_for_lost_steps",
)
def readers_add_up_their_losses() -> None:
    """Every reader of a busy object asks for turns in the end."""
    returns(contention.count_success, None, inside=query_attempts._end_efforts)
