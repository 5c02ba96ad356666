"""A client goes on, whatever it is told of incarnations (docs/internals/lost-data.md, "Incarnations").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.  Four servers of which
one may be faulty, quorums of three, where nothing else is said.
"""

import pytest

from qunfs.protocol.model.call import Call
from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    IncarnationsReply,
    StartupQuery,
    StatusQuery,
    Type,
)
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.interface import MemoryRows
from tests.protocol.adversaries.alone_world import LoneClientHarness
from tests.protocol.adversaries.forgetting import Forgetting, announces, heard_by_one, without
from tests.simulation.scripted import ISOLATED, A
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import LEDGER, pack

METHOD = Kind.METHOD


def test_what_all_servers_have_put_off_is_asked_again() -> None:
    """A client reads while the whole cluster starts, and nobody can answer yet."""
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    for server in range(4):
        stage.start(server)
    client = stage.reader(range(4), A)
    for server, payload in client.rpc.outgoing:
        for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload):
            client.receive(server, reply, stage.now)
    client.rpc.outgoing.clear()
    stage.go(1.0)
    stage.finish(client)


def test_a_client_does_not_believe_a_server_about_itself() -> None:
    """Server 3 has lost its disk, tells clients that it lives another life, and goes down before it reaches any other
    server.  A client believes it, waits for the others to say the same, and waits for ever.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.lose(3)
    stage.go(1.0, lambda sender, _, payload: None if sender == 3 and announces(payload) else payload)
    began = stage.now
    assert stage.finish(stage.reader(range(4), A)) <= 2
    assert stage.now - began < 0.5


def test_a_client_goes_on_when_a_server_has_begun_an_earlier_life() -> None:
    """The same, but server 3 loses its disk again, its clock is set back, and it becomes whole in an earlier life.  All
    servers are well and agree, and the client waits for ever.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    stage.lose(3)
    stage.go(1.0, lambda sender, _, payload: None if sender == 3 and announces(payload) else payload)
    client = stage.reader(range(4), A)
    stage.ahead_s = -100.0
    stage.lose(3)
    client.disconnected(3, stage.now)
    stage.go(3.0)
    assert stage.is_whole(3)
    client.connected(3, stage.now)
    for server in range(4):
        client.receive(server, stage.replicas[server].greeting(), stage.now)
    stage.finish(client)


def test_a_client_does_not_leave_a_quorum_out_for_one_server_and_a_liar() -> None:
    """Nine servers, and only 8 is faulty of the two that may be: it lies.  Of the others 0 to 6 cannot reach two each,
    so that 7 alone notes the life that 8 begins.  The liar tells a client the same as 7 does, which is more than can
    lie: the client leaves out the seven that agree and make a quorum, and waits for ever.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), range(9))
    for server in range(8):
        stage.post(8, server, StartupQuery(stage.incarnation(), 1, settled=True).pack(1))

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        is_cut = max(sender, receiver) < 7 and (sender - receiver) % 7 in (1, 6)
        return None if is_cut or (sender == 8 and payload[0] != Type.STARTUP_QUERY) else payload

    stage.go(5.0, mail)
    client = stage.reader(range(8), A)
    client.connected(8, stage.now)
    client.receive(8, IncarnationsReply((*(0,) * 8, stage.incarnation())).pack(), stage.now)
    stage.finish(client)


def test_a_client_does_not_count_what_is_no_longer_said() -> None:
    """Six servers, one may be faulty: 5 lies, and tells a client that 3 lives another life.  It is replaced by an
    honest one, and before the client has called that, 4 lies and says the same.  The client counts both, believes in a
    life that nobody lives, and waits for ever.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(6), A)
    client.receive(5, IncarnationsReply((0, 0, 0, stage.incarnation(), 0, 0)).pack(), stage.now)
    client.disconnected(5, stage.now)
    stage.lose(5)
    stage.go(2.0)
    assert stage.is_whole(5)
    stage.greet(client, range(5))
    client.receive(
        4,
        IncarnationsReply((0, 0, 0, stage.incarnation(), 0, stage.replicas[0]._incarnations.numbers()[5])).pack(),
        stage.now,
    )
    client.connected(5, stage.now)
    stage.greet(client, range(6))
    stage.finish(client)


def test_a_server_that_does_not_know_of_lives_can_be_asked_how_it_is() -> None:
    """Server 3 has lost its disk for the second time and reaches no other server.  Somebody wants to know what is wrong
    with it: their client has heard of its life from the others, and never asks a server that has not.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.lose(3)
    stage.go(2.0)
    stage.lose(3)
    stage.go(1.0, without(3))
    client = stage.client()
    for server in range(4):
        client.connected(server, stage.now)
    stage.greet(client, range(4))
    client.submit_question(3, StatusQuery(), stage.now)
    stage.finish(client)


def test_a_life_that_only_one_server_has_noted_does_not_outlast_it() -> None:
    """Server 3 starts without its disk and begins a life, of which 0 hears first, and tells its clients.  At once 3 has
    its disk again, and is whole before it hears from 0.  Then 0 loses its own disk, with what it was about to tell
    the others.  It learns all anew; everybody is well, and nobody knows of that life but a client, which listens to no
    server any more.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    client = stage.client()
    for server in range(4):
        client.connected(server, stage.now)
    disk = stage.rows[3]
    stage.put_back(3, MemoryRows())
    stage.go(0.2, heard_by_one(3, 0))
    stage.greet(client, [0])
    client.disconnected(3, stage.now)
    stage.put_back(3, disk)
    stage.go(0.1, without(0))
    client.disconnected(0, stage.now)
    stage.lose(0)
    stage.go(3.0)
    assert all(stage.is_whole(server) for server in range(4))
    for server in (0, 3):
        client.connected(server, stage.now)
    stage.greet(client, range(4))
    call = Call("ledger.fetch", ((A, LEDGER),), pack(None), CREDENTIALS)
    client.submit_query([call], stage.now)
    stage.finish(client)


@pytest.mark.parametrize(("b", "t"), [(1, 2), (2, 2)])
def test_a_liar_that_takes_back_what_it_says_of_lives_has_nobody_wait(b: int, t: int) -> None:
    """Server 2 is silent, and the last one lies: every 20 ms it tells the client of another life, or takes that back.
    Each time the client listens to it again, and gives those that it has asked their time anew: it never asks another
    server in the place of the silent one.
    """
    quorums = threshold(b, t)
    world = LoneClientHarness(quorums, [quorums.n - 1], silent=[2])
    liar = quorums.n - 1
    client = world.newcomer()
    says = [(0,) * quorums.n, (*(0,) * liar, 77)]

    def change() -> None:
        says.reverse()
        client.receive(liar, IncarnationsReply(says[0]).pack(), world.clock.now)
        world.flush(client)
        if world.clock.now < 5.0:
            world.clock.after(0.02, change)

    change()
    _, seconds = world.run("append", [A])
    assert seconds < 1.0
