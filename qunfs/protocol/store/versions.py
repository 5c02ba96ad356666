"""The versioned store: every object version that a replica holds, in one ordered map of bytes with a log in front.

The rows of an object's *head*, the version that the next operation most likely builds on, lie there as they are.  The
other versions form a tree with it (:mod:`version_tree`), of which each is stored as its changes against its parent:

    "m"                    format and genesis that the rows were made for
    "o" id                 root of the tree, replica history; absent while there is nothing else of the object
    "r" id key             value in the head
    "v" id timestamp       parent, answer, changes
    "x" id                 its data is damaged
    "n" name               what the replica notes of itself and others

An update of the head therefore costs what it changes, whatever the object's size, and so does going back to a version
nearby.  A version whose record is in the history is never collected; of the others the oldest go when there are too
many.  The initial version is the object's genesis rows: it can always be opened, in the tree or not.  A version too
large to be written at once lies in an area of its own (:mod:`large_states`).

What becomes durable with a commit are not rows but the *calls* that changed something (``add_version``,
``set_history``), as one record of the log.  What they do to the rows waits in memory (:mod:`held_object`) and is worked
out at the next checkpoint only, once for whatever has changed often.  A store that finds records makes the same calls
again; they do the same, for they depend on nothing but the rows, the calls before and the number of versions kept,
which the record says.  Any change to what a call does to the rows needs a new log format.

Trees and histories of the objects in use are held in memory as well.
"""

import struct
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from hashlib import blake2b
from typing import Final

import msgpack
from mypy_extensions import mypyc_attr

