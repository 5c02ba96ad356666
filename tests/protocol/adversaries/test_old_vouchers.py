"""What peers vouched for long ago (docs/internals/protocol.md, "Vouched adoption")."""

from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import Status, Type
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import A

HOLDERS = (0, 1, 2, 3)
LOST = 2
LIAR = 3
LATE = 4


class Lossy(Forgetting):
    """Questions for a version can get lost."""

    loses_syncs = False

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        return [] if self.loses_syncs and payload[0] == Type.SYNC else super().step(server, origin, payload)


def test_an_adoption_that_failed_revives_nothing_a_day_later() -> None:
    """One disk is lost and one server lies, by leaving the record out of its list: two faults at t = 2."""
    stage = Lossy([A], b=1, t=2)
    stage.do(Kind.METHOD, [A], range(7), range(9))
    record = stage.do(Kind.METHOD, [A], range(7), HOLDERS)
    stage.loses_syncs = True
    stage.adopt(record, LATE)
    stage.go(6.0)
    stage.loses_syncs = False
    stage.lose(LOST)
    stage.go(3.0)
    assert stage.is_whole(LOST)
    silent = [server for server, history in stage.held(A).items() if record not in history or server == LIAR]
    assert len(silent) == stage.quorums.q, "a quorum shows nothing of it, so its blocks are collected"
    stage.now += 86_400.0
    assert stage.adopt(record, LATE + 1).status is Status.FAIL, "too few vouch for it now"
    stage.now += 60.0
    accepted = [server for server in range(LATE, 9) if stage.adopt(record, server).status is Status.ACCEPTED]
    assert accepted == []
