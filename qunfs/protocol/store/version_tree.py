"""The tree of one object's versions, and the stored record of each version.

A version's record holds its parent, the answer of the update that created it, and its *changes*: the old and new value
of every key that differs from the parent.  Changes can be applied in both directions, so any version can be reached
from any other along the tree.  The root's changes are meaningless, because its parent is no longer stored.

If the answer is a suffix of one of the new values, as it is in the duplicate-request cache, the record refers to that
value and does not store the answer twice.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from struct import Struct
from typing import Final

import msgpack

from qunfs.protocol.model.history import LT_BYTES, LogicalTimestamp, pack_timestamp, unpack_timestamp
from qunfs.protocol.store.interface import Changes, FlatChanges

_LENGTH: Final = Struct(">I")
_ANSWER: Final = LT_BYTES + _LENGTH.size
_IS_REFERENCE: Final = 1 << 31
"""Flag in a record's answer length, set if the record has a reference into its changes in place of the answer."""
_REFERENCE: Final = Struct(">II")
_REFERENCE_BYTES: Final = _REFERENCE.size
_pack: Final = msgpack.Packer().pack
_pack_length: Final = _LENGTH.pack
_pack_reference: Final = _REFERENCE.pack
HEAVY_BYTES: Final = 16 * 1024
"""Size of changes above which a record is rewritten without them once its version becomes the root."""


def compose(first: Changes, second: Changes) -> Changes:
    """Return the net effect of applying ``first`` and then ``second``, omitting keys that end up unchanged."""
    return compose_into(dict(first), second)


def compose_into(both: Changes, second: Changes) -> Changes:
    """Like :func:`compose`, but update and return the first argument."""
    for key, (before, after) in second.items():
        before = both[key][0] if key in both else before
        if before == after:
            both.pop(key, None)
        else:
            both[key] = (before, after)
    return both


def inverse(changes: Changes) -> Changes:
    """Return the changes that undo ``changes``."""
    return {key: (after, before) for key, (before, after) in changes.items()}


def flattened(changes: Changes) -> FlatChanges:
    """Convert changes to one flat list: key, old value, new value, key, and so on."""
    flat: FlatChanges = []
    for key, (before, after) in changes.items():
        flat += (key, before, after)
    return flat


def pack_record(parent: bytes, answer: bytes, changes: FlatChanges) -> bytes:
    """Serialize a version's record.  ``parent`` is the parent's packed timestamp.

    A record is the parent's timestamp, the answer's length, the answer, and the changes in msgpack.  If the length
    has the flag ``_IS_REFERENCE``, the answer is replaced by the index in ``changes`` of a value that ends with it.
    """
    length = len(answer)
    if length > _REFERENCE_BYTES:
        for at in range(len(changes) - 1, 0, -3):
            value = changes[at]
            if value is not None and len(value) >= length and value.endswith(answer):
                return b"".join((parent, _pack_reference(_IS_REFERENCE + length, at), _pack(changes)))
    return b"".join((parent, _pack_length(length), answer, _pack(changes)))


def record_parent(record: bytes) -> LogicalTimestamp:
    """Return the parent's timestamp from a version's record."""
    return unpack_timestamp(record)


def record_answer(record: bytes) -> bytes:
    """Return the update's answer from a version's record."""
    length: int = _LENGTH.unpack_from(record, LT_BYTES)[0]
    if length < _IS_REFERENCE:
        return record[_ANSWER : _ANSWER + length]
    value: bytes = msgpack.unpackb(record[_changes_start(record) :])[_LENGTH.unpack_from(record, _ANSWER)[0]]
    # The index is the negated length of the answer, so this takes the end of the value.
    return value[_IS_REFERENCE - length :]


def record_changes(record: bytes) -> Changes:
    """Return the changes against the parent from a version's record."""
    flat = iter(msgpack.unpackb(record[_changes_start(record) :]))
    return {key: (before, after) for key, before, after in zip(flat, flat, flat, strict=True)}


def _changes_start(record: bytes) -> int:
    length: int = _LENGTH.unpack_from(record, LT_BYTES)[0]
    return _ANSWER + length if length < _IS_REFERENCE else LT_BYTES + _REFERENCE_BYTES


