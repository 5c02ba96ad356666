"""Each client's *ledger* of revoked claims, and updates that fail once one of some claims is in it (locks.md).

A *guard* is how many revocations its client knew of, and then name and access of each claim.  The ledger is not the
bell, which is queried all the time, nor the locked file, which may be buried.

A *door* is a way to open files: as some owner, in some group, or as anybody.  A revocation is noted under the door of
its author, and counts only for claims whose files have that door.  So nobody can forge or crowd out those of others.
A door's row is (the number of the last revocation that it has forgotten, [(name, number, time)]).
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgpack

from qunfs.objects import attributes  # noqa: F401 - its method has to be registered first
from qunfs.objects.codes import nfsstat3
from qunfs.objects.lock_names import NAME_BYTES, ledger_of
from qunfs.objects.permissions import READ, WRITE, granted, in_group
from qunfs.objects.receipts import METHODS
from qunfs.objects.registry import register_variant
from qunfs.objects.state import ACCESS, CLAIM_ROWS, LEDGER_ROW
from qunfs.protocol.model.lease import LEASE_TYPE, holder_of
from qunfs.protocol.model.operation import Context, Credentials, MethodBody, MethodFailed, ObjectView, Operation
from qunfs.protocol.model.packing import pack

UNLESS: Final = "lock.unless."
"""Before the name of a method: the same with a guard before its arguments, and the ledger behind its objects."""
GUARDED: Final = (*METHODS, "attr.setattr")
REVOKED_MAX: Final = 2048
"""Names in a ledger.  A guard fails if the ledger has forgotten one that is newer than the guard."""
KEPT_NS: Final = 31 * 86_400 * 1_000_000_000
"""How long a name is kept.  That outlasts the time for which a journal is sure to be sent."""

_COUNT_BYTES: Final = 8
_CLAIM_BYTES: Final = NAME_BYTES + ACCESS.size
_OPENS: Final = READ | WRITE
_ANYBODY: Final = b"o"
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
        (*member.objects, _ledger_for(member.lease)),
        (*member.types, LEASE_TYPE),
        UNLESS + member.method,
        member.version,
        pack((guard, *msgpack.unpackb(member.argument))),
        member.credentials,
        member.client_time,
        member.home,
        lease=member.lease,
        stake=member.stake,
        nonce=member.nonce,
    )


def note_revocation(ledger: ObjectView, name: bytes, access: bytes, context: Context) -> None:
    """Of a claim.  A user to whom the file was opened up after the claim was made counts as its owner."""
    count, lost = _counts(ledger)
    stored, now = dict(ledger.scan(LEDGER_ROW + b"\0", CLAIM_ROWS)), context.client_time
    rows: dict[bytes, Any] = {key: msgpack.unpackb(row) for key, row in stored.items()}
    own = LEDGER_ROW + (door_of(access, context.credentials) or _doors(access)[0])
    rows.setdefault(own, [lost, []])[1].append([name, count + 1])
    for row in rows.values():
        row[1] = [[*entry, now][:3] for entry in row[1]]  # Entries of earlier releases have no time.
        while row[1] and row[1][0][2] + KEPT_NS < now:
            row[0] = row[1].pop(0)[1]
    for _ in range(sum([len(row[1]) for row in rows.values()]) - REVOKED_MAX):
        fullest = max(rows.values(), key=lambda row: len(row[1]))
        fullest[0] = fullest[1].pop(0)[1]
    for key, row in rows.items():
        if not row[1]:
            lost = max(lost, row[0])
            ledger.delete(key)
        elif pack(row) != stored.get(key):
            ledger.put(key, pack(row))
    ledger.put(LEDGER_ROW, (count + 1).to_bytes(_COUNT_BYTES, "big") + lost.to_bytes(_COUNT_BYTES, "big"))


def _ledger_for(lease: bytes) -> int:
    return ledger_of(holder_of(lease))


def _counts(ledger: ObjectView) -> tuple[int, int]:
    """The number of the last revocation, and of the last that is forgotten with its door."""
    row = ledger.get(LEDGER_ROW) or b""
    return int.from_bytes(row[:_COUNT_BYTES], "big"), int.from_bytes(row[_COUNT_BYTES:], "big")


def _holds(guard: bytes, ledger: ObjectView) -> bool:
    known, no_door = int.from_bytes(guard[:_COUNT_BYTES], "big"), pack((_counts(ledger)[1], ()))
    for at in range(_COUNT_BYTES, len(guard), _CLAIM_BYTES):
        for door in _doors(guard[at + NAME_BYTES : at + _CLAIM_BYTES]):
            forgotten, revoked = msgpack.unpackb(ledger.get(LEDGER_ROW + door) or no_door)
            if forgotten > known or guard[at : at + NAME_BYTES] in [entry[0] for entry in revoked]:
                return False
    return True


def _unless(body: MethodBody) -> MethodBody:
    def run(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        argument, objects = context.argument, context.objects[:-1]
        if type(argument) is not tuple or type(argument[0]) is not bytes:
            raise TypeError("not a call of this method")
        if len(argument[0]) % _CLAIM_BYTES != _COUNT_BYTES or context.objects[-1] != _ledger_for(context.lease):
            raise ValueError("not a guard and the caller's ledger")
        inner = Context(objects, argument[1:], context.credentials, context.client_time, context.lease)
        answer = body({obj: views[obj] for obj in objects}, inner)
        return answer if _holds(argument[0], views[context.objects[-1]]) else MethodFailed(_REFUSAL)

    return run


for _name in GUARDED:
    register_variant(UNLESS, _name, _unless)
