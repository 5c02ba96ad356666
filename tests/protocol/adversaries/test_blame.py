"""A correct server is not blamed for what others do or did (protocol.md, "Evidence").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.  Four servers of which
one may be faulty, quorums of three, where nothing else is said.
"""

import time
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.net.tls import Peer
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.authenticator import Authenticator, column
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request, Setup
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Kind,
    ObjectHistorySet,
    ReplicaHistory,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Culled,
    StartupQuery,
    Status,
    Type,
    UpdateReply,
    pack_update,
    pack_update_body,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, Operation
from qunfs.protocol.model.parsing import number_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.object_sync import answer_sync
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.protocol.store.interface import MemoryRows, Redo
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.service import HandlerFailed, Service
from qunfs.server.store import open_store
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import ISOLATED, A, B
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack
from tests.support.records import method_at

METHOD = Kind.METHOD


def _says(stage: Forgetting, client: Client, server: int, payload: bytes) -> None:
    """Have a server answer a client."""
    for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload):
        client.receive(server, reply, stage.now)


def test_what_was_held_back_is_of_the_lives_that_were_told_then() -> None:
    """Six servers, one may be faulty: 5 loses its disk twice, and a client hears of both lives from 0 before any other.
    It takes what 0 has said between the two for something said after both, shows MACs that nobody takes any more, and
    finds that 0 lies.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(5), A)
    asked = dict(client.rpc.outgoing)
    client.rpc.outgoing = []
    told = []
    for _ in range(2):
        stage.lose(5)
        stage.go(2.0)
        told.append(stage.replicas[0].greeting())
        client.receive(0, told[-1], stage.now)
        if len(told) == 1:
            _says(stage, client, 0, asked[0])
    for server in range(1, 5):
        for incarnations in told:
            client.receive(server, incarnations, stage.now)
    late: list[bytes] = []
    while client.rpc.outgoing:
        outgoing = client.rpc.outgoing
        client.rpc.outgoing = []
        for server, payload in outgoing:
            if server == 0:
                late.append(payload)
            else:
                _says(stage, client, server, payload)
    for payload in late:
        _says(stage, client, 0, payload)
    if not client.completions:
        stage.finish(client)
    client.completions.clear()
    stage.oracles.touched[b"new"] = (A,)
    call = Call("ledger.append", ((A, LEDGER),), pack((b"new", None)), CREDENTIALS, A)
    client.submit_update(call, stage.now)
    stage.finish(client)
    assert client.findings() == []


def test_what_a_liar_sends_is_held_against_nobody_else() -> None:
    """Six servers, one lies: it tells a client of a new life of its own before others do, and then sends garbage.  The
    client looks at that when server 0 tells it of the same life, and takes 0 for who has sent it.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(6), A)
    for server in range(5):
        stage.post(5, server, StartupQuery(stage.incarnation(), 1, settled=True).pack(1))
    stage.go(1.0)
    incarnations = stage.replicas[0].greeting()
    client.receive(5, incarnations, stage.now)
    client.receive(5, b"garbage", stage.now)
    client.receive(0, incarnations, stage.now)


def test_what_was_said_before_a_server_got_other_keys_is_held_against_nobody() -> None:
    """Six servers, one may be faulty: 5 gets other keys, which all servers and a client go by at once.  Replies that
    the others had sent before that reach the client when it is connected to 5 again, and it takes them for new ones.
    It shows 5 their MACs, which that cannot check, and finds that 5 lies.
    """
    stage = Forgetting([B], b=1, t=1)
    stage.do(METHOD, [B], range(5), range(6))
    client = stage.reader(range(6), B)
    asked = client.rpc.outgoing
    client.rpc.outgoing = []
    slow = [
        (server, reply)
        for server, payload in asked
        for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload)
        if server != 5
    ]
    for server, keys in enumerate(stage.keys):
        for other in range(6) if server == 5 else [5]:
            keys[other] = bytes([min(server, other)] * 32)
        stage.authenticators[server].use(keys)
    client.renewed(5, stage.now)
    client.disconnected(5, stage.now)
    client.renewed(5, stage.now)
    client.connected(5, stage.now)
    for server, reply in slow:
        client.receive(server, reply, stage.now)
    stage.serve(client, range(6))
    assert client.completions.pop().error is None
    stage.oracles.touched[b"new"] = (B,)
    call = Call("ledger.append", ((B, LEDGER),), pack((b"new", None)), CREDENTIALS, B)
    client.submit_update(call, stage.now)
    stage.finish(client)
    assert client.findings() == []


