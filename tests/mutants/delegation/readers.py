"""Broken rules of readers, by their numbers."""

from math import inf

from qunfs.client.delegation import lease_lifecycle
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.objects import lease as lease_object
from qunfs.protocol.client import query
from qunfs.protocol.client.lease_exemptions import DualClockReading, FlushWaitExemptions, LeaseWaitBudget
from qunfs.protocol.client.lease_flushes import LeaseFlushWait
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.lease import WriteBackStage, object_of
from qunfs.protocol.replica import admission, queries
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/protocol/client/lease_flushes.py"
TESTS = "tests/client/delegation/test_readers.py"


@mutant("1: a reader waits for the flush", WHERE, f"{TESTS}::test_a_reader_sees_what_was_acknowledged")
def readers_never_wait() -> None:
    """Readers see what the replicas have."""
    returns(query.not_covered, [])


@mutant("1: also for what comes along", WHERE, f"{TESTS}::test_attributes_that_come_with_a_name_are_current")
def followed_leases_ignored() -> None:
    """The attributes in the answer to a LOOKUP are stale."""
    replace(queries._with_leases, lambda execution, views: execution, inside=queries.Reader._follow)


@mutant("1: the queue is empty first", WHERE, f"{TESTS}::test_the_step_waits_for_the_whole_queue")
def step_before_the_flush() -> None:
    """The holder says that it writes through while it has a queue."""
    wrap(LeaseLifecycle.wants_step, lambda real, self, is_flushed: real(self, True))


@mutant("1: only the holder takes that step", WHERE, f"{TESTS}::test_only_the_holder_says_that_it_has_flushed")
def anybody_ends_a_flush() -> None:
    """A malevolent client tells readers that the holder has flushed."""
    returns(object_of, 0x80_00000001_746167, inside=lease_object.step)


@mutant("1: read-only clients ask too", WHERE, f"{TESTS}::test_a_reader_sees_what_was_acknowledged")
def read_only_clients_cannot_ask() -> None:
    """A read-only client cannot read what is delegated."""
    returns(admission._serves_reading, False)


@mutant("1: and do nothing else", WHERE, f"{TESTS}::test_a_read_only_client_updates_nothing_but_leases")
def read_only_clients_update() -> None:
    """A read-only client may send any update."""
    returns(admission._serves_reading, True)


@mutant(
    "1: a flush needs no free buffer", WHERE, f"{TESTS}::test_a_holder_whose_users_wait_for_a_dead_mount_still_flushes"
)
def flushes_wait_for_buffers() -> None:
    """Programs that wait for a dead mount keep their own from answering its readers."""
    wrap(Client._submit, lambda real, *arguments, at_once=False: real(*arguments))


@mutant("1: no queuing while disks are full", WHERE, f"{TESTS}::test_a_holder_writes_through_while_disks_are_full")
def readers_wait_for_space() -> None:
    """Readers have to ask when no update can run."""
    wrap(
        LeaseLifecycle.wants_step,
        lambda real, self, flushed: self._row.stage is not WriteBackStage.QUEUING and real(self, flushed),
    )


@mutant("2: the holder outwaits read passes", WHERE, f"{TESTS}::test_no_read_is_stale_while_the_holder_works")
def queuing_resumes_at_once() -> None:
    """The holder queues while readers rely on it not to."""
    lease_lifecycle.THROUGH_S = 0.0


@mutant("2: both clocks must agree", WHERE, f"{TESTS}::test_either_clock_ends_a_read_pass")
def read_passes_ignore_the_wall_clock() -> None:
    """A read pass outlasts a suspend."""
    wrap(
        FlushWaitExemptions.covers,
        lambda real, self, lease, began, count: real(self, lease, DualClockReading(began.now, 0), count),
    )


@mutant("2: both clocks must agree", WHERE, f"{TESTS}::test_either_clock_ends_a_read_pass")
def read_passes_ignore_the_monotonic_clock() -> None:
    """Setting the clock back prolongs a read pass."""
    wrap(
        FlushWaitExemptions.covers,
        lambda real, self, lease, at, count: real(self, lease, DualClockReading(-inf, at.wall_ns), count),
    )


@mutant("3: a pass counts for later queries", WHERE, f"{TESTS}::test_a_pass_says_nothing_of_an_older_answer")
def late_read_passes_count() -> None:
    """An answer from before a flush passes for one from after it."""
    wrap(FlushWaitExemptions.covers, lambda real, self, lease, began, count: real(self, lease, began, self.count))


@mutant("4: longer for a long reader", WHERE, f"{TESTS}::test_a_long_reader_seldom_waits")
def long_readers_wait_again_and_again() -> None:
    """The holder always writes only 16 updates through."""
    lease_lifecycle.THROUGH_MAX = lease_lifecycle.THROUGH_FIRST


@mutant("4: queuing resumes", WHERE, f"{TESTS}::test_one_read_costs_the_holder_a_few_updates")
def queuing_never_resumes() -> None:
    """One reader ends write-back."""
    wrap(
        LeaseLifecycle.wants_step,
        lambda real, self, flushed: self._row.stage is not WriteBackStage.THROUGH and real(self, flushed),
    )


@mutant("5: no renewal while asked", WHERE, f"{TESTS}::test_a_holder_that_cannot_flush_stops_relying_on_its_lease")
def asked_leases_are_renewed() -> None:
    """A holder answers from its copies although a reader has earned a pass."""

    def follow(real, self, row):
        real(self, row)
        self._renew(self._context.now(), self._context.wall_ns())

    wrap(LeaseLifecycle._follow, follow)


@mutant("5: a dead holder is waited for once", WHERE, f"{TESTS}::test_a_dead_holder_is_waited_for_once")
def readers_earn_no_pass() -> None:
    """Every read waits for a dead holder."""
    returns(FlushWaitExemptions.grant_for_good, None)


@mutant("6: the wait is bounded", WHERE, f"{TESTS}::test_waiting_for_a_slow_holder_ends")
def endless_waits_for_flushes() -> None:
    """A malevolent holder delays every read."""
    returns(LeaseWaitBudget.is_left, True, inside=LeaseFlushWait.wait)


@mutant("7: a scan waits once", WHERE, f"{TESTS}::test_a_scan_asks_once")
def scans_keep_asking() -> None:
    """A dump makes holders write through until it ends."""
    returns(FlushWaitExemptions.grant_for_good, None, inside=LeaseFlushWait.wait)
