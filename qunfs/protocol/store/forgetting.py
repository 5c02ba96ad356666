"""What a store lets go of: surplus versions of busy objects, old versions of idle ones, and all of the buried.

Surplus versions go in the course of calls that are logged, and so by nothing but what the rows and the log say.  To
rest is not logged: it happens with a checkpoint, to objects of which the log says nothing.
"""

from bisect import bisect_left
from itertools import islice
from typing import Final

from mypy_extensions import mypyc_attr

from qunfs.protocol.model.history import (
    ZERO_TIMESTAMP,
    LogicalTimestamp,
    ReplicaHistory,
)
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.store.census import read_census
from qunfs.protocol.store.held_object import HeldObject
from qunfs.protocol.store.holdings import UNLOGGED_BYTES, Genesis, Holdings, size_of
from qunfs.protocol.store.interface import (
    Changes,
    FlatChanges,
    Rows,
    end_of,
)
from qunfs.protocol.store.large_states import (
    Areas,
    Ground,
    Row,
    grounds_key,
)
from qunfs.protocol.store.layout import (
    AT_REST,
    BURIED,
    DAMAGED,
    ENDED,
    HEADER,
    ID_END,
    PACKED,
    RECORDS,
    STATE,
    key_of,
)
from qunfs.protocol.store.resting import PLAIN_BYTES_MAX, Resting, pack_resting
from qunfs.protocol.store.version_tree import (
    Version,
    compose,
    flattened,
    inverse,
)

NO_CHANGES: Final[FlatChanges] = []
BYTES_PER_KEPT: Final = 32 * 1024
"""Versions from before the base take no more than this for each that may be kept.  The log's meaning depends on it."""
_OLD_BYTES_AT_REST: Final = 64 * 1024
"""What a large object keeps of them at rest: a replica that lags a little need not fetch all of it."""
_REMOVED_AT_ONCE: Final = 64
"""Where a buried object has more rows of a kind, they are cleared away by and by."""
_NONE: Final[set[LogicalTimestamp]] = set()