def test_what_a_server_said_in_an_earlier_life_is_held_against_nobody() -> None:
    """Server 0 refuses what 3 shows, for no reason.  It loses its disk, and is honest in its new life.  Later 1 lies
    and does the same.  A client takes both together, and has found out that 3 lies, for as long as it runs.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(6), A)
    stage.serve(client, range(5))
    for liar in (0, 1):
        name = b"by %d" % liar
        stage.oracles.touched[name] = (A,)
        client.submit_update(Call("ledger.append", ((A, LEDGER),), pack((name, None)), CREDENTIALS, A), stage.now)
        while len(client.completions) < 2 + liar:
            asked = sorted(client.rpc.outgoing, key=lambda item: item[0] != liar)
            client.rpc.outgoing = []
            for server, payload in asked:
                replies = stage.deliver(server, Origin(False, ISOLATED, 2), payload)
                if server == liar and payload[0] == Type.UPDATE:
                    refusal = UpdateReply(Status.CULLED, culled=(Culled(A, 3, False),))
                    replies = [refusal.pack(number_untrusted(payload))]
                for reply in replies:
                    client.receive(server, reply, stage.now)
            stage.now += 0.05
            client.tick(stage.now)
        if liar == 0:
            client.disconnected(0, stage.now)
            stage.lose(0)
            stage.go(2.0)
            client.connected(0, stage.now)
            for server in range(6):
                client.receive(server, stage.replicas[server].greeting(), stage.now)
    assert not [found for found in client.findings() if found.server == 3 and found.proof]


def test_who_refused_the_macs_of_a_server_in_an_earlier_life_does_not_lie() -> None:
    """Server 0 lies: its MACs for 3 do not hold, and 3 says so.  It loses its disk, and is honest in its new life.
    Later 1 lies in the same way.  A client takes both together: 3 disagrees with more than can lie, so it lies.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.client()
    for server in range(6):
        client.connected(server, stage.now)
    for liar in (0, 1):
        name = b"by %d" % liar
        stage.oracles.touched[name] = (A,)
        client.submit_update(Call("ledger.append", ((A, LEDGER),), pack((name, None)), CREDENTIALS, A), stage.now)
        while len(client.completions) < 1 + liar:
            asked = client.rpc.outgoing
            client.rpc.outgoing = []
            for server, payload in asked:
                for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload):
                    told = reply
                    if server == liar:
                        vector = stage.authenticators[liar].tags(A, stage.stores[liar].history(A)).vector
                        told = reply.replace(column(vector, 3), bytes(len(column(vector, 3))))
                    client.receive(server, told, stage.now)
            stage.now += 0.05
            client.tick(stage.now)
        if liar == 0:
            client.disconnected(0, stage.now)
            stage.lose(0)
            stage.go(2.0)
            client.connected(0, stage.now)
            for server in range(6):
                client.receive(server, stage.replicas[server].greeting(), stage.now)
    assert not [found for found in client.findings() if found.server == 3 and found.proof]


class _Failing(Replica):
    """There is something that it was not made for in what client 1 wants done."""

    def _accept(
        self, made: Setup, own: list[ReplicaHistory], redo: list[Redo], answer: bytes, adopted: bool = False
    ) -> UpdateReply:
        raise KeyError("who would have thought of that")


class _Link:
    """Stands for a connection."""

    closed = False
    file_version = None

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.sent: list[bytes] = []

    def send(self, payload: bytes) -> None:
        self.sent.append(payload)


@pytest.mark.full
def test_who_sends_what_a_client_s_request_waits_for_is_not_shunned_for_that(tmp_path: Path) -> None:
    """Four servers.  Server 0 stumbles over a request of a client's, for which it has to fetch a version first.  It
    runs it when that has come from server 1: so it takes nothing of 1 for a minute, and goes on serving the client,
    which sends the same again.  After two of these it reaches no quorum, and neither do the others, which do the same.
    """
    made = cluster.create(tmp_path / "c", b=0, t=1, clients=1, addresses=[("127.0.0.1", 9 + i) for i in range(4)])
    record = method_at(1, A)
    others = VersionStore(MemoryRows(), {})
    accept(others, [ZERO_HISTORY], record, (ZERO,), [{b"k": b"v"}], b"done")
    history = others.history(A)
    macs = [column(Authenticator(i, made.pair_keys(i)).tags(A, history).vector, 0) for i in (1, 2, 3)]
    operation = Operation((A,), ("file",), VOID, PROTOCOL, NO_ARGUMENT, CREDENTIALS, time.time_ns(), A, bytes(16), 1)
    request = Request(METHOD, 1, operation.session, operation, (ObjectHistorySet(A, ((history, 0b1110),)),))
    store = open_store(made.data_directory(0), {})
    service = Service(made, 0, store, "sync", _Failing)
    try:
        links = [_Link(Peer("server", i)) for i in (1, 2, 3)]
        client = _Link(Peer("client", 1))
        for link in (*links, client):
            service.on_connected(link)
        service.on_frames([(client, pack_update(7, pack_update_body(request), b"".join(macs)))])
        (asked,) = [link for link in links if link.sent]
        number, question = parse_to_server_untrusted(asked.sent[0], 0)
        with pytest.raises(HandlerFailed) as failed:
            service.on_frames([(asked, answer_sync(others, question, DEFAULT_LIMITS).pack(number))])
        assert failed.value.peer == client.peer
    finally:
        service.close()
        store.close(clean=False)
