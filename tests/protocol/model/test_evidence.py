"""What is proof that a server lies, what is suspicion only, and what is neither."""

import pytest

from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.query_round import Item, QueryRound
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.client.update_round import Outcome, UpdateRound
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.evidence import Evidence, Finding, SuspicionReason, difference, is_vouched_for
from qunfs.protocol.model.history import ZERO_HISTORY, Kind, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    HEADER,
    QueryReply,
    QueryResult,
    SignedHistory,
    Status,
    SyncReply,
    UpdateReply,
    rows_digest,
)
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import servers_of, threshold
from qunfs.protocol.replica.object_sync import Synchroniser
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.protocol.rounds import RECORD, RIVAL, TAKEN, Round, new_client
from tests.simulation.scripted import A, B, Scripted
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, SIMULATED, pack
from tests.support.records import history_of, method_at

Q = threshold(1)


def _found(evidence: Evidence) -> list[tuple[int, SuspicionReason, bool]]:
    return [(finding.server, finding.reason, finding.proof) for finding in evidence.findings()]


# ---- who disagrees with whom


def test_one_of_two_that_disagree_lies_and_nobody_can_tell_which() -> None:
    evidence = Evidence(Q)
    evidence.disagree(issuer=3, reporter=0, wall_ns=5)
    evidence.disagree(issuer=3, reporter=0, wall_ns=9)
    assert _found(evidence) == [(0, SuspicionReason.COMPLAINTS, False), (3, SuspicionReason.BAD_MACS, False)]
    finding = evidence.findings()[1]
    assert (finding.times, finding.first_ns, finding.last_ns) == (2, 5, 9)
    assert "server 0: one of the two lies" in finding.text
    assert not evidence.is_proven(3)
    assert not evidence.is_proven(0)


def test_who_disagrees_with_more_than_can_lie_lies() -> None:
    """Whether it issued what they refuse, or refuses what they issued: not all of them lie."""
    evidence = Evidence(Q)
    evidence.disagree(issuer=3, reporter=0, wall_ns=0)
    evidence.disagree(issuer=3, reporter=2, wall_ns=0)
    assert _found(evidence) == [(3, SuspicionReason.BAD_MACS, True)], "nothing is left to hold against 0 and 2"
    assert "too many to all be lying" in evidence.findings()[0].text
    assert [server for server in range(Q.n) if evidence.is_proven(server)] == [3]
    complainer = Evidence(Q)
    for issuer in (0, 1, 2):
        complainer.disagree(issuer, reporter=4, wall_ns=0)
    assert _found(complainer) == [(4, SuspicionReason.COMPLAINTS, True)]


def test_denials_and_silence_are_no_proof() -> None:
    suspicion = ServerSuspicion(Q, lambda: 7)
    for _ in range(100):
        suspicion.denied(1)
        suspicion.silent(2)
    assert _found(suspicion.evidence) == [(1, SuspicionReason.DENIED, False), (2, SuspicionReason.SILENT, False)]
    assert suspicion.suspicion == {1: 100}, "silence has an order of its own"


def test_what_replicas_tell_is_proof_when_more_tell_it_than_can_lie() -> None:
    assert not is_vouched_for(Q, 3, [0, 0])
    assert not is_vouched_for(Q, 3, [0, 3])
    assert is_vouched_for(Q, 3, [0, 1])


@pytest.mark.parametrize(
    ("wrong", "quoted"),
    [
        (b"r" * 999 + b"s", "[7272727272727273]"),
        (b"\x1b[2J" * 100_000, "[1b5b324a1b5b324a]"),
        (b"r" * 1001, "(1001 bytes)"),
        (b"", "[] (0 bytes)"),
    ],
    ids=["last bit", "escapes", "longer", "empty"],
)
def test_a_proof_quotes_the_difference_briefly_and_safely(wrong: bytes, quoted: str) -> None:
    operation = Operation((A,), (LEDGER,), "ledger.fetch", PROTOCOL, b"", CREDENTIALS)
    suspicion = ServerSuspicion(Q)
    suspicion.contradicted(0b10, difference(operation, (Code.OK, wrong), (Code.OK, b"r" * 1000)))
    (finding,) = suspicion.evidence.findings()
    for part in ("ledger.fetch", f"{A:016x}", quoted, "[7272727272727272] (1000 bytes)"):
        assert part in finding.text
    assert finding.text.isprintable()
    assert len(finding.text) <= 300, "other machines see no more of it"


