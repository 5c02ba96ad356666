"""Attacks by a malevolent client with valid keys.  This module builds the messages, and does no I/O.

Such a client cannot forge histories: it can only present those that servers have sent it, with their MACs.  But it can
choose which histories to present, which servers get a request, and when to stop halfway.

A *view* maps each server of a quorum to the history that a request presents for it.  For the other terms, see
:mod:`qunfs.bench.adversary`.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from qunfs.objects.ids import COUNTER_TYPE, ROOT, type_of
from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.classify import Request, RequestRefused, setup
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import (
    ZERO_TIMESTAMP,
    Kind,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
    method,
)
from qunfs.protocol.model.messages import (
    Adopt,
    Enqueue,
    LeaseNotice,
    LeaseRenewal,
    Query,
    QueryItem,
    QueryReply,
    Status,
    Type,
    UpdateReply,
    pack_update,
    pack_update_body,
)
from qunfs.protocol.model.operation import SESSION_BYTES, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of
from qunfs.protocol.model.read_leases import TERM_S

BURST: Final = 5
"""Number of messages that a flood sends to each server per round."""
ITEMS: Final = 8
"""Number of queries in one message of a flood."""
NOBODY: Final = Credentials(65534, 65534)
_READER: Final = Credentials(1000, 1000)
"""The only user for whom the benchmark's read-only clients may act."""
_NUMBERS: Final = 1 << 32
_HOLD_MS: Final = 60_000
"""Time for which an attacker asks to stay at the front of the queue.  Asking for 0 leaves the queue."""

Out = tuple[int, bytes]
"""A destination server and the payload to send to it."""
Signed = tuple[ReplicaHistory, bytes]
"""A server's history of an object, and its authenticator (one MAC per server)."""


class Attack:
    """Base class of client attacks.  It tracks the servers' histories, and subclasses define each round's messages."""

    awaits_replies = True
    """True if a round waits for the replies to the previous one.  Otherwise only the rate limit paces the rounds."""
    rounds_per_s = 1000.0
    """Default rate limit.  This value is so high that replies set the pace."""
    connections = 1
    """Total number of connections, rounded up so that all servers get equally many.  Rounds use them in rotation."""
    files: Sequence[int] = (ROOT,)
    """The files or directories on which :class:`HoardedLeases` takes read leases.  Other attacks use ``target``."""
    protocol = PROTOCOL
    """The cluster's protocol number.  Replicas refuse an update that carries a different one."""

    def __init__(self, client: int, quorums: QuorumSystem, target: int, chance: Random) -> None:
        self.client = client
        self.quorums = quorums
        self.target = target
        self.chance = chance
        self.wall_ns = 0
        """Wall-clock time, which the caller must set before each round."""
        self.newest: dict[int, Signed] = {}
        """Map from server to the latest history that it has sent."""
        self.first: dict[int, Signed] = {}
        """Map from server to the first history that it sent, which stays authentic but soon becomes stale."""
        self.accepted = 0
        """Number of ACCEPTED replies from individual servers."""
        self._session = chance.randbytes(SESSION_BYTES)
        self._number = 0
        self._sequence = 0
        self._asked = self._answered = 0
        """Bit masks of the servers that the last round was sent to, and of those that have replied."""

    # ---- interface for the transport

    def round(self) -> list[Out]:
        """Return the messages of the next round: the attack if possible, or else a query for histories."""
        out = (self.strike() if len(self.newest) >= self.quorums.q else []) or self.read()
        self._asked = mask_of([server for server, _ in out])
        self._answered = 0
        return out

    def is_answered(self) -> bool:
        """Return whether all recipients of the last round, or a quorum, have replied."""
        return self._answered == self._asked or self.quorums.contains_quorum(self._answered)

    def receive(self, server: int, payload: bytes) -> None:
        """Record the histories in a server's reply.  Malformed replies are ignored."""
        with suppress(MalformedMessage):
            number, reply = parse_reply_untrusted(payload, ((self.target,),), self.quorums.n)
            if number == self._number:
                self._answered |= 1 << server
            if isinstance(reply, UpdateReply):
                self.accepted += reply.status is Status.ACCEPTED
                shown = reply.histories
            elif isinstance(reply, QueryReply) and len(reply.results) == 1:
                shown = reply.results[0].histories
            else:
                return
            for history, vector in shown:
                if history is not None and vector:
                    self.newest[server] = history, vector
                    self.first.setdefault(server, (history, vector))

    def strike(self) -> list[Out]:
        """Return one round of the attack, or an empty list if none is possible now.  Needs a quorum's histories."""
        raise NotImplementedError

    # ---- helpers for subclasses

    def everybody(self) -> range:
        """Return the indexes of all servers."""
        return range(self.quorums.n)

    def some(self) -> list[int]:
        """Return a random, non-empty set of servers that is smaller than a quorum."""
        return self.chance.sample(self.everybody(), self.chance.randrange(1, self.quorums.q))

    def next_number(self) -> int:
        """Return the next message number."""
        self._number = (self._number + 1) % _NUMBERS
        return self._number

    def read(self) -> list[Out]:
        """Return a query to every server for its history of the target, with MACs."""
        payload = Query((QueryItem((self.target,), (b"",), want_auth=True),)).pack(self.next_number())
        return [(server, payload) for server in self.everybody()]

    def operation(self) -> Operation:
        """Return a new operation that increments the target counter."""
        self._sequence += 1
        return Operation(
            (self.target,), (COUNTER_TYPE,), "counter.increment", self.protocol, pack(None), NOBODY,
            self.wall_ns, self.target, self._session, self._sequence,
        )  # fmt: skip

    def newest_view(self) -> dict[int, Signed]:
        """Return the most advanced histories of the target object from a quorum of servers."""
        ahead = sorted(self.newest, key=lambda server: self.newest[server][0].latest.lt, reverse=True)
        return {server: self.newest[server] for server in ahead[: self.quorums.q]}

    def torn_view(self) -> dict[int, Signed]:
        """Return a quorum's newest histories with one replaced by a stale one, so that an update appears half done."""
        view = self.newest_view()
        old = next((server for server in view if self.first[server][0] != view[server][0]), None)
        return view if old is None else {**view, old: self.first[old]}

    def request(self, kind: Kind, view: Mapping[int, Signed], to: Iterable[int]) -> list[Out]:
        """Return messages for a request based on the histories in ``view``, or none if they do not allow that kind."""
        histories = {server: history for server, (history, _) in view.items()}
        shown = ObjectHistorySet.of(self.target, histories, mask_of(list(view)))
        operation = self.operation() if kind is Kind.METHOD else None
        request = Request(kind, self.client, self._session, operation, (shown,))
        try:
            setup(self.quorums, request)
        except RequestRefused:
            return []
        body = pack_update_body(request)
        number = self.next_number()
        issuers = [issuer for _, mask in shown.groups for issuer in servers_of(mask)]
        return [
            (server, pack_update(number, body, b"".join(column(view[issuer][1], server) for issuer in issuers)))
            for server in to
        ]

    def first_update(self, to: Iterable[int]) -> list[Out]:
        """Return messages for an increment that treats the object as never written."""
        request = Request(
            Kind.METHOD, self.client, self._session, self.operation(), (ObjectHistorySet(self.target, ()),)
        )
        payload = pack_update(self.next_number(), pack_update_body(request), b"")
        return [(server, payload) for server in to]

    def barrier(self) -> list[Out]:
        """Return for every server a request for a barrier, the repair step that blocks older updates.

        It is based on the newest histories, or else on a set in which an update appears half done.
        """
        return self.request(Kind.BARRIER, self.newest_view(), self.everybody()) or self.request(
            Kind.BARRIER, self.torn_view(), self.everybody()
        )


