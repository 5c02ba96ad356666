"""Broken rules of revoking and fencing, by their numbers."""

import math
from collections.abc import Callable
from typing import Any

from qunfs.client.locks import recall_tracker
from qunfs.client.locks.claim_keeper import ClaimKeeper
from qunfs.client.locks.claim_validity import ClaimValidity
from qunfs.client.locks.dependent_writes import DependentWrites
from qunfs.client.locks.fence import Fence
from qunfs.client.locks.interfaces import ClockReading
from qunfs.client.locks.locker import Locker
from qunfs.client.locks.recall_mailbox import RELY_S, RecallMailbox
from qunfs.client.locks.recall_tracker import RecallTracker
from qunfs.client.vfs.files import FileTable
from qunfs.objects import locks, revocations
from qunfs.objects.lock_names import badge_of
from qunfs.protocol.client.update_batching import Group
from qunfs.protocol.model.operation import Context
from tests.mutants.locks.claims import HARD, RULES, _nothing
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "docs/internals/locks.md, revoking and fencing"
SILENT = f"{RULES}::test_a_silent_holder_loses_after_the_stated_time_and_has_stopped_before"
LOSER = f"{RULES}::test_a_holder_that_has_lost_changes_nothing_until_it_unlocks"
CLOCKS = f"{HARD}::test_either_clock_ends_the_reliance"
QUEUED = "tests/client/locks/test_queued.py"
RESTARTS = "tests/client/locks/test_restarts.py"
CLONE = f"{RESTARTS}::test_a_clone_in_its_grace_leaves_a_living_holders_claim_alone"
UNDER_WAY = f"{RULES}::test_a_change_under_way_at_the_loss_is_not_acknowledged"


def _with_second_argument(value: object) -> Callable[..., Any]:
    def around(real: Callable[..., Any], views: object, context: Context) -> Any:
        argument = (context.argument[0], value, *context.argument[2:])
        return real(views, Context(context.objects, argument, context.credentials, context.client_time, context.lease))

    return around


@mutant("1: a silent claim is revoked", WHERE, SILENT)
def silent_claims_stay() -> None:
    """A dead holder keeps its locks."""
    returns(recall_tracker.RecallTracker.unanswered, 0)


@mutant("1: after 20 s", WHERE, SILENT)
def claims_are_revoked_early() -> None:
    """Its holder still relies on it."""
    recall_tracker.SILENCE_S = RELY_S - 5


@mutant(
    "1: unless it has answered", WHERE, f"{HARD}::test_an_answer_that_comes_just_before_the_revocation_saves_the_claim"
)
def answers_do_not_stop_a_revocation() -> None:
    """A holder that has answered, and so relies on its claim, loses it."""
    wrap(locks.revoke, _with_second_argument(0))


@mutant("1: for good", WHERE, f"{HARD}::test_a_revoked_claim_does_not_come_back_with_a_late_answer")
def revoked_claims_come_back() -> None:
    """A holder never finds out that another has had its lock meanwhile."""
    wrap(locks.publish, _with_second_argument(True))


@mutant("1: an outage does not count", WHERE, f"{RULES}::test_locks_outlast_an_outage_of_all")
def outages_count_as_silence() -> None:
    """Who is back first takes the others' locks."""
    recall_tracker._STEP_MAX_S = math.inf


@mutant("2: reliance ends", WHERE, f"{RULES}::test_a_holder_that_is_cut_off_grants_nothing")
def claims_are_relied_on_for_ever() -> None:
    """A holder that is cut off goes on granting."""
    returns(ClaimValidity.holds, True)


@mutant("2: it counts from sending", WHERE, f"{HARD}::test_a_late_answer_of_the_mailbox_prolongs_nothing")
def reliance_counts_from_the_answer() -> None:
    """An answer that was long on its way hides a question."""
    wrap(RecallMailbox._renew, lambda real, self, _: real(self, self._runtime.now()))


