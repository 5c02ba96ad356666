"""Malevolent servers: a real replica inside, whose replies are dropped, falsified or made up.

They know each other and see what every benign server has.  Each vice is how one reply is spoiled; a liar has some of
them and mixes in the truth, which keeps it in the game.
"""

from collections.abc import Mapping
from random import Random
from typing import TYPE_CHECKING, Final

from qunfs.bench.adversary.lies import damaged, mutated, spoilt_rows
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.in_flight import PING_OBJECT
from qunfs.protocol.model.messages import (
    QUEUE_UP,
    Adopt,
    Culled,
    Enqueue,
    JointEnqueue,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    Reply,
    SignedHistory,
    Status,
    Sync,
    SyncReply,
    ToServer,
    Type,
    Update,
    UpdateReply,
    Vouch,
    VouchReply,
)
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from qunfs.server.wrong_answers import objects_of
from tests.simulation.forgery import Forger
from tests.simulation.network import Link
from tests.simulation.servers import Server
from tests.simulation.watched import WatchedStore

if TYPE_CHECKING:
    from tests.simulation.world import World

VICES: Final = ("silent", "forge", "mimic", "stale", "macs", "answer", "claim", "cull", "sync", "mutate", "refuse")
PERSONAS: Final = ("twins", "amnesia", "high", "locked")
"""Liars that stick to one thing: twins and no lie; accepting everything and storing nothing; records at the end of
time, or as late as is believed; and MACs that are bad for good, as the history that they belong to is never resent."""
OF_HISTORIES: Final = ("forge", "mimic", "stale", "high")
"""The vices of showing another history than one has."""
CALLS: Final = ("in order", "in order", "early", "never")
"""When a liar calls the clients that join its queue."""
_STORING: Final = (bytes((Type.UPDATE,)), bytes((Type.ADOPT,)))
_TO_SERVERS: Final[dict[type, str]] = {SyncReply: "false rows", VouchReply: "false vouching"}
"""Whatever its vice, a liar has one way with each of these."""
COLLUDED: Final = b"\xc4\x03lie"
"""The wrong answer that all liars agree on."""


