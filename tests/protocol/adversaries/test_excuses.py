"""A client alone keeps to its bound against liars with excuses (docs/internals/protocol.md, "A client alone")."""

import pytest

from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.quorum import threshold
from tests.protocol.adversaries.excuses import Case, Excuses, play, sample, staged
from tests.protocol.adversaries.framing import STRATEGIES, Strategy

CASES = {
    "honest_again_and_another_is_down": Case(
        Strategy("b slowest", "never", "all but one", "earliest", "busy", 1, True),
        Excuses("turn", "only in reads"),
        seating=47,
        then_crash=True,
    ),
    "left_out_liar_completes_the_quorum": Case(
        Strategy("own", "same", "repairs", "top", "silent in turn"),
        Excuses("old complaint", "not in reads", "later"),
        seating=315,
    ),
    "complaint_of_own_mac": Case(
        Strategy("slowest", "same", "barriers", "top", "silent", fast=True),
        Excuses("own MAC", tops="later"),
        "b3",
        697,
        "fetch",
    ),
    "complaint_of_what_is_not_shown": Case(
        Strategy("slowest", "same", "barriers", "top each", "silent", fast=True),
        Excuses("old complaint", tops="not in reads"),
        "b5",
        911,
    ),
    "answer_in_place_of_acceptance": Case(
        Strategy("slowest", "each new", "barriers", "earliest"), Excuses("answered"), "b5", 48, "fetch"
    ),
    "ahead_on_one_object": Case(
        Strategy("slowest", "same", "repairs", "top", "busy", fast=True),
        Excuses("turn", tops="later", splits=True),
        "b8",
        6789,
        "fetch",
        2,
    ),
    "no_macs_when_read": Case(
        Strategy("slowest", "same", "repairs", "top", "busy", fast=True),
        Excuses("fail", "not in reads", "later", splits=True),
        "b8",
        8749,
        "fetch",
        2,
    ),
}


@pytest.mark.full
@pytest.mark.parametrize("name", CASES)
def test_the_bound_holds(name: str) -> None:
    play(CASES[name])


@pytest.mark.full
@pytest.mark.parametrize("system", ["b1", "b2", "b1t2", "4x6"])
def test_some_of_all_cases(system: str) -> None:
    for seed in range(10):
        play(sample(seed, [system]))


def test_an_explanation_has_the_convicted_in_it() -> None:
    """With t > b there is room to doubt all who convict a server, but not to leave that one out as well."""
    suspicion = ServerSuspicion(threshold(1, 2))
    suspicion.accuse(0, 1)
    suspicion.accuse(0, 2)
    for _ in range(12):
        suspicion.reconsider()
        assert suspicion.preference(0).view


def test_a_query_that_is_answered_ends_the_care() -> None:
    """A client that only reads would otherwise wait longer for silent servers with each repair of its life."""
    world, objects = staged(Case(STRATEGIES["silent_when_read"], Excuses()))
    context = world.newcomer()._context
    world.run("fetch", objects)
    assert context.counters["repairs"]
    assert not context.efforts