@mutant("2: all is answered", WHERE, f"{HARD}::test_the_mailbox_does_not_speak_for_a_claim_whose_answer_is_stuck")
def hearing_counts_as_answering() -> None:
    """A holder that can query and not update relies on a revoked claim."""
    returns(ClaimValidity.has_open_notice, False, inside=ClaimValidity._since)


@mutant("2: by the wall clock", WHERE, CLOCKS)
def suspends_do_not_count() -> None:
    """A machine that wakes up relies on its claims."""
    wrap(
        ClockReading.is_within, lambda real, self, seconds, now: real(self, seconds, now._replace(wall_ns=self.wall_ns))
    )


@mutant("2: and by the other", WHERE, CLOCKS)
def only_the_wall_clock_counts() -> None:
    """Setting it back prolongs a claim."""
    wrap(
        ClockReading.is_within,
        lambda real, self, seconds, now: real(self, seconds, now._replace(monotonic=self.monotonic)),
    )


@mutant("3: commits name the claim", WHERE, f"{RULES}::test_replicas_refuse_the_commit_of_a_revoked_claim")
def commits_name_no_claim() -> None:
    """A commit that was on its way lands after the revocation."""
    returns(ClaimKeeper.fence, None)


@mutant("4: changes wait", WHERE, SILENT)
def changes_do_not_wait_in_doubt() -> None:
    """A holder that wakes up changes the files that its lock has guarded."""
    returns(ClaimKeeper.is_reliable, True, inside=Locker.admits)


@mutant(
    "4: also those under way",
    WHERE,
    f"{HARD}::test_a_change_of_another_file_that_waits_for_the_replicas_does_not_land_after_the_loss",
)
def changes_under_way_are_tried_again() -> None:
    """After an outage an old truncation empties the next holder's file."""
    replace(Fence._held_back, lambda self, flight: flight.call)


@mutant(
    "4: also in a group", WHERE, "tests/client/delegation/test_groups.py::test_a_group_waits_for_the_conditions_of_all"
)
def groups_ignore_conditions() -> None:
    """The same, if it was queued beside another update."""
    returns(Group._all_hold, True)


@mutant("4: a revocation rings", WHERE, UNDER_WAY)
def revocations_do_not_ring() -> None:
    """The holder of a lock that was broken by hand goes on."""
    returns(locks._ring, None, inside=locks.revoke)


@mutant("4: once it is lost they fail", WHERE, LOSER)
def losers_go_on() -> None:
    """A program writes under a lock that another holds."""
    returns(ClaimKeeper.forbids, False)


@mutant("4: writes are dropped", WHERE, LOSER)
def writes_under_a_lost_lock_stay() -> None:
    """They are committed later, over the next holder's."""
    returns(FileTable.drop_writes, None)


@mutant(
    "4: but not the next holder's",
    WHERE,
    f"{HARD}::test_a_loser_that_unlocks_late_does_not_harm_the_next_holder_on_its_mount",
)
def a_late_unlock_drops_all_writes() -> None:
    """A program loses writes under a lock that it holds."""
    wrap(ClaimKeeper._mark_lost, lambda real, self, users, **_: real(self, users))


@mutant("4: mapped pages too", WHERE, f"{HARD}::test_pages_of_another_file_that_come_after_the_unlock_are_fenced")
def late_pages_are_under_no_claim() -> None:
    """The kernel writes them back over the next holder's bytes."""
    returns(DependentWrites.got_pages, None)


@mutant("5: queued updates name the claims", WHERE, f"{QUEUED}::test_nothing_lands_after_the_revocation")
def queued_updates_have_no_guard() -> None:
    """A journal is sent over the next holder's work."""
    returns(revocations._holds, True)


@mutant("5: also in a crowd", WHERE, f"{QUEUED}::test_no_revocation_crowds_out_another")
def ledgers_forget_in_silence() -> None:
    """The same, if the client has lost many claims."""
    wrap(revocations._holds, lambda real, guard, ledger: real(b"\x7f" + guard[1:], ledger))


@mutant(
    "5: each door apart", WHERE, f"{QUEUED}::test_a_flood_refuses_nothing_under_a_file_that_its_author_may_not_open"
)
def ledgers_have_one_door() -> None:
    """Whoever may open one file has updates refused that were queued under any."""
    returns(revocations._doors, {b"o": 0})


