"""Adoption ends in time, though a fetch is slow or too few can vouch (docs/internals/protocol.md, "Vouched adoption").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from collections.abc import Sequence

from qunfs.protocol.model.history import (
    Kind,
)
from qunfs.protocol.model.messages import (
    Status,
    Type,
)
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.protocol.adversaries.forgetting import Forgetting, without
from tests.simulation.scripted import ISOLATED, A

METHOD = Kind.METHOD
LATE = 4


class Holding(Forgetting):
    """Messages of one type wait at their receiver."""

    def __init__(self, b: int, t: int) -> None:
        self.holds: Type | None = None
        self.held_back: list[tuple[int, Origin, bytes]] = []
        super().__init__([A], b, t)

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        if payload[0] != self.holds:
            return super().step(server, origin, payload)
        self.held_back.append((server, origin, payload))
        return []

    def let_through(self) -> None:
        """They are read before the next tick, and whatever follows arrives at once."""
        self.holds = None
        while self.held_back:
            self.arrive(*self.held_back.pop(0))

    def carry(self, server: int, origin: Origin, payload: bytes) -> None:
        self.held_back.append((server, origin, payload))


def test_a_fetch_that_outlasts_the_vouching_ends_in_adoption() -> None:
    stage = Holding(b=1, t=1)
    record = stage.do(Kind.METHOD, [A], range(5), range(3))
    stage.holds = Type.SYNC_REPLY
    stage.adopt(record, LATE)
    stage.now += 60.0
    stage.let_through()
    assert record in stage.held(A)[LATE]
    assert stage.adopt(record, LATE).status is Status.ACCEPTED


class Answering(Forgetting):
    """Servers also answer clients later, when they have asked each other."""

    def __init__(self) -> None:
        self.told: list[tuple[int, bytes]] = []
        super().__init__([A], b=1, t=1)

    def _post(self, sender: int, sends: Sequence[Send]) -> None:
        self.told += [(sender, send.payload) for send in sends if send.origin is not None and not send.origin.is_server]
        super()._post(sender, sends)


def test_what_rebuilt_servers_hold_is_read_at_once_while_another_is_down() -> None:
    """Three servers have lost their disks and learnt all, one after the other.  They do not know what an update of A
    was answered, so that too few can vouch for it.  Now 2 is down, and a client needs 5, which has missed that update:
    5 asks the others for five seconds, and then for five more.  So it is with each file that nobody has used since.
    """
    stage = Answering()
    stage.do(METHOD, [A], range(5), range(5))
    for server in (0, 1, 3):
        stage.lose(server)
        stage.go(2.0)
        assert stage.is_whole(server)
    client = stage.reader([0, 1, 3, 4, 5], A)
    began = stage.now
    stage.told.clear()
    while not client.completions:
        while client.rpc.outgoing or stage.told:
            asked = client.rpc.outgoing
            client.rpc.outgoing = []
            for server, payload in asked:
                stage._post(server, stage.step(server, Origin(False, ISOLATED, 2), payload))
            told = stage.told
            stage.told = []
            for server, payload in told:
                client.receive(server, payload, stage.now)
        stage.go(0.1, without(2))
        client.tick(stage.now)
    assert stage.now - began < 2.0
