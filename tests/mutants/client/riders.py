"""Broken rules of offers and riders, at clients and at replicas."""

from collections.abc import Callable
from dataclasses import replace as replace_fields
from typing import Any

from qunfs.maintenance.scan.replica_status import ReplicaStatus
from qunfs.protocol.client import update
from qunfs.protocol.client.queueing import Place, _QueueWait
from qunfs.protocol.client.update import _UpdateAttempts
from qunfs.protocol.model import parsing
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import OperationRefused, Superseded
from qunfs.protocol.model.methods import MethodClass, Registry
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.riders import can_share_record, name_of, other_object, split_names
from qunfs.protocol.replica.abandoned_record_limit import AbandonedRecordLimit
from qunfs.protocol.replica.contention_control import ContentionControl
from qunfs.protocol.replica.contention_queue import ContentionQueue
from qunfs.protocol.replica.execution import run_update
from qunfs.protocol.replica.state_machine import Replica
from qunfs.protocol.replica.time_slicing import Turns
from tests.mutants.client._patches import always, leaves_unchanged, with_arguments
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered
from tests.simulation.scripted import altered

RIDERS = "docs/internals/protocol.md, Riders"
NAMES = "qunfs/protocol/model/riders.py"
REPLICA = "qunfs/protocol/replica/state_machine.py"
TESTS = "tests/protocol/test_riders.py"
ENDED = f"{TESTS}::test_an_offer_that_may_no_longer_run_refuses_only_the_record_that_names_it"
REFUSED = f"{TESTS}::test_a_record_that_breaks_a_rule_is_refused_whole"
UNSHARED = f"{TESTS}::test_only_small_updates_of_the_present_protocol_share_a_record"
UNOFFERED = f"{TESTS}::test_some_updates_wait_without_an_offer"
UNLISTED = f"{TESTS}::test_a_call_lists_no_offer_of_a_confined_client_and_none_that_has_failed"
ONE_RECORD = f"{TESTS}::test_a_ride_counts_only_if_a_quorum_has_run_it_in_one_record"
IN_DOUBT = f"{TESTS}::test_an_offer_in_doubt_never_runs_after_its_caller_is_told_of_a_failure"
ALONE = f"{TESTS}::test_the_time_without_riders_doubles_with_each_failure_until_a_success"
NOT_DECLINED = f"{TESTS}::test_a_server_that_has_run_an_offer_has_not_declined_it"


def _sees(method: Any, **attributes: object) -> None:
    """Have a function see these attributes on its first argument."""
    wrap(method, lambda real, first, *args: real(Altered(first, **attributes), *args))


def _keeps_offers(method: Any, waiters: Callable[..., list[Any]]) -> None:
    """Give some waiters their offers back after a method has run.  ``waiters`` gets the method's arguments."""

    def keeping(real, *args):
        offers = [(waiter, waiter.offer) for waiter in waiters(*args)]
        result = real(*args)
        for waiter, offer in offers:
            waiter.offer = offer
        return result

    wrap(method, keeping)


# ---- what may be offered


@mutant("an offer has one new object at most", NAMES, f"{UNSHARED}[three objects]")
def offers_have_many_objects() -> None:
    """A rider runs on objects that its name does not show."""
    _sees(can_share_record, objects=())


@mutant("a batch is not offered", RIDERS, f"{UNSHARED}[batch]")
def batches_are_offered() -> None:
    """A rider succeeds although some of its members fail."""
    _sees(can_share_record, members=())


@mutant("an offer is small", NAMES, f"{UNSHARED}[long]")
def offers_are_unbounded() -> None:
    """Waiters fill a replica's memory."""
    _sees(can_share_record, wire=b"")


@mutant("riders need their protocol", NAMES, f"{UNOFFERED}[protocol 18]")
def riders_in_any_protocol() -> None:
    """A client sends offers that replicas of the previous release take for malformed."""
    _sees(can_share_record, version=PROTOCOL)


@mutant("an offer's first attempt is not in the future", NAMES, f"{UNSHARED}[later since]")
def offers_have_any_since() -> None:
    """A rider evades the bound that depends on its session object."""
    _sees(can_share_record, since=0)


