"""Broken rules of waiting, by their numbers."""

from collections.abc import Callable
from typing import Any

from qunfs.client.locks import claim_keeper, claims, poll_pacing, recall_tracker
from qunfs.client.locks.claim_keeper import ClaimKeeper
from qunfs.client.locks.competing_claims import CompetingClaims
from qunfs.client.locks.poll_pacing import PollPacing
from qunfs.client.vfs.lock_coherence import TrioRuntime
from qunfs.objects import locks
from qunfs.protocol.client.watch import _Watching
from qunfs.protocol.replica.row_watches import RowWatches
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap
from tests.mutants.replica._arguments import Altered

WHERE = "qunfs/client/locks/claim_keeper.py"
RECALLS = "qunfs/client/locks/recall_tracker.py"
TESTS = "tests/client/locks/test_waiting.py"
HINTS = "tests/protocol/replica/test_row_watches.py"
DEAD = f"{TESTS}::test_a_dead_waiter_delays_the_next_briefly_and_loses_nothing"
SHARED = f"{TESTS}::test_waiters_share_their_recalls_and_rarely_poll_their_mailboxes"
NO_SLOT = f"{TESTS}::test_a_blocking_request_waits_for_a_slot_and_recalls_only_the_holder"
FEW_FILES = f"{TESTS}::test_a_locker_awaits_hints_for_few_files_and_polls_the_others"
PACING = "tests/client/locks/test_poll_pacing.py"


@mutant("1: waiters sleep by their position", WHERE, f"{TESTS}::test_a_lock_costs_the_same_however_many_wait[12-9]")
def all_waiters_poll_like_the_next() -> None:
    """Each lock costs a query for each waiter."""
    wrap(PollPacing.behind, lambda real, self, _, now: real(self, 0, now))


@mutant("1: waiters get hints", WHERE, f"{TESTS}::test_with_hints_a_lock_costs_one_query_however_long_it_is_held[2]")
def waiters_only_poll() -> None:
    """Waiters poll often, or oversleep."""
    returns(ClaimKeeper._await_hint, False)


@mutant("1: a write makes a hint due", WHERE, f"{HINTS}::test_only_the_next_waiter_gets_a_hint_and_only_when_it_is_due")
def hints_never_come() -> None:
    """Each handover takes up to a second."""
    returns(RowWatches.written, None)


@mutant("1: a liar gives no hint", WHERE, f"{HINTS}::test_a_liar_and_a_replica_that_is_behind_wake_nobody")
def any_two_replicas_wake_a_waiter() -> None:
    """A liar makes every waiter poll without a pause."""
    replace(_Watching.judge, lambda self, _final: self.replies > 1 or None)


@mutant("1: waiters with hints poll too", WHERE, f"{TESTS}::test_waiters_that_get_hints_still_skip_a_dead_one")
def waiters_rely_on_hints() -> None:
    """Nobody notices a dead waiter."""

    def until_the_hint(real: Callable[..., float], self: ClaimKeeper) -> float:
        pause_s = real(self)
        return 20.0 if self._is_watching else pause_s

    wrap(ClaimKeeper._sleep_s, until_the_hint)


@mutant("1: hints for at most 32 files", WHERE, FEW_FILES)
def hints_for_any_number_of_files() -> None:
    """Waits for hints use up the client's buffers."""
    claims._WATCHES_MAX = 1 << 30


@mutant("1: each request asks for hints", WHERE, FEW_FILES)
def hints_are_given_up_for_good() -> None:
    """After one burst of waits, a file's locker always polls."""

    def remembering(real: Callable[..., None], self: ClaimKeeper, request: Any) -> None:
        gets_hints = self._gets_hints
        real(self, request)
        self._gets_hints = gets_hints

    wrap(ClaimKeeper.add, remembering)


@mutant("2: waiters rarely poll their mailboxes", WHERE, SHARED)
def waiters_poll_their_mailboxes() -> None:
    """Each waiter sends five more queries a second."""
    returns(ClaimKeeper.needs_mailbox, True)


@mutant("3: one update unlocks and asks", WHERE, f"{TESTS}::test_an_unlock_and_a_request_just_after_it_share_an_update")
def unlocks_are_sent_at_once() -> None:
    """A loop costs a third update for each lock."""
    returns(ClaimKeeper._expects_request, False)


@mutant("4: a waiter gets only an offer", WHERE, DEAD)
def waiters_get_ranges_outright() -> None:
    """A dead waiter stalls the others like a dead holder."""

    def outright(real, self, last):
        real(self, last)
        for claim in self.claims.values():
            for span in list(claim.offered):
                claim.offered.remove(span)
                claim.take(span)

    wrap(locks._FileLockState.serve, outright)


@mutant("4: an offer is reserved", WHERE, f"{TESTS}::test_an_offered_range_is_not_free")
def offered_ranges_are_free() -> None:
    """Two claims accept the same range."""

    def is_free(self: Any, span: tuple, name: bytes, _ignored: object = ()) -> bool:
        others = [claim for other, claim in self.claims.items() if other != name]
        return not any(locks.excludes(span, held) for claim in others for held in claim.held)

    replace(locks._FileLockState.is_free, is_free)


@mutant("5: an offer is withdrawn", WHERE, DEAD)
def offers_stay() -> None:
    """A dead waiter stalls the others forever."""
    returns(recall_tracker.RecallTracker.is_late, False)


