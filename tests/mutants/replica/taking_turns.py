"""Broken turns of clients that contend for an object, and the clock that they go by."""

import math

from qunfs.protocol.replica import common_clock as c
from qunfs.protocol.replica import state_machine as r
from qunfs.protocol.replica import turns as t
from tests.mutants.mutant import become, mutant, rewrite

TURNS = "docs/protocol.md, turns"

TAKING = "tests/protocol/test_turns.py"
CLOCK = "tests/protocol/test_common_clock.py"
BESIDE = f"{TAKING}::test_a_correct_client_has_its_share_beside_a_malevolent_one"


@mutant("turns go by a common clock", TURNS, f"{CLOCK}::test_correct_clocks_agree_and_stay_among_themselves")
def wall_clocks_decide() -> None:
    """Each replica goes by its own wall clock."""
    rewrite(c.CommonClock.round, ("self._ahead = moved", "pass"))


@mutant("what liars may show alone is left out", TURNS, f"{CLOCK}::test_correct_clocks_agree_and_stay_among_themselves")
def extreme_clocks_count() -> None:
    """The earliest and the latest clock count, whoever shows them."""
    rewrite(c.CommonClock._reached, ("self._quorums.contains_repairable(before)", "before"))


@mutant("who is new comes to the others", TURNS, f"{CLOCK}::test_who_is_new_comes_to_the_others_and_not_they_to_it")
def newcomers_move_others() -> None:
    """No more clocks are left out than liars may show."""
    rewrite(c.CommonClock._reached, ("contains_repairable", "exceeds_malevolent"))


@mutant("a reading says when it was made", TURNS, f"{CLOCK}::test_a_reading_says_when_it_was_made")
def late_readings_count() -> None:
    """A clock's time is taken for the present one, however long it was under way."""
    rewrite(c.CommonClock.told, ("took <= _LATE_S", "True"), (" + took / 2", ""))


@mutant("places change from round to round", TURNS, f"{TAKING}::test_everybody_has_an_equal_share")
def places_are_for_life() -> None:
    """Some clients always have longer turns than others."""
    rewrite(t.Turns.wait, ("_place(turn, client)", "_place(0, client)"))


@mutant("places are a client's own", TURNS, f"{TAKING}::test_whom_only_some_replicas_know_takes_no_more_than_its_turns")
def replicas_draw_places() -> None:
    """Each replica has an order of its own."""
    rewrite(t.Turns.wait, ("_place(turn, client)", "_place(turn + id(self), client)"))


@mutant("who is silent is passed over", TURNS, f"{TAKING}::test_who_is_silent_keeps_nobody_waiting")
def silence_is_waited_for() -> None:
    """One request keeps everybody else waiting for a whole turn."""
    t._IDLE_S = math.inf  # type: ignore[misc]


@mutant("who waits holds nothing", TURNS, f"{TAKING}::test_who_waits_for_one_object_holds_no_other")
def who_waits_holds_other_objects() -> None:
    """An update that waits for one of its objects keeps others from the rest."""
    held = '[setattr(c, *pair) for c in contests for pair in (("round", turn), ("place", place), ("heard", time))]'
    rewrite(t.Turns.wait, ("return _next_turn(", f"{held}; return _next_turn("))


@mutant("who is about to read takes its turn first", TURNS, f"{TAKING}::test_who_says_that_it_takes_its_turn_has_it")
def readers_take_no_turn() -> None:
    """What a client reads when its turn has come is changed by others before it can use it."""
    rewrite(r.Replica._ask_turns, ("self._taking_turns.wait(origin.principal, message.objects, time)", "pass"))


@mutant("turns are few and end", TURNS, f"{TAKING}::test_a_client_has_a_few_objects_go_by_turns_and_not_for_long")
def turns_on_any_number_of_objects() -> None:
    """One client fills a replica's memory with objects that go by turns."""
    t._OBJECTS_MAX = 1 << 30  # type: ignore[misc]


@mutant("turns end", TURNS, f"{TAKING}::test_replicas_exchange_nothing_once_nobody_contends")
def turns_for_ever() -> None:
    """Replicas go on reading each other's clocks when nobody contends any more."""
    become(t.Turns.end, lambda self, time: None)


@mutant(
    "who is put off is told when its turn comes", TURNS, f"{TAKING}::test_who_is_put_off_is_told_when_its_turn_comes"
)
def the_next_slot_may_do() -> None:
    """Clients come back while it is the turn of somebody else, and are under way when it is theirs."""
    become(t._next_turn, lambda client, rivals, now: now + 1)
