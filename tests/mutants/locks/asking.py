"""Broken rules of asking, by their numbers."""

from qunfs.client.locks import recall_tracker
from qunfs.client.locks.claim_keeper import ClaimKeeper
from qunfs.client.locks.locker import Locker
from qunfs.objects import locks
from qunfs.protocol.model import lease
from qunfs.protocol.replica.queries import Reader
from tests.mutants.locks.claims import HARD, RULES, _nothing
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/client/locks/recall_tracker.py"


@mutant("1: a recall leaves a notice", WHERE, f"{RULES}::test_ranges_and_kinds_exclude_as_on_one_machine")
def questions_do_not_ring() -> None:
    """A holder that lives is revoked, and goes on relying on its claim."""
    returns(locks._ring, None, inside=locks.ask)


@mutant("1: a mailbox is nothing else", WHERE, f"{HARD}::test_nobody_can_give_a_mailbox_another_type")
def mailboxes_take_any_type() -> None:
    """Any client keeps any other from locking."""
    returns(lease.is_lease_object, False)


PRIVATE = "tests/client/locks/test_queued.py::test_only_its_client_hears_a_mailbox"


@mutant("1: only its client hears a mailbox", WHERE, PRIVATE)
def anybody_hears_a_mailbox() -> None:
    """A client finds out the ids of files in private directories."""
    wrap(locks.mailbox_of, lambda real, _: real(1), inside=locks.hear)


@mutant("1: a query's lease is its client's", WHERE, PRIVATE)
def queries_show_any_lease() -> None:
    """A client finds out those ids by showing another's badge."""
    returns(lease.belongs_to, True, inside=Reader._answer_item)


@mutant("2: only an answer refuses", WHERE, f"{RULES}::test_a_claim_without_a_lock_refuses_nobody")
def claims_refuse_by_themselves() -> None:
    """A lock that nobody holds gives EAGAIN."""
    returns(recall_tracker.is_confirmed, True)


@mutant(
    "2: or many that say nothing",
    WHERE,
    f"{HARD}::test_a_holder_that_never_says_what_it_holds_does_not_hold_up_who_will_not_wait",
)
def holders_may_be_busy_for_ever() -> None:
    """A lock that does not wait never returns."""
    wrap(recall_tracker.is_confirmed, lambda real, claim, request: claim.is_exact and real(claim, request))


@mutant("3: no notice is missed", WHERE, f"{RULES}::test_notices_that_the_mailbox_has_forgotten_are_answered")
def forgotten_notices_are_missed() -> None:
    """Notices for other files have a holder revoked."""
    wrap(Locker._on_notices, lambda real, self, files, _: real(self, files, True))


@mutant("4: a busy holder answers", WHERE, f"{RULES}::test_a_slow_commit_costs_no_lock_and_refuses_nobody")
def busy_holders_are_silent() -> None:
    """A long commit costs the claim, and fails."""
    replace(ClaimKeeper._send_heartbeat, _nothing)
