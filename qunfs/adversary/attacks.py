"""What a malevolent client with valid keys can do to objects, message by message; no network in here.

Such a client cannot forge: it shows histories that servers have given it, with their MACs.  What it may do is choose
which of them to show, to whom to send a request, and when to stop half-way.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from random import Random
from typing import Final

from qunfs.objects.ids import COUNTER_TYPE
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
    Query,
    QueryItem,
    QueryReply,
    Status,
    UpdateReply,
    pack_update,
    pack_update_body,
)
from qunfs.protocol.model.operation import SESSION_BYTES, Credentials, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

BURST: Final = 5
"""Messages of a flood to each server in a round."""
ITEMS: Final = 8
"""Questions in one message of a flood."""
NOBODY: Final = Credentials(65534, 65534)
_NUMBERS: Final = 1 << 32

Out = tuple[int, bytes]
"""A server, and a payload for it."""
Signed = tuple[ReplicaHistory, bytes]
"""A history of a server's and its MACs for all servers."""


class Attack:
    """What all of them know and can do; a kind says what a round is."""

    awaits_replies = True
    """Whether a round begins when the last one has been answered; otherwise by the clock alone."""
    rounds_per_s = 1000.0
    """Rounds at most, unless somebody says otherwise: here so many that it is replies that they wait for."""

    def __init__(self, client: int, quorums: QuorumSystem, target: int, chance: Random) -> None:
        self.client, self.quorums, self.target, self.chance = client, quorums, target, chance
        self.wall_ns = 0
        """The clock, to be set before each round."""
        self.newest: dict[int, Signed] = {}
        """What each server has shown last."""
        self.first: dict[int, Signed] = {}
        """What each showed first: a true history for ever, and out of date soon."""
        self.accepted = 0
        """Requests that single servers have taken."""
        self._session = chance.randbytes(SESSION_BYTES)
        self._number = 0
        self._sequence = 0
        self._asked = self._answered = 0
        """The servers that the last round went to, and those that have replied."""

    # ---- for whoever carries the messages

    def round(self) -> list[Out]:
        """What to send now."""
        out = (self.strike() if len(self.newest) >= self.quorums.q else []) or self.read()
        self._asked, self._answered = mask_of([server for server, _ in out]), 0
        return out

    def is_answered(self) -> bool:
        """Whether the last round has been answered, by all that it went to or by a quorum."""
        return self._answered == self._asked or self.quorums.contains_quorum(self._answered)

    def receive(self, server: int, payload: bytes) -> None:
        """Learn from a reply; what is not understood is of no use."""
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
        """A round of the kind, when a quorum's histories are known; nothing when there is no way just now."""
        raise NotImplementedError

    # ---- means

    def everybody(self) -> range:
        """All servers."""
        return range(self.quorums.n)

    def some(self) -> list[int]:
        """Fewer servers than a quorum, others each time."""
        return self.chance.sample(self.everybody(), self.chance.randrange(1, self.quorums.q))

    def next_number(self) -> int:
        """The number of a further message."""
        self._number = (self._number + 1) % _NUMBERS
        return self._number

    def read(self) -> list[Out]:
        """Ask all for their histories and MACs."""
        payload = Query((QueryItem((self.target,), (b"",), want_auth=True),)).pack(self.next_number())
        return [(server, payload) for server in self.everybody()]

    def operation(self) -> Operation:
        """One more increment."""
        self._sequence += 1
        return Operation(
            (self.target,), (COUNTER_TYPE,), "counter.increment", 1, pack(None), NOBODY,
            self.wall_ns, self.target, self._session, self._sequence,
        )  # fmt: skip

    def newest_view(self) -> dict[int, Signed]:
        """The histories of a quorum, those that are furthest."""
        ahead = sorted(self.newest, key=lambda server: self.newest[server][0].latest.lt, reverse=True)
        return {server: self.newest[server] for server in ahead[: self.quorums.q]}

    def torn_view(self) -> dict[int, Signed]:
        """The same with one old history among them: it looks as if an update had stopped half-way."""
        view = self.newest_view()
        old = next((server for server in view if self.first[server][0] != view[server][0]), None)
        return view if old is None else {**view, old: self.first[old]}

    def request(self, kind: Kind, view: Mapping[int, Signed], to: Iterable[int]) -> list[Out]:
        """A request that goes by these histories; nothing when they do not allow one of the kind."""
        histories = {server: history for server, (history, _) in view.items()}
        shown = ObjectHistorySet.of(self.target, histories, mask_of(list(view)))
        operation = self.operation() if kind is Kind.METHOD else None
        made = Request(kind, self.client, self._session, operation, (shown,))
        try:
            setup(self.quorums, made)
        except RequestRefused:
            return []
        body, number = pack_update_body(made), self.next_number()
        issuers = [issuer for _, mask in shown.groups for issuer in servers_of(mask)]
        return [
            (server, pack_update(number, body, b"".join(column(view[issuer][1], server) for issuer in issuers)))
            for server in to
        ]

    def first_update(self, to: Iterable[int]) -> list[Out]:
        """An increment as if the object had never been used."""
        request = Request(
            Kind.METHOD, self.client, self._session, self.operation(), (ObjectHistorySet(self.target, ()),)
        )
        payload = pack_update(self.next_number(), pack_update_body(request), b"")
        return [(server, payload) for server in to]

    def barrier(self) -> list[Out]:
        """A barrier at every server, by whatever view calls for one."""
        return self.request(Kind.BARRIER, self.newest_view(), self.everybody()) or self.request(
            Kind.BARRIER, self.torn_view(), self.everybody()
        )


