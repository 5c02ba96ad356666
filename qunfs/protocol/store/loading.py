"""Load an object from its stored rows into a ``CachedObject``."""

import struct
from collections.abc import Iterable
from typing import Final

from qunfs.protocol.model.errors import LocalError, MalformedMessage, ObjectReaped, VersionMissing
from qunfs.protocol.model.history import (
    LT_BYTES,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    LogicalTimestamp,
    parse_history_untrusted,
    unpack_timestamp,
)
from qunfs.protocol.store.cached_object import AWAKE, IN_ONE_ROW, TRIMMED, CachedObject
from qunfs.protocol.store.idle_compression import unpack_resting
from qunfs.protocol.store.interface import Rows, end_of
from qunfs.protocol.store.large_states import RANGE_BYTES, BaseRange, base_ranges_key, unpack_base_ranges
from qunfs.protocol.store.layout import AT_REST, HEADER, ID_END, PACKED, REAPED, RECORDS, STATE, bare, key_of
from qunfs.protocol.store.version_tree import VersionTree, flattened, record_parent

_BYTES_PER_VERSION: Final = 350
"""Approximate memory use of one node of a version tree."""


def load(rows: Rows, obj: int, in_genesis: bool, all_plain: bool) -> CachedObject:
    """Load an object, or return an empty one if it has no rows.

    ``in_genesis`` is true if the object has initial rows, as the root directory does.  ``all_plain`` is the result of
    :func:`are_all_plain`.

    Raises ObjectReaped for a tombstone, and MalformedMessage if the rows are damaged.
    """
    prefix = key_of(STATE, obj)
    name = prefix[1:]
    try:
        header = rows.get(HEADER + name)
        if header is not None:
            return _from_plain_rows(rows, obj, prefix, header)
        packed = None if all_plain else rows.get(PACKED + name)
        if packed is not None:
            return _from_one_row(obj, prefix, packed)
    except (VersionMissing, LocalError, KeyError, struct.error) as error:
        raise MalformedMessage("the object's stored rows are inconsistent") from error
    if not all_plain and rows.get(REAPED + name) is not None:
        raise ObjectReaped(obj)
    return CachedObject(obj, prefix, ZERO_HISTORY, VersionTree(ZERO_TIMESTAMP), in_genesis)


def are_all_plain(rows: Rows) -> bool:
    """Return whether the store has no compressed objects or tombstones, so that loading can skip those lookups."""
    return all(next(rows.scan(kind, end_of(kind)), None) is None for kind in (PACKED, REAPED))


def _from_plain_rows(rows: Rows, obj: int, prefix: bytes, stamped: bytes) -> CachedObject:
    """Load an object that is stored in ordinary rows.  ``stamped`` is its header, including any prefix."""
    header = bare(stamped)
    records = key_of(RECORDS, obj)
    tree = VersionTree(unpack_timestamp(header))
    base_ranges = rows.get(base_ranges_key(obj))
    apart = [] if base_ranges is None else unpack_base_ranges(base_ranges)
    for _, root, _ in apart:
        tree.add_root(root)
    _read_versions(tree, rows.scan(records, end_of(records)))
    cached = CachedObject(obj, prefix, parse_history_untrusted(header[LT_BYTES:], obj, cached=False), tree, stored=True)
    if cached.head.top() is not tree.root or any(tree.versions[at].top().lt != root for _, root, at in apart):
        raise MalformedMessage("a stored state is not that of its versions")
    cached.stored_as = TRIMMED if stamped.startswith(AT_REST) else AWAKE
    if base_ranges is not None:
        cached.prefix = base_ranges[:RANGE_BYTES]
        cached.moved = True
        cached.apart = tuple(
            [BaseRange(key_range, tree.versions[root], tree.versions[at], {}, []) for key_range, root, at in apart]
        )
    return cached


def _read_versions(tree: VersionTree, records: Iterable[tuple[bytes, bytes]]) -> None:
    """Add the versions in the stored ``records`` to a tree that so far has only its roots."""
    parents: list[tuple[LogicalTimestamp, LogicalTimestamp]] = []
    for key, record in records:
        lt = unpack_timestamp(key, ID_END)
        version = tree.versions.get(lt)
        if version is None:
            version = tree.add_root(lt)
            parents.append((lt, record_parent(record)))
        tree.weigh(version, record)
        version.stored = True
    for lt, parent in parents:
        tree.move(tree.versions[lt], tree.versions[parent])
    if _has_cycle(tree):
        raise MalformedMessage("a stored version descends from itself")


def _has_cycle(tree: VersionTree) -> bool:
    """Return whether some version cannot be reached from any root, which means that its ancestors form a cycle."""
    rooted = [version for version in tree.versions.values() if version.parent is None]
    at = 0
    while at < len(rooted):
        rooted += rooted[at].children
        at += 1
    return at < len(tree.versions)


def _from_one_row(obj: int, prefix: bytes, row: bytes) -> CachedObject:
    """Load a compressed object.  It is treated as never written, so that its next change writes all its rows."""
    wire, state, back, answers = unpack_resting(row)
    history = parse_history_untrusted(wire, obj, cached=False)
    tree = VersionTree(history.base.src)
    base = tree.root
    head = base if history.head.src == base.lt else tree.add(history.head.src, base)
    cached = CachedObject(obj, prefix, history, tree, stored=False)
    if base.lt == ZERO_TIMESTAMP:
        back = dict.fromkeys(state)
    else:
        cached.record(base, base.wire, answers[1], [])
    if head is not base:
        cached.record(head, base.wire, answers[0], flattened({key: (old, state.get(key)) for key, old in back.items()}))
    cached.rows.update(state)
    cached.stored_as = IN_ONE_ROW
    cached.extra_weight = len(state) // 3 + (tree.size + sum([len(v) for v in state.values()])) // _BYTES_PER_VERSION
    return cached
