"""A replica's side of ``qunfs drill``.  Only its messages are affected, and never the state machine or the store.

In a drill the replica lies, ignores messages or is slow for a while, on its operator's order.  The stages and orders
are defined in :mod:`qunfs.host.drill_orders`.
"""

import time
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from qunfs.host.drill_faults import Fault
from qunfs.host.drill_orders import ANNOUNCED, Order
from qunfs.net.connection import Connection
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import Type
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.state_machine import Origin, Send
from qunfs.server.fair_scheduler import Frame
from qunfs.server.wrong_answers import REMEMBERED_MAX, Objects, objects_of, wrong_answers

SLOW_S: Final = 0.2
"""The time that a slow replica adds to each batch of messages."""


def may_follow(stage: str, order: Order) -> bool:
    """Return whether a replica obeys an order, in a stage that is "" outside drills.

    A fault may begin only while its announcement lasts.  After that, another machine could have started a drill.
    """
    return order.stage == Fault.STOP or stage == ("" if order.stage == ANNOUNCED else ANNOUNCED)


class Drill:
    """One stage of a drill, which filters a replica's messages until the monotonic time ``ends_at``."""

    def __init__(self, stage: str, ends_at: float, servers: int, counters: dict[str, int]) -> None:
        self.stage = stage
        self.ends_at = ends_at
        self._servers = servers
        self._counters = counters
        self._ignored: set[Connection] = set()
        self._asked: dict[tuple[int, int], Objects] = {}
        """Map from a request's link and number to its objects, without which the reply cannot be parsed."""

    def delay(self) -> None:
        """Wait before a batch of messages, if the replica is to be slow."""
        if self.stage == Fault.SLOW:
            time.sleep(SLOW_S)

    def incoming(self, batch: Iterable[Frame], origins: Mapping[Connection, Origin]) -> Iterator[Frame]:
        """Yield the frames that the replica is to handle."""
        for connection, payload in batch:
            kind = payload[0] if payload else None
            # Status queries on a connection of their own are answered, so that all machines can see the drill.
            if self.stage == Fault.DIE and (kind != Type.STATUS or connection in self._ignored):
                self._ignored.add(connection)
                continue
            if self.stage == Fault.LIE and kind in (Type.QUERY, Type.UPDATE) and connection in origins:
                self._remember(origins[connection], payload)
            yield connection, payload

    def _remember(self, origin: Origin, payload: bytes) -> None:
        try:
            number, message = parse_to_server_untrusted(payload, origin.principal)
        except MalformedMessage:  # The replica refuses it too.
            return
        if not origin.is_server and len(self._asked) < REMEMBERED_MAX:
            self._asked[origin.link, number] = objects_of(message)

    def outgoing(self, send: Send) -> Send:
        """Return the message to send in place of a true one."""
        if send.origin is None or send.payload[0] not in (Type.QUERY_REPLY, Type.UPDATE_REPLY):
            return send
        objects = self._asked.pop((send.origin.link, number_untrusted(send.payload)), None)
        if not objects:
            return send
        try:
            number, reply = parse_reply_untrusted(send.payload, objects, self._servers)
        except MalformedMessage:  # The client has used one number for two requests.
            return send
        self._counters["drill_lies"] += 1
        return send._replace(payload=wrong_answers(reply).pack(number))

    def end(self) -> None:
        """Close the connections whose messages were ignored, since no peer expects a gap in a connection."""
        for connection in self._ignored:
            connection.close("a drill has ended")