class Version:
    """A node in an object's version tree.  It also holds the version's record until that is written."""

    __slots__ = ("children", "heavy", "lt", "parent", "record", "size", "stored", "wire")

    def __init__(self, lt: LogicalTimestamp, parent: Version | None = None) -> None:
        self.lt: Final = lt
        self.wire: Final = pack_timestamp(lt)
        self.record: bytes | None = None
        """The serialized record while it is unwritten, and otherwise None."""
        self.stored = False
        """True if a record of this version is stored, even an outdated one."""
        self.parent = parent
        """The parent version, or None for a root."""
        self.children: tuple[Version, ...] = ()
        self.size = 0
        """Length of the version's record in bytes."""
        self.heavy = False
        """True if the record's changes are large enough to be worth stripping when the version becomes the root."""

    def ancestry(self) -> Iterator[Version]:
        """Yield this version, its parent, and so on up to the root."""
        version: Version | None = self
        while version is not None:
            yield version
            version = version.parent

    def top(self) -> Version:
        """Return the root that this version descends from."""
        version = self
        while version.parent is not None:
            version = version.parent
        return version


class VersionTree:
    """The versions of one object.  ``held`` lists their timestamps in ascending order.

    Each additional state area of the object has its own root besides ``root``
    (:mod:`qunfs.protocol.store.large_states`).
    """

    __slots__ = ("held", "root", "size", "versions")

    def __init__(self, root: LogicalTimestamp) -> None:
        self.root = Version(root)
        self.versions: dict[LogicalTimestamp, Version] = {root: self.root}
        self.held: list[LogicalTimestamp] = [root]
        self.size = 0
        """Total length of all version records in bytes."""

    def weigh(self, version: Version, record: bytes) -> None:
        """Update the size accounting for a version's record.

        It depends only on the record, so that an object has the same sizes after it is reloaded.
        """
        size = len(record)
        self.size += size - version.size
        version.size = size
        version.heavy = size > HEAVY_BYTES and size - _changes_start(record) > HEAVY_BYTES

    def add(self, lt: LogicalTimestamp, parent: Version) -> Version:
        """Add and return a new leaf under ``parent``."""
        version = self.versions[lt] = Version(lt, parent)
        parent.children += (version,)
        if lt > self.held[-1]:
            self.held.append(lt)
        else:
            insort(self.held, lt)
        return version

    def add_root(self, lt: LogicalTimestamp) -> Version:
        """Add and return a version without a parent, as an additional root."""
        version = self.versions[lt] = Version(lt)
        insort(self.held, lt)
        return version

    def move(self, version: Version, parent: Version | None) -> None:
        """Move a version and its descendants under another parent, or make it the root if ``parent`` is None."""
        self._detach(version)
        version.parent = parent
        if parent is None:
            self.root = version
        else:
            parent.children += (version,)

    def shift_root(self, heir: Version) -> None:
        """Remove the root, and make its only child ``heir`` the new root."""
        old = self.root
        heir.parent = None
        self.root = heir
        del self.versions[old.lt]
        held = self.held
        del held[0 if held[0] == old.lt else bisect_left(held, old.lt)]

    def remove(self, version: Version) -> None:
        """Remove a version that has no children left."""
        self._detach(version)
        del self.versions[version.lt]
        del self.held[bisect_left(self.held, version.lt)]

    def dissolve(self) -> None:
        """Break the reference cycles of an unused tree, so that it is freed at once without the garbage collector."""
        for version in self.versions.values():
            version.children = ()

    def _detach(self, version: Version) -> None:
        if version.parent is not None:
            version.parent.children = tuple([child for child in version.parent.children if child is not version])


def path(start: Version, end: Version) -> tuple[list[Version], list[Version]]:
    """Return the versions to undo and the versions to redo to get from ``start`` to ``end`` in one tree."""
    if start.parent is end:  # Usual case, which need not walk a long chain of old versions.
        return [start], []
    up = list(start.ancestry())
    above = set(up)
    down: list[Version] = []
    for version in end.ancestry():
        if version in above:
            return up[: up.index(version)], down[::-1]
        down.append(version)
    raise AssertionError("two versions of a tree have no common ancestor")