# ---- what follows from it


def test_proven_liars_come_last_and_quorums_stay_possible() -> None:
    """Behind servers under any suspicion; and a view needs it all the same when too few others are left."""
    suspicion = ServerSuspicion(Q)
    suspicion.reached(range(Q.n))
    for _ in range(100):
        suspicion.suspect(2)
    suspicion.contradicted(0b10)
    order = suspicion.preference(A)
    assert order.to_ask[-1] == order.to_show[-1] == 1
    assert sorted(order.to_ask) == list(range(Q.n))
    assert servers_of(order.view) == [0, 2, 3, 4, 5]
    for server in range(Q.n):
        suspicion.malformed(server, "?")
    assert sorted(suspicion.preference(A).to_ask) == list(range(Q.n))
    assert Q.contains_quorum(suspicion.preference(A).view)


# ---- answers of updates


def _reply(status: Status, answer: bytes, code: Code = Code.OK, history: ReplicaHistory = TAKEN) -> UpdateReply:
    return UpdateReply(status, code, answer, (SignedHistory(history, b""),))


def _contradicted(*replies: UpdateReply, name: str = "METHOD") -> int:
    update_round: UpdateRound = Round(name, new_client()._context, RECORD, A, False)
    for server, reply in enumerate(replies):
        update_round.take_untrusted(server, reply.pack(0), Q.n)
    return update_round.contradicted(Outcome(True, Code.OK, b"right"))


@pytest.mark.pure
def test_another_answer_than_what_counts_is_a_lie_and_none_is_not() -> None:
    right = _reply(Status.ACCEPTED, b"right")
    assert _contradicted(right, _reply(Status.ACCEPTED, b"wrong")) == 0b10
    assert _contradicted(right, _reply(Status.ANSWERED, b"wrong", Code.FAILED)) == 0b10
    assert _contradicted(right, _reply(Status.ACCEPTED, b"")) == 0, "it holds the version by object sync"
    assert _contradicted(right, _reply(Status.FAIL, b"", history=RIVAL)) == 0
    assert _contradicted(right, _reply(Status.REFUSED, b"another cluster file")) == 0
    assert _contradicted(right, _reply(Status.ACCEPTED, b"wrong"), name="INLINE_REPAIR") == 0


# ---- answers of queries


LATER = history_of(RECORD, method_at(2, A, on=RECORD, digest=b"g"))


def _queried(*told: tuple[ReplicaHistory, Code, bytes], large: bool = False, quorums=Q) -> int:
    fetch = SIMULATED.find("ledger.fetch", 1)
    assert fetch is not None
    call = Call("ledger.fetch", ((A, LEDGER),), pack(None), CREDENTIALS, large=large)
    item = Item(call, fetch, Operation((A,), (LEDGER,), call.method, PROTOCOL, call.argument, CREDENTIALS))
    cache = HistoryCache(quorums, ServerSuspicion(quorums))
    query_round = QueryRound(quorums, cache, [item], range(quorums.n), 0 if large else None, False, 100)
    for server, (history, code, answer) in enumerate(told):
        query_round.message(server)
        reply = QueryReply((QueryResult(code, (history.head.lt,), answer, (SignedHistory(history, b""),)),))
        query_round.take_untrusted(server, reply.pack(query_round.number), quorums.n)
    query_round.note_new()
    query_round.judge(True)
    assert item.result is not None
    return query_round.contradicted


def test_another_answer_at_the_same_version_is_a_lie() -> None:
    right = (TAKEN, Code.OK, b"right")
    assert _queried(*[right] * 5) == 0
    assert _queried(*[right] * 4, (TAKEN, Code.OK, b"wrong")) == 0b10000
    assert _queried(*[right] * 4, (TAKEN, Code.FAILED, b"wrong")) == 0b10000


def test_with_b_0_a_damaged_answer_accuses_no_correct_server() -> None:
    right = (TAKEN, Code.OK, b"right")
    wrong = (TAKEN, Code.OK, b"wrong")
    assert _queried(wrong, right, right, quorums=threshold(0, 1)) == 0
    assert _queried(right, right, wrong, quorums=threshold(0, 1)) == 0b100


