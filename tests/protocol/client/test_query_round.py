"""Rounds of queries: long answers, named versions, proofs on siblings."""

from dataclasses import replace
from random import Random

import pytest

from qunfs.protocol.client.context import Queue
from qunfs.protocol.client.history_cache import HistoryCache
from qunfs.protocol.client.query_attempts import _fetch
from qunfs.protocol.client.query_round import Item, QueryRound, answer_digest
from qunfs.protocol.client.quorum_rpc import QuorumRpc
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, ZERO_TIMESTAMP, Kind
from qunfs.protocol.model.messages import Query, QueryReply, QueryResult, SignedHistory
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import threshold
from tests.simulation.scripted import Scripted
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, SIMULATED, pack
from tests.support.records import history_of, method_at

OBJ = 60
LONG = b"a long answer"


def _item() -> Item:
    fetch = SIMULATED.find("ledger.fetch", 1)
    assert fetch is not None
    call = Call("ledger.fetch", ((OBJ, LEDGER),), pack(None), CREDENTIALS, large=True)
    return Item(call, fetch, Operation((OBJ,), (LEDGER,), call.method, PROTOCOL, call.argument, CREDENTIALS))


def _cache() -> HistoryCache:
    return HistoryCache(threshold(1), ServerSuspicion(threshold(1)))


def _round(item: Item, cache: HistoryCache) -> QueryRound:
    return QueryRound(threshold(1), cache, [item], range(6), whole_from=0, want_auth=False, views_max=100)


def _asked_for_whole(query_round: QueryRound, server: int) -> bool:
    message = parse_to_server_untrusted(query_round.message(server), 1)[1]
    assert isinstance(message, Query)
    return message.items[0].whole


def _reply(answer: bytes) -> QueryReply:
    return QueryReply((QueryResult(Code.OK, (ZERO_TIMESTAMP,), answer, (SignedHistory(ZERO_HISTORY, b""),)),))


def _judged(query_round: QueryRound, answers: dict[int, bytes]) -> bool | None:
    outcome: bool | None = None
    for server, answer in answers.items():
        query_round.message(server)
        query_round.take_untrusted(server, _reply(answer).pack(query_round.number), 6)
        query_round.note_new()
        outcome = query_round.judge(False)
    return outcome


def test_one_server_sends_a_long_answer_and_the_others_its_digest() -> None:
    item = _item()
    query_round = _round(item, _cache())
    assert [_asked_for_whole(query_round, s) for s in range(3)] == [True, False, False]
    assert _judged(query_round, {0: LONG, **dict.fromkeys(range(1, 5), answer_digest(LONG))}) is True
    assert item.answer().value == LONG


def test_servers_asked_after_a_version_is_settled_are_asked_for_it() -> None:
    """Two of the histories are ahead with an incomplete version, so that too few answer at the settled one."""
    item = _item()
    query_round = _round(item, _cache())
    ahead = method_at(1, OBJ)
    for server in range(5):
        query_round.message(server)
        history = ZERO_HISTORY if server < 3 else history_of(ZERO, ahead)
        lt = ZERO_TIMESTAMP if server < 1 else ahead.lt
        reply = QueryReply((QueryResult(Code.OK, (lt,), answer_digest(LONG), (SignedHistory(history, b""),)),))
        query_round.take_untrusted(server, reply.pack(query_round.number), 6)
    query_round.note_new()
    assert query_round.judge(False) is None
    assert item.at == (ZERO_TIMESTAMP,)
    for server in (5, 1):
        message = parse_to_server_untrusted(query_round.message(server), 1)[1]
        assert isinstance(message, Query)
        assert message.items[0].at == ZERO_TIMESTAMP.pack()


def test_when_the_long_answer_is_a_lie_everybody_is_asked_for_it_next() -> None:
    """Also when more digests come in the same round: they are no long answers."""
    item = _item()
    cache = _cache()
    lied = _round(item, cache)
    assert _judged(lied, {0: b"a lie", **dict.fromkeys(range(1, 6), answer_digest(LONG))}) is None
    assert item.result is None
    assert item.everyone_whole
    again = _round(item, cache)
    assert all(_asked_for_whole(again, server) for server in range(6))
    assert _judged(again, {0: b"a lie", **dict.fromkeys(range(1, 5), LONG)}) is True
    assert item.answer().value == LONG


