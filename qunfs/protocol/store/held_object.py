"""What a store holds in memory of one object in use: its versions, its history, and the rows that wait to be written.

The head's state is the object's rows with ``rows`` laid over them.  A version's record waits on the version itself.
"""

from typing import Final

from qunfs.protocol.model.errors import LocalError, VersionMissing
from qunfs.protocol.model.history import Candidate, Kind, ReplicaHistory
from qunfs.protocol.store.interface import Difference, FlatChanges
from qunfs.protocol.store.large_states import Ground, Row, grounds_key, pack_grounds
from qunfs.protocol.store.layout import PACKED, key_of
from qunfs.protocol.store.version_tree import HEAVY_BYTES as HEAVY_BYTES
from qunfs.protocol.store.version_tree import Version, VersionTree, pack_record

NOWHERE: Final = 0
"""How an object lies in the rows: it has no header,"""
AWAKE: Final = 1
"""it has plain rows,"""
TRIMMED: Final = 2
"""it rests in plain rows, since it is large,"""
IN_ONE_ROW: Final = 3
"""or it rests as :mod:`resting` says."""
_BARRIER: Final = Kind.BARRIER
_NOTHING: Final[Difference] = {}


class HeldObject:
    """One object; ``stored`` says whether it has any rows, ``prefix`` where those of its head begin."""

    __slots__ = (
        "added",
        "apart",
        "ballast",
        "dirty",
        "gone",
        "head",
        "header_key",
        "history",
        "keys",
        "lies",
        "memo",
        "moved",
        "obj",
        "prefix",
        "record_prefix",
        "recorded",
        "redo",
        "rows",
        "stored",
        "tree",
        "used",
    )

    def __init__(self, obj: int, prefix: bytes, history: ReplicaHistory, tree: VersionTree, stored: bool) -> None:
        self.obj: Final = obj
        self.prefix = prefix
        self.header_key: Final = b"o" + prefix[1:]
        self.record_prefix: Final = b"v" + prefix[1:]
        self.tree = tree
        self.stored = stored
        self.lies = NOWHERE
        self.ballast = 0
        """For how many versions the cache counts what was read of it from a single row."""
        self.apart: tuple[Ground, ...] = ()
        """The grounds that it does not stand on: hardly ever any."""
        self.moved = False
        """Whether the rows say where its grounds are, or have to."""
        self.rows: dict[bytes, bytes | None] = {}
        """What may differ from the head's rows; None where a row goes away."""
        self.keys: list[bytes] = []
        """Some of the keys of ``rows``, in order: see :class:`~qunfs.protocol.store.interface.Overlay`."""
        self.memo: dict[bytes, bytes | None] | None = None
        """Some stored rows of the head, while the object is dirty."""
        self.gone: set[bytes] | None = None
        """The versions whose stored record is of no use any more."""
        self.added: Version | None = None
        """The version added last, as long as ``redo`` are what it changes in its parent."""
        self.redo: Difference = _NOTHING
        self.dirty = False
        """Whether anything waits to be written."""
        self.used = False
        """Whether a request has opened it since it was last considered for eviction."""
        self.take(history)

    def take(self, history: ReplicaHistory) -> None:
        """Set the history, the head and the number of versions that the history needs.  Raises VersionMissing."""
        head, recorded = None, 0
        for record in history.records:
            if record.kind is not _BARRIER:
                head = self._version_of(record)
                recorded += 1
        if head is None:
            raise LocalError("a history without an object version")
        self.history, self.head, self.recorded = history, head, recorded

    def _version_of(self, record: Candidate) -> Version:
        """A record may be in the history only while its version is held."""
        added = self.added
        version = added if added is not None and record.src is added.lt else self.tree.versions.get(record.src)
        if version is None:
            raise VersionMissing(f"the version of {record} is in the history but not held")
        return version

    def ground_of(self, version: Version) -> Ground | None:
        """The ground of a version, None for the one that the object stands on."""
        top = version.top()
        return next((ground for ground in self.apart if ground.root is top), None)

    def stand_below(self, version: Version, old: Version) -> Version:
        """Stand on the ground of a version; gives the version whose state lies there, ``old`` where it stood."""
        ground = self.ground_of(version)
        if ground is None:
            return old
        left = Ground(self.prefix, self.tree.root, old, self.rows, self.keys)
        self.apart = (*[other for other in self.apart if other is not ground], left)
        self.prefix, self.tree.root, self.rows, self.keys = ground.prefix, ground.root, ground.rows, ground.keys
        self.stored = self.moved = True
        self.memo = None
        return ground.at

    def record(self, version: Version, parent: bytes, answer: bytes, changes: FlatChanges) -> int:
        """Let a version's record wait, instead of the one it may have; how many more rows wait."""
        more = 1 if version.record is None else 0
        record = version.record = pack_record(parent, answer, changes)
        self.tree.weigh(version, record)
        return more

    def forget(self, version: Version) -> int:
        """A version is gone from the tree, and its record with it; how many more rows wait."""
        more = 0
        self.tree.size -= version.size
        if version is self.added:
            self.added = None
        if version.record is not None:
            version.record = None
            more = -1
        if version.stored:
            if self.gone is None:
                self.gone = set()
            self.gone.add(version.wire)
            more += 1
        return more

    def take_rows(self, headers: list[Row], states: list[Row], records: list[Row], stamp: bytes = b"") -> None:
        """Add what is to be written, None where a row goes away; it waits no more."""
        tree, prefix = self.tree, self.prefix
        headers.append((self.header_key, stamp + tree.root.wire + self.history.wire))
        if self.lies == IN_ONE_ROW:
            headers.append((key_of(PACKED, self.obj), None))
        if self.apart or self.moved:
            self._take_grounds(headers, states)
        for key, value in self.rows.items():
            states.append((prefix + key, value))
        prefix = self.record_prefix
        for version in tree.versions.values():
            record = version.record
            if record is not None:
                version.record, version.stored = None, True
                records.append((prefix + version.wire, record))
        for wire in self.gone or ():
            records.append((prefix + wire, None))
        self.gone = None
        self.memo = None
        self.rows.clear()
        self.keys.clear()
        self.added, self.redo = None, _NOTHING
        self.stored, self.dirty, self.lies = True, False, AWAKE

    def _take_grounds(self, headers: list[Row], states: list[Row]) -> None:
        self.moved = len(self.apart) > 0 or self.prefix != b"r" + self.header_key[1:]
        headers.append((grounds_key(self.obj), pack_grounds(self.prefix, self.apart) if self.moved else None))
        for ground in self.apart:
            states += [(ground.prefix + key, value) for key, value in ground.rows.items()]
            ground.rows.clear()
            ground.keys.clear()
