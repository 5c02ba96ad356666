"""One step of a repair (Figure 3, ``c_repair``), one rule at a time."""

from collections.abc import Mapping, Sequence

from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.repair_plan import Identity, Inline, NeedObjects, Plan, Planner, Ready, Repair
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.history import ZERO, Candidate, Kind, ReplicaHistory
from qunfs.protocol.model.messages import SignedHistory
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import threshold
from tests.simulation.scripted import A, B
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack
from tests.support.records import barrier_at, method_at

Q = threshold(1)
Histories = Mapping[int, Sequence[tuple[Candidate, ...]]]
"""Per object the history of each server, from 0 on."""


ONE = {obj: method_at(1, obj) for obj in (A, B)}
FIVE = method_at(5, B)
JOINT = method_at(2, A, B)
RIVAL = method_at(3, B)
BAR = {obj: barrier_at(7, obj) for obj in (A, B)}


def _planner(histories: Histories) -> Planner:
    suspicion = ServerSuspicion(Q)
    cache = HistoryCache(Q, suspicion)
    for obj, by_server in histories.items():
        for server, records in enumerate(by_server):
            vector = {server: bytes(MAC_BYTES * Q.n)}
            cache.note((obj,), (SignedHistory(ReplicaHistory(records), b"?"),), 1 << server, vector)
    return Planner(Q, cache, Identity(1, bytes(16)), suspicion)


def _plan(histories: Histories, wanted: Sequence[int], turn: int = 0) -> Plan:
    return _planner(histories).repair(frozenset(histories), tuple(wanted), turn)


def _sent(plan: Plan) -> tuple[Kind, tuple[int, ...]]:
    """The kind and objects of a repair."""
    assert isinstance(plan, Repair)
    return plan.prepared.request.kind, plan.prepared.setup.candidate.objects


def _plans(histories: Histories, wanted: Sequence[int]) -> set[tuple[Kind, tuple[int, ...]]]:
    """The repairs of many turns."""
    plans = [_plan(histories, wanted, turn) for turn in range(24)]
    return {_sent(plan) for plan in plans if isinstance(plan, Repair)}


def _split(*records: Candidate, obj: int) -> list[tuple[Candidate, ...]]:
    """A server with a barrier that nobody else has, four with these records, and one with nothing."""
    return [(ZERO, BAR[obj]), *[(ZERO, *records)] * 4, (ZERO,)]


def test_ready_when_all_wanted_objects_call_for_a_method() -> None:
    shown = {A: [(ZERO, ONE[A])] * 6, B: _split(ONE[B], obj=B)}
    assert _plan(shown, (A,)) == Ready()
    assert _plan(shown, (A, B)) != Ready()


def test_the_greatest_candidate_is_repaired_first() -> None:
    """Each object is under a barrier at a quorum."""
    shown = {obj: [(ZERO, record, BAR[obj])] * 5 for obj, record in ((A, ONE[A]), (B, FIVE))}
    assert _sent(_plan(shown, (A, B))) == (Kind.COPY, (B,))


def test_all_wanted_objects_are_put_under_a_barrier_together() -> None:
    """Each is under one at one server only; what nobody has asked for is left alone."""
    shown = {obj: _split(ONE[obj], obj=obj) for obj in (A, B)}
    assert _sent(_plan(shown, (A, B))) == (Kind.BARRIER, (A, B))
    assert _sent(_plan(shown, (A,))) == (Kind.BARRIER, (A,))


def test_plans_rotate() -> None:
    """Whatever a liar does to one of them."""
    shown = {obj: _split(ONE[obj], obj=obj) for obj in (A, B)}
    assert _plans(shown, (A, B)) == {(Kind.BARRIER, objects) for objects in ((A, B), (A,), (B,))}


def test_inline_repair_where_the_candidate_is_the_latest() -> None:
    """By those that lack it; and not for ever, since a liar may claim to hold what nobody can adopt."""
    shown = {A: [(ZERO, ONE[A])] * 4 + [(ZERO,)] * 2}
    for turn in (0, 1):
        assert _plan(shown, (A,), turn) == Inline(ONE[A], 0b1111)
    assert _sent(_plan(shown, (A,), 2)) == (Kind.BARRIER, (A,))