class Liar(Server):
    """A malevolent server.  With ``twins`` it runs as two replicas, one for each half of its callers."""

    def __init__(self, world: World, index: int, keys: Mapping[int, bytes]) -> None:
        super().__init__(world, index, keys)
        self._choose_character()
        self._stores = [WatchedStore(MemoryRows(), world.limits, world.genesis) for _ in range(1 + self.twins)]
        self._incarnations = [
            Replica(index, world.quorums, self.authenticator, world.registry, store, self.known_rights(), world.limits)
            for store in self._stores
        ]
        self._forger = Forger(world.oracles, self.chance)
        self._objects: tuple[tuple[int, ...], ...] = ()
        self._queueing = Random(f"{world.seed} queue of {index}")
        self._calls = self._queueing.choice(CALLS)
        self._waiting: dict[tuple[Origin | None, int], Query] = {}
        """Map from the sender and number of each request to be called to the read that it stands for."""

    def _choose_character(self) -> None:
        chance = self.chance
        self.vices = tuple(v for v in VICES if chance.random() < 0.35) or (chance.choice(VICES),)
        self.honesty = chance.choice((0.0, 0.2, 0.5, 0.8))
        self._framing = chance.random() < 0.5
        self.twins = chance.random() < 0.3
        persona = Random(f"{self.world.seed} persona of {self.index}")
        if persona.random() < 0.3:
            self._become(persona.choice(PERSONAS))

    def describe(self) -> str:
        """Its character, for the trace."""
        incarnations = ("twins",) if self.twins else ()
        return f"{'+'.join(self.vices + incarnations)} honesty {self.honesty}"

    def is_faulty(self) -> bool:
        """Whether it counts among the t that may be."""
        return True

    def _become(self, persona: str) -> None:
        self.twins = persona == "twins"
        self.vices = () if self.twins else (persona,)
        self.honesty = 1.0 if self.twins else 0.0

    # ---- the server's side

    def work(self, batch: list[tuple[Link, bytes]]) -> None:
        for link, payload in batch:
            self._handle(self.origin(link), payload)
        for store in self._stores:
            store.commit()
            store.changes.clear()
        if any(incarnation.busy() for incarnation in self._incarnations):
            self.schedule_tick()

    def _handle(self, origin: Origin, payload: bytes) -> None:
        incarnation = self._incarnations[origin.principal % len(self._incarnations)]
        now = self.world.clock.now
        wall_ns = self.world.clock.wall_ns(self.skew_s)
        if "amnesia" in self.vices and payload[:1] in _STORING and self._pretend(origin, payload):
            return
        try:
            number, message = parse_to_server_untrusted(payload, 0 if origin.is_server else origin.principal)
            message = message.request if isinstance(message, JointEnqueue) else message
            if isinstance(message, Enqueue):
                payload = self._enqueued(origin, number, message) or payload
            sends = incarnation.step(origin, payload, now, wall_ns)
        except QunfsError:
            return
        self._objects = objects_of(message)
        spoilt: list[Send] = []
        answered = False
        for send in sends:
            is_reply = send.origin == origin and number_untrusted(send.payload) == number
            if is_reply and not answered and not isinstance(message, Enqueue):
                answered = True
                spoilt += self._spoil(send, message)
            else:
                spoilt += self._spoil_call(send)
        if not answered and self.chance.random() < 0.5 and isinstance(message, Update | Adopt):
            lie = UpdateReply(Status.ACCEPTED, histories=self._shown_now(self._objects[0]))
            spoilt += self._lying("claim", Send(origin, -1, b""), lie.pack(number))
        self.dispatch(spoilt)

    def _enqueued(self, origin: Origin, number: int, message: Enqueue) -> bytes:
        """Note a request to be called.  Return the read to run in its place, if it is to be answered early."""
        if not message.hold_ms:
            return b""
        read = Query((QueryItem(message.objects, (b"",) * len(message.objects), want_auth=True),))
        self._waiting[origin, number] = read
        return read.pack(number) if self._calls == "early" else b""

    def _spoil_call(self, send: Send) -> list[Send]:
        """Falsify a message if it calls a waiter, which may happen long after the request."""
        read = self._waiting.get((send.origin, number_untrusted(send.payload)))
        if read is None or send.payload[0] != Type.QUERY_REPLY:
            return [send]
        if self._calls == "never":
            return []
        before = self._objects
        self._objects = objects_of(read)
        try:
            number, reply = parse_reply_untrusted(send.payload, self._objects, self.world.quorums.n)
        except QunfsError:  # A rogue has used the number twice.
            self._objects = before
            return [send]
        assert isinstance(reply, QueryReply)
        result = reply.results[0]
        count = self._queueing.choice((result.answer, b"", b"0", b"9" * 30))
        sends = self._spoil(send._replace(payload=QueryReply((result._replace(answer=count),)).pack(number)), read)
        self._objects = before
        return sends

    def false_ticket(self, otherwise: bytes) -> bytes:
        """Return the answer of a refusal, which often sends the client to the queue."""
        return self._queueing.choice((otherwise, otherwise, QUEUE_UP + b"1", QUEUE_UP + b"9" * 30))

    def _pretend(self, origin: Origin, payload: bytes) -> bool:
        """Accept without doing anything; whether that could be told from the message."""
        try:
            number, message = parse_to_server_untrusted(payload, 0 if origin.is_server else origin.principal)
        except QunfsError:
            return False
        lie = UpdateReply(Status.ACCEPTED, answer=COLLUDED, histories=self._shown_now(objects_of(message)[0]))
        self.dispatch(self._lying("amnesia", Send(origin, -1, b""), lie.pack(number)))
        return True

    def on_tick(self) -> None:
        for incarnation in self._incarnations:
            for send in incarnation.tick(self.world.clock.now, self.world.clock.wall_ns(self.skew_s)):
                self.dispatch(self._spoil_call(send))
        self.work([])

    # ---- lies

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        if self.chance.random() < self.honesty:
            return self._of_one_twin(send)
        vice = self.chance.choice(self.vices)
        if vice == "silent":
            return self._withheld(send)
        if vice == "mutate":
            return self._lying(vice, send, self._mutated(send.payload))
        is_ping = (message.obj == PING_OBJECT) if isinstance(message, Vouch) else self._objects == ((PING_OBJECT,),)
        if is_ping and PING_OBJECT not in self.world.oracles.established:  # There is no history to forge from.
            return [send]
        number, reply = parse_reply_untrusted(send.payload, self._objects, self.world.quorums.n)
        lie = self._lie(vice, reply, message)
        name = _TO_SERVERS.get(type(lie), vice)
        if name == "sync" or (name in OF_HISTORIES and not self._shows_other_histories(lie)):
            return [send._replace(payload=lie.pack(number))]
        return self._lying(name, send, lie.pack(number))

    def _lying(self, name: str, send: Send, payload: bytes) -> list[Send]:
        """Something in place of the truth, unless it is the truth."""
        return [send if payload == send.payload else send._replace(payload=self.world.effects.lie(name, payload))]

    def _withheld(self, send: Send) -> list[Send]:
        if send.origin is not None and not send.origin.is_server:
            self.world.effects.keep_silent(self.index, send.origin.principal)
        return []

    def _of_one_twin(self, send: Send) -> list[Send]:
        """What one of them truly says is a lie if the other would say something else."""
        objects = [obj for some in self._objects for obj in some] if self.twins else []
        if any(len({store.history(obj) for store in self._stores}) > 1 for obj in objects):
            return [send._replace(payload=self.world.effects.lie("twins", send.payload))]
        return [send]

    def _shows_other_histories(self, reply: Reply) -> bool:
        if isinstance(reply, QueryReply):
            parts = reply.results
        elif isinstance(reply, UpdateReply):
            parts = (reply,)
        else:
            parts = ()
        return any(
            shown.history not in (None, *[store.history(obj) for store in self._stores])
            for objects, part in zip(self._objects, parts, strict=False)
            for obj, shown in zip(objects, part.histories, strict=False)
        )

    def _lie(self, vice: str, reply: Reply, message: ToServer) -> Reply:
        if isinstance(reply, QueryReply):
            assert isinstance(message, Query)
            pairs = zip(reply.results, message.items, strict=True)
            return QueryReply(tuple(self._query_lie(vice, r, i.objects) for r, i in pairs))
        if isinstance(reply, UpdateReply):
            return self._update_lie(vice, reply)
        if isinstance(reply, SyncReply) and isinstance(message, Sync):
            return self._sync_lie(reply, message)
        if isinstance(reply, VouchReply) and isinstance(message, Vouch):
            return self._vouch_lie(reply, message)
        return reply

    def _query_lie(self, vice: str, result: QueryResult, objects: tuple[int, ...]) -> QueryResult:
        shown = tuple(self._falsify(vice, obj, s) for obj, s in zip(objects, result.histories, strict=True))
        lts = tuple(lt if s.history is None else s.history.head.lt for lt, s in zip(result.lts, shown, strict=True))
        answer = result.answer
        if vice == "answer" or (vice in ("forge", "claim") and self.chance.random() < 0.5):
            answer = COLLUDED
        code = self.chance.choice(list(Code)) if vice == "refuse" else result.code
        return QueryResult(code, lts, answer, shown, result.followed)

    def _update_lie(self, vice: str, reply: UpdateReply) -> UpdateReply:
        objects = self._objects[0]
        histories = reply.histories or self._shown_now(objects)
        shown = tuple(self._falsify(vice, obj, s) for obj, s in zip(objects, histories, strict=True))
        reply = reply._replace(histories=shown)
        if vice == "claim":
            return reply._replace(status=Status.ACCEPTED, answer=self.chance.choice((reply.answer, COLLUDED)))
        if vice == "answer":
            return reply._replace(answer=COLLUDED)
        if vice == "cull":
            everyone = range(self.world.quorums.n)
            late = self.chance.random() < 0.3
            pairs = tuple(
                Culled(obj, s, late) for obj in self.world.objects for s in everyone if self.chance.random() < 0.7
            )
            return UpdateReply(Status.CULLED, culled=pairs * self.chance.choice((1, 9)))
        if vice == "refuse":
            status = self.chance.choice((Status.FAIL, Status.TIME, Status.REFUSED, Status.BUSY, Status.ANSWERED))
            return UpdateReply(status, self.chance.choice(list(Code)), self.false_ticket(b"no"), shown)
        return reply

    def _falsify(self, vice: str, obj: int, shown: SignedHistory) -> SignedHistory:
        if vice == "locked":
            if shown.history is None:
                return shown
            return SignedHistory(shown.history, self.chance.randbytes(MAC_BYTES * self.world.quorums.n))
        history = shown.history or self._incarnations[0].store.history(obj)
        if vice == "high":
            return self._issued(obj, self._forger.high(obj, history, self.world.clock.wall_ns()))
        if vice == "forge":
            return self._issued(obj, self._forger.history(obj))
        if vice == "stale":
            return self._issued(obj, self._forger.archived(obj))
        if vice == "mimic":
            return self._issued(obj, self.world.oracles.histories[self.world.mimicked()][obj])
        if vice == "macs":
            return SignedHistory(history, self._damaged(self._issued(obj, history).vector))
        return shown

    def _issued(self, obj: int, history: ReplicaHistory) -> SignedHistory:
        return SignedHistory(history, self.authenticator.tags(obj, history).vector)

    def _damaged(self, vector: bytes) -> bytes:
        """MACs that hold for some servers only: any, or all but the liars' common victims."""
        everyone = range(len(vector) // MAC_BYTES)
        victims = self.world.victims if self._framing else [s for s in everyone if self.chance.random() < 0.5]
        return damaged(vector, victims, lambda: self.chance.randbytes(MAC_BYTES))

    def _shown_now(self, objects: tuple[int, ...]) -> tuple[SignedHistory, ...]:
        return tuple(self._issued(obj, self._incarnations[0].store.history(obj)) for obj in objects)

    def _sync_lie(self, reply: SyncReply, message: Sync) -> SyncReply:
        spoilt = spoilt_rows(reply, self.chance.random() < 0.3, message.whole)
        return spoilt._replace(known=self.chance.random() < 0.8)

    def _vouch_lie(self, reply: VouchReply, message: Vouch) -> VouchReply:
        record = self.world.conspiracy.get(message.lt) or self._forger.record(message.obj)
        return VouchReply(record.wire, self.chance.choice((reply.answer, COLLUDED)))

    def _mutated(self, payload: bytes) -> bytes:
        at = self.chance.randrange(len(payload))
        return mutated(payload, at, self.chance.randrange(256))
