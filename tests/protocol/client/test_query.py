"""Rules for queries and consistent reads (docs/internals/protocol.md) that no other test needs alone."""

from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.query_round import Item, QueryRound
from qunfs.protocol.client.query_rule import (
    Agreed,
    CurrentReply,
    Unsettled,
    judge,
    newest_established,
    newest_snapshot,
    unanimous_answer,
)
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, ObjectHistorySet, ReplicaHistory, copy
from qunfs.protocol.model.messages import QueryReply, QueryResult, SignedHistory
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import threshold
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, SIMULATED, pack
from tests.support.records import history_of, method_at, timestamp, view_of

Q = threshold(1)
O, P = 7, 8  # noqa: E741


B1 = method_at(1, O)
C2 = method_at(2, O, on=B1)
D3 = method_at(3, O, on=C2)
E4 = method_at(4, O, on=D3)
F5 = method_at(5, O, on=E4)
P1 = method_at(1, P)
P2 = method_at(2, P, on=P1)
JOINT = method_at(1, O, P)


def _proof(record: Candidate, obj: int = O) -> ObjectHistorySet:
    """Evidence that a record is established: the base of two histories."""
    return view_of(obj, dict.fromkeys((0, 1), history_of(record)))


def test_a_version_proven_on_a_sibling_counts() -> None:
    shown = dict(enumerate([history_of(ZERO, JOINT)] * 4 + [ZERO_HISTORY]))
    assert newest_established(Q, O, shown, (), 100) is None
    assert newest_established(Q, O, shown, (_proof(JOINT, P),), 100) == JOINT


def test_a_version_that_one_of_the_quorum_holds_does_not_count() -> None:
    """It is proven and nothing later is repairable; but the one that holds it may be the liar, and answers alone."""
    replies = {
        0: history_of(B1, C2),
        1: history_of(D3, E4),
        2: history_of(E4, F5),
        3: history_of(B1),
        4: history_of(B1),
    }
    assert newest_established(Q, O, replies, (_proof(C2),), 100) is None
    held_by_two = replies | {3: history_of(B1, C2)}
    assert newest_established(Q, O, held_by_two, (_proof(C2),), 100) == C2


def _fresh(history: ReplicaHistory, answer: bytes = b"right") -> CurrentReply:
    return CurrentReply(history, history.head.lt, Code.OK, answer)


def test_fewer_than_a_quorum_settle_nothing_however_much_they_agree() -> None:
    replies = {server: _fresh(ZERO_HISTORY) for server in range(4)}
    assert judge(Q, O, replies, (), 100) == Unsettled()
    assert newest_established(Q, O, dict.fromkeys(range(4), ZERO_HISTORY), (), 100) is None
    assert judge(Q, O, replies | {4: _fresh(ZERO_HISTORY)}, (), 100) == Agreed(Code.OK, b"right", 0b11)


def test_the_short_way_to_an_answer_is_no_other_rule() -> None:
    """It needs a quorum, at the heads, that holds the version."""
    one = _fresh(history_of(B1, C2))
    assert unanimous_answer(Q, (one,), 0b11111) == Agreed(Code.OK, b"right", 0b11111)
    assert unanimous_answer(Q, (one,), 0b1111) is None
    assert unanimous_answer(Q, (one._replace(lt=B1.lt),), 0b11111) is None
    assert unanimous_answer(Q, (one, one._replace(lt=B1.lt)), 0b11111) is None
    assert unanimous_answer(Q, (one._replace(code=Code.NO_VERSION),), 0b11111) is None


def test_a_renewal_is_no_later_version() -> None:
    """Some have copied the newest version since; it is the same version to all of them."""
    bar = timestamp(8, is_barrier=True, digest=b"b")
    renewal = copy(timestamp(9, digest=b"r"), (O,), (C2.lt,), (bar,), continues=C2)
    shown = {server: history_of(B1, C2) for server in range(2)} | {
        server: history_of(B1, renewal) for server in range(2, 6)
    }
    found = newest_established(Q, O, shown, (_proof(C2),), 100)
    assert found is not None
    assert found.src == C2.lt


