"""Two gathered SETATTRs of one object that follow each other leave as one (file-layer.md, "Write-back").

Only neighbours are folded, so the replicas go through no state that the holder has not been in.  The one update counts
only if the replicas' own method ends with the same attributes, ctime included: none of its rules is repeated here.
A CREATE takes nothing in, because its time is also that of the directory.
"""

from typing import Final

import msgpack

from qunfs.delegation.backlog import Entry
from qunfs.objects.attributes import Changes, parse_changes
from qunfs.objects.state import ATTRIBUTES_ROW, Attributes, unpack_attributes
from qunfs.protocol.client.update import AHEAD_MAX_NS
from qunfs.protocol.model.operation import Method, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.replica.execution import run_method
from qunfs.protocol.store.interface import Overlay

_unpack: Final = msgpack.unpackb


def folded(first: Entry, second: Entry, method: Method, view: Overlay, wall_ns: int) -> Entry | None:
    """One entry for both, if there is one.  ``view``: the object as the second has left it."""
    before, after, one, other = first.before, view.get(ATTRIBUTES_ROW), first.member, second.member
    if before is None or after is None or second.before is None or not _are_alike(one, other):
        return None
    if first.guard != second.guard:
        return None
    early, late = _changes_of(one), _changes_of(other)
    if (early.writes or late.writes) and not (_may_go_with_writes(early) and _may_go_with_writes(late)):
        return None
    seen, end = unpack_attributes(before), unpack_attributes(after)
    if _is_in_future(end.ctime, wall_ns):
        return None
    argument = pack((_joined(early, late, end), seen.ctime))
    member = Operation(
        other.objects,
        other.types,
        other.method,
        other.version,
        argument,
        other.credentials,
        end.ctime,
        other.home,
        lease=other.lease,
    )
    view.writes[ATTRIBUTES_ROW] = before
    run = run_method(method, member, {member.home: view})
    has_same_end = run.effective and view.writes[ATTRIBUTES_ROW] == after
    view.writes[ATTRIBUTES_ROW] = after
    if not has_same_end:
        return None
    entry = Entry(member, first.fresh, run.answer, first.since, first.load)
    entry.before, entry.mtime = before, seen.mtime if early.wrote or late.wrote else None
    entry.guard = first.guard
    return entry


def _are_alike(one: Operation, other: Operation) -> bool:
    return one.home == other.home and one.credentials == other.credentials and one.lease == other.lease


def _is_in_future(ctime: int, wall_ns: int) -> bool:
    """Another client's clock has set it.  One update can move it on by one step only, or to this client's time."""
    return ctime > wall_ns + AHEAD_MAX_NS


def _changes_of(member: Operation) -> Changes:
    return parse_changes(_unpack(member.argument, use_list=False)[0])


def _may_go_with_writes(changes: Changes) -> bool:
    """Size and times of a commit go on when its guard fails.  A truncation or a chosen atime must be dropped then."""
    return changes.wrote or not (changes.writes or changes.atime is not None)


def _joined(early: Changes, late: Changes, end: Attributes) -> tuple[object, ...]:
    """Whatever either has set, at its final value."""
    wrote, commit = early.wrote or late.wrote, late if late.wrote else early
    return (
        None if early.mode is None and late.mode is None else end.mode,
        None if early.uid is None and late.uid is None else end.uid,
        None if early.gid is None and late.gid is None else end.gid,
        None if early.size is None and late.size is None else end.size,
        None if early.atime is None and late.atime is None else end.atime,
        None if early.mtime is None and late.mtime is None and not wrote else end.mtime,
        wrote,
        commit.store,
        commit.generation,
    )
