"""Broken rules of recalls, by their numbers."""

from qunfs.objects import lease as lease_methods
from qunfs.protocol.client import holder_timeout
from qunfs.protocol.client.holder_timeout import HolderTimeout
from qunfs.protocol.client.lease_exemptions import LeaseExemptions
from qunfs.protocol.client.lease_recall import Recalls
from qunfs.protocol.model import lease
from qunfs.protocol.model.limits import is_misdated
from qunfs.protocol.replica import admission
from tests.mutants.mutant import mutant
from tests.mutants.patching import returns, wrap

WHERE = "docs/internals/leases.md, recalls"
TESTS = "tests/client/delegation/test_recalls.py"


@mutant("1: wait for 2.2 s", WHERE, f"{TESTS}::test_a_dead_holder_is_waited_for_once")
def no_margin_for_clock_rates() -> None:
    """The wait is only as long as the lease."""
    holder_timeout.WAIT_S = lease.LEASE_S


@mutant("1: wait from the recall on", WHERE, f"{TESTS}::test_the_wait_begins_when_the_recall_is_complete")
def recalls_not_waited_for() -> None:
    """A recall earns a pass at once."""
    returns(HolderTimeout.has_expired, True, inside=Recalls._recall)


@mutant("1: waiting earns a pass", WHERE, f"{TESTS}::test_a_dead_holder_is_waited_for_once")
def passes_forgotten() -> None:
    """Every update waits for a dead holder."""
    returns(LeaseExemptions.add, None, inside=Recalls._recall)


@mutant("1: updates recall in turn", WHERE, f"{TESTS}::test_concurrent_updates_share_the_recall_of_a_returned_lease")
def every_update_recalls() -> None:
    """Dozens of updates wait for each other's needless recalls."""

    def at_once(real, self, recalled):
        yield from self._call(recalled, lease.RECALL)
        yield from real(self, recalled)

    wrap(Recalls._recall, at_once)


@mutant("2: a pace for new leases", WHERE, f"{TESTS}::test_ever_new_leases_of_several_clients_do_not_starve_an_update")
def endless_recalls() -> None:
    """New leases hold an update up for ever."""
    returns(lease_methods._keep_pace, None)


@mutant("2: whatever the dates", WHERE, f"{TESTS}::test_an_object_gets_one_new_lease_a_minute_whatever_the_dates")
def pace_reset_by_dates() -> None:
    """A late date and then an early one pass for clocks that were set back."""
    wrap(
        is_misdated, lambda real, at, now: real(at + 2 * lease_methods._AHEAD_NS, now), inside=lease_methods._keep_pace
    )


@mutant("2: clocks can be set back", WHERE, f"{TESTS}::test_clocks_that_were_set_back_do_not_prevent_delegations")
def pace_waits_for_the_future() -> None:
    """An object is not delegated again until the wrong date has come."""
    returns(is_misdated, False, inside=lease_methods._keep_pace)


@mutant("2: in any protocol", WHERE, f"{TESTS}::test_the_previous_protocol_is_no_way_around_the_pace")
def pace_evaded() -> None:
    """A hoarder sends its updates in the previous protocol."""
    returns(admission.evades_pace, False)