def test_no_inline_repair_below_something_later() -> None:
    """Who has the barrier would refuse it."""
    later = {A: [(ZERO, ONE[A], BAR[A]), *[(ZERO, ONE[A])] * 3, (ZERO,)]}
    for turn in range(6):
        assert _sent(_plan(later, (A,), turn)) == (Kind.BARRIER, (A,))


def test_the_siblings_of_a_joint_record_are_read() -> None:
    shown = {A: [(ZERO, JOINT)] * 4 + [(ZERO,)] * 2}
    assert _plan(shown, (A,)) == NeedObjects(frozenset((A, B)), (A, B))


def test_a_joint_record_is_repaired_on_all_its_objects() -> None:
    shown = {
        A: [(ZERO, JOINT, BAR[A]), *[(ZERO, JOINT)] * 3, (ZERO,)],
        B: [(ZERO, JOINT)] * 4 + [(ZERO,)],
    }
    assert _plans(shown, (A,)) == {(Kind.BARRIER, (A, B))}
    under = {obj: [(ZERO, JOINT, BAR[obj])] * 4 + [(ZERO, BAR[obj])] for obj in (A, B)}
    assert _plans(under, (A,)) == {(Kind.COPY, (A, B))}
    half = {A: under[A], B: [(ZERO, JOINT)] * 4 + [(ZERO,)]}
    assert _plans(half, (A,)) == {(Kind.BARRIER, (B,))}, "A is under its barrier already"


def test_a_sibling_that_has_another_candidate_goes_first() -> None:
    """JOINT may be repairable on A; on B something later is, which decides about JOINT."""
    shown = {
        A: [(ZERO, JOINT)] * 4 + [(ZERO,)],
        B: [(ZERO, JOINT), (ZERO,), *[(ZERO, RIVAL)] * 3],
    }
    assert _plans(shown, (A,)) == {(Kind.BARRIER, (B,))}
    inline = [plan for turn in range(24) if isinstance(plan := _plan(shown, (A,), turn), Inline)]
    assert {plan.record for plan in inline} <= {RIVAL}


def _append() -> Operation:
    return Operation((A,), (LEDGER,), "ledger.append", PROTOCOL, pack((b"x", None)), CREDENTIALS, 1, A, bytes(16), 1)


def test_proofs_pool_over_all_replies() -> None:
    """The first view does not prove ONE; the histories beside it do, and go along as evidence."""
    shown = {A: [(ZERO,), *[(ZERO, ONE[A])] * 3, (ONE[A],), (ONE[A],)]}
    prepared = _planner(shown).method(_append(), frozenset())
    assert prepared is not None
    assert prepared.setup.conditioned == (ONE[A],)


def test_no_more_evidence_than_is_needed() -> None:
    """One history with a bad MAC has a request refused."""
    agreed = _planner({A: [(ZERO, ONE[A])] * 6}).method(_append(), frozenset())
    assert agreed is not None
    assert agreed.request.evidence == ()
    plan = _plan({A: [(ZERO, ONE[A], BAR[A]), *[(ZERO, ONE[A])] * 3, (ZERO,)]}, (A,))
    assert isinstance(plan, Repair)
    assert plan.prepared.request.evidence == ()


def test_a_liar_on_top_is_left_out() -> None:
    """It shows a barrier that nobody else has, and is the first to be shown: another view calls for a METHOD."""
    shown = {A: [(ZERO, ONE[A], BAR[A]), *[(ZERO, ONE[A])] * 5]}
    assert _plan(shown, (A,)) == Ready()


def test_a_barrier_is_above_all_that_is_shown() -> None:
    """Views without the later barrier call for one as well, which the server that has it would refuse."""
    early, late = (barrier_at(time, A) for time in (7, 20))
    shown = {A: [(ZERO, ONE[A], early), (ZERO, ONE[A], late), (ZERO, ONE[A]), (ZERO, ONE[A]), (ZERO,), (ZERO,)]}
    plan = _plan(shown, (A,), 2)
    assert isinstance(plan, Repair)
    assert plan.prepared.setup.candidate.lt > late.lt
