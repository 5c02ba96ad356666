"""Send the updates of many objects together, in chains (``protocol/client/update_batching.py``).

A chain is one update whose members run in order until one is refused.  So the members that create a file, fill it and
rename it share one round trip and one fsync with those of other files, and the rename never runs without the others.

Restores use this module.  A *sequence* is the list of calls that restore one object.
"""

import secrets
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgpack

from qunfs.client.driver.client import QuClient
from qunfs.client.driver.wall_clock import WALL
from qunfs.maintenance.dump.lines import ObjectMetadata
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.calls import changes_of, parse_answer
from qunfs.nfs.contents import new_root
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import RENAME_NOREPLACE, ftype3, nfsstat3, sattr3
from qunfs.objects import acl
from qunfs.objects.contents import COMMIT
from qunfs.objects.ids import new_private_id, type_of
from qunfs.objects.naming import CREATE
from qunfs.objects.state import Extension
from qunfs.protocol.client.update_batching import Group, as_member
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import NoSpace, OperationRefused
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import CHAIN
from qunfs.protocol.model.packing import pack

RENAME: Final = "dir.rename"
PRIVATE: Final = sattr3(mode=0o700)
_NONCE_BITS: Final = 63


class Refused(NamedTuple):
    """The call at which a sequence has ended, and the replicas' reason."""

    call: Call
    status: nfsstat3


async def run_sequences(core: QueryUpdate, protocol: int, sequences: Sequence[Sequence[Call]]) -> dict[int, Refused]:
    """Run each sequence of calls up to its first refusal, and return the refusals by the sequence's index.

    A sequence may span several chains.  If the replicas lack space, all that remain are refused with NOSPC.
    """
    refusals: dict[int, Refused] = {}
    waiting = [(index, call) for index, calls in enumerate(sequences) for call in calls]
    named: set[int] = set()
    while waiting:
        chain = Group(DEFAULT_LIMITS.objects_per_operation_max)  # Its session object is one of the members' objects.
        now = WALL.now()
        for _, call in waiting:
            # An id is no longer fresh once a chain has named it, even if that stopped before creating the object.
            if not chain.add(as_member(call, now, protocol), call.fresh - named):
                break
        named |= chain.fresh
        try:
            ran, status = await _send(core, chain)
        except NoSpace:
            # Going backwards leaves each sequence with its first call that has not run.
            return refusals | {index: Refused(call, nfsstat3.NFS3ERR_NOSPC) for index, call in reversed(waiting)}
        del waiting[:ran]
        if status is not None:
            index, call = waiting.pop(0)
            if status is not nfsstat3.NFS3_OK:  # A member that had nothing to do stops a chain too.
                refusals[index] = Refused(call, status)
                waiting = [one for one in waiting if one[0] != index]
    return refusals


async def _send(core: QueryUpdate, chain: Group) -> tuple[int, nfsstat3 | None]:
    """Return how many members of a chain took effect, and the status of the one that stopped it, if any."""
    if not chain.members:  # The next call fits into no update, so its value is from a forged snapshot.
        return 0, nfsstat3.NFS3ERR_INVAL
    ran, _, answer = msgpack.unpackb(await core.update(chain.call(CHAIN)))
    if ran == len(chain.members):
        return ran, None
    if not answer:
        raise OperationRefused(f"replicas refused the argument of {chain.members[ran].method}")
    return ran, parse_answer(answer).status


def create(core: QuClient, where: int, name: bytes, item: ObjectMetadata) -> tuple[int, Call]:
    """Return a new id, and the call that creates a private non-directory of the type of ``item`` under that id."""
    n = core.server_count()
    kind = item.attributes.type
    obj, nonce = new_private_id(core.index, where % n, n, False, secrets.randbits(_NONCE_BITS))
    tail: tuple[object, ...]
    if kind == ftype3.NF3REG:
        method = CREATE
        tail = (None,)
    elif kind == ftype3.NF3LNK:
        method = "dir.symlink"
        tail = (item.target,)
    else:
        method = "dir.mknod"
        tail = (kind, item.attributes.rdev)
    argument = pack((where, name, obj, changes_of(PRIVATE), *tail))
    objects = ((where, type_of(where)), (obj, type_of(obj)))
    return obj, Call(method, objects, argument, SUPERUSER, where, frozenset([obj]), nonce=nonce)


def link(obj: int, where: int, name: bytes) -> Call:
    """Return the call that gives a file a further name."""
    return _call("dir.link", (obj, where, name), where, obj)


def remove_xattr(obj: int, name: bytes) -> Call:
    """Return the call that removes an extended attribute or an ACL."""
    return _call("attr.removexattr", name, obj)


def fill(obj: int, now: Extension, item: ObjectMetadata, stored: int) -> list[Call]:
    """Return the calls that give an object the extended attributes, attributes, ACLs and root hash of ``item``.

    ``now`` has the object's present ACLs, and ``stored`` is a recent time at which the blocks were known to be stored.
    """
    was = item.attributes
    calls = [_call("attr.setxattr", (name, value, 0), obj) for name, value in item.xattrs]
    # With another ACL, the mode would admit other users.  So the object is private until its ACL is right.
    mode = was.mode if now.acl == was.acl else was.mode & ~0o077
    same = sattr3(mode, was.uid, was.gid, None, was.atime, was.mtime)
    if has_contents(item):
        changes = changes_of(same._replace(size=was.size))
        calls.append(_call(COMMIT, (changes, None, None, 0, *new_root(was.holes, item.target, stored)), obj))
    else:
        calls.append(_call("attr.setattr", (changes_of(same), None), obj))
    acls = acl.as_xattrs(was.mode, was.acl, was.default_acl)
    for name, differs in zip(acl.NAMES, (now.acl != was.acl, now.default_acl != was.default_acl), strict=True):
        if differs:
            calls.append(_call("attr.setxattr", (name, acls.get(name, b""), 0), obj))
    if mode != was.mode and not was.acl:  # Setting an access ACL also sets the mode.
        calls.append(_call("attr.setattr", (changes_of(sattr3(was.mode)), None), obj))
    return calls


def has_contents(item: ObjectMetadata) -> bool:
    """Return whether an object is a regular file that is not empty."""
    return item.attributes.type == ftype3.NF3REG and item.attributes.size > 0


def rename(where: int, name: bytes, obj: int, new_name: bytes, replaced: int | None) -> Call:
    """Return the call that renames ``obj`` within its directory, if the new name is free or has ``replaced``."""
    flags = 0 if replaced else RENAME_NOREPLACE
    argument = (where, name, where, new_name, obj, replaced or 0, flags, None, False)
    return _call(RENAME, argument, where, *{obj, replaced or obj})


def _call(method: str, argument: object, *objects: int) -> Call:
    return Call(method, tuple([(obj, type_of(obj)) for obj in objects]), pack(argument), SUPERUSER, objects[0])