def test_a_query_that_wants_all_answers_whole_is_repaired_too() -> None:
    """The long answer was a lie; before everybody was asked for it a partial update had taken the quorum away."""
    client = Client(Identity(1, bytes(16)), threshold(1), SIMULATED, Random(1).random)
    item = _item()
    steps = _fetch(client._context, [item])
    lied = next(steps)
    assert isinstance(lied, QueryRound)
    assert _judged(lied, {0: b"a lie", **dict.fromkeys(range(1, 6), answer_digest(LONG))}) is None
    asks_all = steps.send(True)
    assert isinstance(asks_all, QueryRound), "it agreed on what to ask for"
    assert isinstance(steps.send(True), Queue), "nobody agreed on anything: a repair begins"


def test_what_does_not_fit_into_a_reply_is_asked_for_again() -> None:
    """As READDIRPLUS asks for the attributes of many files at once; nobody hangs up and nothing is repaired."""
    objects = tuple(60 + 6 * place for place in range(12))  # one preferred quorum
    world = Scripted(objects=objects, liar=False)
    for obj in objects:
        world.objects = (obj,)
        world.send(world.request(Kind.METHOD, (obj,)), range(6))
    for replica in world.replicas.values():
        replica.limits = replace(replica.limits, reply_bytes_max=300)
    client = world.client()
    for server in range(6):
        client.connected(server, world.now)
    client.submit_query([Call("ledger.fetch", ((obj, LEDGER),), pack(None), CREDENTIALS) for obj in objects], world.now)
    assert 2 < world.finish(client) <= len(objects)
    assert client.counters["repairs"] == 0


def _connected() -> QuorumRpc:
    rpc = QuorumRpc(threshold(1))
    for server in range(6):
        rpc.connected(server, 0.0)
    return rpc


def _all_but_server_4_reply(rpc, count, now):
    """Start a batch that is unsettled 70 ms later, and return it with the reply of server 4 that would settle it."""
    record = method_at(1, OBJ)
    items = [_item() for _ in range(count)]
    held = QueryReply(
        (QueryResult(Code.OK, (record.lt,), LONG, (SignedHistory(history_of(ZERO, record), b""),)),) * count
    )
    for item in items:
        item.everyone_whole = True
    rpc.start(phase := QueryRound(threshold(1), _cache(), items, range(6), 0, False, 100), now)
    for server in range(4):
        rpc.receive(server, held.pack(phase.number), now + 0.02)
    rpc.tick(now + 0.06)
    rpc.receive(5, QueryReply(_reply(LONG).results * count).pack(phase.number), now + 0.07)
    return phase, held.pack(phase.number)


@pytest.mark.parametrize(("count", "waits"), [(1, False), (100, True)])
def test_only_a_batch_waits_for_a_slow_server(count, waits) -> None:
    for replies in (True, False):
        rpc = _connected()
        phase, missing = _all_but_server_4_reply(rpc, count, 0.0)
        assert bool(rpc.finished) != waits
        if replies:
            rpc.receive(4, missing, 0.1)
        rpc.tick(0.161)  # Eight round trips are the limit, however many repairs follow.
        assert (len(rpc.finished), len(phase.unsettled())) == (1, 0 if waits and replies else count)


def test_batches_stop_waiting_for_a_mute_server_until_it_replies() -> None:
    rpc = _connected()
    waited = []
    for now in (0.0, 1.0, 2.5, 3.0, 20.0):
        rpc.finished.clear()
        _, missing = _all_but_server_4_reply(rpc, 100, now)
        waited.append(not rpc.finished)
        rpc.tick(now + 0.161)
        if now == 3.0:
            rpc.receive(4, missing, 10.0)
    assert waited == [True, True, False, False, True]
