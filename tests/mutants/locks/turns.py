"""Broken rules of turns, by their numbers."""

import math
from collections.abc import Callable

from qunfs.client.locks import claim_keeper
from qunfs.client.locks.claim_keeper import ClaimKeeper
from tests.mutants.mutant import mutant
from tests.mutants.patching import replace, returns, wrap

WHERE = "qunfs/client/locks/claim_keeper.py"
TESTS = "tests/client/locks/test_turns.py"
PASSING = f"{TESTS}::test_programs_pass_a_lock_around_without_the_replicas_until_the_turn_ends"


@mutant("1: a range is granted again", WHERE, PASSING)
def lockers_have_no_turns() -> None:
    """Each lock of a loop costs a handover."""
    returns(ClaimKeeper._begin_turn, None)


@mutant("1: to any of the locker's programs", WHERE, PASSING)
def each_new_owner_is_published() -> None:
    """The second program of a mount ends the turn."""
    returns(ClaimKeeper._uses_turn, False)


@mutant("1: only an exclusive one", WHERE, f"{TESTS}::test_a_shared_lock_has_no_turn")
def shared_ranges_have_turns() -> None:
    """A reader misses what another holder of its shared lock has written."""
    replace(ClaimKeeper._relockable, lambda self: list(self._already_granted) if self._turn_left_s() else [])


@mutant("2: a turn is short", WHERE, PASSING)
def turns_never_end() -> None:
    """A mount that locks in a loop keeps the lock until it is recalled."""
    replace(ClaimKeeper._turn_left_s, lambda self: float(self._turn_ends > -math.inf))


@mutant("2: and shorter if many wait", WHERE, f"{TESTS}::test_turns_add_little_to_a_wait_however_many_wait[24]")
def crowds_get_whole_turns() -> None:
    """Each waiter adds 20 ms to the wait of all others."""
    claim_keeper.ROUND_S = math.inf


@mutant("3: an update ends it", WHERE, f"{TESTS}::test_a_range_that_is_being_returned_is_not_granted_again")
def turns_outlast_updates() -> None:
    """A program gets a range that is on its way to another mount."""
    returns(ClaimKeeper._end_turn, None, inside=ClaimKeeper._publish)


@mutant("3: so does a revocation", WHERE, f"{TESTS}::test_a_revoked_claim_has_no_turn")
def turns_outlast_their_claims() -> None:
    """A program gets a range that its locker knows to be revoked."""
    returns(ClaimKeeper._end_turn, None, inside=ClaimKeeper.lose)


@mutant(
    "4: only a claim that held nothing gets one", WHERE, f"{TESTS}::test_a_loop_that_upgrades_its_lock_starves_nobody"
)
def each_new_range_begins_a_turn() -> None:
    """A loop that upgrades its lock never returns it."""

    def anyway(real: Callable[..., None], self: ClaimKeeper) -> None:
        self._already_granted = ()
        real(self)

    wrap(ClaimKeeper._begin_turn, anyway)
