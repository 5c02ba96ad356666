"""Broken rules by which turns order the queue."""

from qunfs.protocol.client.queueing import _QueueWait
from qunfs.protocol.replica.contention_queue import ContentionQueue
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

QUEUE = "qunfs/protocol/replica/contention_queue.py"
TURNS = "qunfs/protocol/replica/time_slicing.py"
ONE = "tests/protocol/replica/test_contention_queue.py::test_"
CROWD = "tests/protocol/client/test_queue_recovery.py::test_"


@mutant("turns order the queue", TURNS, f"{ONE}in_turns_a_client_is_called_whatever_tickets_a_rival_shows")
def tickets_outrank_turns() -> None:
    """A rival at the front bars the client whose turn it is."""
    replace(ContentionQueue._in_turn, lambda self: self._waiters)


@mutant("turns cause no turns", TURNS, f"{CROWD}a_crowd_has_its_speed_and_waits_back_15_s_after_a_disturbance[4]")
def waits_in_turns_count() -> None:
    """A crowd renews its turns for ever."""
    returns(_QueueWait.met_turns, False)


@mutant(
    "each object has its own tickets",
    QUEUE,
    "tests/protocol/replica/test_contention_queue.py::test_a_joint_waiter_is_ranked_on_each_object_and_cannot_stay_first",
    f"{CROWD}an_update_of_two_busy_objects_is_not_passed_for_ever",
)
def one_ticket_for_all_objects() -> None:
    """A rename between two busy directories starves."""
    returns(ContentionQueue._first_on_each, [])


@mutant("those tickets are raised too", QUEUE, f"{ONE}a_joint_waiter_is_ranked_on_each_object_and_cannot_stay_first")
def joint_tickets_are_believed() -> None:
    """A rival stays first by naming two objects."""
    wrap(ContentionQueue._rank_on, lambda real, *given: real(*given)[1:])


@mutant(
    "missing places cause turns",
    QUEUE,
    "tests/protocol/client/test_queueing.py::test_a_client_asks_for_turns_if_half_the_replicas_give_it_no_place",
)
def half_a_queue_will_do() -> None:
    """Mounts that share keys stay in debt at some replicas, at half their speed."""
    returns(_QueueWait.lacks_places, False)
