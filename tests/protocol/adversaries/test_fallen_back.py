"""Replicas that fall back to a barrier when a COPY is skipped, and have let go of what was established for it."""

from qunfs.protocol.model.history import ZERO, Kind
from tests.protocol.adversaries.stage import ScriptedWithLiar
from tests.simulation.scripted import A, B, C
from tests.support.records import history_of

EVERYBODY = range(8)


def test_a_copy_of_what_was_established_since_its_barrier_takes_nothing_away() -> None:
    """Nine servers, one of two faulty ones lies.  ``h`` on {A, C} is established and disappears from C.

    ``e`` on {A, B} builds on it and is established by a renewal later than the barrier.  Server 0 has h and not e, and
    accepts a further copy of e under that barrier: h goes, for the bot of the copy is later.  The copy loses on B and
    leaves A, where nothing is left but the barrier.  So a view of that barrier shows h three times, not four.  Server 1
    takes it for lost, and has it skipped on C too.
    """
    stage = ScriptedWithLiar([A, B, C], t=2)
    h = stage.take(stage.showing(Kind.METHOD, [stage.shown(A, range(7)), stage.shown(C, range(7))]), range(6))
    on_c = stage.take(stage.showing(Kind.BARRIER, [stage.shown(C, range(1, 8))]), EVERYBODY)
    old_c = {server: stage.stores[server].history(C) for server in EVERYBODY}
    on_a = stage.shown(A, range(6), history_of(ZERO, h))
    on_b = stage.shown(B, range(7))
    e = stage.take(stage.showing(Kind.METHOD, [on_a, on_b]), [2, 3, 4])
    barrier = stage.take(stage.showing(Kind.BARRIER, [stage.shown(A, range(7)), stage.shown(B, range(7))]), EVERYBODY)
    with_e = [
        stage.shown(A, range(6), history_of(h, e, barrier)),
        stage.shown(B, range(6), history_of(ZERO, e, barrier)),
    ]
    old = {server: stage.stores[server].history(A) for server in EVERYBODY}
    renewed = stage.take(stage.showing(Kind.COPY, with_e), range(2, 8))
    assert stage.oracles.established[A][-1] == renewed

    proof = stage.shown(A, range(2, 8), history_of(h, barrier, renewed))
    stage.send(stage.showing(Kind.COPY, with_e, client=5, evidence=[proof]), [0])
    stage.send(stage.showing(Kind.BARRIER, [stage.shown(B, [0, *range(2, 8)])]), [0, *range(2, 8)])
    stage.send(stage.showing(Kind.COPY, [stage.shown(B, [0, *range(2, 8)])], evidence=[proof]), [0])

    without_h = {0: stage.stores[0].history(A), **{s: old[s] for s in (1, 2, 5, 6, 7)}}
    lie = history_of(ZERO, barrier)
    stage.send(stage.showing(Kind.COPY, [stage.of(A, without_h, lie)]), [1])
    without_h = {1: stage.stores[1].history(C), **{s: old_c[s] for s in (2, 3, 4, 6, 7)}}
    stage.send(stage.showing(Kind.COPY, [stage.of(C, without_h, history_of(ZERO, on_c))]), EVERYBODY)
    assert stage.oracles.entries(C) == (b"x1",)


def test_a_method_on_what_was_established_since_a_barrier_takes_nothing_away() -> None:
    """Twelve servers, one of three faulty ones lies.  The same without any fall: a METHOD has h replaced.

    ``k`` on {A, B} builds on h and is established by a renewal later than the barrier, but a base of server 1 and the
    liar proves k itself.  Server 0, which has h and neither k nor the barrier yet, takes a METHOD on k: its base is k,
    and h is gone.  It then accepts the barrier.  Again a view of that shows h once too few.
    """
    stage = ScriptedWithLiar([A, B, C], t=3)
    everybody = range(11)
    h = stage.take(stage.showing(Kind.METHOD, [stage.shown(A, range(9)), stage.shown(C, range(9))]), range(8))
    on_c = stage.take(stage.showing(Kind.BARRIER, [stage.shown(C, range(2, 11))]), everybody)
    old_c = {server: stage.stores[server].history(C) for server in everybody}
    with_h = stage.shown(A, range(8), history_of(ZERO, h))
    k = stage.take(stage.showing(Kind.METHOD, [with_h, stage.shown(B, range(9))]), [1, 3, 4, 5])
    with_k = stage.shown(A, range(8), history_of(h, k))
    to_barrier = stage.showing(Kind.BARRIER, [stage.shown(A, range(1, 10)), stage.shown(B, range(1, 10))])
    barrier = stage.take(to_barrier, range(1, 11))
    old = {server: stage.stores[server].history(A) for server in everybody}
    under = [
        stage.shown(A, range(1, 9), history_of(h, k, barrier)),
        stage.shown(B, range(1, 9), history_of(ZERO, k, barrier)),
    ]
    renewed = stage.take(stage.showing(Kind.COPY, under), range(3, 11))
    assert stage.oracles.established[A][-1] == renewed

    proof = stage.shown(A, range(3, 11), history_of(h, barrier, renewed))
    stage.send(stage.showing(Kind.COPY, under[:1], evidence=[proof]), [1])
    based = stage.shown(A, [1], history_of(k, barrier))
    stage.send(stage.showing(Kind.METHOD, [with_k], evidence=[based]), [0])
    stage.send(to_barrier, [0])

    without_h = {0: stage.stores[0].history(A), **{s: old[s] for s in (2, 3, 6, 7, 8, 9, 10)}}
    stage.send(stage.showing(Kind.COPY, [stage.of(A, without_h, history_of(ZERO, barrier))]), [2])
    without_h = {2: stage.stores[2].history(C), **{s: old_c[s] for s in (3, 4, 5, 6, 8, 9, 10)}}
    stage.send(stage.showing(Kind.COPY, [stage.of(C, without_h, history_of(ZERO, on_c))]), everybody)
    assert stage.oracles.entries(C) == (b"x1",)
