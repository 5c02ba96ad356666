"""Predicates that decide when a removed object may be replaced by a tombstone.

The version that removes an object is *final*.  A replica has *closed* the object once that version is established and
``bury_after_s`` has passed.  It has *reaped* the object once only a tombstone remains.
"""

from collections.abc import Mapping

from qunfs.protocol.model.classify import Setup
from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import TOMBSTONE, HistoryReply
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.model.removal import removed_at
from qunfs.protocol.replica.acceptance import prove_elsewhere
from qunfs.protocol.store.interface import StoreView


def due_before(limits: Limits, wall_ns: int) -> int:
    """Return the cutoff time in nanoseconds: objects removed before it are old enough for a tombstone."""
    return wall_ns - int(limits.bury_after_s * 1e9)


def is_due(store: StoreView, obj: int, history: ReplicaHistory, before_ns: int) -> bool:
    """Return whether the object's newest version removes it, with a removal time before ``before_ns``."""
    time = removed_at(store.open(obj, history.head.src))
    return time is not None and time < before_ns


def is_closed(store: StoreView, obj: int, before_ns: int) -> bool:
    """Return whether the object was removed before ``before_ns`` and the removal is established, hence permanent."""
    try:
        history = store.history(obj)
        return history.base.src == history.head.src and is_due(store, obj, history, before_ns)
    except ObjectDamaged:
        return False


def take_missed_removals(store: StoreView, prepared: Setup, own: list[ReplicaHistory]) -> int:
    """Record the removals that this replica missed, as revealed by an up-to-date update that had no effect.

    Where the update ran on a version that removes its object, that version is stored as established, as if the update
    had built on it.  No later update would bring that version here.  Return the number of objects updated.
    """
    taken = 0
    for place, obj in enumerate(prepared.candidate.objects):
        record = prepared.follows[place]
        if own[place].head.src != record.src and removed_at(store.open(obj, record.src)) is not None:
            store.set_history(obj, ReplicaHistory((record,)))
            prove_elsewhere(store, (obj,), record)
            taken += 1
    return taken


class RemovalReports:
    """A tally, per object, of the servers that are ready to replace it by a tombstone, and those that have."""

    def __init__(self, quorums: QuorumSystem, replies: Mapping[int, HistoryReply]) -> None:
        self._quorums = quorums
        self._closed: dict[int, int] = {}
        self._reaped: dict[int, int] = {}
        for server, reply in replies.items():
            for obj in reply.closed:
                self.add_closed(obj, server)
            for obj, wire in reply.histories:
                if wire == TOMBSTONE:
                    self._reaped[obj] = self._reaped.get(obj, 0) | 1 << server

    def add_closed(self, obj: int, server: int) -> None:
        """Record that ``server`` has *closed* an object: it knows the removal to be established and old enough."""
        self._closed[obj] = self._closed.get(obj, 0) | 1 << server

    def closed(self, obj: int) -> int:
        """Return the bit mask of the servers that know an object's removal to be established and old enough."""
        return self._closed.get(obj, 0)

    def allow_reaping(self, obj: int) -> bool:
        """Return whether to write a tombstone: a quorum has one or is ready to, or a correct server has one."""
        return self._quorums.contains_quorum(self.closed(obj) | self._reaped.get(obj, 0)) or self.show_tombstone(obj)

    def show_tombstone(self, obj: int) -> bool:
        """Return whether enough servers report a tombstone for an object that at least one of them is correct."""
        return self._quorums.exceeds_malevolent(self._reaped.get(obj, 0))
