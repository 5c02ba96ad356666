"""Each client's *ledger* of revoked claims, and updates that fail once one of some claims is in it (locks.md).

A *guard* is how many revocations its client knew of, and then name and access of each claim.  The ledger is not the
bell, which is queried all the time, nor the locked file, which may be removed.

A *door* is a way to open files: as some owner, in some group, or as anybody.  A revocation is noted under the door of
its author, and counts only for claims whose files have that door.  So nobody can forge or crowd out those of others.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgpack

from qunfs.objects import attributes  # noqa: F401 - its method has to be registered first
from qunfs.objects.codes import nfsstat3
from qunfs.objects.lock_names import NAME_BYTES, client_of, ledger_of
from qunfs.objects.permissions import READ, WRITE, granted, in_group
from qunfs.objects.receipts import METHODS
from qunfs.objects.registry import register_variant
from qunfs.objects.state import ACCESS, LEDGER_ROW
from qunfs.protocol.model.lease import LEASE_TYPE
from qunfs.protocol.model.operation import Context, Credentials, MethodBody, MethodFailed, ObjectView, Operation
from qunfs.protocol.model.packing import pack

UNLESS: Final = "lock.unless."
"""Before the name of a method: the same with a guard before its arguments, and the ledger behind its objects."""
GUARDED: Final = (*METHODS, "attr.setattr")
REVOKED_MAX: Final = 64
"""Names that a ledger remembers for each door.  A guard fails if it has forgotten one that is newer than the guard."""

_COUNT_BYTES: Final = 8
_CLAIM_BYTES: Final = NAME_BYTES + ACCESS.size
_OPENS: Final = READ | WRITE
_ANYBODY: Final = b"o"
_NONE_REVOKED: Final = pack((0, ()))
_REFUSAL: Final = pack((int(nfsstat3.NFS3ERR_IO), None, ()))


def door_of(access: bytes, who: Credentials) -> bytes:
    """By which a user may open a file; empty if there is none."""
    uid, gid, mode = ACCESS.unpack(access)
    if who.uid in (0, uid):
        return b"u%d" % uid
    if not granted(mode, uid, gid, who) & _OPENS:
        return b""
    return b"g%d" % gid if in_group(who, gid) else _ANYBODY


def _doors(access: bytes) -> list[bytes]:
    uid, gid, mode = ACCESS.unpack(access)
    return [b"u%d" % uid] + [door for door, bits in ((b"g%d" % gid, mode >> 3), (_ANYBODY, mode)) if bits & _OPENS]


def guard_of(revocations: int, claims: Sequence[bytes]) -> bytes:
    """Empty without claims."""
    return revocations.to_bytes(_COUNT_BYTES, "big") + b"".join(claims) if claims else b""


def unless_revoked(guard: bytes, member: Operation) -> Operation:
    """A member of a chain with a guard; its answer is the same."""
    if not guard:
        return member
    return Operation(
        (*member.objects, _ledger_for(guard)),
        (*member.types, LEASE_TYPE),
        UNLESS + member.method,
        member.version,
        pack((guard, *msgpack.unpackb(member.argument))),
        member.credentials,
        member.client_time,
        member.home,
        lease=member.lease,
    )


def note_revocation(ledger: ObjectView, name: bytes, access: bytes, who: Credentials) -> None:
    """Of a claim, by a user.  One to whom the file was opened up after the claim was made counts as its owner."""
    number = int.from_bytes(ledger.get(LEDGER_ROW) or b"", "big") + 1
    key = LEDGER_ROW + (door_of(access, who) or _doors(access)[0])
    forgotten, revoked = msgpack.unpackb(ledger.get(key) or _NONE_REVOKED)
    revoked.append([name, number])
    if len(revoked) > REVOKED_MAX:
        forgotten = revoked.pop(0)[1]
    ledger.put(key, pack((forgotten, revoked)))
    ledger.put(LEDGER_ROW, number.to_bytes(_COUNT_BYTES, "big"))


def _ledger_for(guard: bytes) -> int:
    return ledger_of(client_of(guard[_COUNT_BYTES:]))


def _holds(guard: bytes, ledger: ObjectView) -> bool:
    known = int.from_bytes(guard[:_COUNT_BYTES], "big")
    for at in range(_COUNT_BYTES, len(guard), _CLAIM_BYTES):
        for door in _doors(guard[at + NAME_BYTES : at + _CLAIM_BYTES]):
            forgotten, revoked = msgpack.unpackb(ledger.get(LEDGER_ROW + door) or _NONE_REVOKED)
            if forgotten > known or guard[at : at + NAME_BYTES] in [name for name, _ in revoked]:
                return False
    return True


def _unless(body: MethodBody) -> MethodBody:
    def run(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        argument, objects = context.argument, context.objects[:-1]
        if type(argument) is not tuple or type(argument[0]) is not bytes:
            raise TypeError("not a call of this method")
        if len(argument[0]) % _CLAIM_BYTES != _COUNT_BYTES or context.objects[-1] != _ledger_for(argument[0]):
            raise ValueError("not a guard and its ledger")
        inner = Context(objects, argument[1:], context.credentials, context.client_time, context.lease)
        answer = body({obj: views[obj] for obj in objects}, inner)
        return answer if _holds(argument[0], views[context.objects[-1]]) else MethodFailed(_REFUSAL)

    return run


for _name in GUARDED:
    register_variant(UNLESS, _name, _unless)
