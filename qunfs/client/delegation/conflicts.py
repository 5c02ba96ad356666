"""Detect and resolve conflicts between queued updates and changes made by clients that did not wait for them.

An update's *stake* is the object that it overwrites or removes.  Replicas refuse the update if another client has
changed that object.  A new name counts as a change of its directory.  An object has only one mark, so no mount can take
over an undisturbed one until it has seen that lease returned.

In this package, a *member* is one update of a batch (a chain), and a *refusal* is the answer of the member that failed.
"""

from typing import Final

import msgpack

from qunfs.objects.attributes import parse_changes, with_version
from qunfs.objects.codes import NAME_MAX, nfsstat3
from qunfs.objects.contents import COMMIT
from qunfs.objects.rename import EXCHANGE
from qunfs.objects.state import unpack_attributes
from qunfs.protocol.model.lease import CONFLICT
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
"""Map from each method that creates a name to the positions of the name and the object id in its argument."""


def status_of(refusal: bytes) -> nfsstat3:
    """Return the NFS status of a refusal. An empty refusal means an invalid argument."""
    if refusal.startswith(CONFLICT):
        return nfsstat3.NFS3ERR_NOT_SYNC
    return nfsstat3(msgpack.unpackb(refusal)[0]) if refusal else nfsstat3.NFS3ERR_INVAL


def under_another_name(member: Operation, refusal: bytes) -> Operation | None:
    """Return the update with a ``.conflict-ID`` name if its name was taken, so that both files are kept, or None."""
    positions = _NAME_AND_OBJECT.get(member.method)
    if positions is None or status_of(refusal) is not nfsstat3.NFS3ERR_EXIST:
        return None
    name_at, object_at = positions
    argument = msgpack.unpackb(member.argument)
    name = argument[name_at]
    suffix = f".conflict-{argument[object_at]:x}".encode()
    if name.endswith(suffix):
        return None
    argument[name_at] = name[: NAME_MAX - len(suffix)] + suffix
    return _with_argument(member, argument)


def with_stake(member: Operation) -> Operation:
    """Return the update with a conflict check: it is refused if others have changed the object that it overwrites.

    That object is its *stake*.  The check holds however late the update arrives.  Any ctime guard is removed: it was
    checked on the local copy, and late updates advance the replicas' ctime by a different amount.
    """
    argument = msgpack.unpackb(member.argument)
    if member.method in (SETATTR, COMMIT) and argument[1] is not None:
        member = _with_argument(member, [argument[0], None, *argument[2:]])
    if member.method in ("dir.remove", "dir.rmdir"):
        stake = argument[2]  # The object that is removed.
    elif member.method == "dir.rename":
        stake = 0 if argument[6] == EXCHANGE else argument[5]  # The object that is replaced, if any.
    else:
        stake = 0 if member.method in _NAME_AND_OBJECT else member.home
    return with_packed_argument(member, member.argument, stake) if stake else member


def only_the_writes(member: Operation, refusal: bytes, mtime: int | None) -> Operation | None:
    """Return a reduced update that keeps only a file's writes after a conflict, or None if none can be kept.

    The writes still apply if the contents are those that they were made on.  ``mtime`` is the file's mtime before the
    update.  If it differs now, another client has set the times, and those are kept.
    """
    if mtime is None or status_of(refusal) is not nfsstat3.NFS3ERR_NOT_SYNC:
        return None
    _, found_mtime, found_ctime = msgpack.unpackb(refusal.removeprefix(CONFLICT))[2][0][1]
    argument = msgpack.unpackb(member.argument, use_list=False)
    new = parse_changes(argument[0])
    if member.method == COMMIT and argument[2] is None:  # Without an old root hash it would replace any contents.
        return None
    # A truncation would undo another client's writes, even those that left the root hash unchanged.
    if not new.wrote and found_mtime != mtime:
        return None
    times = (new.atime, new.mtime) if found_mtime == mtime else (None, found_mtime)
    changes = (None, None, None, new.size, times[0], times[1], new.wrote, new.store, new.generation)
    return with_packed_argument(member, pack([with_version(changes, new.version), found_ctime, *argument[2:]]), 0)


def sets_rights(member: Operation) -> bool:
    """Return whether an update's attribute changes set the mode, owner or group."""
    new = parse_changes(msgpack.unpackb(member.argument, use_list=False)[0])
    return new.mode is not None or new.uid is not None or new.gid is not None


def takes_rights(member: Operation, old_row: bytes | None, new_row: bytes | None) -> bool:
    """Return whether an update changes its object's owner, group, ACLs or mode, other than by letting more users in."""
    if member.method.startswith("dir.") or old_row is None or new_row is None:
        return False
    old = unpack_attributes(old_row)
    new = unpack_attributes(new_row)
    has_same_users = (old.uid, old.gid, old.acl, old.default_acl) == (new.uid, new.gid, new.acl, new.default_acl)
    # An ACL is ignored while its mask is empty, so a permission that is added there can shut a user out.
    added = 0 if old.acl else new.mode & 0o777
    return not has_same_users or new.mode != old.mode | added


def _with_argument(member: Operation, argument: object) -> Operation:
    return with_packed_argument(member, pack(argument))


def with_packed_argument(member: Operation, argument: bytes, stake: int | None = None) -> Operation:
    """Return a copy of an update with a new argument, and optionally a new conflict-check object (stake)."""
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
        stake=member.stake if stake is None else stake,
        nonce=member.nonce,
    )


def written_by(member: Operation) -> int | None:
    """Return the id of the file if this update records a write to a file's contents, else None."""
    if member.method == COMMIT:
        return member.home
    if member.method == SETATTR and parse_changes(msgpack.unpackb(member.argument, use_list=False)[0]).wrote:
        return member.home
    return None


def named_by(member: Operation) -> list[int]:
    """Return the objects to which a rename or link gives a new name."""
    if member.method not in ("dir.rename", "dir.link"):
        return []
    argument = msgpack.unpackb(member.argument)
    if member.method == "dir.link":
        return [argument[0]]
    return [argument[4], argument[5]] if argument[6] == EXCHANGE else [argument[4]]


def describe(member: Operation) -> str:
    """Describe an update for the log."""
    argument = msgpack.unpackb(member.argument)
    names: list[str] = []
    if member.method.startswith("dir."):
        names = [repr(field)[1:] for field in argument if type(field) is bytes]
    return " ".join([member.method, *names, f"on object {member.home:x}"])
