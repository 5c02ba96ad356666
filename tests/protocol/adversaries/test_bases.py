"""Bases that are proven at a later time than what was built beside them."""

from qunfs.protocol.model.history import ZERO, Candidate, Kind
from tests.protocol.adversaries.stage import ScriptedWithLiar
from tests.simulation.scripted import A
from tests.support.records import history_of

BENIGN = range(5)


def _renewed_base() -> tuple[ScriptedWithLiar, Candidate, Candidate, Candidate]:
    """``u`` is built on ``c`` and established by a renewal; at server 4 a later renewal of ``c`` is the base.

    One view of a barrier calls for renewing c, another one for renewing u.  Server 4 takes the first, all others the
    second.  When it takes u at last, the renewed c stands for u's ``bot`` there and becomes its base.
    """
    stage = ScriptedWithLiar([A])
    c = stage.take(stage.showing(Kind.METHOD, [stage.shown(A, BENIGN)]), [0, 1, 2, 3])
    u = stage.take(stage.showing(Kind.METHOD, [stage.shown(A, [0, 1, 2, 3], history_of(ZERO, c))]), [0, 1])
    b1 = stage.take(stage.showing(Kind.BARRIER, [stage.shown(A, BENIGN)]), BENIGN)
    renew_c = stage.showing(Kind.COPY, [stage.shown(A, [1, 2, 3, 4], history_of(ZERO, b1))], client=2)
    renew_u = stage.showing(Kind.COPY, [stage.shown(A, [0, 1, 2, 3], history_of(c, u, b1))], client=1)
    c1 = stage.take(renew_c, [4])
    u1 = stage.take(renew_u, [0, 1, 2, 3])
    assert (c1.src, u1.src) == (c.lt, u.lt)
    assert u.lt < u1.lt < c1.lt
    assert stage.oracles.established[A][-1] == u1
    stage.take(stage.showing(Kind.BARRIER, [stage.shown(A, BENIGN)]), BENIGN)
    u2 = stage.take(stage.showing(Kind.COPY, [stage.shown(A, BENIGN)]), [4])
    assert u2.src == u.lt
    return stage, c, c1, u2


def test_a_renewal_of_what_was_built_on_does_not_supersede_what_is_established() -> None:
    """With the liar's word the renewed c is proven, at a time later than that at which u began: a COPY of it forks."""
    stage, _, c1, u2 = _renewed_base()
    b3 = stage.take(stage.showing(Kind.BARRIER, [stage.shown(A, BENIGN)]), BENIGN)
    lie = history_of(c1, u2, b3)
    stage.take(stage.showing(Kind.COPY, [stage.shown(A, [1, 2, 3, 4], lie)]), BENIGN)
    assert stage.oracles.entries(A) == (b"x1", b"x2")


def test_a_renewal_of_what_was_built_on_is_no_answer() -> None:
    """The same proof has a correct client read c, though u is established: u was renewed before c was."""
    stage, _, c1, _ = _renewed_base()
    answer = stage.read(A, {0, 1, 2, 3, 4}, history_of(c1))
    assert answer in (None, (b"x1", b"x2"))


def test_no_method_builds_on_a_renewal_that_is_a_base_and_that_no_quorum_accepted() -> None:
    """Nine servers, one of two faulty ones lies.  A METHOD on the renewed c replaces the u that was renewed before.

    The histories that its view shows are as old as the renewal; the two servers that the next barrier has not reached
    take it.  They held u, which is established.
    """
    stage = ScriptedWithLiar([A], t=2)
    c = stage.take(stage.showing(Kind.METHOD, [stage.shown(A, range(7))]), range(6))
    u = stage.take(stage.showing(Kind.METHOD, [stage.shown(A, range(6), history_of(ZERO, c))]), [0, 1, 2])
    b1 = stage.take(stage.showing(Kind.BARRIER, [stage.shown(A, range(1, 8))]), range(8))
    without_u = stage.shown(A, range(2, 8), history_of(ZERO, b1))
    with_u = stage.shown(A, range(6), history_of(c, u, b1))
    c1 = stage.take(stage.showing(Kind.COPY, [without_u], client=2), [6])
    old = stage.shown(A, range(2, 8), history_of(ZERO, b1))
    u1 = stage.take(stage.showing(Kind.COPY, [with_u], client=1), range(6))
    assert (c1.src, u1.src) == (c.lt, u.lt)
    assert u.lt < u1.lt < c1.lt
    b2 = stage.take(stage.showing(Kind.BARRIER, [stage.shown(A, range(1, 8))]), range(2, 8))
    u2 = stage.take(stage.showing(Kind.COPY, [stage.shown(A, range(2, 8), history_of(ZERO, b2))]), [6])
    assert u2.src == u.lt
    proof = stage.shown(A, [6], history_of(c1, u2))
    stage.send(stage.showing(Kind.METHOD, [old], evidence=[proof]), [0, 1])
    assert stage.oracles.entries(A) == (b"x1", b"x2")
