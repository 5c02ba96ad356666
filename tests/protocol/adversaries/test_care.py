"""The rules of a client alone, one by one: the bound has too much slack to notice when a single one is missing."""

from contextlib import suppress

import pytest

from qunfs.protocol.client.context import ClientContext
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.quorum import threshold
from tests.protocol.adversaries.alone_world import LoneClientHarness, NotDone
from tests.protocol.adversaries.framing import Framers, Strategy, UnevenWorld

OBJ = 600
LIAR = 1
FRAMED = 0
SLOWEST = 5
MANY_REQUESTS = 10


def _stage(strategy: Strategy, left: Kind = Kind.BARRIER) -> tuple[LoneClientHarness, ClientContext]:
    """One liar that replies first, an object that needs repair, and a client that is careful from the start."""
    world = UnevenWorld(threshold(1), [LIAR], fast=True)
    steps = [(Kind.METHOD, world.correct), (Kind.METHOD, world.correct[:3]), (Kind.BARRIER, world.correct[3:])]
    for kind, to in steps if left is Kind.BARRIER else steps[:2]:
        request = world.request(kind, [world.view(OBJ, world.correct)])
        assert request is not None
        world.leave(request, to)
    world.liar_says = Framers(world, OBJ, strategy)
    context = world.newcomer()._context
    context.efforts[OBJ] = MANY_REQUESTS
    return world, context


def _run(world: LoneClientHarness, round_trips: int) -> None:
    with suppress(NotDone):
        world.run("update", (OBJ,), round_trips)


def _leave_out(suspicion: ServerSuspicion, issuer: int, reporter: int) -> None:
    suspicion.accuse(issuer, reporter)
    suspicion.reconsider()
    assert suspicion.left_out(issuer)


@pytest.mark.parametrize(("refusing", "silent"), [(1 << LIAR, 0), (0, 1 << LIAR)])
def test_one_set_explains_all(refusing: int, silent: int) -> None:
    suspicion = ServerSuspicion(threshold(1))
    _leave_out(suspicion, FRAMED, LIAR)
    suspicion.refused(refusing, silent)
    suspicion.reconsider()
    assert [server for server in range(6) if suspicion.left_out(server)] == [LIAR]


def test_complaints_after_a_quorum_has_accepted_count() -> None:
    """Nobody can tell yet which side lies, so the client does without the side that has not accepted."""
    world, context = _stage(Strategy("slowest", "never", "repairs", "top"))
    _run(world, 2)
    assert [server for server in range(6) if context.suspicion.left_out(server)] == [SLOWEST]


def test_a_liar_that_accepts_everything_is_left_out_in_the_end() -> None:
    world, context = _stage(Strategy("slowest", "never", "repairs", "top"))
    world.run("update", (OBJ,))
    assert [server for server in range(6) if context.suspicion.left_out(server)] == [LIAR]


def test_a_copy_follows_its_barrier_at_once() -> None:
    """Even late in a repair: here the first step is lost to a read that leaves no view."""
    world, context = _stage(Strategy("none", "never", "nothing", "nothing"))
    _leave_out(context.suspicion, FRAMED, LIAR)
    _run(world, 3)
    assert (context.counters["barrier"], context.counters["copy"]) == (1, 1)


def test_to_take_back_is_to_refuse() -> None:
    world, context = _stage(Strategy("none", "never", "repairs", "top"))
    _leave_out(context.suspicion, FRAMED, LIAR)
    _run(world, 3)
    assert context.suspicion.left_out(LIAR)


@pytest.mark.parametrize("is_disputed", [False, True])
def test_no_inline_repair_while_disputed(is_disputed: bool) -> None:
    world, context = _stage(Strategy("none", "never", "nothing", "earliest"), Kind.METHOD)
    if is_disputed:
        _leave_out(context.suspicion, LIAR, FRAMED)
    world.run("update", (OBJ,))
    assert bool(context.counters["inline_repair"]) != is_disputed


def test_a_complaint_of_one_left_out_drops_no_history() -> None:
    world, context = _stage(Strategy("none", "same", "nothing", "latest"))
    _leave_out(context.suspicion, LIAR, FRAMED)
    _run(world, 2)
    assert not context.cache.lacking((OBJ,))


def test_silence_in_a_read_changes_the_explanation() -> None:
    world, context = _stage(Strategy("none", "never", "nothing", "nothing"))
    _leave_out(context.suspicion, FRAMED, LIAR)
    _run(world, 1)
    assert context.suspicion.left_out(LIAR)


def test_liars_that_accept_in_turn_do_not_prolong_doubts() -> None:
    """Three disputes have eight explanations, and who accepts decides which of them are tried."""
    suspicion = ServerSuspicion(threshold(3))
    everyone = (1 << 16) - 1
    for liar in range(3):
        suspicion.accuse(liar, 3 + liar)
    for attempt in range(25):
        suspicion.agreed(everyone & ~(1 << 3 + attempt // 2 % 3))
        suspicion.reconsider()
    assert not suspicion.disputed
