"""Gathered updates that replicas refuse, because others went ahead while the holder was away."""

from typing import Final

import msgpack

from qunfs.objects.attributes import parse_changes
from qunfs.objects.codes import NAME_MAX, nfsstat3
from qunfs.objects.contents import COMMIT
from qunfs.objects.rename import EXCHANGE
from qunfs.objects.state import Attributes, unpack_attributes
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack

SETATTR: Final = "attr.setattr"
_NAME_AND_OBJECT: Final = {
    "dir.create": (1, 2),
    "dir.mkdir": (1, 2),
    "dir.symlink": (1, 2),
    "dir.mknod": (1, 2),
    "dir.link": (2, 0),
}
"""The methods that give a new name, and where their argument has that name and its object."""


def status_of(refusal: bytes) -> nfsstat3:
    """What a refusal says; an empty one is of an argument that made no sense."""
    return nfsstat3(msgpack.unpackb(refusal)[0]) if refusal else nfsstat3.NFS3ERR_INVAL


def under_another_name(member: Operation, refusal: bytes) -> Operation | None:
    """The update to make instead if its name is taken by now, so that both files are kept."""
    places = _NAME_AND_OBJECT.get(member.method)
    if places is None or status_of(refusal) is not nfsstat3.NFS3ERR_EXIST:
        return None
    argument = msgpack.unpackb(member.argument)
    name, suffix = argument[places[0]], f".conflict-{argument[places[1]]:x}".encode()
    if name.endswith(suffix):
        return None
    argument[places[0]] = name[: NAME_MAX - len(suffix)] + suffix
    return _with_argument(member, argument)


def guarded(member: Operation, seen: Attributes) -> Operation:
    """A SETATTR or commit that replicas refuse after any other change, so that it undoes none however late it comes."""
    argument = msgpack.unpackb(member.argument)
    return member if argument[1] is not None else _with_argument(member, [argument[0], seen.ctime, *argument[2:]])


def only_the_writes(member: Operation, refusal: bytes, mtime: int | None) -> Operation | None:
    """The update to make instead if its guard has failed and it tells of writes, whose size is due in any case.

    ``mtime``: what the holder saw before.  If it is another one by now, somebody has set the times, and they stay.
    A commit still needs its old root.
    """
    if mtime is None or status_of(refusal) is not nfsstat3.NFS3ERR_NOT_SYNC:
        return None
    now = unpack_attributes(msgpack.unpackb(refusal)[2][0][2])
    argument = msgpack.unpackb(member.argument, use_list=False)
    new = parse_changes(argument[0])
    if not new.wrote and now.mtime != mtime:  # a truncation would undo what was written, even if that left the root
        return None
    times = (new.atime, new.mtime) if now.mtime == mtime else (None, now.mtime)
    changes = (None, None, None, new.size, times[0], times[1], new.wrote, new.store, new.generation)
    return _with_argument(member, [changes, now.ctime, *argument[2:]])


def sets_rights(member: Operation) -> bool:
    """Whether a SETATTR has a mode or an owner."""
    new = parse_changes(msgpack.unpackb(member.argument, use_list=False)[0])
    return new.mode is not None or new.uid is not None or new.gid is not None


def _with_argument(member: Operation, argument: object) -> Operation:
    return with_packed_argument(member, pack(argument))


def with_packed_argument(member: Operation, argument: bytes) -> Operation:
    """The same update with another argument."""
    return Operation(
        member.objects,
        member.types,
        member.method,
        member.version,
        argument,
        member.credentials,
        member.client_time,
        member.home,
        lease=member.lease,
    )


def written_by(member: Operation) -> int | None:
    """The file of which an update tells that it was written to."""
    if member.method == COMMIT:
        return member.home
    if member.method == SETATTR and parse_changes(msgpack.unpackb(member.argument, use_list=False)[0]).wrote:
        return member.home
    return None


def named_by(member: Operation) -> list[int]:
    """The objects to which a rename or a link gives a new name."""
    if member.method not in ("dir.rename", "dir.link"):
        return []
    argument = msgpack.unpackb(member.argument)
    if member.method == "dir.link":
        return [argument[0]]
    return [argument[4], argument[5]] if argument[6] == EXCHANGE else [argument[4]]


def describe(member: Operation) -> str:
    """An update in words, for the log."""
    argument = msgpack.unpackb(member.argument)
    names = [repr(field)[1:] for field in argument if type(field) is bytes] if member.method.startswith("dir.") else []
    return " ".join([member.method, *names, f"on object {member.home:x}"])


def removed_by(answer: bytes) -> list[int]:
    """The objects that have lost their last name according to an answer, if that is known."""
    nodes = msgpack.unpackb(answer)[2] if answer else []
    return [node[0] for node in nodes if unpack_attributes(node[2]).nlink == 0]
