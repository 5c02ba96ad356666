"""A replica whose replies are falsified on their way out: what all that lie so have in common."""

from typing import Any, Final

from qunfs.adversary.lies import Objects, objects_of
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import HEADER, Reply, ToServer, Type
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.state_machine import Origin, Replica, Send

REMEMBERED_MAX: Final = 65_536
"""Questions whose replies are still to come; more are a flood, and its replies may be true."""


class LyingReplica(Replica):
    """Runs the protocol honestly and says something else."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._asked: dict[tuple[int, int], Objects] = {}

    def step(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        """An honest step with dishonest replies."""
        if HEADER.unpack_from(payload)[0] in (Type.QUERY, Type.UPDATE, Type.ADOPT):
            number, message = parse_to_server_untrusted(payload, origin.principal)
            self.hear(message)
            if len(self._asked) < REMEMBERED_MAX:
                self._asked[origin.link, number] = objects_of(message)
        return self._twisted(super().step(origin, payload, now, wall_ns))

    def tick(self, now: float, wall_ns: int) -> list[Send]:
        """An honest tick with dishonest replies to the requests that waited."""
        return self._twisted(super().tick(now, wall_ns))

    def hear(self, message: ToServer) -> None:
        """Learn from what a client asks, before it is answered."""

    def lie(self, reply: Reply, objects: Objects) -> Reply | None:
        """What to say instead; None to say nothing."""
        raise NotImplementedError

    def _twisted(self, sends: list[Send]) -> list[Send]:
        return [told for send in sends if (told := self._twist(send)) is not None]

    def _twist(self, send: Send) -> Send | None:
        if send.origin is None:  # a question to another server
            return send
        _, number = HEADER.unpack_from(send.payload)
        objects = self._asked.pop((send.origin.link, number), ())
        try:
            _, reply = parse_reply_untrusted(send.payload, objects, self.quorums.n)
            told = self.lie(reply, objects)
        except MalformedMessage:  # the reply to a question that was not remembered
            return send
        if told == reply:
            return send
        self.counters["lies"] += 1
        return None if told is None else send._replace(payload=told.pack(number))