@mypyc_attr(allow_interpreted_subclasses=True)
class Forgetting(Holdings):
    """Holdings that can shrink."""

    def __init__(self, rows: Rows, genesis: Genesis, limits: Limits, cached_versions: int) -> None:
        super().__init__(rows, genesis, cached_versions)
        self._limits = limits
        self._kept_max = limits.versions_kept_per_object
        self._bytes_per_kept = BYTES_PER_KEPT
        self._areas = Areas(rows)
        self._census = read_census(rows)
        """Of the rows, and the tombstones that wait."""

    # ---- surplus versions

    def _collect(self, known: HeldObject, spared: Version | None = None) -> None:
        """Drop the oldest versions outside the history until there are few enough; ``spared`` was just added."""
        held = known.tree.held
        safe = _NONE if spared is None else _needed_soon(spared, known.history)
        excess = len(held) - known.recorded - len(safe) - self._kept_max
        if excess <= 0:
            return
        if excess == 1 and not known.apart and held[0] < known.history.base.src and held[0] not in safe:
            self._drop(known, known.tree.versions[held[0]])
            return
        needed = _needed_by(known.history) | safe
        versions = known.tree.versions
        spare = [versions[lt] for lt in held if lt not in needed]
        if known.apart:  # other grounds go as a whole
            spare = [version for version in spare if version.top() is known.tree.root]
        for version in spare[:excess]:
            self._drop(known, version)

    def _drop(self, known: HeldObject, version: Version) -> None:
        """Take a version other than the head out of the tree; its children move to its parent or to each other."""
        tree, children, parent = known.tree, version.children, version.parent
        if parent is None and len(children) == 1:  # the usual one
            heir = children[0]
            tree.shift_root(heir)
            self._lighten(known, heir)
        else:
            way: Changes = {}
            if parent is None:
                parent = next(heir for heir in known.head.ancestry() if heir.parent is version)
                children = tuple(child for child in children if child is not parent)
                way = inverse(self._changes_of(known, parent))
                tree.move(parent, None)
                self._lighten(known, parent)
            elif children:
                way = self._changes_of(known, version)
            known.added = None  # which may get another parent
            for child in children:
                answer, changes = self._answer_of(known, child), compose(way, self._changes_of(known, child))
                tree.move(child, parent)
                self._waiting += known.record(child, parent.wire, answer, flattened(changes))
                self._waiting += (size_of(changes) + len(answer)) // UNLOGGED_BYTES
            tree.remove(version)
        self._cached -= 1
        self._waiting += known.forget(version)

    def _lighten(self, known: HeldObject, root: Version) -> None:
        """The changes of what has become the root mean nothing any more."""
        if root.heavy:
            answer = self._answer_of(known, root)
            self._waiting += known.record(root, root.wire, answer, NO_CHANGES) + len(answer) // UNLOGGED_BYTES

    def _collect_old(self, known: HeldObject, size: int) -> None:
        """Drop the oldest versions from before the base until those outside the history take no more than a size."""
        tree, base = known.tree, known.history.base.src
        needed = {known.head, tree.versions[base]}
        for lt in tree.held[: bisect_left(tree.held, base)]:
            if tree.size - sum([version.size for version in needed]) <= size:
                return
            version = tree.versions[lt]
            if version not in needed and (not known.apart or version.top() is tree.root):
                self._drop(known, version)

    def _is_needed(self, known: HeldObject, ground: Ground) -> bool:
        versions = known.tree.versions
        return any(versions[record.src].top() is ground.root for record in (known.history.base, known.history.head))

    def _leave(self, known: HeldObject, ground: Ground) -> None:
        """Forget a ground and all of its versions."""
        tree = known.tree
        gone = [version for version in tree.versions.values() if version.top() is ground.root]
        for version in gone:
            del tree.versions[version.lt]
            self._waiting += known.forget(version)
        tree.held = sorted(tree.versions)
        known.apart = tuple([other for other in known.apart if other is not ground])
        self._cached -= len(gone)
        self._areas.give_up(ground.prefix)

    # ---- rest

    def _rest(self, known: HeldObject) -> list[Row]:
        """Trim an object of which nothing waits, and let go of it; what that changes in the rows."""
        waiting = self._waiting
        for ground in known.apart:
            if not self._is_needed(known, ground):
                self._leave(known, ground)
        state, size = self._beginning_of(known, max(PLAIN_BYTES_MAX, self._limits.sync_chunk_bytes))
        is_large = size > max(PLAIN_BYTES_MAX, self._limits.sync_chunk_bytes)
        row = None
        if size <= PLAIN_BYTES_MAX and not (known.apart or known.moved or known.obj in self._genesis_objects):
            row = self._in_one_row(known, state)
        rows: list[Row] = []
        if row is None:
            self._trim(known, _OLD_BYTES_AT_REST if is_large else 0)
            root = known.tree.root
            if root.size:
                known.record(root, root.wire, self._answer_of(known, root), NO_CHANGES)
            known.take_rows(rows, rows, rows, AT_REST)
        else:
            rows += [(key_of(PACKED, known.obj), row), (known.header_key, None)]
            rows += [(known.prefix + key, None) for key in state]
            rows += [(known.record_prefix + v.wire, None) for v in known.tree.versions.values() if v.stored]
        self._evict(known.obj)
        self._waiting = waiting + len(rows)
        return rows

    def _beginning_of(self, known: HeldObject, most: int) -> tuple[dict[bytes, bytes], int]:
        """The head's state and its size, until that is more than ``most``."""
        state: dict[bytes, bytes] = {}
        size = 0
        for key, value in self._rows.scan(known.prefix, end_of(known.prefix)):
            state[key[ID_END:]] = value
            size += len(key) - ID_END + len(value)
            if size > most:
                break
        return state, size

    def _trim(self, known: HeldObject, size: int) -> None:
        """Drop all versions outside the history, but for so many bytes of the last ones before its base."""
        tree, needed, base = known.tree, _needed_by(known.history), known.history.base.src
        for version in [tree.versions[lt] for lt in tree.held if lt not in needed and (lt > base or not size)]:
            if not known.apart or version.top() is tree.root:
                self._drop(known, version)
        if size:
            self._collect_old(known, size)

    def _in_one_row(self, known: HeldObject, state: dict[bytes, bytes]) -> bytes | None:
        head, base = known.head, self._find(known, known.history.base.src)
        back: dict[bytes, bytes | None] = {}
        if base.lt != ZERO_TIMESTAMP:
            back = {key: after for key, (_, after) in self._changes(known, head, base).items()}
        answers = [b"" if version.lt == ZERO_TIMESTAMP else self._answer_of(known, version) for version in (head, base)]
        return pack_resting(Resting(known.history.wire, state, back, answers))

    # ---- burial

    def _bury(self, obj: int) -> None:
        """Let the tombstone of an object wait, in place of all that is held and stored of it."""
        known = self._known.get(obj) or self._dirty.get(obj)
        if known is not None and (known.apart or known.moved):
            for prefix in (known.prefix, *[ground.prefix for ground in known.apart]):
                self._areas.give_up(prefix)
        self._areas.give_up_all(obj, self._rows.get(grounds_key(obj)))
        self._discard(obj)
        self._unmade.pop(obj, None)
        self._rested.pop(obj, None)
        self.damaged.discard(obj)
        self._unmarked = [other for other in self._unmarked if other != obj]
        rows: list[Row] = [(key_of(BURIED, obj), b"")]
        rows += [(key, None) for key in self._keys_of(obj)]
        self._buried[obj] = rows
        self._waiting += len(rows)

    def _keys_of(self, obj: int) -> list[bytes]:
        """The rows that go with an object, which is counted as a tombstone instead; many are left to the areas."""
        singles = [key_of(HEADER, obj), key_of(PACKED, obj), key_of(ENDED, obj), key_of(DAMAGED, obj), grounds_key(obj)]
        values = [self._rows.get(key) for key in singles]
        header, packed, ended = values[:3]
        census = self._census
        census.tombstones += 1
        census.objects -= int(header is not None or packed is not None)
        census.resting -= int(packed is not None or (header or b"").startswith(AT_REST))
        census.dead -= int(ended is not None)
        keys = [key for key, value in zip(singles, values, strict=True) if value is not None]
        for prefix in (key_of(STATE, obj), key_of(RECORDS, obj)) if packed is None else ():
            there = [key for key, _ in islice(self._rows.scan(prefix, end_of(prefix)), _REMOVED_AT_ONCE)]
            if len(there) < _REMOVED_AT_ONCE:
                keys += there
            else:
                self._areas.give_up(prefix)
        return keys


def _needed_by(history: ReplicaHistory) -> set[LogicalTimestamp]:
    """The versions of a history are never collected."""
    return {record.src for record in history.records}


def _needed_soon(added: Version, history: ReplicaHistory) -> set[LogicalTimestamp]:
    """A new version is about to enter the history, and its parent may be about to become the base."""
    needed = {added.lt}
    if added.parent is not None and not history.holds(added.parent.lt):
        needed.add(added.parent.lt)
    return needed
