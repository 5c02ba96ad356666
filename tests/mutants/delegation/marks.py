"""Broken rules of marks, by their numbers."""

from qunfs.client.delegation import holder, lease_lifecycle
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.lease_lifecycle import LeaseLifecycle
from qunfs.objects import lease as lease_object
from qunfs.objects import permissions
from qunfs.objects.invocation import Invocation
from qunfs.protocol.model import lease
from qunfs.protocol.model.operation import Code
from qunfs.protocol.replica import delegation_checks, execution
from qunfs.protocol.replica.execution import Execution
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "qunfs/protocol/replica/delegation_checks.py"
TESTS = "tests/client/delegation/test_marks.py"


@mutant("1: new objects are marked", WHERE, f"{TESTS}::test_what_a_holder_creates_is_delegated")
def new_objects_unmarked() -> None:
    """What a holder creates is not delegated."""
    wrap(Invocation.fresh, lambda real, self, *rest: real(Altered(self, lease=b""), *rest))


@mutant("2: taken after 8 changes", WHERE, f"{TESTS}::test_an_object_is_taken_after_8_changes")
def objects_taken_early() -> None:
    """Two changes are enough."""
    holder.TAKE_AFTER = 2


@mutant(
    "2: taken sooner after a wait", WHERE, f"{TESTS}::test_an_object_is_taken_sooner_if_its_changes_wait_for_the_queue"
)
def waits_do_not_count() -> None:
    """Eight changes each wait until the write-back queue is empty."""
    holder.TAKE_AFTER_WAITING = holder.TAKE_AFTER


@mutant("2: crowded objects do not count", WHERE, f"{TESTS}::test_holders_in_a_crowd_take_no_shared_object")
def crowds_take_their_objects() -> None:
    """Each mount in a crowd takes the shared directory, and the next has to recall it."""
    replace(Holder._is_shared, lambda _, call: call.method == "lock.publish")


@mutant(
    "2: contention counts against a lease",
    WHERE,
    f"{TESTS}::test_a_crowd_that_also_changes_its_own_files_opens_no_leases",
)
def crowds_open_leases() -> None:
    """Each mount in a crowd polls a lease that saves it next to nothing."""
    returns(LeaseLifecycle.note_contention, None)


@mutant("2: but only a little", WHERE, f"{TESTS}::test_a_mount_that_mostly_changes_its_own_files_opens_a_lease")
def one_shared_file_prevents_leases() -> None:
    """A build that writes to a shared log now and then gets no delegation."""
    lease_lifecycle._CONTENDED_UPDATES = lease_lifecycle.UPDATES_BEFORE


@mutant("2: locks do not count", WHERE, f"{TESTS}::test_locking_takes_no_object")
def lockers_take_their_files() -> None:
    """Each locker takes the shared file, and the next has to recall it."""
    replace(Holder._is_shared, lambda self, call: self.is_crowded(call.home))


@mutant("2: its own directories", WHERE, f"{TESTS}::test_a_directory_made_before_the_lease_is_taken_after_one_change")
def own_directories_not_taken() -> None:
    """The top of a tree stays with the replicas."""
    returns(Holder._note_new_directories, None)


@mutant("2: taking needs permission", WHERE, f"{TESTS}::test_taking_needs_permission")
def anybody_takes() -> None:
    """Taking reveals rows that the user may not read."""
    returns(permissions.require, None, inside=lease_object.take)


@mutant("2: the rows must fit", WHERE, f"{TESTS}::test_a_large_object_is_not_taken")
def large_objects_taken() -> None:
    """Replicas store answers of any length."""
    lease_object.TAKEN_BYTES_MAX = 1 << 30


@mutant("3: an update needs a pass", WHERE, f"{TESTS}::test_which_pass_is_good")
def marks_ignored() -> None:
    """Nobody is told DELEGATED."""
    returns(delegation_checks.in_the_way, b"")


@mutant("3: an update needs a pass", WHERE, f"{TESTS}::test_which_pass_is_good")
def old_passes_last() -> None:
    """A pass is good for later leases too."""
    replace(lease.covers, lambda passes, mark: mark[:8] in passes)


@mutant("4: reports have what changed", WHERE, f"{TESTS}::test_reports_keep_copies_current")
def reports_lack_removals() -> None:
    """Deleted rows stay in the copy."""
    wrap(
        delegation_checks._written,
        lambda real, *args: {key: row for key, row in real(*args).items() if row is not None},
    )


@mutant("4: an unknown outcome drops copies", WHERE, f"{TESTS}::test_a_cancelled_update_drops_its_copies")
def copies_survive_cancellation() -> None:
    """A cancelled update is taken to have had no effect."""
    returns(Holder._drop_copies, None)


@mutant("4: an unknown outcome drops copies", WHERE, f"{TESTS}::test_a_cancelled_member_spoils_what_its_group_takes")
def cancelled_members_forgotten() -> None:
    """A report makes a copy that lacks a cancelled member of its group."""
    returns(Holder._ignore_reports, None)


@mutant("5: changes of others are flagged", WHERE, f"{TESTS}::test_a_disturbed_object_is_not_reported")
def disturbance_unflagged() -> None:
    """Reports confirm an outdated copy."""
    returns(delegation_checks.note_disturbance, None)


@mutant("5: a flagged mark stays", WHERE, f"{TESTS}::test_a_disturbed_object_is_still_recalled")
def flagged_marks_ignored() -> None:
    """One forged pass lets correct clients skip the recall."""

    def unflagged(real, update, views):
        return real(
            update,
            {obj: view for obj, view in views.items() if len(view.get(lease.MARK_KEY) or b"") == lease.LEASE_BYTES},
        )

    wrap(delegation_checks.in_the_way, unflagged)


@mutant("6: queries ignore marks", WHERE, f"{TESTS}::test_readers_do_not_recall")
def marks_stop_queries() -> None:
    """Readers are told DELEGATED."""

    def heeding(real, method, query, views, *more):
        leases = delegation_checks.in_the_way(query, views)
        return Execution(Code.DELEGATED, leases, False) if leases else real(method, query, views, *more)

    wrap(execution.run_query, heeding)
