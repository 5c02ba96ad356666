"""Find the records that a replica holds on its sound objects, and that also name objects that it has lost.

The replica keeps showing such a record, which can prove it for all its objects.  So it must not rebuild a lost object
in a state that contradicts the record (docs/internals/lost-data.md, "Repairing damaged objects").

The objects of one record are each other's *siblings*.  An object is *given up* once the replica has begun a new
incarnation in order to rebuild it (:mod:`replica_rebuild`).
"""

from collections.abc import Container
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged, ObjectReaped
from qunfs.protocol.model.history import ZERO_HISTORY, Candidate, Kind, ReplicaHistory
from qunfs.protocol.model.messages import TOMBSTONE
from qunfs.protocol.replica.rebuild_rule import ChosenHistory, history_in, newest_established
from qunfs.protocol.store.interface import StoreView

_PAGE: Final = 512
"""Number of histories that are read between two batches of requests."""


class SiblingRecords:
    """A search of all local histories, and its result."""

    def __init__(self, store: StoreView, is_needed: bool) -> None:
        self._store = store
        self.is_done = not is_needed
        self._met_damage = False
        """True if the search has met a damaged object that is not given up.  Its records are unknown."""
        self.is_needed = is_needed
        """False during the rebuild of a whole disk, which has kept no records."""
        self._after = 0
        self.searched = 0
        """Number of histories read so far."""
        self._records: dict[int, dict[int, Candidate]] = {}
        """Unproven records that name a lost object, keyed by that object and then by the sibling that holds them."""
        self.awaited: dict[int, list[int]] = {}
        """Map from lost object to the siblings whose records hold up its rebuild."""

    def search(self, lost: Container[int], given_up: Container[int]) -> bool:
        """Read one more page of histories, and return whether all are known, except those ``given_up``."""
        if self.is_done:
            return not self._met_damage
        listed, more = self._store.unreaped_histories(self._after, _PAGE)
        self.searched += len(listed)
        wires = dict(listed)
        for sibling, wire in listed:
            history: ReplicaHistory | None = ZERO_HISTORY
            if wire != TOMBSTONE:
                history = history_in(wires, sibling) or self._history(sibling)
            if history is None:  # It may have shown any record, so wait for an incarnation that gives it up too.
                self._met_damage |= sibling not in given_up
            elif record := _unproven(history):
                for obj in record.objects:
                    if obj != sibling and (obj in lost or self._store.is_unknown(obj)):
                        self._records.setdefault(obj, {})[sibling] = record
            self._after = sibling
        self.is_done = not more
        return self.is_done and not self._met_damage

    def named(self) -> list[int]:
        """Return the lost objects that the records name."""
        return list(self._records)

    def held(self, obj: int) -> Candidate | None:
        """Return the latest record that names a lost object, and that is still the head of its sibling."""
        records = self._records.get(obj, {})
        heads = [
            record for sibling, record in records.items() if (self._history(sibling) or ZERO_HISTORY).head == record
        ]
        return max(heads, key=lambda record: record.lt) if heads else None

    def allow(self, obj: int, chosen: ChosenHistory) -> bool:
        """Return whether the history found for a lost object contains, renews or decides all records that name it."""
        records = self._records.get(obj, {})
        self.awaited[obj] = [sibling for sibling, record in records.items() if not _is_covered(record, obj, chosen)]
        for sibling in self.awaited[obj]:
            history = self._history(sibling)
            if history is not None and _unproven(history) != records[sibling]:
                del records[sibling]  # This helps only the next time: the peers may have replied before it was decided.
        if self.awaited[obj]:
            return False
        del self.awaited[obj]
        return True

    def _history(self, obj: int) -> ReplicaHistory | None:
        try:
            return self._store.history(obj)
        except ObjectReaped:
            return ZERO_HISTORY
        except ObjectDamaged:
            return None


def _unproven(history: ReplicaHistory) -> Candidate | None:
    """Return the head, unless it is known to be established.  A COPY can be the base because of an earlier record."""
    is_established = history.head == history.base and history.head.kind is not Kind.COPY
    return None if is_established else history.head


def _is_covered(record: Candidate, obj: int, chosen: ChosenHistory) -> bool:
    """Return whether a history has the record, a later renewal of it, or an established version that decides it."""
    is_replaced = chosen.history.holds(record.src) and chosen.history.head.lt > record.lt
    return record in chosen.history or is_replaced or newest_established(chosen) > record.conditioned_on(obj)
