"""Each client's *ledger* of revoked claims, and updates that fail once one of some claims is in it (locks.md).

A *guard* is how many revocations its client knew of, and then name and access of each claim.  The ledger is not the
bell, which is queried all the time, nor the locked file, which may be buried.

A *door* is a way to open files: as some owner, in some group, or as anybody.  Each revoking client has a *page* for
each of these three kinds.  A name that leaves a full page counts against all claims with a door between the page's
lowest and highest.  A client's users and groups are ranges, so it can crowd out only claims that it could revoke.
"""

import struct
from collections.abc import Mapping, Sequence
from typing import Final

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
REVOKED_MAX: Final = 256
"""A page has at most so many names."""
KEPT_NS: Final = 31 * 86_400 * 1_000_000_000
"""A name is kept for so long, which outlasts the time for which a journal is sure to be sent."""

_COUNT_BYTES: Final = 8
_CLAIM_BYTES: Final = NAME_BYTES + ACCESS.size
_OPENS: Final = READ | WRITE
_PAGES: Final = LEDGER_ROW + b"@"
_AFTER_PAGES: Final = LEDGER_ROW + b"A"
"""A page's key goes on with client and kind.  Behind the pages lie the rows of earlier releases, one for each door."""
_HEAD: Final = struct.Struct(">QII")
"""A page begins with the number of the last revocation that was crowded out, and its lowest and highest door."""
_ENTRY: Final = struct.Struct(f">{NAME_BYTES}sQQ")
"""Name, number and time of each revocation follow, the oldest first."""
_REFUSAL: Final = pack((int(nfsstat3.NFS3ERR_IO), None, ()))


def door_of(access: bytes, who: Credentials) -> bytes:
    """Return the kind of door by which a user may open a file, or nothing if there is none."""
    uid, gid, mode = ACCESS.unpack(access)
    if who.uid in (0, uid):
        return b"u"
    if not granted(mode, uid, gid, who) & _OPENS:
        return b""
    return b"g" if in_group(who, gid) else b"o"


def _doors(access: bytes) -> dict[bytes, int]:
    uid, gid, mode = ACCESS.unpack(access)
    return {b"u": uid} | {kind: n for kind, n, bits in ((b"g", gid, mode >> 3), (b"o", 0, mode)) if bits & _OPENS}


def guard_of(revocations: int, claims: Sequence[bytes]) -> bytes:
    """Make a guard, which is empty if there are no claims."""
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


def note_revocation(ledger: ObjectView, name: bytes, access: bytes, context: Context) -> bool:
    """Note that the caller revokes a claim, and return whether there was room."""
    count, expired = _counts(ledger)
    expired, kind = _expire(ledger, expired, context.client_time), door_of(access, context.credentials)
    key, door = _PAGES + b"%d " % holder_of(context.lease) + kind, _doors(access).get(kind, 0)
    page = ledger.get(key) or _HEAD.pack(0, door, door)
    (crowded_out, lowest, highest), entries = _HEAD.unpack_from(page), page[_HEAD.size :]
    if len(entries) >= REVOKED_MAX * _ENTRY.size:
        if not kind:  # The file was opened up after the claim, so the caller has no door and may crowd nothing out.
            return False
        crowded_out, entries = _ENTRY.unpack_from(entries)[1], entries[_ENTRY.size :]
    head = _HEAD.pack(crowded_out, min(lowest, door), max(highest, door))
    ledger.put(key, head + entries + _ENTRY.pack(name, count + 1, context.client_time))
    ledger.put(LEDGER_ROW, (count + 1).to_bytes(_COUNT_BYTES, "big") + expired.to_bytes(_COUNT_BYTES, "big"))
    return True


def _expire(ledger: ObjectView, expired: int, now: int) -> int:
    """Drop the old names of all pages, and return the number of the last revocation that has gone in this way."""
    for key, page in list(ledger.scan(_PAGES, _AFTER_PAGES)):
        at = _HEAD.size
        while at < len(page) and _ENTRY.unpack_from(page, at)[2] + KEPT_NS < now:
            expired, at = max(expired, _ENTRY.unpack_from(page, at)[1]), at + _ENTRY.size
        if at == len(page):
            ledger.delete(key)
        elif at > _HEAD.size:
            ledger.put(key, page[: _HEAD.size] + page[at:])
    for key, _ in list(ledger.scan(_AFTER_PAGES, CLAIM_ROWS)) if expired else ():  # They are older than any page.
        ledger.delete(key)
    return expired


def _ledger_for(lease: bytes) -> int:
    return ledger_of(holder_of(lease))


def _counts(ledger: ObjectView) -> tuple[int, int]:
    """Return the numbers of the last revocation and of the last that has expired."""
    row = ledger.get(LEDGER_ROW) or b""
    return int.from_bytes(row[:_COUNT_BYTES], "big"), int.from_bytes(row[_COUNT_BYTES:], "big")


def _holds(guard: bytes, ledger: ObjectView) -> bool:
    known, pages = int.from_bytes(guard[:_COUNT_BYTES], "big"), list(ledger.scan(_PAGES, _AFTER_PAGES))
    for at in range(_COUNT_BYTES, len(guard), _CLAIM_BYTES):
        name, doors = guard[at : at + NAME_BYTES], _doors(guard[at + NAME_BYTES : at + _CLAIM_BYTES])
        for key, page in pages:
            crowded_out, lowest, highest = _HEAD.unpack_from(page)
            if name in page or (crowded_out > known and lowest <= doors.get(key[-1:], -1) <= highest):
                return False
        for kind, door in doors.items():
            row = ledger.get(LEDGER_ROW + (kind if kind == b"o" else kind + b"%d" % door))
            if row is not None and (name in row or msgpack.unpackb(row)[0] > known):
                return False
    return _counts(ledger)[1] <= known


def _unless(body: MethodBody) -> MethodBody:
    def run(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        argument, objects = context.argument, context.objects[:-1]
        if type(argument) is not tuple or type(argument[0]) is not bytes:
            raise TypeError("not a call of this method")
        if len(argument[0]) % _CLAIM_BYTES != _COUNT_BYTES or context.objects[-1] != _ledger_for(context.lease):
            raise ValueError("not a guard and the caller's ledger")
        inner = context.inner(objects, argument[1:])
        answer = body({obj: views[obj] for obj in objects}, inner)
        return answer if _holds(argument[0], views[context.objects[-1]]) else MethodFailed(_REFUSAL)

    return run


for _name in GUARDED:
    register_variant(UNLESS, _name, _unless)