BOUNDED = f"{QUEUED}::test_a_ledger_is_bounded_and_lets_no_revoked_claim_pass"
FLOOD = f"{QUEUED}::test_a_flood_takes_nothing_from_doors_that_its_client_cannot_open"
OLD = f"{QUEUED}::test_a_ledger_forgets_old_names_and_pages"


@mutant("5: a ledger is bounded", WHERE, BOUNDED)
def ledgers_grow() -> None:
    """A client makes a ledger as long as it likes."""

    def roomy(real: Callable[..., Any], *arguments: object) -> Any:
        revocations.REVOKED_MAX = 1 << 30
        return real(*arguments)

    wrap(revocations.note_revocation, roomy)


@mutant("5: a page knows all its doors", WHERE, BOUNDED)
def pages_know_only_their_last_door() -> None:
    """A journal is sent over the next holder's work."""
    revocations.min = lambda _, door: door


@mutant("5: each client has its pages", WHERE, FLOOD)
def clients_share_pages() -> None:
    """A client with many users has updates refused under files that it may not open."""
    revocations.holder_of = lambda _: 2


@mutant("5: and must name itself", WHERE, f"{QUEUED}::test_a_revocation_must_say_whose_it_is")
def revokers_may_be_nameless() -> None:
    """Any client writes on the pages of client 0."""

    def named(real: Callable[..., Any], views: object, context: Context) -> Any:
        lease = context.lease or badge_of(0)
        return real(views, Context(context.objects, context.argument, context.credentials, context.client_time, lease))

    wrap(locks.revoke, named)


@mutant(
    "5: a later chmod gives no door",
    WHERE,
    f"{QUEUED}::test_a_file_that_was_opened_up_gives_no_door_to_its_owner_s_other_files",
)
def strangers_count_as_owners() -> None:
    """One file that was opened up lets a stranger have updates refused under all files of its owner."""
    wrap(revocations.door_of, lambda real, access, who: real(access, who) or b"u", inside=revocations.note_revocation)


@mutant("5: every revocation is noted", WHERE, f"{QUEUED}::test_a_claim_stays_if_its_revocation_cannot_be_noted")
def full_pages_let_revocations_pass() -> None:
    """A journal is sent over the next holder's work."""
    wrap(revocations.note_revocation, lambda real, *arguments: real(*arguments) or True)


@mutant("5: a ledger knows what has expired", WHERE, OLD)
def names_expire_in_silence() -> None:
    """An old journal is sent over the next holder's work."""
    wrap(revocations._counts, lambda real, ledger: (real(ledger)[0], 0))


@mutant("5: names expire", WHERE, OLD)
def ledgers_keep_old_names() -> None:
    """A ledger that was full once stays so."""
    returns(revocations._expire, 0)


@mutant("5: a client has one ledger", WHERE, f"{QUEUED}::test_a_guard_names_only_the_ledger_of_its_own_client")
def guards_name_any_ledger() -> None:
    """A client makes ledgers for clients that do not exist."""
    revocations.holder_of = lambda _: 2


@mutant("5: the count is fresh", WHERE, f"{QUEUED}::test_no_lock_is_granted_before_the_count_of_revocations_is_known")
def guards_have_an_old_count() -> None:
    """Updates are dropped because the ledger has forgotten a revocation of long ago."""
    replace(RecallMailbox.catch_up, _nothing)


GUARDS = f"{HARD}::test_a_lock_keeps_only_the_commits_that_it_guards_out_of_write_back"


@mutant("5: commits under a lock are not queued", WHERE, GUARDS)
def commits_under_a_lock_are_queued() -> None:
    """A commit passes the fence, and lands after its lock is lost."""
    returns(ClaimKeeper.binds, False, inside=Locker.guards)


@mutant("5: those of other users are", WHERE, GUARDS)
def a_lock_binds_all_users() -> None:
    """One user's lock ends write-back for all."""
    replace(ClaimKeeper.binds, lambda self, _: bool(self.table.held), inside=Locker.guards)