@mutant("a fenced update is not offered", RIDERS, f"{UNOFFERED}[fenced]")
def fenced_updates_are_offered() -> None:
    """An update runs after its lock was lost."""
    wrap(_UpdateAttempts._may_offer, lambda real, self, op: real(_with_call(self, only_if=None), op))


@mutant(
    "an update that others may send is not offered",
    "qunfs/protocol/client/update.py",
    f"{UNOFFERED}[numbered by its caller]",
)
def numbered_updates_are_offered() -> None:
    """The no-op goes to another session than the offer."""
    wrap(_UpdateAttempts._may_offer, lambda real, self, op: real(_with_call(self, sequence=0), op))


@mutant(
    "an update that the no-op cannot cancel is not offered",
    RIDERS,
    f"{TESTS}::test_an_update_that_may_create_its_private_session_object_is_not_offered",
)
def private_homes_are_offered() -> None:
    """An update creates its object after its caller was told of a failure."""
    returns(update._may_begin_private_home, False)


def _with_call(attempts: _UpdateAttempts, **fields: Any) -> Altered:
    return Altered(attempts, call=replace_fields(attempts.call, **fields))


@mutant(
    "an update that may have run is not offered",
    RIDERS,
    f"{TESTS}::test_an_update_that_may_have_run_is_not_offered",
)
def doubtful_updates_are_offered() -> None:
    """A declined offer ends the doubt about an earlier attempt."""
    _sees(_UpdateAttempts._may_offer, may_have_run=False)


# ---- admission


@mutant(
    "an offer is admitted when it arrives",
    REPLICA,
    f"{TESTS}::test_an_offer_beyond_its_senders_rights_is_refused_at_once_and_for_good",
)
def offers_are_not_admitted() -> None:
    """A reader's offers are listed, and make every front fail."""
    returns(Replica._admit_operation, None, inside=Replica._answer_enqueue)


@mutant("an offer that cannot run is not listed", RIDERS, UNLISTED)
def every_offer_is_kept() -> None:
    """A confined client's offers make every front fail."""
    returns(Replica._shared_method, True, inside=Replica._answer_enqueue)


@mutant("an offer that has failed is not listed again", REPLICA, UNLISTED)
def failed_offers_stay() -> None:
    """One failing offer makes every front fail."""
    _keeps_offers(Replica._run_riders, lambda replica, *_: replica._contention.queue._waiters)


@mutant("a rider is admitted when it runs", RIDERS, f"{ENDED}[rider read-only]")
def riders_are_not_admitted() -> None:
    """An offer outlives its sender's rights."""
    returns(Replica._admit_operation, None, inside=Replica._run_rider)


def _shares_always(inside: Any) -> None:
    replace(Replica._shared_method, lambda self, _, op: self._registry.find(op.method, op.version), inside)


@mutant("a confined client does not ride", RIDERS, f"{ENDED}[rider confined]")
def confined_clients_ride() -> None:
    """An offer from before the confinement runs outside the volume."""
    _shares_always(inside=Replica._run_rider)


@mutant("a confined client takes no riders", REPLICA, f"{ENDED}[front confined]")
def any_front_takes_riders() -> None:
    """A volume is charged for other clients' files."""
    _shares_always(inside=Replica._run_riders)


@mutant("nobody rides on a full disk", REPLICA, f"{ENDED}[little space]")
def riders_fill_disks() -> None:
    """Creates get past the rationing behind a removal."""
    _sees(Replica._shared_method, free_space=SpaceLevel.ENOUGH)


def _methods_look_like(**fields: Any) -> None:
    wrap(Registry.find, lambda real, *args: replace_fields(real(*args), **fields), inside=Replica._shared_method)


@mutant("only updates ride", REPLICA, f"{REFUSED}[query]")
def queries_ride() -> None:
    """A query's writes are stored."""
    _methods_look_like(kind=MethodClass.UPDATE)


@mutant("a method that runs alone shares no record", REPLICA, f"{REFUSED}[rider runs alone]")
def any_method_rides() -> None:
    """Any client runs the methods of a resize."""
    _methods_look_like(alone=False)


# ---- running riders