class Neighbours(Attack):
    """Attacks nobody and increments a counter of its own, as correct clients do: the price of sharing the machine."""

    def __init__(self, client: int, quorums: QuorumSystem, target: int, chance: Random) -> None:
        own = target + quorums.n * ((1 + client) << 32)  # which prefers the same servers
        super().__init__(client, quorums, own, chance)
        self._preferred = quorums.rotated(own)[: quorums.q]

    def read(self) -> list[Out]:
        """The first update needs nothing read, and the replies to each say what the next one goes by."""
        return super().read() if self.newest else self.first_update(self._preferred)

    def strike(self) -> list[Out]:
        """An increment, or what makes one possible again."""
        view = self.newest_view()
        return (
            self.request(Kind.METHOD, view, self._preferred)
            or self.request(Kind.COPY, view, self.everybody())
            or self.barrier()
        )


class Barriers(Attack):
    """Puts a barrier on the object in each round trip."""

    def strike(self) -> list[Out]:
        """One more."""
        return self.barrier()


class UnfinishedCopies(Attack):
    """Puts barriers on the object and begins the copies that would end them, at too few servers, for ever."""

    def strike(self) -> list[Out]:
        """A copy where a barrier allows it."""
        return self.request(Kind.COPY, self.newest_view(), self.some()) or self.barrier()


class StaleMethods(Attack):
    """Sends updates that go by histories of long ago: they always fail, and look like those of one who loses."""

    def strike(self) -> list[Out]:
        """One more, by the histories that were seen first."""
        old = dict(sorted(self.first.items())[: self.quorums.q])
        return self.request(Kind.METHOD, old, self.everybody()) or self.first_update(self.everybody())


class HalfUpdates(Attack):
    """Sends each update to some servers only and leaves the rest to others."""

    def strike(self) -> list[Out]:
        """A new update by the newest histories, as soon as these allow it."""
        return self.request(Kind.METHOD, self.newest_view(), self.some())


class Flood(Attack):
    """Sends without waiting, to all servers alike; no reply is of any use."""

    awaits_replies = False
    rounds_per_s = 50.0

    def round(self) -> list[Out]:
        """So many messages for each server."""
        return [(server, self.message()) for _ in range(BURST) for server in self.everybody()]

    def receive(self, server: int, payload: bytes) -> None:
        """Nothing to learn."""

    def message(self) -> bytes:
        """One of them."""
        raise NotImplementedError

    def unknown(self) -> int:
        """The id of an object that nobody has made."""
        return self.chance.randrange(1 << 62, 1 << 63)


class TinyFrames(Flood):
    """Floods servers with the smallest messages that there are."""

    def message(self) -> bytes:
        """A question about nothing."""
        return Query(()).pack(self.next_number())


class UnknownIds(Flood):
    """Floods servers with queries for objects that nobody has made, and has each answer authenticated."""

    def message(self) -> bytes:
        """Other ids each time."""
        items = tuple(QueryItem((self.unknown(),), (b"",), want_auth=True) for _ in range(ITEMS))
        return Query(items).pack(self.next_number())


class ParkedRequests(Flood):
    """Floods servers with requests that they can only park while they ask each other for records that do not exist."""

    def message(self) -> bytes:
        """The adoption of a made-up record."""
        lt = LogicalTimestamp(1, 0, self.client, self.chance.randbytes(32))
        record = method(lt, (self.unknown(),), (ZERO_TIMESTAMP,))
        return Adopt(record, mask_of(self.everybody())).pack(self.next_number())


KINDS: Final[Mapping[str, type[Attack]]] = {
    "barriers": Barriers,
    "copies": UnfinishedCopies,
    "stale-methods": StaleMethods,
    "half-updates": HalfUpdates,
    "tiny-frames": TinyFrames,
    "unknown-ids": UnknownIds,
    "parked-requests": ParkedRequests,
    "neighbours": Neighbours,
}
OF_READERS: Final[Sequence[str]] = ("barriers", "copies")
"""Those that a client which may change nothing can do as well."""
