"""Malevolent servers that lie about the past: about lives, their own and others', and about what they hold."""

from typing import Final

from qunfs.protocol.model.history import ZERO_HISTORY, ReplicaHistory
from qunfs.protocol.model.messages import (
    Begin,
    BeginReply,
    LivesReply,
    Recall,
    RecallReply,
    Reply,
    ToServer,
)
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.simulation.liars import Liar

WAYS: Final = ("lives", "own lives", "floods", "older", "recalls", "first", "nothing")


class LifeLiar(Liar):
    """A liar that has some ways of lying about the past as well."""

    def _choose_character(self) -> None:
        super()._choose_character()
        self.ways = tuple(way for way in WAYS if self.chance.random() < 0.4)
        self._sincere = self.chance.choice((0.0, 0.3, 0.8))

    def describe(self) -> str:
        return f"{super().describe()}; about the past: {'+'.join(self.ways) or 'nothing but the truth'}"

    def _handle(self, origin: Origin, payload: bytes) -> None:
        super()._handle(origin, payload)
        chance = self.chance
        if "own lives" in self.ways and chance.random() < 0.05:
            told = Begin(self._life(), chance.randrange(3), settled=True)
            for server in chance.sample(self.world.oracles.benign, chance.choice((1, 1, 2, 5))):
                self.dispatch([Send(None, server, told.pack(0))])
        if "floods" in self.ways and chance.random() < 0.2:
            lives = LivesReply(tuple(self._life() for _ in range(self.world.quorums.n)))
            to = (
                Send(None, chance.choice(self.world.oracles.benign), b"") if origin.is_server else Send(origin, -1, b"")
            )
            self.dispatch([to._replace(payload=lives.pack(chance.randrange(2)))])

    def _life(self) -> int:
        clock = self.world.clock.wall_ns() // 1000
        return self.chance.choice((0, 1, clock, clock + self.chance.randrange(1 << 33), (1 << 63) - 1))

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        if not isinstance(message, Begin | Recall):
            return super()._spoil(send, message)
        if self.chance.random() < self._sincere:
            return [send]
        if "nothing" in self.ways and self.chance.random() < 0.5:
            return []
        number = int.from_bytes(send.payload[1:5], "big")
        self.world.seen["lies about the past"] += 1
        return [send._replace(payload=self._of_the_past(message).pack(number))]

    def _of_the_past(self, message: Begin | Recall) -> Reply:
        n, chance = self.world.quorums.n, self.chance
        if isinstance(message, Begin):
            lives = tuple((self._life() if "lives" in self.ways else 0, chance.randrange(3)) for _ in range(n))
            return BeginReply("older" in self.ways, lives)
        objects = message.objects or [o for o in self.world.oracles.objects if o > message.after]
        if "first" in self.ways and not message.objects:
            return RecallReply(True, ((message.after + 1, b""),), more=True)
        listed = [(obj, self._recalled(obj).wire if chance.random() < 0.9 else b"") for obj in sorted(set(objects))]
        return RecallReply(True, tuple(listed))

    def _recalled(self, obj: int) -> ReplicaHistory:
        if "recalls" not in self.ways or obj not in self.world.oracles.objects:
            return ZERO_HISTORY
        return self.chance.choice(
            (
                self._forger.archived(obj),
                self._forger.history(obj),
                self.world.oracles.histories[self.world.mimicked()][obj],
            )
        )
