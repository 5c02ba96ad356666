"""A store wrapper that hides the objects that a replica has not yet rebuilt after losing its data."""

from collections.abc import Iterable

from qunfs.protocol.model.change_feed_pages import ChangeLog
from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.messages import Listed
from qunfs.protocol.replica.startup import Startup
from qunfs.protocol.store.interface import Overlay, PartialState, Redo, StoreView
from qunfs.protocol.store.lost_ranges import IdRange
from qunfs.protocol.store.row_log import RowLog


class GuardedStore:
    """A :class:`StoreView` that raises ObjectDamaged for every object that the replica has yet to rebuild.

    The replica then treats the object like one whose stored data is damaged, and does not serve it.
    """

    def __init__(self, store: StoreView, startup: Startup) -> None:
        self._store = store
        self._startup = startup

    def _check(self, obj: int) -> None:
        """Raise ObjectDamaged if the object has not been rebuilt, and have it rebuilt ahead of the others."""
        if not self._startup.knows(obj):
            self._startup.want(obj)
            raise ObjectDamaged(obj)

    def history(self, obj: int) -> ReplicaHistory:
        self._check(obj)
        return self._store.history(obj)

    def has_version(self, obj: int, lt: LogicalTimestamp) -> bool:
        self._check(obj)
        return self._store.has_version(obj, lt)

    def kept(self, obj: int) -> list[LogicalTimestamp]:
        self._check(obj)
        return self._store.kept(obj)

    def open(self, obj: int, lt: LogicalTimestamp) -> Overlay:
        self._check(obj)
        return self._store.open(obj, lt)

    def answer(self, obj: int, lt: LogicalTimestamp) -> bytes | None:
        self._check(obj)
        return self._store.answer(obj, lt)

    def add_version(self, obj: int, lt: LogicalTimestamp, parent: LogicalTimestamp, redo: Redo, answer: bytes) -> None:
        self._check(obj)
        self._store.add_version(obj, lt, parent, redo, answer)

    def outgrows(self, obj: int, size: int) -> bool:
        return self._store.outgrows(obj, size)

    def build(self, obj: int) -> PartialState:
        return self._store.build(obj)

    def has_space(self, size: int) -> bool:
        return self._store.has_space(size)

    def extend(self, building: PartialState, rows: Iterable[tuple[bytes, bytes | None]]) -> None:
        self._store.extend(building, rows)

    def give_up(self, building: PartialState) -> None:
        self._store.give_up(building)

    def add_built(self, obj: int, lt: LogicalTimestamp, building: PartialState, answer: bytes) -> None:
        self._store.add_built(obj, lt, building, answer)

    def set_history(self, obj: int, history: ReplicaHistory) -> None:
        self._check(obj)
        self._store.set_history(obj, history)

    def take_over(self, obj: int, history: ReplicaHistory) -> None:
        self._store.take_over(obj, history)

    def difference(
        self, obj: int, base: LogicalTimestamp, target: LogicalTimestamp, after: bytes, limit_bytes: int
    ) -> tuple[list[tuple[bytes, bytes | None]], bool]:
        self._check(obj)
        return self._store.difference(obj, base, target, after, limit_bytes)

    def list_objects(self, after: int, most: int) -> tuple[list[Listed], bool]:
        return self._store.list_objects(after, most)

    def histories(self, after: int, most: int) -> tuple[list[tuple[int, bytes]], bool]:
        return self._store.histories(after, most)

    def unreaped_histories(self, after: int, most: int) -> tuple[list[tuple[int, bytes]], bool]:
        return self._store.unreaped_histories(after, most)

    def row_log(self) -> RowLog:
        return self._store.row_log()

    def change_log(self) -> ChangeLog:
        return self._store.change_log()

    def ended(self, after: int, most: int) -> tuple[list[tuple[int, int]], bool]:
        return self._store.ended(after, most)

    def reap(self, obj: int) -> None:
        self._store.reap(obj)

    def damaged_objects(self) -> list[int]:
        return self._store.damaged_objects()

    def lost_ranges(self) -> list[IdRange]:
        return self._store.lost_ranges()

    def is_unknown(self, obj: int) -> bool:
        return self._store.is_unknown(obj)

    def forget_lost_ranges(self) -> None:
        self._store.forget_lost_ranges()

    def erase_damaged(self, objects: Iterable[int]) -> None:
        self._store.erase_damaged(objects)

    def rest(self, objects: Iterable[int]) -> None:
        self._store.rest(objects)

    def object_counts(self) -> dict[str, int]:
        return self._store.object_counts()

    def note(self, name: bytes) -> bytes:
        return self._store.note(name)

    def set_note(self, name: bytes, value: bytes, can_wait: bool = False) -> None:
        self._store.set_note(name, value, can_wait)

    def write_notes(self) -> None:
        self._store.write_notes()

    def commit(self) -> None:
        self._store.commit()
