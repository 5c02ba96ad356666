"""Broken rules of heartbeats, by their numbers."""

from math import inf

from qunfs.client.delegation import lease_lifecycle
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.objects import lease as lease_object
from qunfs.protocol.client import holder_timeout
from qunfs.protocol.client.holder_timeout import HolderTimeout
from qunfs.protocol.client.lease_exemptions import LeaseWaitBudget
from qunfs.protocol.client.lease_recall import Recalls
from qunfs.protocol.client.quorum_rpc import QuorumRpc
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/protocol/client/holder_timeout.py"
TEST = "tests/client/delegation/test_heartbeats.py::test_"


@mutant("1: a slow holder sends heartbeats", WHERE, f"{TEST}a_slow_holder_is_waited_for")
def no_heartbeats() -> None:
    """A slow holder looks dead."""
    returns(LeaseLifecycle.heartbeat_due, None)


@mutant("1: nobody else does", WHERE, f"{TEST}only_the_holder_sends_heartbeats")
def anybody_sends_heartbeats() -> None:
    """A malevolent client uses up the budget for another client's leases."""
    replace(lease_object._own, lambda views, context: views[context.objects[0]], inside=lease_object.heartbeat)


@mutant("2: a heartbeat restarts the timeout", WHERE, f"{TEST}a_slow_holder_is_waited_for")
def heartbeats_ignored() -> None:
    """Others go ahead of a holder that shows that it is alive."""
    wrap(HolderTimeout.has_expired, lambda real, self, row: real(self, row._replace(heartbeats=self._heartbeats)))


@mutant("2: a slow poll counts little", WHERE, f"{TEST}a_pause_of_all_replicas_is_not_the_holders_silence")
def slow_polls_count_as_silence() -> None:
    """A pause of the replicas makes a holder look dead."""
    holder_timeout._POLL_MAX_S = inf


@mutant("2: polls are queries", WHERE, f"{TEST}polls_do_not_contend_with_a_heartbeat_that_is_half_delivered")
def writers_poll_with_updates() -> None:
    """A waiting writer keeps a distant holder's heartbeats from arriving."""
    wrap(Recalls._ask, lambda real, self, lease, is_recalled: real(self, lease, False))


@mutant("3: the extension is bounded", WHERE, f"{TEST}new_leases_do_not_renew_the_budget")
def endless_heartbeats() -> None:
    """A malevolent holder blocks others forever."""
    returns(LeaseWaitBudget.spend, None, inside=HolderTimeout.has_expired)


@mutant("4: a slow holder backs off", WHERE, f"{TEST}a_holder_that_is_always_slow_never_uses_up_the_budget")
def no_backoff_after_a_slow_flush() -> None:
    """A correct holder uses up the budget, and is overtaken."""
    lease_lifecycle.EXTENSION_MAX_S = 0.0


@mutant("5: overtaking is reported", WHERE, f"{TEST}a_holder_that_dies_is_overtaken_and_both_say_so")
def silent_overtaking() -> None:
    """Nobody hears that a queue was missed."""
    returns(Recalls.overtake, ())


@mutant("an outage is not charged", WHERE, f"{TEST}a_pause_of_all_replicas_is_charged_to_no_budget", quick=False)
def outages_are_charged_to_the_holder() -> None:
    """A stall of the servers ends write-back for minutes."""
    replace(QuorumRpc.without_outage, lambda self, began: began)
