"""Broken rules of recalls, by their numbers."""

from qunfs.protocol.client import holder_timeout
from qunfs.protocol.client.holder_timeout import HolderTimeout
from qunfs.protocol.client.lease_exemptions import LeaseExemptions
from qunfs.protocol.client.lease_recall import Recalls
from qunfs.protocol.model import lease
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


@mutant("2: the wait is bounded", WHERE, f"{TESTS}::test_waiting_for_a_hoarder_ends")
def endless_waits() -> None:
    """Every lease of a hoarder is waited for."""
    returns(LeaseExemptions.may_wait, True)


@mutant("3: four rounds at most", WHERE, f"{TESTS}::test_ever_new_leases_do_not_starve_an_update")
def endless_recalls() -> None:
    """New leases hold an update up for ever."""
    returns(Recalls._has_had_enough, False)