@mutant(
    "a name stands for one client's offer", NAMES, f"{TESTS}::test_the_same_update_of_another_client_has_another_name"
)
def names_omit_the_client() -> None:
    """Two clients make replicas store different states under one timestamp."""
    with_arguments(name_of, client=0)


@mutant(
    "a rider runs as its own sender's update",
    RIDERS,
    f"{TESTS}::test_a_rider_is_remembered_in_the_session_of_its_own_client",
)
def riders_run_as_another_client() -> None:
    """A rider's retry runs again."""
    with_arguments(run_update, inside=Replica._run_rider, client=1)


@mutant(
    "a rider's writes are told from earlier ones",
    "qunfs/protocol/replica/execution.py",
    f"{TESTS}::test_a_rider_disturbs_a_lease_only_by_its_own_writes",
)
def riders_own_earlier_writes() -> None:
    """A holder's own writes disturb its lease."""
    with_arguments(run_update, inside=Replica._run_rider, earlier={})


@mutant("a replica that lacks a rider refuses the record", RIDERS, f"{REFUSED}[unknown name]")
def missing_riders_are_skipped() -> None:
    """Replicas store different states under one timestamp."""

    def skipping(real, self, origin, front, views, time, wall_ns):
        known = self._contention.queue.offering(front.home, time)
        names = [name for name in split_names(front.riders) if name in known]
        return real(self, origin, altered(front, riders=b"".join(names)), views, time, wall_ns)

    wrap(Replica._run_riders, skipping)


@mutant("a rider only ever succeeds", RIDERS, f"{REFUSED}[failing rider]")
def failing_riders_count() -> None:
    """A rider is told of a failure that the session object does not remember."""
    wrap(run_update, lambda real, *args: Altered(real(*args), effective=True), inside=Replica._run_rider)


@mutant("a record has its riders' objects", REPLICA, f"{REFUSED}[missing object]")
def riders_lack_objects() -> None:
    """A front crashes replicas."""
    replace(other_object, lambda offer: offer.home, inside=Replica._run_rider)


@mutant(
    "a record with riders has its front's objects",
    "qunfs/protocol/model/parsing.py",
    f"{TESTS}::test_a_front_with_riders_omits_none_of_its_own_objects",
)
def fronts_lack_objects() -> None:
    """A front crashes replicas."""
    returns(parsing._fit, True)


@mutant("a shared record fills its new objects", REPLICA, f"{REFUSED}[extra object]")
def records_have_extra_objects() -> None:
    """A front makes versions of objects that no update has."""
    returns(AbandonedRecordLimit.fills, True, inside=Replica._run_riders)


@mutant("riders share their front's session object", REPLICA, f"{REFUSED}[another object's offer]")
def riders_of_any_object() -> None:
    """A front runs offers past the queue that they wait in."""

    def of_all(real, self, _home, time):
        return {name: one for waiter in self._waiters for name, one in real(self, waiter.objects[0], time).items()}

    wrap(ContentionQueue.offering, of_all)


# ---- the end of an offer


@mutant("an offer never runs after a call", RIDERS, f"{ENDED}[called]")
def called_offers_stay() -> None:
    """An update runs after its caller was told that it had failed."""

    def keeping(real, self, *args):
        offers = [(waiter, waiter.offer) for waiter in self.queue.to_call]
        replies = real(self, *args)
        for waiter, offer in offers:
            waiter.offer = offer
            waiter.calls = 0
        return replies

    wrap(ContentionControl.call_waiters, keeping)


@mutant("an offer never runs after a call, though its sender has left", RIDERS, f"{ENDED}[called, and left]")
def called_offers_stay_after_leaving() -> None:
    """An update runs after its caller was told that it had failed."""
    _keeps_offers(ContentionControl.call_waiters, lambda control, *_: control.queue.to_call)


@mutant(
    "an offer never runs just before a call",
    RIDERS,
    f"{TESTS}::test_an_offer_does_not_run_while_its_call_is_waiting_to_be_sent",
)
def offers_run_until_the_call_is_sent() -> None:
    """A server that has run an offer counts as one that has declined it."""

    def with_the_called(real, self, home, time):
        return real(self, home, time) | {waiter.name: waiter for waiter in self.to_call if waiter.offer is not None}

    wrap(ContentionQueue.offering, with_the_called)


