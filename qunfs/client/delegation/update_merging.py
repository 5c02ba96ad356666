"""Merge a queued SETATTR into the preceding CREATE of its file.

The file then never exists without its new mode and owner, so a program that changes them need not wait.

The merged update is used only if running the replicas' own method on it gives the same attributes, including ctime.  So
none of that method's rules is duplicated here.
"""

import msgpack

from qunfs.client.delegation.conflicts import SETATTR, with_packed_argument
from qunfs.client.delegation.object_copies import Copies
from qunfs.client.delegation.write_back_queue import QueuedUpdate
from qunfs.objects.attributes import parse_changes, with_version
from qunfs.objects.ids import type_of
from qunfs.objects.naming import CREATE
from qunfs.objects.state import ATTRIBUTES_ROW, DIRECTORY_ROW, Attributes, unpack_attributes
from qunfs.protocol.model.methods import TYPE_KEY, Registry
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import protocol_of
from qunfs.protocol.replica.execution import run_method
from qunfs.protocol.store.interface import NO_ROWS, Overlay


def folded(
    first: QueuedUpdate, second: QueuedUpdate, registry: Registry, copies: Copies, after: bytes
) -> QueuedUpdate | None:
    """Return one entry with the effect of both, or None if they cannot be merged.

    ``after`` is the attribute row that ``second`` has produced.
    """
    earlier = first.member
    later = second.member
    if (earlier.method, later.method) != (CREATE, SETATTR) or later.home not in first.fresh:
        return None
    method = registry.find(earlier.method, earlier.version)
    if method is None or first.before is None or not _are_alike(first, second) or not copies.has(earlier.home):
        return None
    # Rebuild the state from before both updates, run the merged one on it, and compare the result.
    rows: dict[bytes, bytes | None] = {ATTRIBUTES_ROW: first.before, TYPE_KEY: type_of(earlier.home).encode()}
    rows[DIRECTORY_ROW] = copies.row(earlier.home, DIRECTORY_ROW)
    views = {later.home: Overlay(NO_ROWS, b"", {}), earlier.home: Overlay(NO_ROWS, b"", rows)}
    member = _as_create(earlier, later, unpack_attributes(after))
    run = run_method(method, member, views)
    if not run.effective or views[later.home].get(ATTRIBUTES_ROW) != after:
        return None
    entry = QueuedUpdate(member, first.fresh, run.answer, first.since, first.load)
    entry.before = first.before
    entry.guard = first.guard
    return entry


def _as_create(earlier: Operation, later: Operation, end: Attributes) -> Operation:
    """Merge a SETATTR into a CREATE.  The CREATE keeps its time, since that also sets the directory's times."""
    where, name, obj, changes, _ = msgpack.unpackb(earlier.argument, use_list=False)
    early = parse_changes(changes)
    late = parse_changes(msgpack.unpackb(later.argument, use_list=False)[0])
    uid = None if early.uid is None and late.uid is None else end.uid
    gid = None if early.gid is None and late.gid is None else end.gid
    # The replicas need the umask in the mode's upper half if the directory's default ACL has changed meanwhile.
    mode = early.mode if late.mode is None and (early.mode or 0) > 0xFFFF else end.mode
    changes = (mode, uid, gid, end.size, end.atime, end.mtime, False, end.store or None, None)
    changes = with_version(changes, late.version or early.version)
    return with_packed_argument(earlier, pack((where, name, obj, changes, end.ctime - earlier.client_time)))


def _are_alike(first: QueuedUpdate, second: QueuedUpdate) -> bool:
    """Return whether two queued updates have the same protocol, credentials, lease and condition on locks."""
    earlier = first.member
    later = second.member
    if protocol_of(earlier.version) != protocol_of(later.version):
        return False
    return earlier.credentials == later.credentials and earlier.lease == later.lease and first.guard == second.guard
