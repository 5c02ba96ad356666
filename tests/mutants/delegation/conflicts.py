"""Broken rules of conflicts, of private ids, and of what the caller of an update is told."""

from dataclasses import replace as changed

from qunfs.client.delegation import conflicts, write_back_queue
from qunfs.client.delegation.write_back_sender import Sender
from qunfs.nfs.calls import Procedures
from qunfs.objects.lease import take
from qunfs.protocol.client import update
from qunfs.protocol.client.lease_exemptions import LeaseExemptions
from qunfs.protocol.client.state_machine import Client, Completion
from qunfs.protocol.client.update_round import UpdateRound
from qunfs.protocol.model import lease, private_ids
from qunfs.protocol.model.errors import OutcomeUnknown
from qunfs.protocol.model.operation import CHAIN
from qunfs.protocol.replica import admission, delegation_checks, full_disk
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "qunfs/client/delegation/conflicts.py"
CHAINS = "qunfs/protocol/client/update_batching.py"
IDS = "qunfs/protocol/model/private_ids.py"
TOLD = "qunfs/protocol/client/update.py"
TESTS = "tests/client/delegation/test_conflicts.py"
PRIVATE = "tests/protocol/model/test_private_ids.py"
OUTCOMES = "tests/client/delegation/test_outcomes.py"
LEAVES = f"{TESTS}::test_a_late_update_leaves_what_another_has_changed"
SAYS_NOTHING = f"{OUTCOMES}::test_a_refusal_after_an_attempt_without_replies_says_nothing"


@mutant("a stake must be undisturbed", WHERE, LEAVES)
def stakes_ignored() -> None:
    """A late journal destroys what others have written."""
    returns(delegation_checks.is_in_conflict, False)


@mutant("a rename has what it replaces at stake", WHERE, LEAVES)
def renames_without_stake() -> None:
    """A late rename replaces a file that another mount has rewritten."""
    wrap(conflicts.with_stake, lambda real, member: member if member.method == "dir.rename" else real(member))


@mutant("only the stake counts", WHERE, f"{TESTS}::test_changes_of_other_objects_are_no_conflict")
def every_object_at_stake() -> None:
    """A removal is dropped because another mount has made a file beside it."""
    replace(conflicts.with_stake, lambda member: conflicts.with_packed_argument(member, member.argument, member.home))


@mutant("no ctime is sent", WHERE, f"{TESTS}::test_a_callers_guard_is_checked_when_the_update_is_acknowledged")
def late_guards_kept() -> None:
    """An update is dropped because the one before it ran late."""
    replace(conflicts._with_argument, lambda member, _: member, inside=conflicts.with_stake)


@mutant("locks are no change", WHERE, f"{TESTS}::test_locks_are_no_conflict")
def locks_disturb() -> None:
    """A reader's lock makes another mount lose its updates."""
    replace(delegation_checks._without_reserved, lambda rows: rows, inside=delegation_checks.note_disturbance)


@mutant("an undisturbed mark is not taken", WHERE, f"{TESTS}::test_a_mount_takes_no_object_that_it_fails_to_change")
def undisturbed_marks_taken() -> None:
    """A mount that changes nothing makes another lose its updates."""
    returns(lease.covers, True, inside=take)


@mutant("unless its lease is returned", WHERE, f"{TESTS}::test_an_object_is_taken_once_its_holder_has_sent_all")
def returned_leases_forgotten() -> None:
    """A distant mount removes another's tree at a round trip for each file."""
    returns(lease.covers, False, inside=take)


@mutant(
    "a returned lease is listed once",
    WHERE,
    f"{TESTS}::test_many_recalls_of_one_lease_crowd_out_no_other_that_was_returned",
)
def returned_leases_repeat() -> None:
    """After many recalls of one lease, a mount can take no object of the others that were returned."""

    def listing(real, self, returned):
        listed = self.returned
        real(self, returned)
        self.returned = (returned + listed)[: lease.PASSES_MAX * lease.LEASE_BYTES]

    wrap(LeaseExemptions.add_returned, listing)


@mutant("nothing follows a refused creation", WHERE, f"{TESTS}::test_nothing_follows_a_creation_that_was_refused")
def writes_follow_a_refused_creation() -> None:
    """Another's file gets what was written."""
    wrap(Sender._lose, lambda real, self, entry, *rest: real(self, Altered(entry, fresh=frozenset()), *rest))


@mutant(
    "a chain has a home of its own", CHAINS, f"{TESTS}::test_a_chain_is_remembered_when_what_it_has_removed_is_reaped"
)
def chains_live_in_their_members() -> None:
    """A chain's answer is reaped with a file that it has removed."""
    returns(lease.home_of_chains, 0, inside=write_back_queue.Backlog.chain)


@mutant("that home may be new on full disks", CHAINS, f"{TESTS}::test_a_first_chain_can_remove_on_full_disks")
def first_chains_need_space() -> None:
    """A mount cannot free space."""
    full_disk._ON_UNUSED_IDS = tuple(name for name in full_disk._ON_UNUSED_IDS if name != CHAIN)


@mutant(
    "a chain in doubt is tried again", TOLD, f"{TESTS}::test_a_chain_that_may_have_run_waits_for_the_clock_to_be_set"
)
def doubtful_chains_dropped() -> None:
    """A wrong clock loses a journal."""

    def without_cause(real, self, call, done, *times):
        return real(self, call, Completion(done.ticket, done.result, done.error and OutcomeUnknown()), *times)

    wrap(Sender.ended, without_cause)


@mutant("a private id needs its nonce", IDS, f"{PRIVATE}::test_another_client_cannot_use_it")
def any_id_for_anybody() -> None:
    """A stranger takes the id of a file that is being made."""
    returns(private_ids.may_begin, True)


@mutant("a nonce is one client's", IDS, f"{PRIVATE}::test_another_client_cannot_use_a_private_id_with_its_nonce")
def any_nonce_for_anybody() -> None:
    """A lying replica passes a nonce on."""
    returns(private_ids.owner_of, 2, inside=admission.lease_refusal)


@mutant("procedures use them", IDS, f"{PRIVATE}::test_procedures_choose_private_ids")
def public_ids_chosen() -> None:
    """New files get ids that anybody may take."""
    wrap(Procedures._new_id, lambda real, self, *rest: real(Altered(self, _client=None), *rest))


@mutant("a refusal tells of one attempt", TOLD, SAYS_NOTHING)
def refusals_tell_of_all_attempts() -> None:
    """A caller repeats an append that has arrived."""
    replace(update.unknown_after, lambda refusal: refusal)


@mutant("a server that was asked twice may have accepted", TOLD, SAYS_NOTHING)
def second_replies_believed() -> None:
    """A caller repeats an append whose first replies were lost."""
    wrap(UpdateRound.leaves_doubt, lambda real, self: real(Altered(self, sent_again=0)))


@mutant("a long argument is refused", TOLD, f"{OUTCOMES}::test_an_argument_that_replicas_would_not_read_is_not_sent")
def long_arguments_sent() -> None:
    """Replicas hang up at each attempt."""

    def unbounded(real, self, identity, quorums, registry, uniform, limits, *rest):
        real(self, identity, quorums, registry, uniform, changed(limits, argument_bytes_max=1 << 30), *rest)

    wrap(Client.__init__, unbounded)
