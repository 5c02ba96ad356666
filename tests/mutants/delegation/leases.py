"""Broken rules of leases, by their numbers."""

from qunfs.client.delegation import lease_lifecycle
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.client.delegation.object_copies import Copies
from qunfs.objects import lease as lease_object
from qunfs.protocol.client.lease_recall import Recalls
from qunfs.protocol.replica import admission
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/client/delegation/lease_lifecycle.py"
TESTS = "tests/client/delegation/test_lease_lifecycle.py"


@mutant("1: only its client returns a lease", WHERE, f"{TESTS}::test_only_its_client_returns_a_lease")
def leases_of_others_admitted() -> None:
    """A client may show any lease."""
    returns(admission.lease_refusal, None)


@mutant("1: only its client returns a lease", WHERE, f"{TESTS}::test_only_its_client_returns_a_lease")
def any_lease_object_is_ones_own() -> None:
    """A lease opens and returns those of other lease objects."""
    replace(lease_object._own, lambda views, context: views[context.objects[0]])


@mutant("2: a lease after 16 updates", WHERE, f"{TESTS}::test_a_lease_comes_after_16_updates")
def lease_at_once() -> None:
    """The first update opens a lease."""
    lease_lifecycle.UPDATES_BEFORE = 1


@mutant("2: at once for write-back", WHERE, f"{TESTS}::test_a_mount_that_writes_back_opens_a_lease_at_once")
def write_back_begins_late() -> None:
    """The first 16 updates wait for the replicas."""
    wrap(LeaseLifecycle.wants_lease, lambda real, self, now, writes_back=False: real(self, now))


@mutant("2: the last lease is recalled first", WHERE, f"{TESTS}::test_a_twin_waits_for_the_last_lease")
def last_lease_not_recalled() -> None:
    """A lease is opened while its predecessor is in use."""
    returns(Recalls.wait_for, (), inside=LeaseLifecycle.hold)


@mutant("3: a lease counts from the query", WHERE, f"{TESTS}::test_a_late_answer_does_not_prolong_a_lease")
def lease_counts_from_the_answer() -> None:
    """A late answer prolongs a lease."""
    wrap(LeaseLifecycle._renew, lambda real, self, *_: real(self, self._context.now(), self._context.wall_ns()))


@mutant("3: both clocks must agree", WHERE, f"{TESTS}::test_either_clock_ends_a_lease")
def lease_ignores_the_wall_clock() -> None:
    """A lease outlasts a suspend."""
    wrap(LeaseLifecycle.is_valid, lambda real, self, now, wall_ns: real(self, now, self._checked_ns))


@mutant("3: both clocks must agree", WHERE, f"{TESTS}::test_either_clock_ends_a_lease")
def lease_ignores_the_monotonic_clock() -> None:
    """Setting the clock back prolongs a lease."""
    wrap(LeaseLifecycle.is_valid, lambda real, self, now, wall_ns: real(self, 0.0, wall_ns))


@mutant("4: a recall ends the lease", WHERE, f"{TESTS}::test_a_recalled_lease_is_returned")
def recalls_unnoticed() -> None:
    """A recalled lease is renewed."""
    returns(lease_lifecycle._is_open, True)


@mutant("4: all copies are dropped", WHERE, f"{TESTS}::test_no_copy_outlives_its_lease")
def copies_outlive_their_lease() -> None:
    """Old copies serve under the next lease."""
    returns(Copies.clear, None)


@mutant("4: the backlog is sent first", WHERE, f"{TESTS}::test_the_backlog_leaves_before_the_lease")
def lease_returned_before_the_backlog() -> None:
    """Others go ahead of acknowledged updates."""
    replace(Holder._may_give_back, lambda self: not self.lifecycle.lease)


@mutant("4: an idle lease is returned", WHERE, f"{TESTS}::test_an_idle_lease_is_returned")
def idle_leases_kept() -> None:
    """An idle mount queries for ever."""
    returns(LeaseLifecycle._is_idle, False)


@mutant("5: a pause after a recall", WHERE, f"{TESTS}::test_pauses_after_recalls_double")
def no_pause_after_a_recall() -> None:
    """A new lease follows at once."""
    returns(LeaseLifecycle.pause, None)