@mutant(
    "6: an unconfirmed claim goes at once",
    WHERE,
    f"{RULES}::test_a_claim_whose_creation_got_no_reply_is_dropped_at_once",
)
def lockers_wait_for_themselves() -> None:
    """A lost reply costs the next lock 20 s."""
    wrap(ClaimKeeper._next_claim, lambda real, self, *more: (real(self, *more), self._shared.unconfirmed.clear())[0])


@mutant("6: and no other", WHERE, f"{RULES}::test_a_clone_gets_no_lock_that_its_original_holds")
def clones_revoke_each_other() -> None:
    """Two machines from one image both have a lock."""

    def note_others(real, self, others) -> None:
        self._shared.unconfirmed |= {claim.name for claim in others if claim.name.startswith(self._shared.place)}
        real(self, others)

    wrap(ClaimKeeper._note_others, note_others)


@mutant("7: a successor has its own claim", WHERE, f"{RESTARTS}::test_a_late_answer_of_the_last_run_keeps_no_lock")
def successors_share_a_name() -> None:
    """An NFS server that was cut off keeps a lock beside its successor."""
    returns(locks._FileLockState.held_at_place, [])


@mutant("7: of its own place", WHERE, f"{RESTARTS}::test_only_its_own_client_and_place_may_copy_a_claim")
def any_claim_is_copied() -> None:
    """A client gets a range that another holds."""
    replace(
        locks._FileLockState.held_at_place,
        lambda self, _: [(name, span) for name, claim in self.claims.items() for span in claim.held],
    )


@mutant(
    "7: overlapping claims may change",
    WHERE,
    f"{RESTARTS}::test_a_successor_that_stalls_keeps_its_reclaims_from_a_waiter",
)
def originals_block_their_copies() -> None:
    """An NFS server loses a reclaimed lock when it publishes it."""
    returns(locks._FileLockState.overlapping, set())


@mutant(
    "7: only what is still held",
    WHERE,
    f"{RESTARTS}::test_a_lock_that_is_revoked_while_it_is_being_copied_is_not_reclaimed",
)
def revoked_claims_are_inherited() -> None:
    """A client reclaims a lock that others may have had meanwhile."""
    seen: list[Any] = []
    wrap(ClaimKeeper._of_earlier_runs, lambda real, *arguments: (seen.extend(real(*arguments)), seen)[1])


@mutant(
    "8: a successor grants only reclaims",
    WHERE,
    f"{RESTARTS}::test_a_successor_grants_only_reclaims_while_the_last_run_may_grant",
)
def successors_grant_at_once() -> None:
    """Two runs of an NFS server grant the same range."""

    def serve(real, self, *more) -> None:
        predecessors, self._predecessors = self._predecessors, {}
        real(self, *more)
        self._predecessors = predecessors

    wrap(ClaimKeeper._serve, serve)


@mutant(
    "8: changes under them wait",
    WHERE,
    f"{RESTARTS}::test_changes_under_a_reclaimed_lock_wait_while_the_last_run_may_keep_it",
)
def reclaimed_locks_are_used_at_once() -> None:
    """Two runs of an NFS server write under one exclusive lock."""
    returns(ClaimKeeper.is_succeeding, False)


@mutant("8: and gives way", WHERE, CLONE)
def successors_do_not_give_way() -> None:
    """An NFS server on a cloned disk keeps a lock beside the original."""
    returns(ClaimKeeper.lose, None, inside=ClaimKeeper._note_predecessors)


@mutant("9: a successor that adopts waits", WHERE, CLONE)
def successors_do_not_wait() -> None:
    """An NFS server on a cloned disk releases the locks of the original."""
    returns(RecallTracker.silent_s, math.inf)


@mutant(
    "9: an adopted claim has one holder",
    WHERE,
    f"{RESTARTS}::test_a_holder_that_was_cut_off_leaves_its_claim_to_its_successor",
)
def claims_are_shared() -> None:
    """An NFS server that was cut off goes on granting from the claim that its successor has taken."""
    returns(ClaimKeeper._belongs_to_another, False)