@mutant("5: but not twice", WHERE, f"{TESTS}::test_a_waiter_that_is_too_slow_for_offers_does_not_starve")
def slow_waiters_get_offers_again() -> None:
    """A distant mount never gets the lock."""

    def forgetting(real: Callable[..., None], self: Any, now: int) -> None:
        real(self, now)
        self.missed = 0

    wrap(locks._Claim.withdraw, forgetting)


@mutant("5: the empty claim is deleted", WHERE, f"{TESTS}::test_the_claim_of_a_dead_waiter_does_not_stay")
def dead_waiters_keep_their_claims() -> None:
    """No locker is ever alone on the file again."""
    locks._ABSENT_NS = 1 << 62


@mutant("5: at once if its slot is needed", WHERE, f"{TESTS}::test_dead_waiters_give_up_their_slots")
def dead_waiters_keep_their_slots() -> None:
    """Their client's other mounts wait 20 s."""
    returns(locks._FileLockState.has_space, True, inside=locks._FileLockState.drop_absent)


@mutant(
    "6: a blocking request waits for a slot",
    WHERE,
    f"{TESTS}::test_a_blocking_request_waits_for_the_slot_of_a_shared_holder",
)
def blocking_requests_fail_without_a_slot() -> None:
    """The seventeenth mount gets ENOLCK."""

    def impatient(real: Callable[..., None], self: CompetingClaims, request: Any, own: object) -> None:
        request.waits = request.waits and not self.leave_no_slot
        real(self, request, own)

    wrap(CompetingClaims.judge, impatient)


@mutant("6: by queries", WHERE, NO_SLOT)
def lockers_publish_without_a_slot() -> None:
    """Futile updates contend with the holders' own."""
    replace(ClaimKeeper._must_reread, lambda self, _: setattr(self._competitors, "leave_no_slot", False))


@mutant("6: at random intervals", WHERE, f"{PACING}::test_waiters_without_a_slot_poll_at_different_times")
def lockers_without_a_slot_poll_together() -> None:
    """Lockers that have come together race for each free slot."""
    wrap(PollPacing.outside, lambda real, self, _: real(self, b""))


@mutant("6: a long wait is logged", WHERE, f"{TESTS}::test_a_long_wait_for_a_slot_is_logged_once")
def lockers_wait_for_a_slot_silently() -> None:
    """Nothing tells an operator that a file has too many lockers."""
    returns(TrioRuntime.warn, None, inside=ClaimKeeper._sleep_s)


@mutant("6: slots change hands", WHERE, f"{TESTS}::test_more_lockers_than_claims_all_get_their_turns[24-9]")
def lockers_keep_their_slots() -> None:
    """Sixteen mounts that lock in a loop starve the others."""
    returns(ClaimKeeper._must_free_slot, False)


@mutant("6: and are not taken back", WHERE, f"{TESTS}::test_lockers_that_return_soon_do_not_keep_their_slots")
def lockers_return_to_their_slots() -> None:
    """The same, if they pause briefly between their locks."""
    returns(ClaimKeeper._yields, False)


@mutant("1: a long hold is not the rule", WHERE, f"{PACING}::test_one_long_hold_does_not_lengthen_the_pauses")
def long_holds_slow_the_polls() -> None:
    """After one long hold, each handover takes a second."""
    poll_pacing._UNUSUAL = 1 << 30


@mutant("6: only claims in the way are recalled", WHERE, NO_SLOT)
def lockers_without_a_slot_recall_all() -> None:
    """Each waiter is recalled every 3 s."""
    wrap(
        CompetingClaims.blocking,
        lambda real, self, request: list(self.claims) if self.leave_no_slot else real(self, request),
    )


@mutant(
    "6: or all if none is in the way",
    WHERE,
    "tests/client/locks/test_locker.py::test_claims_are_bounded_and_dead_ones_free_a_slot",
)
def lockers_without_a_slot_recall_only_holders() -> None:
    """Dead claims on other ranges keep their slots forever."""

    def in_the_way(real: Callable[..., list], self: CompetingClaims, request: Any) -> list:
        return real(Altered(self, leave_no_slot=False), request)

    wrap(CompetingClaims.blocking, in_the_way)


@mutant("4: waiters share their recalls", RECALLS, SHARED)
def each_waiter_recalls() -> None:
    """A holder answers each waiter every 3 s."""
    replace(recall_tracker._is_alive, lambda old, new: new.held != old.held)


@mutant("4: the 3 s count from holding", RECALLS, f"{TESTS}::test_nobody_recalls_a_waiter_that_has_just_got_the_lock")
def new_holders_are_recalled() -> None:
    """Each handover costs two more updates."""
    replace(recall_tracker._is_alive, lambda old, new: new.answered > old.answered)


@mutant(
    "4: a withdrawn offer needs another refresh",
    WHERE,
    f"{TESTS}::test_a_waiter_refreshes_as_it_accepts_an_offer_and_again_if_that_was_withdrawn[True]",
)
def early_refreshes_always_count() -> None:
    """A slow waiter misses what the holder before it has written."""
    returns(claim_keeper._only_took_offer, True)


@mutant(
    "4: an offer may have been declined",
    WHERE,
    f"{TESTS}::test_an_offer_that_an_unanswered_update_may_have_declined_is_not_trusted",
)
def offers_outlive_lost_replies() -> None:
    """A waiter refreshes the file while another mount holds the lock."""
    ClaimKeeper._is_in_doubt = property(lambda _: False, lambda *_: None)