from qunfs.protocol.model.errors import (
    DataLost,
    LocalError,
    MalformedMessage,
    ObjectDamaged,
    StorageError,
    VersionMissing,
)
from qunfs.protocol.model.history import (
    LT_BYTES,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    Kind,
    LogicalTimestamp,
    ReplicaHistory,
    parse_history_untrusted,
    unpack_timestamp,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits
from qunfs.protocol.model.messages import Listed
from qunfs.protocol.store.call_log import KEPT, LENGTH, calls_in
from qunfs.protocol.store.held_object import HEAVY_BYTES, HeldObject
from qunfs.protocol.store.interface import (
    KEY_BYTES_MAX,
    NO_ROWS,
    Building,
    Changes,
    Difference,
    FlatChanges,
    MemoryRows,
    Overlay,
    Redo,
    Rows,
    compare,
    end_of,
)
from qunfs.protocol.store.large_states import (
    AREA_BYTES,
    Areas,
    Ground,
    Row,
    grounds_key,
    unpack_grounds,
)
from qunfs.protocol.store.migration import RELEASED_FORMAT, ReleasedRows
from qunfs.protocol.store.object_list import page, page_of_histories
from qunfs.protocol.store.version_tree import (
    Version,
    VersionTree,
    compose,
    flattened,
    inverse,
    path,
    record_answer,
    record_changes,
    record_parent,
)

Genesis = Mapping[int, Mapping[bytes, bytes]]
"""The initial state of the few objects that have one."""

CACHED_VERSIONS: Final = 400_000
"""Versions, over all objects, whose place in the tree is held in memory: some 500 MB of objects with one each."""

_UNMADE_MAX: Final = 64
"""Cached objects that do not exist yet: one is looked up several times while it is being created."""
FORMAT: Final = b"qunfs 4 "
_GENESIS_DIGEST_BYTES: Final = 16
_META: Final = b"m"
_NOTE: Final = b"n"
_NOTHING: Final[Difference] = {}
_NO_CHANGES: Final[FlatChanges] = []
_FETCHED_MAX: Final = 256
"""Versions of which it is noted that others are fetching them."""
_FETCHED_FOR: Final = 10_000
"""For how many commits such a note lasts: some seconds under load."""
_NONE: Final[set[LogicalTimestamp]] = set()
_OBJECT: Final = struct.Struct(">cQ")
_ID_END: Final = _OBJECT.size
_UNNEEDED_GROUNDS_MAX: Final = 1
"""How many states that were fetched, and that no history stands on, an object keeps apart beside the newest."""
_UNLOGGED_BYTES: Final = 1024
"""So much in memory that is not in the log counts as one more row that waits."""
_ZERO_KIND: Final = Kind.ZERO


@mypyc_attr(allow_interpreted_subclasses=True)
class VersionStore:
    """A :class:`StoreView` on rows that may hold a store already.

    Raises StorageError when the rows were made for another genesis or by another release.
    """

    def __init__(
        self, rows: Rows, genesis: Genesis, limits: Limits = DEFAULT_LIMITS, cached_versions: int = CACHED_VERSIONS
    ) -> None:
        self._rows = rows
        self._limits = limits
        self._kept_max = limits.versions_kept_per_object
        self._fetched: dict[tuple[int, LogicalTimestamp], int] = {}
        """Objects and the versions of theirs that others fetch part by part, and at which commit they last did."""
        self._commits = 0
        self._cached_max = cached_versions
        self._known: dict[int, HeldObject] = {}
        self._eviction_queue: deque[HeldObject] = deque()
        """The cached objects, the next to be evicted first.  One that is in use gets a second chance."""
        self._unmade: dict[int, HeldObject] = {}
        """Some that nobody has made."""
        self._cached = 0
        self._dirty: dict[int, HeldObject] = {}
        """The objects of which something waits to be written."""
        self._waiting = 0
        """How many rows wait, at most; what else waits in memory and is not in the log counts as some more."""
        self._areas = Areas(rows)
        self.damaged: set[int] = {int.from_bytes(key[1:], "big") for key, _ in rows.scan(b"x", b"y")}
        """The objects that are out of use, since what is stored of them is damaged."""
        self._unmarked: list[int] = []
        """The damaged objects that are not yet marked as such in the rows."""
        self._calls: list[bytes] = []
        """What was called since the last commit, as the log has it."""
        self._notes: dict[bytes, bytes] = {}
        """Those that the rows do not have yet."""
        self._notes_wait = True
        """Whether they need not be durable yet."""
        self._genesis = MemoryRows()
        self._genesis_objects: Final = frozenset(genesis)
        for obj, state in genesis.items():
            for key, value in state.items():
                self._genesis.put(_OBJECT.pack(b"r", obj) + key, value)
        initial = list(self._genesis.scan(b""))
        digest = blake2b(msgpack.packb(initial), digest_size=_GENESIS_DIGEST_BYTES).digest()
        expected = FORMAT + digest
        found = self._rows.get(_META)
        if found is None:
            self._rows.apply([(_META, expected), *initial])
        elif found == RELEASED_FORMAT + digest:
            self._rows = ReleasedRows(rows, _META, expected)
            self._replay()
            self.checkpoint()
            self._rows = rows
        elif not found.startswith((FORMAT, RELEASED_FORMAT)):
            raise StorageError(
                "the stored data was made by another release of qunfs: go on with that one, or make a new cluster"
            )
        elif found != expected:
            raise StorageError("the stored data was made for another genesis: use the cluster directory it belongs to")
        elif self._rows.recovered():
            self._replay()
            self.checkpoint()

    def _replay(self) -> None:
        """Make the calls again that an earlier process made last."""
        kept_max = self._kept_max
        try:
            for record in self._rows.recovered():
                self._calls_again(record)
        except (MalformedMessage, VersionMissing, LocalError, ValueError, TypeError, struct.error) as error:
            raise DataLost(
                f"the log does not fit the stored data ({error}): rebuild this server from the others"
            ) from error
        self._kept_max = kept_max

    def _calls_again(self, record: bytes) -> None:
        self._kept_max = KEPT.unpack_from(record)[0]
        for obj, lt, entry in calls_in(record):
            if obj in self.damaged:
                continue
            try:
                if lt:
                    self._add_again(obj, unpack_timestamp(lt), entry)
                else:
                    VersionStore.set_history(self, obj, parse_history_untrusted(entry, obj))
            except VersionMissing:  # it was there when the log was written
                self._damage(obj)
            except ObjectDamaged:
                pass

    def _add_again(self, obj: int, lt: LogicalTimestamp, record: bytes) -> None:
        known = self._known.get(obj) or self._load(obj, making=True)
        if lt not in known.tree.versions:
            origin = self._find(known, record_parent(record))
            changes = record_changes(record)
            redo = {key: after for key, (_, after) in changes.items()}
            self._add(known, lt, origin, flattened(changes), redo, record_answer(record))

    def history(self, obj: int) -> ReplicaHistory:
        known = self._known.get(obj)
        return self._load(obj).history if known is None else known.history

    def has_version(self, obj: int, lt: LogicalTimestamp) -> bool:
        return lt in (self._known.get(obj) or self._load(obj)).tree.versions or lt == ZERO_TIMESTAMP

    def kept(self, obj: int) -> list[LogicalTimestamp]:
        known = self._known.get(obj) or self._load(obj)
        others = [lt for lt in reversed(known.tree.held) if lt != known.head.lt]
        if ZERO_TIMESTAMP not in known.tree.versions:
            others.append(ZERO_TIMESTAMP)
        return [known.head.lt, *others]

    def open(self, obj: int, lt: LogicalTimestamp) -> Overlay:
        known = self._known.get(obj)
        if known is None:
            known = self._load(obj)
        else:
            known.used = True  # here only: no request is served without opening its objects
        head = known.head
        if lt == head.lt and head.parent is not None:  # the usual case, and not the initial version
            if not known.stored:
                return Overlay(NO_ROWS, known.prefix, known.rows, head, known.keys)
            if known.memo is None and known.dirty:
                known.memo = {}
            return Overlay(self._rows, known.prefix, known.rows, head, known.keys, known.memo)
        return self._open(known, lt)

    def answer(self, obj: int, lt: LogicalTimestamp) -> bytes | None:
        known = self._known.get(obj) or self._load(obj)
        version = known.tree.versions.get(lt)
        return None if version is None or lt == ZERO_TIMESTAMP else self._answer_of(known, version)

    def add_version(self, obj: int, lt: LogicalTimestamp, parent: LogicalTimestamp, redo: Redo, answer: bytes) -> None:
        if lt == ZERO_TIMESTAMP:
            raise LocalError("the initial version cannot be added")
        known = self._known.get(obj)
        if known is None:
            known = self._load(obj, making=True)
        versions = known.tree.versions
        if lt in versions:
            return
        origin = versions.get(parent)
        if not isinstance(redo, Overlay):
            origin, net = self._against_held(known, parent, redo)
        elif origin is not None and redo.version is origin:
            self._add(known, lt, origin, redo.settle(), redo.writes, answer)
            return
        else:
            origin, net = self._against_held(known, parent, redo.changes())
        self._add(known, lt, origin, flattened(net), {key: after for key, (_, after) in net.items()}, answer)

    def outgrows(self, obj: int, size: int) -> bool:
        for key, value in self.open(obj, self.history(obj).head.src).scan():
            size -= len(key) + len(value)
            if size < 0:
                return True
        return False

    def has_room(self, size: int) -> bool:
        return self._rows.has_room(self._areas.pending + size)

    def build(self, obj: int) -> Building:
        prefix = _OBJECT.pack(b"r", obj)
        initial = self._genesis.scan(prefix, end_of(prefix))
        return self._areas.begin({key[_ID_END:]: value for key, value in initial})

    def extend(self, building: Building, rows: Iterable[Row]) -> None:
        self._areas.extend(building, rows)

    def give_up(self, building: Building) -> None:
        self._areas.give_up(building.prefix)

    def add_built(self, obj: int, lt: LogicalTimestamp, building: Building, answer: bytes) -> None:
        known = self._known.get(obj) or self._load(obj)
        if lt in known.tree.versions:
            self._areas.give_up(building.prefix)
            return
        unneeded = [ground for ground in known.apart if not self._is_needed(known, ground)]
        if len(unneeded) > _UNNEEDED_GROUNDS_MAX:
            self._leave(known, min(unneeded, key=_by_version))
        version = known.tree.add_root(lt)
        self._waiting += known.record(version, version.wire, answer, _NO_CHANGES)
        known.apart += (Ground(building.prefix, version, version, building.rows, []),)
        self._count_in(known, version)
        self._areas.finish(building)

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

    def _add(
        self,
        known: HeldObject,
        lt: LogicalTimestamp,
        origin: Version,
        changes: FlatChanges,
        redo: Difference,
        answer: bytes,
    ) -> None:
        tree = known.tree
        version = tree.add(lt, origin)
        self._waiting += known.record(version, origin.wire, answer, changes)
        known.added, known.redo = version, redo
        record = version.record
        assert record is not None
        self._calls += (known.record_prefix, version.wire, LENGTH.pack(len(record)), record)
        self._count_in(known, version)
        if len(tree.held) - known.recorded > self._kept_max + 1:  # the one just added does not count
            self._collect(known, version)

    def _count_in(self, known: HeldObject, version: Version) -> None:
        """Note that there is one more version, whose record waits."""
        if known.gone and version.wire in known.gone:
            known.gone.remove(version.wire)
            version.stored = True
            self._waiting -= 1
        self._cached += 1
        if not known.dirty:
            self._mark_dirty(known)

    def _against_held(self, known: HeldObject, parent: LogicalTimestamp, redo: Difference) -> tuple[Version, Changes]:
        """A version of the tree and the changes against it that are ``redo`` against the parent.

        Raises VersionMissing, and LocalError for a key that no state can hold.
        """
        old = self._open(known, parent)
        changes: Changes = {}
        for key, value in redo.items():
            if not 0 < len(key) <= KEY_BYTES_MAX:
                raise LocalError(f"a difference with a key of {len(key)} bytes: state keys have 1 to {KEY_BYTES_MAX}")
            before = old.get(key)
            if before != value:
                changes[key] = (before, value)
        origin = known.tree.versions.get(parent)
        if origin is not None:
            return origin, changes
        # made from the initial version, which has left the tree
        for key, (_, value) in changes.items():
            if value is None:
                old.delete(key)
            else:
                old.put(key, value)
        head = self._open(known, known.head.lt)
        return known.head, {key: (before, value) for key, before, value in compare(head.scan(), old.scan())}

    def set_history(self, obj: int, history: ReplicaHistory) -> None:
        known = self._known.get(obj)
        if known is None:
            known = self._load(obj, making=True)
        tree, old = known.tree, known.head
        known.take(history)
        self._calls += (known.header_key, LENGTH.pack(len(history.wire)), history.wire)
        if not known.dirty:
            self._mark_dirty(known)
        if known.head is not old:
            self._follow_head(known, old)
        root = tree.root
        if root.lt == ZERO_TIMESTAMP and history.base.kind is not _ZERO_KIND:
            self._drop(known, root)  # it can be opened without
        for ground in known.apart:
            if ground.at.lt < history.base.src and not self._is_needed(known, ground):
                self._leave(known, ground)
        if len(tree.held) - known.recorded > self._kept_max:
            self._collect(known)

    def _follow_head(self, known: HeldObject, old: Version) -> None:
        """Change the object's rows from the state of the old head to that of the new one."""
        head = known.head
        if known.apart:
            old = known.stand_below(head, old)
        rows = known.rows
        before = len(rows)
        rows.update(known.redo if head is known.added and head.parent is old else self._way(known, old, head))
        self._waiting += len(rows) - before

    def _way(self, known: HeldObject, start: Version, end: Version) -> dict[bytes, bytes | None]:
        """What is to be put into the rows where another version becomes the head."""
        changes = self._changes(known, start, end)
        self._waiting += _size(changes) // _UNLOGGED_BYTES
        return {key: after for key, (_, after) in changes.items()}

    def _mark_dirty(self, known: HeldObject) -> None:
        known.dirty = True
        self._dirty[known.obj] = known
        self._waiting += 1  # its header

    def difference(
        self, obj: int, base: LogicalTimestamp, target: LogicalTimestamp, after: bytes, limit_bytes: int
    ) -> tuple[list[tuple[bytes, bytes | None]], bool]:
        known = self._known.get(obj) or self._load(obj)
        entries: Iterable[tuple[bytes, bytes | None]]
        if ZERO_TIMESTAMP in (base, target) or (known.apart and self._are_apart(known, base, target)):
            start = after[:KEY_BYTES_MAX] + b"\x00" if after else b""
            old, new = self._open(known, base), self._open(known, target)
            entries = _new_values(compare(old.scan(start), new.scan(start)))
        else:
            changes = self._changes(known, self._find(known, base), self._find(known, target))
            entries = [(key, changes[key][1]) for key in sorted(changes) if key > after]
        part: list[tuple[bytes, bytes | None]] = []
        size = 0
        for key, value in entries:
            if part and size >= limit_bytes:
                self._note_fetched(obj, target, True)
                return part, True
            part.append((key, value))
            size += len(key) + len(value or b"")
        self._note_fetched(obj, target, False)
        return part, False

    def _note_fetched(self, obj: int, target: LogicalTimestamp, has_more: bool) -> None:
        """Somebody has had a part of a version: while there is more, versions are kept for longer."""
        self._fetched.pop((obj, target), None)
        if has_more:
            self._fetched[obj, target] = self._commits
            if len(self._fetched) > _FETCHED_MAX:
                del self._fetched[next(iter(self._fetched))]

    def _choose_kept(self) -> None:
        """How many versions to keep from the next call on: the log has it, so that the same calls leave the same."""
        self._commits += 1
        while self._fetched and next(iter(self._fetched.values())) < self._commits - _FETCHED_FOR:
            del self._fetched[next(iter(self._fetched))]  # nobody has asked on
        limits = self._limits
        self._kept_max = limits.versions_kept_for_others if self._fetched else limits.versions_kept_per_object

    def _are_apart(self, known: HeldObject, one: LogicalTimestamp, other: LogicalTimestamp) -> bool:
        return self._find(known, one).top() is not self._find(known, other).top()

    def take_over(self, obj: int, history: ReplicaHistory) -> None:
        self.set_history(obj, history)

    def note(self, name: bytes) -> bytes:
        return self._notes.get(name) or self._rows.get(_NOTE + name) or b""

    def set_note(self, name: bytes, value: bytes, can_wait: bool = False) -> None:
        self._notes[name] = value
        self._notes_wait = self._notes_wait and can_wait

    def write_notes(self) -> None:
        self._notes_wait = not self._notes

    def histories(self, after: int, most: int) -> tuple[list[tuple[int, bytes]], bool]:
        return page_of_histories(self._rows, self._dirty, self.damaged, after, most)

    def roll(self, after: int, most: int) -> tuple[list[Listed], bool]:
        while True:
            try:
                return page(self._rows, self._dirty, self.damaged, after, most)
            except ObjectDamaged as error:
                self._damage(error.obj)

    def commit(self) -> None:
        self._write()
        if (self._fetched or self._kept_max != self._limits.versions_kept_per_object) and not self._calls:
            self._choose_kept()

    def _write(self) -> None:
        if self._areas.urgent or self._unmarked or not self._notes_wait:
            self.checkpoint()
        elif not self._calls:
            return
        elif self._rows.append(b"".join([KEPT.pack(self._kept_max), *self._calls]), self._waiting):
            self._calls = []
        else:
            self.checkpoint()

    def checkpoint(self) -> None:
        """Make everything so far durable, in the rows; the log may begin anew.  Raises StorageError."""
        headers: list[Row] = []
        states: list[Row] = []
        records: list[Row] = []
        dirty, self._dirty, self._waiting = self._dirty, {}, 0
        for obj in sorted(dirty):
            dirty[obj].take_rows(headers, states, records)
        headers += [(_OBJECT.pack(b"x", obj), b"") for obj in self._unmarked]
        headers += [(_NOTE + name, value) for name, value in self._notes.items()]
        self._unmarked, self._notes, self._notes_wait = [], {}, True
        try:
            others = [*headers, *states, *records]
            self._rows.apply([*others, *self._areas.take_rows(self._rows, len(others))])
        except StorageError:
            self._known.clear()  # what is held there has not been written, and is not to be believed
            self._eviction_queue.clear()
            raise
        self._calls = []

    def _load(self, obj: int, making: bool = False) -> HeldObject:
        if obj in self.damaged:
            raise ObjectDamaged(obj)
        known = self._dirty.get(obj) or self._unmade.pop(obj, None)
        if known is None:
            prefix = _OBJECT.pack(b"r", obj)
            header = self._rows.get(b"o" + prefix[1:])
            if header is None:
                stored = obj in self._genesis_objects
                known = HeldObject(obj, prefix, ZERO_HISTORY, VersionTree(ZERO_TIMESTAMP), stored)
            else:
                known = self._read(obj, prefix, header)
        if not (making or known.stored or known.dirty):  # anybody can ask for any number of these
            if len(self._unmade) >= _UNMADE_MAX:
                self._unmade.clear()
            self._unmade[obj] = known
            return known
        self._known[obj] = known
        self._eviction_queue.append(known)
        self._cached += len(known.tree.held)
        if self._cached > self._cached_max:
            self._forget(known)
        return known

    def _forget(self, spared: HeldObject) -> None:
        """Let go of objects that have not been opened for long, until few enough versions are held."""
        queue = self._eviction_queue
        while self._cached > self._cached_max and len(queue) > 1:
            known = queue.popleft()
            if known.used or known is spared:
                known.used = False
                queue.append(known)
                continue
            del self._known[known.obj]
            self._cached -= len(known.tree.held)
            if known.dirty:  # which keeps it until the next checkpoint
                self._waiting += len(known.tree.held)

    def _read(self, obj: int, prefix: bytes, header: bytes) -> HeldObject:
        records = b"v" + prefix[1:]
        parents: list[tuple[LogicalTimestamp, LogicalTimestamp]] = []
        heavy: list[LogicalTimestamp] = []
        try:
            history = parse_history_untrusted(header[LT_BYTES:], obj)
            tree = VersionTree(unpack_timestamp(header))
            grounds = self._rows.get(grounds_key(obj))
            apart = [] if grounds is None else unpack_grounds(grounds)
            for _, root, _ in apart:
                tree.add_root(root)
            for key, record in self._rows.scan(records, records + b"\xff" * (LT_BYTES + 1)):
                lt = unpack_timestamp(key, _ID_END)
                if lt in tree.versions:  # a root
                    tree.versions[lt].stored = True
                else:
                    parents.append((lt, record_parent(record)))
                if len(record) > HEAVY_BYTES:
                    heavy.append(lt)
            tree.load(parents)
            known = HeldObject(obj, prefix, history, tree, stored=True)
            if grounds is not None:
                known.prefix, known.moved = grounds[:AREA_BYTES], True
                known.apart = tuple(
                    [Ground(area, tree.versions[root], tree.versions[at], {}, []) for area, root, at in apart]
                )
        except (MalformedMessage, VersionMissing, KeyError, struct.error) as error:
            raise self._damage(obj) from error
        for lt, _ in parents:
            tree.versions[lt].stored = True
        for lt in heavy:
            tree.versions[lt].heavy = True
        return known

    def _open(self, known: HeldObject, lt: LogicalTimestamp) -> Overlay:
        if lt == ZERO_TIMESTAMP:
            rows: Rows = self._genesis if known.obj in self._genesis_objects else NO_ROWS
            return Overlay(rows, _OBJECT.pack(b"r", known.obj), _NOTHING, known.tree.versions.get(lt))
        rows = self._rows if known.stored else NO_ROWS
        version = known.head
        if lt == version.lt:
            return Overlay(rows, known.prefix, known.rows, version, known.keys)
        version = self._find(known, lt)
        ground = known.ground_of(version) if known.apart else None
        if ground is not None:
            under = dict(ground.rows)
            under.update(self._way(known, ground.at, version))
            return Overlay(self._rows, ground.prefix, under, version)
        under = dict(known.rows)
        under.update({key: value for key, (_, value) in self._changes(known, known.head, version).items()})
        return Overlay(rows, known.prefix, under, version)

    def _find(self, known: HeldObject, lt: LogicalTimestamp) -> Version:
        version = known.tree.versions.get(lt)
        if version is None:
            raise VersionMissing(f"object {known.obj:016x} has no version {lt}")
        return version

    def _changes(self, known: HeldObject, start: Version, end: Version) -> Changes:
        """The net changes from one version to another."""
        undo, redo = path(start, end)
        changes: Changes = {}
        for version in undo:
            changes = compose(changes, inverse(self._changes_of(known, version)))
        for version in redo:
            changes = compose(changes, self._changes_of(known, version))
        return changes

    def _changes_of(self, known: HeldObject, version: Version) -> Changes:
        """A version's changes against its parent."""
        record = self._record(known, version)
        try:
            return record_changes(record)
        except (ValueError, TypeError, struct.error, msgpack.UnpackException) as error:
            raise self._damage(known.obj) from error

    def _answer_of(self, known: HeldObject, version: Version) -> bytes:
        record = self._record(known, version)
        try:
            return record_answer(record)
        except struct.error as error:
            raise self._damage(known.obj) from error

    def _record(self, known: HeldObject, version: Version) -> bytes:
        record = version.record or self._rows.get(known.record_prefix + version.wire)
        if record is None:
            raise self._damage(known.obj)
        return record

    def _damage(self, obj: int) -> ObjectDamaged:
        """Take an object out of use for good, with all that was to be written: it might come back older than it was."""
        known = self._known.pop(obj, None)
        if known is not None:
            self._eviction_queue.remove(known)
            self._cached -= len(known.tree.held)
        self._dirty.pop(obj, None)
        self.damaged.add(obj)
        self._unmarked.append(obj)
        return ObjectDamaged(obj)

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
                self._waiting += (_size(changes) + len(answer)) // _UNLOGGED_BYTES
            tree.remove(version)
        self._cached -= 1
        self._waiting += known.forget(version)

    def _lighten(self, known: HeldObject, root: Version) -> None:
        """The changes of what has become the root mean nothing any more."""
        if root.heavy:
            answer = self._answer_of(known, root)
            self._waiting += known.record(root, root.wire, answer, _NO_CHANGES) + len(answer) // _UNLOGGED_BYTES


def _needed_by(history: ReplicaHistory) -> set[LogicalTimestamp]:
    """The versions of a history are never collected."""
    return {record.src for record in history.records}


def _needed_soon(added: Version, history: ReplicaHistory) -> set[LogicalTimestamp]:
    """A new version is about to enter the history, and its parent may be about to become the base."""
    needed = {added.lt}
    if added.parent is not None and not history.holds(added.parent.lt):
        needed.add(added.parent.lt)
    return needed


def _new_values(
    differences: Iterator[tuple[bytes, bytes | None, bytes | None]],
) -> Iterator[tuple[bytes, bytes | None]]:
    """Key and value after; no generator expression, which compiled code would work out to the end at once."""
    for key, _, value in differences:
        yield key, value


def _size(changes: Changes) -> int:
    return sum([len(key) + len(before or b"") + len(after or b"") for key, (before, after) in changes.items()])


def _by_version(ground: Ground) -> LogicalTimestamp:
    return ground.at.lt
