"""Merge a queued SETATTR into the preceding CREATE or SETATTR of its file.

The merged update is used only if running the replicas' own method on it gives the same attributes, including ctime.  So
none of that method's rules is duplicated here.
"""

from typing import Final

import msgpack

from qunfs.client.delegation.conflicts import with_packed_argument
from qunfs.client.delegation.object_copies import Copies
from qunfs.client.delegation.write_back_queue import QueuedUpdate
from qunfs.objects.attributes import Changes, parse_changes, with_version
from qunfs.objects.ids import type_of
from qunfs.objects.naming import CREATE
from qunfs.objects.state import ATTRIBUTES_ROW, DIRECTORY_ROW, Attributes, unpack_attributes
from qunfs.protocol.client.update import AHEAD_MAX_NS
from qunfs.protocol.model.methods import TYPE_KEY, Registry
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import protocol_of
from qunfs.protocol.replica.execution import run_method
from qunfs.protocol.store.interface import NO_ROWS, Overlay

_unpack: Final = msgpack.unpackb


def folded(
    first: QueuedUpdate, second: QueuedUpdate, registry: Registry, copies: Copies, after: bytes, wall_ns: int
) -> QueuedUpdate | None:
    """Return one entry with the effect of both, or None if they cannot be merged.

    ``second`` is a SETATTR, and ``after`` is the attribute row that it produced.
    """
    earlier = first.member
    later = second.member
    end = unpack_attributes(after)
    if first.before is None or not _are_alike(first, second) or _is_in_future(end.ctime, wall_ns):
        return None
    # Rebuild the state from before both updates, run the merged one on it, and compare the result.
    rows: dict[bytes, bytes | None] = {ATTRIBUTES_ROW: first.before, TYPE_KEY: type_of(earlier.home).encode()}
    views = {later.home: Overlay(NO_ROWS, b"", {}), earlier.home: Overlay(NO_ROWS, b"", rows)}
    if earlier.method == CREATE:
        if later.home not in first.fresh or not copies.has(earlier.home):
            return None
        rows[DIRECTORY_ROW] = copies.row(earlier.home, DIRECTORY_ROW)
        entry: QueuedUpdate | None = _as_create(first, later, end)
    else:
        entry = _as_setattr(first, later, unpack_attributes(first.before), end)
    method = registry.find(earlier.method, earlier.version)
    if entry is None or method is None:
        return None
    run = run_method(method, entry.member, views)
    if not run.effective or views[later.home].get(ATTRIBUTES_ROW) != after:
        return None
    entry.answer = run.answer
    entry.before = first.before
    entry.guard = first.guard
    return entry


def _as_create(first: QueuedUpdate, later: Operation, end: Attributes) -> QueuedUpdate:
    """Merge a SETATTR into a CREATE.  The CREATE keeps its time, since that also sets the directory's times."""
    where, name, obj, changes, _ = _unpack(first.member.argument, use_list=False)
    early = parse_changes(changes)
    late = _changes_of(later)
    uid = None if early.uid is None and late.uid is None else end.uid
    gid = None if early.gid is None and late.gid is None else end.gid
    # The replicas need the umask in the mode's upper half if the directory's default ACL has changed meanwhile.
    mode = early.mode if late.mode is None and (early.mode or 0) > 0xFFFF else end.mode
    changes = (mode, uid, gid, end.size, end.atime, end.mtime, False, end.store or None, None)
    changes = with_version(changes, late.version or early.version)
    member = with_packed_argument(first.member, pack((where, name, obj, changes, end.ctime - first.member.client_time)))
    return QueuedUpdate(member, first.fresh, b"", first.since, first.load)


def _as_setattr(first: QueuedUpdate, later: Operation, seen: Attributes, end: Attributes) -> QueuedUpdate | None:
    """Merge two attribute updates of the same file, or return None if they must stay separate."""
    if first.member.home != later.home:
        return None
    early = _changes_of(first.member)
    late = _changes_of(later)
    if (early.writes or late.writes) and not (_may_go_with_writes(early) and _may_go_with_writes(late)):
        return None
    member = with_packed_argument(later, pack((_joined(early, late, end), None)), time=end.ctime)
    entry = QueuedUpdate(member, first.fresh, b"", first.since, first.load)
    entry.mtime = seen.mtime if early.wrote or late.wrote else None
    return entry


def _are_alike(first: QueuedUpdate, second: QueuedUpdate) -> bool:
    """Return whether two queued updates have the same protocol, credentials, lease and condition on locks."""
    earlier = first.member
    later = second.member
    if protocol_of(earlier.version) != protocol_of(later.version):
        return False
    return earlier.credentials == later.credentials and earlier.lease == later.lease and first.guard == second.guard


def _is_in_future(ctime: int, wall_ns: int) -> bool:
    """Return whether a ctime is ahead of this client's clock, because another client's clock set it.

    One update advances a ctime only by one step or to this client's time, so it cannot replace two.
    """
    return ctime > wall_ns + AHEAD_MAX_NS


def _changes_of(member: Operation) -> Changes:
    return parse_changes(_unpack(member.argument, use_list=False)[0])


def _may_go_with_writes(changes: Changes) -> bool:
    """Return whether these attribute changes may be merged with an update that records writes to the file.

    If another client has changed the file meanwhile, the size and times of the writes are still applied, but a
    truncation or an explicit atime must be dropped.
    """
    return changes.wrote or not (changes.writes or changes.atime is not None)


def _joined(early: Changes, late: Changes, end: Attributes) -> tuple[object, ...]:
    """Return the changes that set every attribute that either update set, each to its final value."""
    wrote = early.wrote or late.wrote
    commit = late if late.wrote else early
    changes = (
        None if early.mode is None and late.mode is None else end.mode,
        None if early.uid is None and late.uid is None else end.uid,
        None if early.gid is None and late.gid is None else end.gid,
        None if early.size is None and late.size is None else end.size,
        None if early.atime is None and late.atime is None else end.atime,
        None if early.mtime is None and late.mtime is None and not wrote else end.mtime,
        wrote,
        commit.store,
        (early if early.wrote else commit).generation,
    )
    return with_version(changes, commit.version)
