"""Malevolent servers that lie about the past: about incarnations, their own and others', and about what they hold.

Otherwise they report the incarnations that the others have confirmed, or no client would listen to them.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.history import ZERO_HISTORY, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    HistoryQuery,
    HistoryReply,
    IncarnationsReply,
    Reply,
    StartupQuery,
    StartupReply,
    ToServer,
    Type,
)
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.replica.incarnation_numbering import INCARNATION_STEP, MARK_BITS, Incarnation, incarnation_after
from qunfs.protocol.replica.startup_state import HAS_PAST, has_objects
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import MemoryRows
from tests.simulation.liars import Liar
from tests.simulation.network import Link
from tests.simulation.watched import WatchedStore

if TYPE_CHECKING:
    from tests.simulation.world import World

WAYS: Final = ("lives", "own lives", "rumours", "older", "recalls", "first", "nothing")
STEPS_OFF: Final = DEFAULT_LIMITS.client_time_window_ns // 1000 // INCARNATION_STEP + 1
"""How many steps a new incarnation's number may be from the clock of whoever hears of it."""
_OF_INCARNATIONS: Final = (Type.STARTUP_QUERY, Type.INCARNATIONS_REPLY)
_REPLIES: Final = frozenset(kind for kind in Type if kind.name.endswith("_REPLY"))


