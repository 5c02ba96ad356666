"""The query rule: what an answer needs, and the stale answers that looser rules give."""

from collections.abc import Mapping

from qunfs.protocol.client.query_rule import (
    Agreed,
    CurrentReply,
    NeedsVersions,
    Unsettled,
    Versions,
    judge,
    newest_established,
    newest_snapshot,
)
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Candidate,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
)
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.quorum import threshold
from tests.support.records import barrier_at, history_of, method_at

Q = threshold(1)
O, P = 7, 8  # noqa: E741


B1 = method_at(1, O)
C2 = method_at(2, O, on=B1)
D3 = method_at(3, O, on=C2)
E4 = method_at(4, O, on=D3)
F5 = method_at(5, O, on=E4)
BAR = barrier_at(9, O, on=C2)


def _newest(*histories: ReplicaHistory) -> Candidate | None:
    return newest_established(Q, O, dict(enumerate(histories)), (), 100)


def test_a_quorum_at_one_version() -> None:
    assert _newest(*[history_of(B1, C2)] * 5) == C2
    assert _newest(*[ZERO_HISTORY] * 5) == ZERO


def test_a_later_incomplete_version_does_not_matter() -> None:
    assert _newest(*[history_of(B1, C2)] * 3, *[history_of(C2, D3)] * 2) == C2


def test_a_later_repairable_version_does() -> None:
    assert _newest(*[history_of(B1, C2)] * 2, *[history_of(C2, D3)] * 3) is None


def test_later_barriers_do_not_matter() -> None:
    assert _newest(*[history_of(B1, C2, BAR)] * 5) == C2


def test_one_base_is_no_proof() -> None:
    assert _newest(*[history_of(B1, C2)] * 5, history_of(D3)) == C2
    assert _newest(*[history_of(B1)] * 3, history_of(B1, C2), history_of(C2)) == B1
    assert _newest(*[history_of(B1)] * 2, *[history_of(B1, C2)] * 3) is None


def test_pruning_must_not_hide_a_version() -> None:
    """D is established at servers 1 to 4, and E and F after it; the replies straddle them, and the liar is behind.

    No later version is in r histories, since those that hold the newer ones have pruned the older; counting histories
    whose base is later than C as holders of D tells.
    """
    replies = {
        0: history_of(B1, C2),
        5: history_of(B1, C2),
        1: history_of(C2, D3),
        2: history_of(D3, E4),
        3: history_of(E4, F5),
    }
    everything = ObjectHistorySet.of(O, replies, 0b101111)
    assert all(mask.bit_count() < Q.r for r, mask in everything.orders().items() if r.lt > C2.lt)
    proof = ObjectHistorySet.of(O, {0: history_of(C2), 1: history_of(C2)}, 0b11)
    assert newest_established(Q, O, replies, (proof,), 100) is None


def test_a_reader_that_looks_at_more_replies_leaves_the_doubtful_out() -> None:
    """Six replies: some quorum of them settles the version, though all together do not."""
    assert _newest(*[history_of(B1, C2)] * 3, *[history_of(C2, D3)] * 3) == C2
    assert _newest(*[history_of(B1, C2)] * 2, *[history_of(C2, D3)] * 4) is None


def _fresh(history: ReplicaHistory, answer: bytes, lt: LogicalTimestamp | None = None) -> CurrentReply:
    return CurrentReply(history, history.head.lt if lt is None else lt, Code.OK, answer)


def _judge(replies: Mapping[int, CurrentReply]) -> object:
    return judge(Q, O, replies, (), 100)


def test_answers_count_when_more_agree_than_can_lie() -> None:
    honest = {s: _fresh(history_of(B1, C2), b"right") for s in range(4)}
    assert _judge({**honest, 4: _fresh(history_of(B1, C2), b"wrong")}) == Agreed(Code.OK, b"right", 0b11)


def test_too_few_replies_settle_nothing() -> None:
    assert _judge({s: _fresh(history_of(B1, C2), b"right") for s in range(4)}) == Unsettled()


def test_answers_at_other_versions_do_not_count() -> None:
    """Two have run on the incomplete D, two on B: the version is settled, its answer must be asked for by name."""
    replies = {s: _fresh(history_of(C2, D3), b"new") for s in (0, 1)} | {
        s: _fresh(history_of(B1), b"old") for s in (2, 3)
    }
    replies[4] = _fresh(history_of(B1, C2), b"right")
    assert _judge(replies) == NeedsVersions((C2.lt,))


# ---- snapshots

JOINT = method_at(4, O, P, on=C2)


def _snapshot(*pairs: tuple[ReplicaHistory, ReplicaHistory]) -> Versions | None:
    return newest_snapshot(Q, (O, P), dict(enumerate(pairs)), (), 100)


def test_a_joint_read_settles_each_object() -> None:
    assert _snapshot(*[(history_of(C2), ZERO_HISTORY)] * 5) == (C2.lt, ZERO.lt)
    one_ahead = [(history_of(C2, D3), ZERO_HISTORY)] * 2
    assert _snapshot(*[(history_of(C2), ZERO_HISTORY)] * 3, *one_ahead) == (C2.lt, ZERO.lt)


def test_no_quorum_need_hold_all_versions_together() -> None:
    """The servers that lack one object's version are not those that lack the other's."""
    p1 = method_at(1, P)
    behind_o = (history_of(B1), history_of(p1))
    behind_p = (history_of(C2), history_of(ZERO))
    both = (history_of(C2), history_of(p1))
    assert _snapshot(both, both, both, both, behind_o, behind_p) == (C2.lt, p1.lt)


def test_no_snapshot_while_an_object_is_unsettled() -> None:
    assert (
        _snapshot(*[(history_of(C2), ZERO_HISTORY)] * 2, *[(history_of(C2, JOINT), history_of(ZERO, JOINT))] * 4)
        is None
    )
