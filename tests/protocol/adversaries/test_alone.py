"""A correct client that is alone gets on, whatever liars say and malevolent clients have left behind."""

import pytest

from qunfs.protocol.model.history import Kind, ObjectHistorySet
from qunfs.protocol.model.quorum import threshold
from tests.protocol.adversaries.alone import Case, play
from tests.protocol.adversaries.alone_lies import Liars, chain
from tests.protocol.adversaries.alone_world import LoneClientHarness, bound

pytestmark = pytest.mark.full


CHAIN = range(600, 640)


@pytest.mark.parametrize("what", ["update", "fetch"])
@pytest.mark.parametrize("objects", [(600,), (620,), (604, 630)])
@pytest.mark.parametrize("b", [1, 2])
def test_a_chain_of_rivals_of_any_length_costs_the_same(b: int, objects: tuple[int, ...], what: str) -> None:
    """Two sides of servers hold every second one of many overlapping updates, each later than the one before."""
    quorums = threshold(b)
    world = LoneClientHarness(quorums, ())
    chain(world, CHAIN, 2, (range(quorums.r), range(quorums.r, quorums.n)))
    trips, _ = world.run(what, objects)
    assert trips <= bound(quorums, objects)


@pytest.mark.parametrize("chained", [False, True])
@pytest.mark.parametrize(("b", "t", "seeds"), [(1, 1, 20), (1, 3, 5), (2, 2, 5), (3, 3, 2)])
def test_lies_of_all_kinds(b: int, t: int, seeds: int, chained: bool) -> None:
    quorums = threshold(b, t)
    for seed in range(seeds):
        worst = play(Case(quorums, seed, t - b, chained), {})
        assert worst.part <= 1, (seed, worst)


@pytest.mark.parametrize("how", ["own", "old", "support", "top"])
@pytest.mark.parametrize("b", [1, 2])
def test_only_what_is_in_the_way_is_repaired(b: int, how: str) -> None:
    """Liars that take no update can neither lead the client along a chain nor have it repeat barriers for ever."""
    quorums = threshold(b)
    for width, length in ((2, 7), (2, 30), (3, 7), (3, 30)):
        for wanted in (600, 600 + length // 2):
            world = LoneClientHarness(quorums, range(b))
            chain(world, range(600, 600 + length), width, (range(quorums.r), range(quorums.r, quorums.n)))
            world.liar_says = Liars(world, 1, {}, how)
            trips, _ = world.run("update", (wanted,), 400)
            assert trips <= 15, (width, length, wanted)


def test_nobody_waits_for_what_too_few_can_vouch_for() -> None:
    """One server has accepted a renewal, and a liar is silent: others ask in vain who else has it, for five seconds."""
    quorums = threshold(1)
    world = LoneClientHarness(quorums, [5])
    steps = [
        (Kind.METHOD, ObjectHistorySet(600, ()), range(3)),
        (Kind.BARRIER, None, range(6)),
        (Kind.COPY, None, [0]),
    ]
    for kind, view, to in steps:
        request = world.request(kind, [view or world.view(600, range(5))])
        assert request is not None
        world.leave(request, to)
    world.liar_says = lambda *_: []
    trips, seconds = world.run("update", (600,))
    assert trips <= 10
    assert seconds < 2
