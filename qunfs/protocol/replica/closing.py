"""Closed and buried objects: what a replica says of them, and what others conclude."""

from collections.abc import Mapping

from qunfs.protocol.model.classify import Setup
from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import TOMBSTONE, RecallReply
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.model.removal import removed_at
from qunfs.protocol.replica.acceptance import prove_elsewhere
from qunfs.protocol.store.interface import StoreView


def due_before(limits: Limits, wall_ns: int) -> int:
    """What was removed before this time may be closed."""
    return wall_ns - int(limits.bury_after_s * 1e9)


def is_due(store: StoreView, obj: int, history: ReplicaHistory, before_ns: int) -> bool:
    """Whether an object's head is final, and old enough."""
    time = removed_at(store.open(obj, history.head.src))
    return time is not None and time < before_ns


def is_closed(store: StoreView, obj: int, before_ns: int) -> bool:
    """Whether an object's base is final, and old enough.  A base is established, so the object is dead for good."""
    try:
        history = store.history(obj)
        return history.base.src == history.head.src and is_due(store, obj, history, before_ns)
    except ObjectDamaged:
        return False


def take_missed_removals(store: StoreView, made: Setup, own: list[ReplicaHistory]) -> int:
    """A current METHOD has had no effect: the final versions that it ran on become bases, as if it had built on them.

    No later update brings them to a replica that has missed them.  Says how many they were.
    """
    taken = 0
    for place, obj in enumerate(made.candidate.objects):
        record = made.follows[place]
        if own[place].head.src != record.src and removed_at(store.open(obj, record.src)) is not None:
            store.set_history(obj, ReplicaHistory((record,)))
            prove_elsewhere(store, (obj,), record)
            taken += 1
    return taken


class Witnesses:
    """By object, the servers that say they have closed it and those that say they have buried it."""

    def __init__(self, quorums: QuorumSystem, replies: Mapping[int, RecallReply]) -> None:
        self._quorums = quorums
        self._closed: dict[int, int] = {}
        self._buried: dict[int, int] = {}
        for server, reply in replies.items():
            for obj in reply.closed:
                self.add_closed(obj, server)
            for obj, wire in reply.histories:
                if wire == TOMBSTONE:
                    self._buried[obj] = self._buried.get(obj, 0) | 1 << server

    def add_closed(self, obj: int, server: int) -> None:
        """One more has closed an object."""
        self._closed[obj] = self._closed.get(obj, 0) | 1 << server

    def closed(self, obj: int) -> int:
        """Those that have closed an object."""
        return self._closed.get(obj, 0)

    def allow_burial(self, obj: int) -> bool:
        """Whether a quorum has closed an object, or a correct server has seen that."""
        return self._quorums.contains_quorum(self.closed(obj) | self._buried.get(obj, 0)) or self.show_burial(obj)

    def show_burial(self, obj: int) -> bool:
        """Whether a correct server has buried an object."""
        return self._quorums.exceeds_malevolent(self._buried.get(obj, 0))
