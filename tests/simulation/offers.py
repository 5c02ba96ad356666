"""The offers that a benign replica may run as riders, by its messages alone (docs/internals/protocol.md, "Riders")."""

from collections.abc import Iterable
from typing import NamedTuple

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.messages import JointEnqueue, Type
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.parsing import number_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.riders import name_of
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.simulation.effects import Lie


class Sent(NamedTuple):
    """An update, and the client on whose connection it came."""

    client: int
    operation: Operation


def offer_in(payload: bytes) -> Operation | None:
    """Return the update that a request offers, if it offers one."""
    if not payload or payload[0] != Type.ENQUEUE:
        return None
    try:
        _, message = parse_to_server_untrusted(payload, 0)
    except MalformedMessage:
        return None
    return message.offer if isinstance(message, JointEnqueue) else None


class OpenOffers:
    """The offers that one replica has received and not yet replied to."""

    def __init__(self) -> None:
        self._open: dict[tuple[Origin, int], tuple[bytes, Sent]] = {}
        """Map from the connection and number of a request to the offer in it, with its name."""
        self._requests: set[tuple[Origin, int]] = set()
        self._unpromised: dict[bytes, Sent] = {}
        """By name, the offers about which a reply promises nothing: those sent twice, and those of rogues."""

    def received(self, origin: Origin, payload: bytes) -> None:
        offer = offer_in(payload)
        if offer is None or origin.is_server:
            return
        request = (origin, number_untrusted(payload))
        name = name_of(origin.principal, offer)
        if request in self._requests or isinstance(payload, Lie):
            self._unpromised[name] = Sent(origin.principal, offer)
        else:
            self._open[request] = (name, Sent(origin.principal, offer))
        self._requests.add(request)

    def replied(self, sends: Iterable[Send]) -> None:
        for send in sends if self._open else ():
            if send.origin is not None and send.payload[0] in (Type.QUERY_REPLY, Type.UPDATE_REPLY):
                self._open.pop((send.origin, number_untrusted(send.payload)), None)

    def named(self, name: bytes) -> Sent | None:
        return self._unpromised.get(name) or dict(self._open.values()).get(name)