class HonestNeighbourLoad(Attack):
    """Increment a private counter as a correct client would, to measure the cost of sharing the machine."""

    def __init__(self, client: int, quorums: QuorumSystem, target: int, chance: Random) -> None:
        own = target + quorums.n * ((1 + client) << 32)  # This id has the target's preferred quorum.
        super().__init__(client, quorums, own, chance)
        self._preferred = quorums.rotated(own)[: quorums.q]

    def read(self) -> list[Out]:
        """Start with an update, which needs no histories.  Its replies supply the histories for the next one."""
        return super().read() if self.newest else self.first_update(self._preferred)

    def strike(self) -> list[Out]:
        """Return an increment, or else the next step in repairing the object: a copy of its version, or a barrier."""
        view = self.newest_view()
        return (
            self.request(Kind.METHOD, view, self._preferred)
            or self.request(Kind.COPY, view, self.everybody())
            or self.barrier()
        )


class Barriers(Attack):
    """Put a barrier on the object in every round trip."""

    def strike(self) -> list[Out]:
        return self.barrier()


class UnfinishedCopies(Attack):
    """Put barriers on the object, and send the copies that would clear them to too few servers."""

    def strike(self) -> list[Out]:
        """Return a repair's final (copy) request for less than a quorum if possible, or else its first (barrier)."""
        return self.request(Kind.COPY, self.newest_view(), self.some()) or self.barrier()


class StaleMethods(Attack):
    """Send updates based on stale histories, which always fail and look like those of a client losing a race."""

    def strike(self) -> list[Out]:
        """Return an update based on the first histories that the servers sent."""
        old = dict(sorted(self.first.items())[: self.quorums.q])
        return self.request(Kind.METHOD, old, self.everybody()) or self.first_update(self.everybody())