def test_a_server_that_has_missed_the_base_still_says_that_it_is_one() -> None:
    """Server 0 has let go of D3 for E4's successor, and never had E4; it says all the same that E4 is established."""
    renewed = copy(timestamp(9, digest=b"r"), (O,), (F5.lt,), (timestamp(8, is_barrier=True, digest=b"b"),), F5)
    shown = {
        0: history_of(B1, renewed),
        1: history_of(C2, D3),
        2: history_of(C2, D3),
        3: history_of(B1, C2),
        4: history_of(B1, C2),
    }
    assert newest_established(Q, O, shown, (_proof(C2),), 100) is None
    assert newest_established(Q, O, shown | {0: history_of(B1)}, (_proof(C2),), 100) == C2


# ---- snapshots


def test_a_joint_read_finds_the_newest_version_of_each_object() -> None:
    ahead_o = (history_of(C2, D3), history_of(P1))
    ahead_p = (history_of(C2), history_of(P1, P2))
    shown = dict(enumerate([ahead_o] * 3 + [ahead_p] * 3))
    assert newest_snapshot(Q, (O, P), shown, (), 100) == (C2.lt, P1.lt)


def _judged(item: Item) -> None:
    """One round of a joint read in which no quorum holds both versions."""
    both = (history_of(C2), history_of(P1))
    behind_o = (history_of(B1), history_of(P1))
    behind_p = (history_of(C2), history_of(ZERO))
    query_round = QueryRound(Q, HistoryCache(Q, ServerSuspicion(Q)), [item], range(6), None, False, 100)
    for server, histories in enumerate([both, both, both, both, behind_o, behind_p]):
        query_round.message(server)
        lts = tuple(history.head.lt for history in histories)
        shown = tuple(SignedHistory(history, b"") for history in histories)
        answer = b"both" if histories == both else b"behind"
        reply = QueryReply((QueryResult(Code.OK, lts, answer, shown),))
        query_round.take_untrusted(server, reply.pack(query_round.number), 6)
    query_round.note_new()
    query_round.judge(True)


def test_versions_that_no_quorum_holds_together_are_read_twice() -> None:
    """Two successive joint reads with the same versions: each was the newest of its object between the two."""
    fetch = SIMULATED.find("ledger.fetch", 1)
    assert fetch is not None
    call = Call("ledger.fetch", ((O, LEDGER), (P, LEDGER)), pack(None), CREDENTIALS)
    item = Item(call, fetch, Operation((O, P), (LEDGER, LEDGER), call.method, PROTOCOL, call.argument, CREDENTIALS))
    _judged(item)
    assert item.result is None
    assert item.at is None
    assert item.seen == (C2.lt, P1.lt)
    _judged(item)
    assert item.result is not None
    assert item.result.answer == b"both"


def test_a_quorum_that_agrees_is_read_twice() -> None:
    """Its servers may have replied at different times, and what one shows be older than what another one does."""
    fetch = SIMULATED.find("ledger.fetch", 1)
    assert fetch is not None
    call = Call("ledger.fetch", ((O, LEDGER), (P, LEDGER)), pack(None), CREDENTIALS)
    item = Item(call, fetch, Operation((O, P), (LEDGER, LEDGER), call.method, PROTOCOL, call.argument, CREDENTIALS))
    for done in (False, True):
        query_round = QueryRound(Q, HistoryCache(Q, ServerSuspicion(Q)), [item], range(6), None, False, 100)
        reply = QueryReply(
            (
                QueryResult(
                    Code.OK,
                    (C2.lt, P1.lt),
                    b"both",
                    (SignedHistory(history_of(C2), b""), SignedHistory(history_of(P1), b"")),
                ),
            )
        )
        for server in range(5):
            query_round.message(server)
            query_round.take_untrusted(server, reply.pack(query_round.number), 6)
        query_round.note_new()
        query_round.judge(True)
        assert (item.result is not None) == done