@mutant("a rider is not called", RIDERS, f"{TESTS}::test_a_rider_is_not_called_even_if_nobody_was_at_the_front")
def riders_keep_their_places_in_turns() -> None:
    """A server that has run an offer counts as one that has declined it."""
    wrap(ContentionQueue.served, lambda real, self, *args: real(self, *args) if self.fronts else None)


@mutant("a replica runs an offer once", RIDERS, f"{TESTS}::test_a_replica_runs_an_offer_once_even_if_that_record_loses")
def offers_run_in_many_records() -> None:
    """A server that has replied runs the offer again."""
    _keeps_offers(Replica._method, lambda replica, *_: [waiter for waiter, _ in replica._contention.queue._left])


@mutant("an offer ends with its place", RIDERS, f"{ENDED}[left]")
def offers_outlive_their_places() -> None:
    """An update runs long after its caller has given up."""
    with_arguments(ContentionQueue.offering, time=-1)


@mutant("an offer ends at the time that its sender gives", RIDERS, f"{ENDED}[left at this time]")
def offers_last_one_record_longer() -> None:
    """An update runs in the record after its client has left."""
    wrap(ContentionQueue.offering, lambda real, self, home, time: real(self, home, time - 1))


@mutant("an offer ends with its connection", RIDERS, f"{ENDED}[disconnected]")
def offers_outlive_their_connections() -> None:
    """A dead process's update runs after those of its successor."""
    with_arguments(ContentionQueue.leave, inside=Replica.disconnected, ticket=1 << 62)


@mutant(
    "a rider's offer is kept for a replica that lags",
    "qunfs/protocol/replica/contention_queue.py",
    f"{TESTS}::test_a_replica_that_lags_still_runs_the_offer_of_a_rider_that_has_left",
)
def offers_end_at_once() -> None:
    """The slowest replica refuses most shared records."""
    leaves_unchanged(ContentionQueue.leave, "_left")


# ---- what clients conclude


@mutant(
    "the front names what a quorum has listed",
    RIDERS,
    f"{TESTS}::test_the_front_names_only_the_offers_that_a_quorum_has_listed",
)
def any_listed_offer_is_named() -> None:
    """One liar makes every shared record fail."""
    always("contains_quorum", inside=_QueueWait.riders)


@mutant("a ride needs a quorum", RIDERS, f"{ONE_RECORD}[too few]")
def rides_need_no_quorum() -> None:
    """A rider is told of a record that a repair then discards."""
    always("contains_quorum", inside=_QueueWait.answer)


@mutant("a ride needs one record", RIDERS, f"{ONE_RECORD}[two records]")
def rides_in_different_records_add_up() -> None:
    """A rider is told of two records, of which a repair may discard both."""

    def as_one(real, self):
        rides = real(self)
        return [(result._replace(lt=rides[0][0].lt), servers) for result, servers in rides]

    wrap(_QueueWait._rides, as_one)


@mutant("b+1 servers agree on a ride's answer", RIDERS, f"{TESTS}::test_a_liar_cannot_choose_the_answer_of_a_ride")
def one_server_answers_for_a_ride() -> None:
    """A liar chooses a rider's answer."""
    always("exceeds_malevolent", inside=_QueueWait.answer)


@mutant("a silent server may run an offer", RIDERS, f"{IN_DOUBT}[two are silent]")
def silence_declines_an_offer() -> None:
    """An update runs after its caller was told that it had failed."""
    _sees(_QueueWait.holders, replied=-1)


@mutant("a server that was sent an offer twice may run it", RIDERS, f"{IN_DOUBT}[all get it twice]")
def one_call_declines_two_copies() -> None:
    """The first copy arrives late, and runs."""
    _sees(_QueueWait.holders, sent_again=0)


@mutant("a ride is no refusal", RIDERS, f"{NOT_DECLINED}[one wait]")
def rides_decline_an_offer() -> None:
    """A repair completes an update whose caller was told that it had failed."""
    returns(_QueueWait.carriers, 0, inside=_QueueWait.holders)