class HalfUpdates(Attack):
    """Send each update to less than a quorum, and leave the repair to other clients."""

    def strike(self) -> list[Out]:
        """Return an update for less than a quorum, if the newest histories allow one."""
        return self.request(Kind.METHOD, self.newest_view(), self.some())


class ForgedTickets(Attack):
    """Keep claiming the lowest ticket in the object's queue, and send no update."""

    awaits_replies = False
    rounds_per_s = 50.0

    def round(self) -> list[Out]:
        """Return a request for the front of the queue for every server."""
        payload = Enqueue((self.target,), 0, 1, _HOLD_MS).pack(self.next_number())
        return [(server, payload) for server in self.everybody()]


class SteppingAside(ForgedTickets):
    """Leave the front of the queue before the time there is up and join again, at one server after the other."""

    def round(self) -> list[Out]:
        """Return the messages that leave and join for the next server."""
        number = self.next_number()
        return [(number % self.quorums.n, Enqueue((self.target,), 0, 1, ms).pack(number)) for ms in (0, _HOLD_MS)]


class HoardedLeases(Attack):
    """Take read leases on 256 connections and ignore their recalls, at a few servers after the other."""

    awaits_replies = False
    rounds_per_s = 20.0
    connections = 256
    _first_server = _stay_until_ns = 0

    def round(self) -> list[Out]:
        """Request read leases from just enough servers to block a writer: n-q+1, so that every quorum has one.

        A server's leases are valid for a *term* of ``TERM_S`` seconds.  When the latest term that was granted is over,
        move on to the next servers.
        """
        n = self.quorums.n
        enough = n - self.quorums.q + 1
        if self.wall_ns >= self._stay_until_ns:
            self._first_server += enough
        call = ("attr.getattr", self.protocol, pack(None), _READER)
        reads = [Operation((obj,), (type_of(obj),), *call) for obj in self.files]
        query = Query(tuple(QueryItem(read.objects, (b"",), read.wire) for read in reads))
        payloads = LeaseRenewal(0, self.wall_ns / 1e9).pack(), query.pack(self.next_number())
        return [((self._first_server + place) % n, payload) for place in range(enough) for payload in payloads]

    def receive(self, server: int, payload: bytes) -> None:  # noqa: ARG002 - any server's term counts
        """Note a new term, and acknowledge nothing."""
        notice = parse_reply_untrusted(payload)[1] if payload[0] == Type.LEASE_REPLY else None
        if isinstance(notice, LeaseNotice) and notice.term_from > 0:
            self._stay_until_ns = int((notice.term_from + TERM_S) * 1e9)


class Flood(Attack):
    """Base class of attacks that send to all servers without waiting, and ignore the replies."""

    awaits_replies = False
    rounds_per_s = 50.0

    def round(self) -> list[Out]:
        """Return BURST messages for each server."""
        return [(server, self.message()) for _ in range(BURST) for server in self.everybody()]

    def receive(self, server: int, payload: bytes) -> None:
        """Ignore the reply."""

    def message(self) -> bytes:
        """Return one message of the flood."""
        raise NotImplementedError

    def unknown(self) -> int:
        """Return a random id of an object that does not exist."""
        return self.chance.randrange(1 << 62, 1 << 63)


class TinyFrames(Flood):
    """Flood the servers with the smallest possible messages."""

    def message(self) -> bytes:
        """Return an empty query."""
        return Query(()).pack(self.next_number())


class UnknownIds(Flood):
    """Flood the servers with queries for nonexistent objects, and request MACs for each reply."""

    def message(self) -> bytes:
        """Return a query for ITEMS random ids."""
        items = tuple(QueryItem((self.unknown(),), (b"",), want_auth=True) for _ in range(ITEMS))
        return Query(items).pack(self.next_number())


class ParkedRequests(Flood):
    """Flood the servers with requests that must wait while the servers query each other for nonexistent records."""

    def message(self) -> bytes:
        """Return a request that a server take over a made-up history record, which its peers supposedly hold."""
        lt = LogicalTimestamp(1, 0, self.client, self.chance.randbytes(32))
        record = method(lt, (self.unknown(),), (ZERO_TIMESTAMP,))
        return Adopt(record, mask_of(self.everybody())).pack(self.next_number())


KINDS: Final[Mapping[str, type[Attack]]] = {
    "barriers": Barriers,
    "copies": UnfinishedCopies,
    "stale-methods": StaleMethods,
    "half-updates": HalfUpdates,
    "forged-tickets": ForgedTickets,
    "stepping-aside": SteppingAside,
    "hoarded-leases": HoardedLeases,
    "tiny-frames": TinyFrames,
    "unknown-ids": UnknownIds,
    "parked-requests": ParkedRequests,
    "neighbours": HonestNeighbourLoad,
}
OF_READERS: Final[Sequence[str]] = ("barriers", "copies", "forged-tickets", "stepping-aside", "hoarded-leases")
"""Names of the attacks that a read-only client can also carry out."""
