"""A fetch may take longer than vouching lasts (docs/protocol.md, "Vouched adoption")."""

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Status, Type
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.adversaries.forgetting import Forgetting
from tests.protocol.scripted import A

LATE = 4


class Holding(Forgetting):
    """Messages of one type wait at their receiver."""

    def __init__(self, b: int, t: int) -> None:
        self.holds: Type | None = None
        self.held_back: list[tuple[int, Origin, bytes]] = []
        super().__init__([A], b, t)

    def _step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        if payload[0] != self.holds:
            return super()._step(server, origin, payload)
        self.held_back.append((server, origin, payload))
        return []

    def let_through(self) -> None:
        """They are read before the next tick, and whatever follows arrives at once."""
        self.holds = None
        while self.held_back:
            server, origin, payload = self.held_back.pop(0)
            for send in self._step(server, origin, payload):
                if send.origin is None or send.origin.is_server:
                    to = send.server if send.origin is None else send.origin.principal
                    self.held_back.append((to, Origin(True, server, 0), send.payload))


def test_a_fetch_that_outlasts_the_vouching_ends_in_adoption() -> None:
    stage = Holding(b=1, t=1)
    record = stage.do(Kind.METHOD, [A], range(5), range(3))
    stage.holds = Type.SYNC_REPLY
    stage.adopt(record, LATE)
    stage.now += 60.0
    stage.let_through()
    assert record in stage.held(A)[LATE]
    assert stage.adopt(record, LATE).status is Status.ACCEPTED