class IncarnationLiar(Liar):
    """A liar that has some ways of lying about the past as well."""

    def __init__(self, world: World, index: int, keys: Mapping[int, bytes]) -> None:
        super().__init__(world, index, keys)
        self.keeps_truce = False
        """Whether it does as a correct server does, for now."""
        self.claimed: set[int] = set()
        """The numbers of the incarnations that it has said it begins."""
        self.is_replaced = False
        self._withheld_from: dict[int, ToServer] = {}

    def _choose_character(self) -> None:
        super()._choose_character()
        chance = self.chance
        self.ways = tuple(way for way in WAYS if chance.random() < 0.5)
        self._sincere = chance.choice((0.0, 0.3, 0.8))
        self._restless = chance.choice((0.01, 0.03, 0.1, 0.5))
        self._own = self._now() - INCARNATION_STEP * chance.choice((0, STEPS_OFF))
        """The number of the last incarnation that it has claimed."""

    def describe(self) -> str:
        return f"{super().describe()}; about the past: {'+'.join(self.ways) or 'nothing but the truth'}"

    # ---- keeping up with the others

    def on_called(self, link: Link) -> None:
        self.greet(link, self._incarnations[0].greeting())

    def work(self, batch: list[tuple[Link, bytes]]) -> None:
        super().work(batch)
        self.tell_clients(self._incarnations[0].changes())

    def call_truce(self, keeps_truce: bool) -> None:
        """Stop lying, or begin again."""
        if keeps_truce != self.keeps_truce and not self.is_replaced:
            self.keeps_truce = keeps_truce
            self._show_a_start()
            self.world.trace(f"{self.address} {'keeps a truce' if keeps_truce else 'lies again'}")
            self.tell_clients(IncarnationsReply(self._incarnations[0]._incarnations.numbers()).pack())

    def _show_a_start(self) -> None:
        """Have a start during a truce, even in an incarnation that is confirmed late, or the disk would look empty."""
        if self.keeps_truce and not self.is_replaced and not has_objects(self._stores[0]):
            self._incarnations[0]._incarnations.note(
                self.index, Incarnation(self._incarnations[0]._incarnations.numbers()[self.index], 1)
            )

    def be_replaced(self) -> Replica:
        """A correct server with an empty disk takes its place, and is returned.  Other oracles do not watch that."""
        world = self.world
        world.trace(f"{self.address} is replaced")
        self.drop_links()
        self.is_replaced = self.keeps_truce = True
        store = WatchedStore(MemoryRows(), world.limits, world.genesis)
        store.set_note(HAS_PAST, b"1")
        successor = Replica(
            self.index, world.quorums, self.authenticator, world.registry, store, world.rights, world.limits
        )
        self._stores = [store]
        self._incarnations = [successor]
        successor.begin()
        self.schedule_tick()
        return successor

    def is_faulty(self) -> bool:
        return not self.is_replaced or self._incarnations[0]._unfinished_startup is not None

    def _handle(self, origin: Origin, payload: bytes) -> None:
        incarnation = self._incarnations[0 if self.keeps_truce else origin.principal % len(self._incarnations)]
        if origin.is_server and payload[0] in _OF_INCARNATIONS:  # twins have one set of keys
            self._show_a_start()
            for twin in self._incarnations:
                if twin is not incarnation:
                    self._step(twin, origin, payload)
        if self.keeps_truce or (origin.is_server and payload[0] in _REPLIES):
            self.dispatch(self._step(incarnation, origin, payload))
            return
        super()._handle(origin, payload)
        if "own lives" in self.ways and self.chance.random() < self._restless:
            self._claim_an_incarnation()
        if "rumours" in self.ways and self.chance.random() < 0.1:
            self._spread_rumour(origin)

    def _step(self, incarnation: Replica, origin: Origin, payload: bytes) -> list[Send]:
        try:
            return incarnation.step(origin, payload, self.world.clock.now, self.world.clock.wall_ns(self.skew_s))
        except QunfsError:
            return []

    # ---- incarnations

    def _now(self) -> int:
        return incarnation_after(0, self.world.clock.wall_ns())

    def _number(self) -> int:
        """Return an incarnation number: mostly a plausible one, and otherwise a borderline or impossible one."""
        chance = self.chance
        if chance.random() < 0.1:
            return chance.choice((0, 1, self._now() + 1, (1 << 63) - 1))
        off = chance.choice((-1, -1, 0, 0, 1, chance.randint(-STEPS_OFF, STEPS_OFF), STEPS_OFF - chance.randrange(3)))
        return self._now() + INCARNATION_STEP * off

    def _start(self) -> int:
        """A count, with or without a mark."""
        return self.chance.choice((0, 1, 2, 5, 30, 1 << 20)) << MARK_BITS | self.chance.choice((0, 1, 77))

    def _claim_an_incarnation(self) -> None:
        """To few or all; and it may say that it has heard of that incarnation, which makes one more who has."""
        chance = self.chance
        benign = self.world.oracles.benign
        self._own += INCARNATION_STEP
        number = self._own if chance.random() < 0.9 else self._number()
        self.claimed.add(number)
        self.world.effects.told("own lives")
        for server in chance.sample(benign, min(len(benign), chance.choice((1, 2, self.world.quorums.r, len(benign))))):
            self.dispatch([Send(None, server, StartupQuery(number, self._start(), settled=True).pack(0))])
        heard = list(self._incarnations[0]._incarnations.numbers())
        heard[self.index] = number
        for server in chance.sample(benign, chance.choice((0, 1, len(benign)))):
            self.dispatch([Send(None, server, IncarnationsReply(tuple(heard)).pack())])

    def _spread_rumour(self, origin: Origin) -> None:
        """Of incarnations that nobody has begun."""
        chance = self.chance
        share = self.chance.choice((0.2, 1.0))
        numbers = [
            self._number() if chance.random() < share else true
            for true in self._incarnations[0]._incarnations.numbers()
        ]
        rumour = IncarnationsReply(tuple(numbers)).pack(chance.randrange(2))
        if chance.random() < 0.7:
            self.dispatch(
                self._lying("rumours to servers", Send(None, chance.choice(self.world.oracles.benign), b""), rumour)
            )
        elif not origin.is_server:
            self.dispatch(self._lying("rumours to clients", Send(origin, -1, b""), rumour))
            self.world.clock.after(0.02, lambda: self._take_back(origin))

    def _take_back(self, origin: Origin) -> None:
        """Or the client would hear no other lie."""
        self.dispatch([Send(origin, -1, IncarnationsReply(self._incarnations[0]._incarnations.numbers()).pack())])

    # ---- replies to servers that start, or rebuild

    def _spoil(self, send: Send, message: ToServer) -> list[Send]:
        if not isinstance(message, StartupQuery | HistoryQuery):
            return super()._spoil(send, message)
        assert send.origin is not None
        asker = send.origin.principal
        if self._withheld_from.pop(asker, None) == message:
            self.world.effects.took_effect("no word of the past")
        if self.chance.random() < self._sincere:
            return [send]
        if "nothing" in self.ways and self.chance.random() < 0.5:
            self.world.effects.told("no word of the past")
            self._withheld_from[asker] = message
            return []
        name, lie = self._of_incarnations(asker) if isinstance(message, StartupQuery) else self._of_objects(message)
        return self._lying(name, send, lie.pack(number_untrusted(send.payload)))

    def _of_incarnations(self, asker: int) -> tuple[str, Reply]:
        """Deny all starts, or report false ones.  The asker's own incarnation may still be confirmed."""
        chance = self.chance
        known = self._incarnations[0]._incarnations.all()
        incarnations = [(0, 0)] * len(known)
        if "lives" in self.ways:
            incarnations = [(chance.choice((number, self._number())), self._start()) for number, _ in known]
        if chance.random() < 0.8:  # only then is it asked what it holds
            incarnations[asker] = known[asker]
        is_older = "older" in self.ways and chance.random() < 0.5
        return "older data" if is_older else "false lives", StartupReply(
            is_older, tuple(incarnations), chance.random() < 0.5
        )

    def _of_objects(self, message: HistoryQuery) -> tuple[str, Reply]:
        if "first" in self.ways and not message.objects:
            return "endless recalls", HistoryReply(True, ((message.after + 1, b""),), more=True)
        objects = sorted(set(message.objects or [o for o in self.world.oracles.objects if o > message.after]))
        listed = [(obj, self._recalled(obj).wire if self.chance.random() < 0.9 else b"") for obj in objects]
        return "false recalls" if "recalls" in self.ways else "empty recalls", HistoryReply(True, tuple(listed))

    def _recalled(self, obj: int) -> ReplicaHistory:
        if "recalls" not in self.ways or obj not in self.world.oracles.objects:
            return ZERO_HISTORY
        return self.chance.choice(
            (
                self._forger.archived(obj),
                self._forger.history(obj),
                self.world.oracles.histories[self.world.mimicked()][obj],
            )
        )
