"""The base class of a *phase*: one round trip from the client to a quorum.

A subclass supplies the request (``message``), caches what replies bring (``note``), and decides when they are enough
(``judge``).  :mod:`.quorum_rpc` sends the requests and runs the timers, and keeps its state for a phase in the phase.

Replicas that agree send identical bytes apart from their MACs.  A phase groups replies by those bytes, so that each
distinct reply is parsed and evaluated once, however many servers there are.
"""

import math
from abc import ABCMeta, abstractmethod
from collections.abc import Sequence
from typing import Any, Final

from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.messages import BODY_HEADER, Reply
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.parsing import (
    parse_reply_body_untrusted,
    pending_vectors,
    reply_head_untrusted,
)

RESEND_MIN_S: Final = 0.5
_BODY: Final = BODY_HEADER.size


class MatchingReplies:
    """A group of replies in one phase that are byte-identical apart from their MAC vectors."""

    __slots__ = ("head", "length", "noted", "reply", "servers", "vectors")

    def __init__(self, head: bytes, reply: Reply, length: int) -> None:
        self.head: Final = head
        """The bytes of the reply, without the MAC vectors."""
        self.reply: Final = reply
        """The parsed reply.  It has a placeholder where a history has a MAC vector."""
        self.length: Final = length
        """Length of a whole reply, including the MAC vectors."""
        self.vectors: Final[dict[int, bytes]] = {}
        """Map from server to its MAC vectors.  An entry stays even if the server later sends a different reply."""
        self.servers = 0
        self.noted = 0
        """Bitmap of the servers whose reply has been passed to :meth:`Phase.note`."""


class Phase(metaclass=ABCMeta):
    """One round trip to a quorum.  A subclass defines the request and decides when the replies are enough."""

    __slots__ = (
        "alike", "asked", "began", "everyone", "expected", "held_s", "is_for_one", "is_read", "name", "near_s",
        "number", "objects", "order", "probe_at", "renewed", "replied", "replies", "resend_at", "resend_to",
        "resend_wait", "sent", "sent_again", "settle_at", "sufficient", "usual_s", "wanted", "wrong_answers",
    )  # fmt: skip

    def __init__(
        self,
        name: str,
        order: Sequence[int],
        objects: tuple[tuple[int, ...], ...],
        expected: tuple[ReplicaHistory, ...] = (),
        everyone: bool = False,
    ) -> None:
        self.name = name
        self.order = order
        """The servers to ask, the preferred ones first."""
        self.objects = objects
        """The objects of each item of the request."""
        self.expected = expected
        """Histories that the replies will probably contain, and that then need no parsing."""
        self.everyone: Final = everyone
        """Whether to contact all servers at once, since some may claim to accept a request and later deny it."""
        self.is_for_one = False
        """True for a request to a single server, whose reply is not compared with other servers' replies."""
        self.is_read = False
        """True for a read of histories, with or without queries, which changes no object."""
        self.alike: list[MatchingReplies] = []
        """The distinct replies so far."""
        self.replied = 0
        """Bitmap of the servers that have replied."""
        self.replies = 0
        """Number of servers that have replied."""
        self.renewed = False
        """True if servers' keys or incarnations changed during this round trip, which invalidated its MACs."""
        self.asked: dict[int, float] = {}
        """Map from each server that was asked to the time of the last request to it."""
        self.sent = 0
        """Bitmap of the servers that were sent the request at least once."""
        self.sent_again = 0
        """Bitmap of the servers that were sent the request more than once."""
        self.number = 0
        """The request number, which replies repeat."""
        self.wanted = 0
        """Number of servers from which replies are wanted.  It grows if replies are late or inconclusive."""
        self.sufficient = 0
        """Number of replies that can decide the phase, which is usually the size of a quorum."""
        self.began = 0.0
        self.probe_at = 0.0
        self.resend_at = 0.0
        self.settle_at = math.inf
        self.resend_wait = RESEND_MIN_S
        """The current interval between resends.  :mod:`.quorum_rpc` explains the three deadlines above."""
        self.resend_to = 0
        """Bitmap of the servers that get the request again once it is known not to be in transit."""
        self.held_s = 0.0
        """If not 0, servers may rightly hold back their replies, and the phase ends with False after this time."""
        self.usual_s = 0.0
        """Typical reply time in this phase, against which slow servers are measured."""
        self.near_s = math.inf
        """The time that all but t servers of a quorum took."""
        self.wrong_answers: tuple[tuple[int, str], ...] = ()
        """For each answer that was outvoted, the bitmap of its senders and a description of how it differed."""

    def first_operation(self) -> Operation | None:
        """Return the first operation that the request asks the servers to run, if there is one."""
        return None

    def shorten_hold(self, now: float) -> None:  # noqa: B027 - only phases with ``held_s`` need it
        """Lower ``held_s`` and ``probe_at`` after a reply, if the remaining ones should now follow soon."""

    @abstractmethod
    def message(self, server: int) -> bytes:
        """Return the request to send to a server."""

    def timeout_s(self) -> float:
        """Return how long after its start the phase waits for silent servers, even those known to be slow."""
        return 0.0

    def gives_up_after_s(self) -> float:
        """Return the length of silence after which :meth:`timeout_s` no longer applies to a server."""
        return math.inf

    def is_large(self) -> bool:
        """Return whether one server sends a long answer, and the others only its digest."""
        return False

    def put_off(self) -> int:
        """Return the bitmap of the servers that replied that they cannot answer yet, and need a resend."""
        return 0

    @abstractmethod
    def note(self, alike: MatchingReplies, servers: int) -> None:
        """Handle the new replies of ``servers``.  Called before :meth:`judge`."""

    @abstractmethod
    def judge(self, final: bool) -> Any:
        """Return the outcome, or None to keep waiting.  ``final`` is true if no more replies are expected soon."""

    def take_untrusted(self, server: int, payload: bytes, servers: int) -> None:
        """Store a server's reply, replacing any earlier reply from it.  Raises MalformedMessage.

        ``servers`` is the number of servers in the cluster, and so of MACs in each vector.
        """
        for matching in self.alike:
            if payload.startswith(matching.head):
                break
        else:
            kind, _, end = reply_head_untrusted(payload)
            reply = parse_reply_body_untrusted(kind, payload[_BODY:end], self.objects, self.expected)
            matching = MatchingReplies(payload[:end], reply, end + pending_vectors(reply) * servers * MAC_BYTES)
        if len(payload) != matching.length:
            raise MalformedMessage("more or fewer vectors of MACs than histories")
        bit = 1 << server
        if self.replied & bit:
            self._forget(server)
        else:
            self.replied |= bit
            self.replies += 1
        matching.vectors[server] = payload[len(matching.head) :]
        if not matching.servers:
            self.alike.append(matching)
        matching.servers |= bit

    def begin_anew(self) -> None:
        """Discard all replies, so that every server can be sent the request again."""
        self.renewed = True
        self.asked.clear()
        self.alike.clear()
        self.replied = self.replies = 0
        self.settle_at = math.inf

    def _forget(self, server: int) -> None:
        for matching in self.alike:
            matching.servers &= ~(1 << server)
            matching.noted &= ~(1 << server)
        self.alike = [matching for matching in self.alike if matching.servers]

    def note_new(self) -> None:
        """Call :meth:`note` for the replies that it has not seen yet."""
        for matching in self.alike:
            if matching.servers != matching.noted:
                self.note(matching, matching.servers & ~matching.noted)
                matching.noted = matching.servers