def test_answers_at_other_versions_and_refusals_are_no_lies() -> None:
    right = (TAKEN, Code.OK, b"right")
    behind = (ZERO_HISTORY, Code.OK, b"old")
    ahead = (LATER, Code.OK, b"new")
    assert _queried(*[right] * 5, behind) == 0
    assert _queried(*[right] * 5, ahead) == 0
    assert _queried(*[right] * 5, (TAKEN, Code.NO_VERSION, b"")) == 0
    assert _queried(*[right] * 5, (TAKEN, Code.BAD_ARGUMENT, b"")) == 0


def test_refusals_differ_between_whole_answers_and_digests() -> None:
    digest = rows_digest(((b"", None),), False)
    whole = (TAKEN, Code.WRONG_TYPE, b"")
    short = (TAKEN, Code.WRONG_TYPE, digest)
    assert _queried(whole, *[short] * 5, large=True) == 0


# ---- what replicas see of each other


def test_hosts_that_send_other_rows_than_more_than_can_lie_are_noted() -> None:
    """Not those that lack the version."""
    store = VersionStore(MemoryRows(), {})
    sync = Synchroniser(0, Q, store, DEFAULT_LIMITS)
    sync.want_version(A, RECORD.lt, 0b111110, b"", 0.0)
    rows = ((b"k", b"v"),)
    true = SyncReply(True, rows_digest(rows, False), rows, False)
    replies = {1: SyncReply(True, b"lie", (), False), 2: SyncReply(False, b"", (), False)}
    finished = None
    while finished is None:
        server, payload = sync.outgoing.pop(0)
        number = HEADER.unpack_from(payload)[1]
        finished = sync.on_reply(server, number, replies.get(server, true), 0.0)
    assert finished.success
    assert sync.contradicted == 0b10


# ---- a liar that changes its mind between a repair and the query after it


class TwoFaced(Scripted):
    """The liar shows one server's history to queries and another's to repairs."""

    def _answer(self, server: int, client: int, payload: bytes) -> list[bytes]:
        self.mimicked = 0 if b"ledger.fetch" in payload else 1
        return super()._answer(server, client, payload)


def test_what_a_repair_has_proven_holds_for_the_query_after_it() -> None:
    """The liar helps to prove a version whenever somebody would repair it, and never when it is read.

    Of B server 5 is asked among the first, and server 0 last.
    """
    world = TwoFaced((B,))
    world.send(world.request(Kind.METHOD, (B,)), range(5))
    world.send(world.request(Kind.METHOD, (B,), servers=range(5)), (1, 2, 3, 4))
    assert world.isolated("fetch", (B,), lying=True) < 20


def test_findings_say_what_and_how_often() -> None:
    suspicion = ServerSuspicion(Q, lambda: 3)
    suspicion.malformed(2, "unknown " + "x" * 500)
    (finding,) = suspicion.evidence.findings()
    assert finding == Finding(2, SuspicionReason.MALFORMED, True, 1, 3, 3, finding.text)
    assert "unknown xxx" in finding.text
    assert len(finding.text) < 300


# ---- keys that change


def test_nothing_speaks_against_whoever_has_new_keys() -> None:
    suspicion = ServerSuspicion(Q, lambda: 7)
    for other in (0, 1, 2):
        suspicion.accuse(3, other)
        suspicion.accuse(other, 3)
    suspicion.malformed(3, "garbage")
    suspicion.malformed(4, "garbage")
    assert suspicion.evidence.is_proven(3)
    assert suspicion.left_out(3)
    suspicion.renewed(3)
    assert _found(suspicion.evidence) == [(4, SuspicionReason.MALFORMED, True)]
    assert not suspicion.left_out(3)
    assert not suspicion.disputed
    assert 3 not in suspicion.suspicion


def test_servers_that_did_not_know_each_others_keys_hold_no_more_than_that_against_each_other() -> None:
    suspicion = ServerSuspicion(Q, lambda: 7)
    suspicion.accuse(3, 0)
    suspicion.accuse(3, 1)
    suspicion.accuse(2, 1)
    suspicion.malformed(0, "garbage")
    suspicion.reconciled(0)
    assert _found(suspicion.evidence) == [(0, SuspicionReason.MALFORMED, True), (1, SuspicionReason.COMPLAINTS, True)]
    suspicion.reconciled(1)
    assert _found(suspicion.evidence) == [(0, SuspicionReason.MALFORMED, True)]
