"""What liars may say to a client that is alone, and what malevolent clients may have left behind.

All liars work together: what they do in a phase of the client's follows from one number, its *gene*, so that a search
can change what happens in one phase and keep the others.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Final

from qunfs.protocol.client.query_round import answer_digest
from qunfs.protocol.model.authenticator import MAC_BYTES, column
from qunfs.protocol.model.classify import setup
from qunfs.protocol.model.errors import VersionMissing
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Candidate,
    Kind,
    LogicalTimestamp,
    ObjectHistorySet,
    ReplicaHistory,
    barrier,
    copy,
    method,
    unpack_timestamp,
)
from qunfs.protocol.model.messages import (
    Adopt,
    Culled,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    SignedHistory,
    Status,
    Update,
    UpdateReply,
)
from qunfs.protocol.model.operation import Code, parse_operation_untrusted
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica.execution import run_query
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.adversaries.alone_world import LoneClientHarness
from tests.support.ledgers import SIMULATED

HISTORIES: Final = ("own", "like", "old", "zero", "mix", "support", "support", "top", "top each", "phantom", "renew")
UPDATES: Final = ("honest", "deny", "forget", *["fail"] * 2, *["cull"] * 2, "late", "busy", "refuse", "time", "silent")
QUERIES: Final = ("honest", "true", "true", "lie", "later", "unknown", "silent")
LT_END: Final = 45


class Forger:
    """Histories that liars can show, given all that anybody has accepted."""

    def __init__(self, world: LoneClientHarness) -> None:
        self.world = world

    def records(self, obj: int) -> dict[Candidate, set[int]]:
        """What correct servers hold or held of an object, and who holds it now."""
        found: dict[Candidate, set[int]] = {}
        for server in self.world.correct:
            for history in self.world.past.get((server, obj), ()):
                for record in history.records:
                    found.setdefault(record, set())
            for record in self.world.history(server, obj).records:
                found.setdefault(record, set()).add(server)
        return found

    def history(self, how: str, server: int, obj: int, common: Random, own: Random) -> ReplicaHistory:
        """A history that a liar shows of an object; ``common`` chance is the same for all liars."""
        world = self.world
        true = world.history(server, obj)
        if how == "own":
            return true
        if how == "like":
            return world.history(common.choice(world.live), obj)
        if how == "old":
            return common.choice(world.past.get((common.choice(world.live), obj), [true]))
        if how == "zero":
            return ZERO_HISTORY
        records = self.records(obj)
        latest = max(records, key=lambda r: r.lt)
        versions = sorted([r for r in records if r.kind is not Kind.BARRIER], key=lambda r: r.lt)
        barriers = sorted([r for r in records if r.kind is Kind.BARRIER], key=lambda r: r.lt)
        if how == "mix":
            head = own.choice(versions)
            return self.joined(own.choice(versions), head, own.choice([None, *barriers]))
        if how == "support":  # what lacks just the liars' word
            few = [v for v in versions if records[v] and not world.quorums.contains_repairable(mask_of([*records[v]]))]
            head = common.choice(few or versions)
            base = min(versions, key=lambda v: v.lt)
            return self.joined(base, head, common.choice([None, *barriers[-1:], *barriers[-1:]]))
        like = world.history(common.choice(world.live), obj)
        if how in ("top", "top each"):
            chance = common if how == "top" else own
            lt = LogicalTimestamp(latest.lt.time + 1, 1, chance.choice((1, 1999)), chance.randbytes(32))
            return self.joined(like.base, like.head, barrier(lt, (obj,), (like.head.src,)))
        chance = common if common.random() < 0.7 else own
        time = max(1, latest.lt.time + chance.choice((0, 1, 1)))
        lt = LogicalTimestamp(time, 0, chance.choice((1, 1999)), chance.randbytes(32))
        if how == "phantom":
            siblings = chance.sample(range(600, 640), chance.choice((1, 3, 7)))
            objects = tuple(sorted({obj, *siblings}))
            return self.joined(like.base, method(lt, objects, (like.head.src,) * len(objects)), None)
        source = chance.choice([v for v in versions if v is not ZERO] or [ZERO])
        if source is ZERO:
            return true
        times = tuple([source.src] * len(source.objects))
        made = copy(lt, source.objects, times, times, continues=source)
        return self.joined(like.base, made, chance.choice((None, *barriers[-1:])))

    @staticmethod
    def joined(base: Candidate, head: Candidate, top: Candidate | None) -> ReplicaHistory:
        """A history of these, as far as one can have them."""
        if head.lt < base.lt:
            base, head = head, base
        records = {base.lt: base, head.lt: head}
        if top is not None and top.lt > base.lt:
            records[top.lt] = top
        return ReplicaHistory([records[lt] for lt in sorted(records)])


class Liars:
    """Replies of all liars; ``genes`` are by client and number of the phase.

    With ``only`` they show histories of one kind, and take no update.
    """

    def __init__(
        self, world: LoneClientHarness, seed: int, genes: Mapping[tuple[int, int], int], only: str = ""
    ) -> None:
        self._world = world
        self._seed = seed
        self._genes = genes
        self._only = only
        self._forger = Forger(world)

    def __call__(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        world = self._world
        if origin.is_server:
            if Random(f"{self._seed} {server}").random() < 0.5:
                return []
            return [(0.0, send.payload) for send in world.step(server, origin, payload) if send.origin == origin]
        number, message = parse_to_server_untrusted(payload, origin.principal)
        key = world.clients, number
        gene = self._genes.get(key, hash((self._seed, key)))
        common = Random(gene)
        own = Random(f"{gene} {server}")
        how = common.choice(HISTORIES), common.choice(HISTORIES), common.random() < 0.2
        if self._only:
            how = self._only, self._only, False
        if isinstance(message, Query):
            kind = "true" if self._only else common.choice(QUERIES)
            if kind == "honest":
                return self._honestly(server, origin, payload)
            if kind == "silent":
                return []
            results = tuple(self._result(server, item, kind, how, common, own) for item in message.items)
            return [(0.0, QueryReply(results).pack(number))]
        kind = common.choice(UPDATES) if common.random() < 0.7 else own.choice(UPDATES)
        if self._only:
            kind = "fail"
        if kind == "honest" or not isinstance(message, Update | Adopt):
            return self._honestly(server, origin, payload)
        reply = self._reply(server, message, kind, how, common, own)
        return [] if reply is None else [(0.0, reply.pack(number))]

    def _honestly(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        """Do what an honest server does; what it asks others for it does not get."""
        sends = self._world.step(server, origin, payload)
        return [(0.0, send.payload) for send in sends if send.origin == origin]

    def _shown(
        self, server: int, objects: Sequence[int], how: tuple[str, str, bool], common: Random, own: Random, auth: bool
    ) -> tuple[SignedHistory, ...]:
        shown = []
        bad = own.sample(self._world.correct, own.randint(1, len(self._world.correct))) if how[2] else ()
        for place, obj in enumerate(objects):
            history = self._forger.history(how[place % 2], server, obj, common, own)
            vector = self._world.authenticators[server].tags(obj, history).vector if auth else b""
            if bad and auth:
                n = self._world.quorums.n
                vector = b"".join([bytes(MAC_BYTES) if s in bad else column(vector, s) for s in range(n)])
            shown.append(SignedHistory(history, vector))
        return tuple(shown)

    def _result(
        self, server: int, item: QueryItem, kind: str, how: tuple[str, str, bool], common: Random, own: Random
    ) -> QueryResult:
        shown = self._shown(server, item.objects, how, common, own, item.want_auth)
        lts = [one.history.head.src for one in shown if one.history is not None]
        if item.at:
            lts = [unpack_timestamp(item.at, place * LT_END) for place in range(len(item.objects))]
        if not item.operation:
            return QueryResult(Code.OK, tuple(lts), b"", shown)
        if kind == "later":
            return QueryResult(Code.LATER, tuple(lts), b"", shown)
        answer = self._answer(item, lts)
        if answer is None or kind == "unknown":
            return QueryResult(Code.NO_VERSION, tuple(lts), b"", shown)
        if kind == "lie":
            answer = common.choice((b"a lie", own.randbytes(4)))
        return QueryResult(Code.OK, tuple(lts), answer if item.whole else answer_digest(answer), shown)

    def _answer(self, item: QueryItem, lts: Sequence[LogicalTimestamp]) -> bytes | None:
        """The true answer at some versions, if anybody has them."""
        operation = parse_operation_untrusted(item.operation)
        called = SIMULATED.find(operation.method, operation.version)
        for store in self._world.stores.values():
            try:
                views = {obj: store.open(obj, lts[place]) for place, obj in enumerate(item.objects)}
            except VersionMissing:
                continue
            return None if called is None else run_query(called, operation, views).answer
        return None

    def _reply(
        self, server: int, message: Update | Adopt, kind: str, how: tuple[str, str, bool], common: Random, own: Random
    ) -> UpdateReply | None:
        world = self._world
        if isinstance(message, Update):
            objects = tuple(view.obj for view in message.request.views)
            shown_sets = (*message.request.views, *message.request.evidence)
        else:
            objects = message.record.objects
            shown_sets = ()
        histories = self._shown(server, objects, how, common, own, True)
        if kind == "deny":
            return UpdateReply(Status.ACCEPTED, Code.OK, b"\x01", histories)
        if kind == "fail":
            return UpdateReply(Status.FAIL, histories=histories)
        if kind in ("cull", "late"):
            pairs = [
                Culled(shown.obj, other, kind == "late")
                for shown in shown_sets
                for other in world.correct
                if shown.mask >> other & 1
            ]
            if not pairs:
                return UpdateReply(Status.FAIL, histories=histories)
            chance = own if common.random() < 0.7 else common
            accused = {pair.server for pair in chance.sample(pairs, chance.choice((1, 1, 2, len(pairs))) % 99 or 1)}
            return UpdateReply(Status.CULLED, culled=tuple(p for p in pairs if p.server in accused))
        if kind == "busy":
            return UpdateReply(Status.BUSY, answer=common.choice((b"", b"1000000", b"50000")))
        if kind == "refuse":
            return UpdateReply(Status.REFUSED, answer=b"no")
        if kind == "time":
            return UpdateReply(Status.TIME, answer=b"%d" % world.clock.wall_ns())
        if kind == "forget":
            return self._forgotten(server, message, histories)
        return None

    def _forgotten(self, server: int, message: Update | Adopt, histories: tuple[SignedHistory, ...]) -> UpdateReply:
        """Accepted, as far as the reply goes; the liar does not keep it."""
        world = self._world
        record = message.record if isinstance(message, Adopt) else setup(world.quorums, message.request).candidate
        shown = []
        for obj in record.objects:
            old = world.history(server, obj).base
            history = ReplicaHistory((old, record) if old.lt < record.lt else (record,))
            shown.append(SignedHistory(history, world.authenticators[server].tags(obj, history).vector))
        return UpdateReply(Status.ACCEPTED, Code.OK, b"", tuple(shown))


def abandoned_records(world: LoneClientHarness, objects: Sequence[int], steps: int, chance: Random) -> None:
    """Malevolent clients leave requests of all kinds at some servers each."""
    forger = Forger(world)
    n = world.quorums.n
    quorums = world.quorums
    for _ in range(steps):
        chosen = sorted(chance.sample(list(objects), min(len(objects), chance.choice((1, 2, 2, 2, 3, 8)))))
        order = chance.sample(range(n), n)
        mask = next(quorums.views_within(order, 1))
        if chance.random() < 0.5:  # all that show something like it, so that more is possible
            order.sort(key=lambda s: world.history(s, chosen[0]).latest.lt, reverse=chance.random() < 0.8)
            mask = next(quorums.views_within(order, 1))
        how = chance.choice(("own", "like", "support", "support", "old", "mix"))
        sets = []
        common = Random(chance.random())
        for obj in chosen:
            shown = {}
            for server in range(n):
                shown[server] = world.history(server, obj)
                if server in world.liars:
                    shown[server] = forger.history(how, server, obj, common, chance)
            sets.append(ObjectHistorySet.of(obj, shown, mask))
        kinds = [Kind.METHOD, Kind.COPY, Kind.BARRIER]
        if chance.random() < 0.2:
            chance.shuffle(kinds)
        for kind in kinds:
            request = world.request(kind, sets, chance.choice((1, 2, 1998, 1999)))
            if request is not None:
                to = chance.sample(range(n), chance.choice((1, 2, quorums.r - 1, quorums.r, quorums.r, quorums.q, n)))
                world.leave(request, to)
                break


def chain(world: LoneClientHarness, objects: Sequence[int], width: int, sides: Sequence[Sequence[int]]) -> None:
    """A malevolent client leaves updates that overlap by one object, each later than the one before.

    Neighbours are at different sides, so that no server refuses any.
    """
    links = [objects[at : at + width] for at in range(0, len(objects) - width + 1, width - 1)]
    for place, link in enumerate(links):
        while True:  # all are of logical time 1, and in the order of their digests
            request = world.request(Kind.METHOD, [ObjectHistorySet(obj, ()) for obj in link])
            assert request is not None
            digest = setup(world.quorums, request).candidate.lt.digest
            if int.from_bytes(digest[:2], "big") * len(links) >> 16 == place:
                break
        world.leave(request, sides[place % 2])
