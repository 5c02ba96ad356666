"""Broken turns of clients that contend for an object, and the clock that they go by."""

from qunfs.protocol.client import contention as co
from qunfs.protocol.client import repair as rp
from qunfs.protocol.client import server_choice as tr
from qunfs.protocol.client import update_round as u
from tests.mutants.mutant import become, mutant, rewrite

TURNS = "docs/protocol.md, turns"

TAKING = "tests/protocol/test_turns.py"
CLOCK = "tests/protocol/test_common_clock.py"
BESIDE = f"{TAKING}::test_a_correct_client_has_its_share_beside_a_malevolent_one"


@mutant("who does not get on asks for turns", TURNS, f"{BESIDE}[barriers]")
def nobody_asks_for_turns() -> None:
    """Whoever goes on putting barriers on an object has it to itself."""
    become(co.lost, lambda context, objects: None)


@mutant("each loss counts", TURNS, f"{TAKING}::test_who_loses_again_and_again_asks_for_turns")
def one_success_makes_up_for_all_losses() -> None:
    """Rivals that let a client through every now and then are never made to take turns."""
    rewrite(co.got_on, ("- _REGAINED", "* 0"))


@mutant("no liar says how long to wait", TURNS, f"{TAKING}::test_a_liar_does_not_say_how_long_to_wait")
def liars_say_how_long_to_wait() -> None:
    """A client that one correct replica puts off sleeps through its turn."""
    rewrite(u.UpdateRound.turn, ("sorted(waits, reverse=True)", "sorted(waits)"))


@mutant(
    "a client keeps its turn on all objects",
    TURNS,
    f"{TAKING}::test_a_client_keeps_its_turn_on_all_objects_whenever_it_reads",
)
def turns_are_taken_once() -> None:
    """While a client repairs one of an update's objects, the others go to somebody else."""
    rewrite(rp.repair, ("            if rested:", "            if rested == turn:"))


@mutant("a repair reads once", TURNS, f"{TAKING}::test_a_repair_reads_once")
def every_step_reads() -> None:
    """A turn is spent on reading what has just been told."""
    become(rp._copies, lambda plan: False)


@mutant("whoever has the turn refuses nothing", TURNS, f"{TAKING}::test_whoever_has_the_turn_refuses_nothing")
def others_pass_for_liars() -> None:
    """Servers that put a client off pass for refusing, so that the liars it has found are shown again."""
    become(u.UpdateRound.meets_others, lambda self: False)


@mutant(
    "what others do is no reason to doubt",
    TURNS,
    "tests/protocol/test_trust.py::test_what_other_clients_do_is_no_reason_to_doubt_others",
)
def contention_is_held_against_servers() -> None:
    """Whoever is held up by other clients soon forgets which servers lie."""
    rewrite(tr.Trust.reconsider, ("self._futile += in_vain", "self._futile += 1"))