@mutant("the doubt of all waits adds up", RIDERS, f"{TESTS}::test_the_doubt_that_two_waits_leave_adds_up")
def only_the_last_wait_leaves_doubt() -> None:
    """Two waits and a liar leave an offer at a repairable set."""

    def forgetting(real, self, *args):
        self._holders = 0
        return real(self, *args)

    wrap(Place.wait, forgetting)


@mutant("a declined offer leaves no doubt", RIDERS, f"{TESTS}::test_a_refusal_stays_a_refusal")
def every_offer_leaves_doubt() -> None:
    """A refusal in a crowded directory becomes an unknown outcome."""
    returns(Place.leaves_doubt, True)


def _cancels_only(is_wanted: Callable[[bool], bool]) -> None:
    """Send the no-op only if ``is_wanted``, which is told whether the update at hand has had its attempts."""
    begun: dict[int, int] = {}

    def noting(real, context, *args, **kwargs):
        begun[id(context)] = context.sequence
        return real(context, *args, **kwargs)

    def cancelling(real, context, *args):
        return real(context, *args) if is_wanted(context.sequence > begun[id(context)]) else iter(())

    wrap(update.update, noting)
    wrap(update._cancel_offer, cancelling)


@mutant("an offer is cancelled before a failure is reported", RIDERS, IN_DOUBT)
def failures_leave_their_offers() -> None:
    """An update runs after its caller was told that it had failed."""
    _cancels_only(lambda has_tried: not has_tried)


@mutant(
    "an offer is cancelled before a later update",
    RIDERS,
    f"{TESTS}::test_an_offer_that_was_given_up_never_runs_after_a_later_update",
)
def offers_overtake_later_updates() -> None:
    """An update that was given up runs after its client's later ones."""
    _cancels_only(lambda has_tried: has_tried)


@mutant(
    "a cancellation that comes too late gives the offer's answer",
    RIDERS,
    f"{TESTS}::test_an_offer_that_runs_just_before_its_cancellation_is_reported_as_done",
)
def cancellations_always_succeed() -> None:
    """A caller is told that its update has failed, although it has run."""
    returns(_UpdateAttempts.was_cancelled, True, inside=update._cancel_offer)


@mutant(
    "a superseded offer is dropped",
    RIDERS,
    f"{TESTS}::test_an_offer_that_its_session_has_superseded_holds_up_no_later_update",
)
def superseded_offers_stay() -> None:
    """Every later update of the offer's session object is refused."""

    def disguising(real, refusal):
        return real(OperationRefused(str(refusal)) if isinstance(refusal, Superseded) else refusal)

    wrap(update.unknown_after, disguising)


# ---- progress and counts


def _keeps_rider_failures(after_success: bool) -> None:
    """Leave the count of failed riders unchanged after a success, or else after a failure."""

    def keeping(real, context, phase, outcome):
        failures = context.rider_failures
        real(context, phase, outcome)
        if outcome.done == after_success:
            context.rider_failures = failures

    wrap(update._note_shared_attempt, keeping)


@mutant("the time without riders doubles", RIDERS, ALONE)
def the_time_without_riders_is_fixed() -> None:
    """A malicious waiter makes each front fail four times a second."""
    _keeps_rider_failures(after_success=False)


@mutant("a success resets the time without riders", RIDERS, ALONE)
def the_time_without_riders_only_grows() -> None:
    """Rare failures keep a client from taking riders for seconds each."""
    _keeps_rider_failures(after_success=True)


@mutant(
    "no floor is set during turns",
    "qunfs/protocol/replica/contention_queue.py",
    "tests/protocol/replica/test_contention_queue.py::test_a_client_that_leaves_the_front_gets_no_floor_in_turns",
)
def turns_leave_floors() -> None:
    """Replicas call different clients when the turns are over."""
    _sees(ContentionQueue._send_back, _turns=Turns())


@mutant("riders count as updates", REPLICA, f"{TESTS}::test_a_status_counts_riders_among_the_updates")
def riders_are_not_counted() -> None:
    """A status shows too few updates in a crowded directory."""
    wrap(ReplicaStatus.count, lambda real, status, name: 0 if name == "riders" else real(status, name))
