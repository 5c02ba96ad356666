"""A version store and a replica that report what they do, so that oracles need not reach into them."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass

from qunfs.protocol.model.authenticator import Authenticator
from qunfs.protocol.model.history import LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import HEADER
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica.admission import Rights
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.interface import Difference, MemoryRows, PartialState
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.effects import Lie
from tests.simulation.offers import OpenOffers
from tests.support.ledgers import NOTHING

State = tuple[tuple[bytes, bytes], ...]


@dataclass(frozen=True, slots=True)
class VersionAdded:
    """A version came to be held, by execution or by sync."""

    obj: int
    lt: LogicalTimestamp
    state: State
    answer: bytes


@dataclass(frozen=True, slots=True)
class HistoryChanged:
    """An object's history was replaced."""

    obj: int
    old: ReplicaHistory
    new: ReplicaHistory

    @property
    def is_longer(self) -> bool:
        """Whether something was accepted, not only pruned or skipped."""
        return self.new.latest.lt > self.old.latest.lt

    @property
    def catches_up(self) -> bool:
        """Whether a record that was missed has become the base, with nothing on it."""
        return self.is_longer and len(self.new.records) == 1


@dataclass(frozen=True, slots=True)
class TakenOver:
    """A server that has lost what it knew of an object holds again what others do."""

    obj: int
    new: ReplicaHistory


@dataclass(frozen=True, slots=True)
class Reaped:
    """Only a tombstone is left of an object."""

    obj: int


Change = VersionAdded | HistoryChanged | TakenOver | Reaped


class WatchedStore(VersionStore):
    """A store whose ``changes`` are what happened since the last commit."""

    def __init__(
        self, rows: MemoryRows, limits: Limits, genesis: Mapping[int, Mapping[bytes, bytes]] = NOTHING
    ) -> None:
        super().__init__(rows, genesis, limits)
        self.changes: list[Change] = []
        self.burials: list[int] = []
        """The objects that it was told to reap, in order."""

    def reap(self, obj: int) -> None:
        if not self._is_reaped(obj):
            self.changes.append(Reaped(obj))
        super().reap(obj)
        self.burials.append(obj)

    def add_version(
        self, obj: int, lt: LogicalTimestamp, parent: LogicalTimestamp, redo: Difference, answer: bytes
    ) -> None:
        known = self.has_version(obj, lt)
        super().add_version(obj, lt, parent, redo, answer)
        if not known:
            self.changes.append(VersionAdded(obj, lt, tuple(self.open(obj, lt).scan()), answer))

    def add_built(self, obj: int, lt: LogicalTimestamp, building: PartialState, answer: bytes) -> None:
        known = self.has_version(obj, lt)
        super().add_built(obj, lt, building, answer)
        if not known:
            self.changes.append(VersionAdded(obj, lt, tuple(self.open(obj, lt).scan()), answer))

    def take_over(self, obj: int, history: ReplicaHistory) -> None:
        super().set_history(obj, history)
        self.changes.append(TakenOver(obj, history))

    def set_history(self, obj: int, history: ReplicaHistory) -> None:
        old = self.history(obj)
        super().set_history(obj, history)
        self.changes.append(HistoryChanged(obj, old, history))


def replies_to(origin: Origin, payload: bytes, sends: Sequence[Send]) -> list[Send]:
    """Return the messages that answer a request.  A step may also call waiters, even on the same connection."""
    return [one for one in sends if one.origin == origin and one.payload[1 : HEADER.size] == payload[1 : HEADER.size]]


class WatchedReplica(Replica):
    """A replica that reports what payloads change and are answered, when they are, be it after an object sync."""

    def __init__(
        self,
        server: int,
        quorums: QuorumSystem,
        authenticator: Authenticator,
        registry: Registry,
        store: WatchedStore,
        rights: Mapping[int, Rights],
        limits: Limits,
        stepped: Callable[[int, bytes, Sequence[Change], Sequence[Send], OpenOffers], None],
        lied_to: Callable[[Lie], AbstractContextManager[None]],
    ) -> None:
        super().__init__(server, quorums, authenticator, registry, store, rights, limits)
        self._changes_of = store
        self._stepped = stepped
        self._lied_to = lied_to
        self._offers = OpenOffers()
        self._nested: list[Change] = []
        """The changes of the waiting requests that the present step has run.  They are reported already."""

    def step(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        if not isinstance(payload, Lie):
            return self._step(origin, payload, now, wall_ns)
        with self._lied_to(payload):
            return self._step(origin, payload, now, wall_ns)

    def tick(self, now: float, wall_ns: int) -> list[Send]:
        sends = super().tick(now, wall_ns)
        self._offers.replied(sends)
        return sends

    def _step(self, origin: Origin, payload: bytes, now: float, wall_ns: int) -> list[Send]:
        before = len(self._changes_of.changes)
        answered = self.counters["answered"]
        counted = self._counted()
        siblings = self._nested
        self._nested = []
        self._offers.received(origin, payload)
        sends = super().step(origin, payload, now, wall_ns)
        changes = [change for change in self._changes_of.changes[before:] if change not in self._nested]
        self._nested = siblings + self._changes_of.changes[before:]
        # what is refused is not counted
        if changes or self.counters["answered"] > answered or self._counted() == counted:
            self._stepped(self.server, payload, changes, replies_to(origin, payload, sends), self._offers)
        self._offers.replied(sends)
        return sends

    def _counted(self) -> int:
        return sum(self.counters.values())
