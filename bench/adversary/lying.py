"""The base class of replicas that run the protocol correctly, but falsify their outgoing replies."""

from typing import Any

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import HEADER, Reply, ToServer, Type
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.server.wrong_answers import REMEMBERED_MAX, Objects, objects_of


class LyingReplica(Replica):
    """A replica that runs the protocol correctly, and passes each reply through :meth:`lie`."""

    def __init__(self, *arguments: Any, **named: Any) -> None:
        super().__init__(*arguments, **named)
        self._asked: dict[tuple[int, int], Objects] = {}
        """The objects of each unanswered request, by (connection, message number).  Parsing the reply needs them."""

    def step(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        """Handle a message correctly, then falsify the replies."""
        if HEADER.unpack_from(payload)[0] in (Type.QUERY, Type.UPDATE, Type.ADOPT, Type.ENQUEUE):
            number, message = parse_to_server_untrusted(payload, origin.principal)
            self.hear(message)
            if len(self._asked) < REMEMBERED_MAX:
                self._asked[origin.link, number] = objects_of(message)
        return self._falsify_all(super().step(origin, payload, now, wall_ns))

    def tick(self, now: float, wall_ns: int) -> list[Send]:
        """Run the timers correctly, then falsify the replies to requests that were waiting."""
        return self._falsify_all(super().tick(now, wall_ns))

    def hear(self, message: ToServer) -> None:
        """Inspect a request before it is handled.  Subclasses may override this hook."""

    def lie(self, reply: Reply, objects: Objects) -> Reply | None:
        """Return the reply to send instead of the true one, or None to send nothing."""
        raise NotImplementedError

    def _falsify_all(self, sends: list[Send]) -> list[Send]:
        return [false_reply for send in sends if (false_reply := self._falsify(send)) is not None]

    def _falsify(self, send: Send) -> Send | None:
        if send.origin is None:  # This is a request to another server, not a reply.
            return send
        _, number = HEADER.unpack_from(send.payload)
        objects = self._asked.pop((send.origin.link, number), ())
        try:
            _, reply = parse_reply_untrusted(send.payload, objects, self.quorums.n)
            false_reply = self.lie(reply, objects)
        except MalformedMessage:  # The request was not tracked, so its reply cannot be parsed.
            return send
        if false_reply == reply:
            return send
        self.counters["lies"] += 1
        return None if false_reply is None else send._replace(payload=false_reply.pack(number))
