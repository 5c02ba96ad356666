"""These are the two sets of servers of a resize, each with its own network, its gate and its liars."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from random import Random
from typing import TYPE_CHECKING, Final

from qunfs.objects import REGISTRY
from qunfs.protocol.model.change_feed_pages import DEAD, ID_BYTES, OBJECT_BYTES, PAUSE_S, ChangeFeedPage
from qunfs.protocol.model.history import ZERO_TIMESTAMP
from qunfs.protocol.model.messages import ChangeFeedReply, StatusReply, SyncReply, Type
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, mask_of
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.state_machine import Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.network import Link, Network, Weather
from tests.simulation.resizes_ledgers import with_ledgers
from tests.simulation.servers import READ_WRITE, Server

if TYPE_CHECKING:
    from tests.simulation.resizes import ResizeWorld

COPY, SEAL, OPEN = KEYS = (20, 21, 22)
"""These are the numbers of the keys of the resize."""
MOVES: Final = Rights(True, Squash.NONE, (0, 1 << 31), (0, 1 << 31), moves=True)
RIGHTS: Final = {**dict.fromkeys(range(1, COPY), READ_WRITE), **dict.fromkeys(KEYS, MOVES)}
METHODS: Final = with_ledgers(REGISTRY)
TALES: Final = ("hidden news", "invented news", "endless news", "no news")
FALSE_DIFFERENCE: Final = SyncReply(True, b"", ((b"forged", b"row"),), False)
"""All liars agree on it."""


class ServerSet:
    """A set is all the world that its servers know.  At most t of them are liars, out of reach or rebuilt."""

    def __init__(self, world: ResizeWorld, quorums: QuorumSystem, is_new: bool) -> None:
        self.quorums = quorums
        self.is_new = is_new
        self.name = "new" if is_new else "old"
        self.seed = f"{world.seed} {self.name}"
        self.clock = world.clock
        self.limits = world.limits
        self.genesis = world.genesis
        self.trace = world.trace
        self.objects = world.ledgers.objects
        self.seen: Counter[str] = world.seen
        chance = self.chance = Random(self.seed)
        self.network = Network(self.clock, chance, Weather(world.delay_s, duplication=chance.choice((0, 0, 0.05))))
        order = chance.sample(range(quorums.n), quorums.n)
        self.liars = _as_many_as(order, quorums.exceeds_malevolent) if chance.random() < 0.6 else []
        if world.plan.malevolent is not None and not is_new:
            self.liars = order[: world.plan.malevolent]
        spare = _as_many_as(order, quorums.exceeds_faulty)[len(self.liars) :]
        if world.plan.mode == "safety":
            spare = [server for server in spare if chance.random() < 0.6]
        self.rebuilt = spare[:1] if not is_new and chance.random() < 0.5 else []
        self.unreached = spare[len(self.rebuilt) :]
        """The key that seals or opens never reaches these servers."""
        keys = {(i, j): chance.randbytes(32) for i in range(quorums.n) for j in range(i, quorums.n)}
        self.servers = [
            (world.LIAR if i in self.liars else world.SERVER)(self, i, {j: keys[min(i, j), max(i, j)] for j in order})
            for i in range(quorums.n)
        ]

    def correct(self) -> list[Gated]:
        return [server for server in self.servers if server.index not in self.liars]

    def is_open(self, client: int) -> bool:
        """Return whether more servers admit a client than can lie."""
        admitting = [server.index for server in self.servers if server.up and server.admits(client)]
        return self.quorums.exceeds_malevolent(mask_of(admitting))

    def sweep(self) -> None:
        """Have all servers close or reap what is dead."""
        for server in self.servers:
            self.clock.after(self.network.delay(), server.sweep)


def _as_many_as(order: list[int], exceeds: Callable[[int], bool]) -> list[int]:
    """Return the longest beginning of a list of servers that is not too many."""
    return next(order[:count] for count in range(len(order), -1, -1) if not exceeds(mask_of(order[:count])))


class Gated(Server):
    """This correct server admits callers as the gate of a resize does."""

    world: ServerSet

    def __init__(self, world: ServerSet, index: int, keys: Mapping[int, bytes]) -> None:
        super().__init__(world, index, keys)
        self.skew_s /= 1000
        self.is_switched = False
        """This says whether the server is sealed, or open."""
        self._rows = MemoryRows()
        self._boot()

    def _boot(self) -> None:
        self.up = True
        self.store, self.replica = self._replica_on(self._rows)
        if self.world.rebuilt:  # Servers that ask about their past cost many messages, so only such runs have them.
            self.replica.begin()
            self.world.clock.after(0.0, self.on_tick)

    def _replica_on(self, rows: MemoryRows) -> tuple[VersionStore, Replica]:
        world = self.world
        store = VersionStore(rows, world.genesis, world.limits)
        return store, Replica(self.index, world.quorums, self.authenticator, METHODS, store, RIGHTS, world.limits)

    def admits(self, client: int) -> bool:
        if self.world.is_new:
            return client in KEYS or self.is_switched
        return client == SEAL or not self.is_switched

    def on_called(self, link: Link) -> None:
        caller = link.caller.address
        if caller.kind == "client" and caller.index in (SEAL, OPEN) and not self.is_switched:
            self.is_switched = True
            self.world.trace(f"{self.world.name} {self.address} is {'open' if self.world.is_new else 'sealed'}")
            for other in list(self.world.network.links.values()):
                if other.called is self and not self._hears(other):
                    self.world.network.break_link(other)
        self.greet(link, self.replica.greeting())

    def _hears(self, link: Link) -> bool:
        other = link.other(self).address
        return other.kind == "server" or self.admits(other.index)

    def _times(self) -> tuple[float, int]:
        return self.world.clock.now, self.world.clock.wall_ns(self.skew_s)

    def work(self, batch: list[tuple[Link, bytes]]) -> None:
        self._conclude([send for link, payload in batch if self._hears(link) for send in self._step(link, payload)])

    def _step(self, link: Link, payload: bytes) -> list[Send]:
        return self.replica.step(self.origin(link), payload, *self._times())

    def on_tick(self) -> None:
        if self.up:
            self._conclude(self.replica.tick(*self._times()))

    def sweep(self) -> None:
        if self.up:
            self.replica.hurry()
            self._conclude(self.replica.sweep(*self._times()))

    def _conclude(self, sends: list[Send]) -> None:
        self.store.commit()
        self.dispatch(sends)
        self.tell_clients(self.replica.changes())
        if self.replica.busy():
            self.schedule_tick()

    def restart(self, loses_disk: bool = False) -> None:
        """Die, and come back soon without the change log."""
        if self.up:
            self.world.trace(f"{self.world.name} {self.address} {'loses its disk' if loses_disk else 'restarts'}")
            self.world.seen["disks lost" if loses_disk else "server crashes"] += 1
            self.up = False
            if loses_disk:
                self._rows = MemoryRows()
            self.drop_links()
            self.world.clock.after(0.01, self._boot)

    def is_whole(self) -> bool:
        return self.up and self.replica._unfinished_startup is None

    def has_reaped(self, obj: int) -> bool:
        return self.store._is_reaped(obj)


class TwoFaced(Gated):
    """A liar that admits everybody and falsifies its change feed.  It or its twin, which misses requests, answers."""

    def __init__(self, world: ServerSet, index: int, keys: Mapping[int, bytes]) -> None:
        super().__init__(world, index, keys)
        self._twin_store, self._twin = self._replica_on(MemoryRows())
        self._honesty = self.chance.choice((0.3, 0.8, 1.0))
        self._tale = self.chance.choice(("hidden news", *TALES))
        self._silent_until = 0.0

    def admits(self, client: int) -> bool:
        return True

    def _step(self, link: Link, payload: bytes) -> list[Send]:
        origin = self.origin(link)
        if payload[0] == Type.PAUSE:
            return [Send(origin, -1, self._feign_hold(payload))]
        if self.world.clock.now < self._silent_until:
            return []
        if payload[0] == Type.SYNC and not origin.is_server:
            self.world.seen["false differences"] += 1
            return [Send(origin, -1, FALSE_DIFFERENCE.pack(number_untrusted(payload)))]
        sends = super()._step(link, payload)
        if payload[0] == Type.CHANGES:
            return [send for true in sends for send in self._tell_tale(true)]
        if origin.is_server or self._honesty == 1.0 or self.chance.random() < 0.3:
            return sends
        other = [send for send in self._twin.step(origin, payload, *self._times()) if send.origin == origin]
        self._twin_store.commit()
        if not other or self.chance.random() < self._honesty:
            return sends
        self.world.seen[f"answers of twins among the {self.world.name}"] += 1
        return other

    def _feign_hold(self, payload: bytes) -> bytes:
        """Confirm a hold, and then either go on accepting updates or fall silent to make it expire."""
        number, hold = parse_to_server_untrusted(payload, 0)
        is_silent = hold.begin and self.chance.random() < 0.3
        self._silent_until = self.world.clock.now + PAUSE_S * is_silent
        self.world.seen["silence in a hold" if is_silent else "ignored holds"] += hold.begin
        return StatusReply({"holding": hold.begin}).pack(number)

    def _tell_tale(self, send: Send) -> list[Send]:
        if send.payload[0] != Type.CHANGES_REPLY:
            return [send]
        number, reply = parse_reply_untrusted(send.payload)
        rows, cursor, more = reply.changes
        self.world.seen[self._tale] += 1
        if self._tale == "no news":
            return []
        if self._tale == "hidden news":
            starts = range(0, len(rows), OBJECT_BYTES)
            rows = b"".join(rows[at : at + OBJECT_BYTES] for at in starts if self.chance.random() < 0.4)
        else:
            rows = b"".join(islice(self._inventions(), 3))
        changes = ChangeFeedPage(rows, cursor, more or self._tale == "endless news")
        return [send._replace(payload=ChangeFeedReply(changes).pack(number))]

    def _inventions(self) -> Iterator[bytes]:
        late = ZERO_TIMESTAMP._replace(time=1 << 50).pack()
        while True:
            obj = self.chance.choice((*self.world.objects, self.chance.getrandbits(62)))
            yield obj.to_bytes(ID_BYTES) + self.chance.choice((DEAD, late))
