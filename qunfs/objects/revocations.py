"""Each client's *ledger* of revoked claims, and updates that fail once one of some claims is in it (locks.md).

A *guard* is how many revocations its client knew of, and then the names of claims.  The ledger is not the bell, which
is queried all the time, nor the locked file, which may be removed.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgpack

from qunfs.objects import attributes  # noqa: F401 - its method has to be registered first
from qunfs.objects.codes import nfsstat3
from qunfs.objects.lock_names import NAME_BYTES, client_of, ledger_of
from qunfs.objects.receipts import METHODS
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import LEDGER_ROW
from qunfs.protocol.model.lease import LEASE_TYPE
from qunfs.protocol.model.operation import Context, MethodBody, MethodFailed, ObjectView, Operation
from qunfs.protocol.model.packing import pack

UNLESS: Final = "lock.unless."
"""Before the name of a method: the same with a guard before its arguments, and the ledger behind its objects."""
GUARDED: Final = (*METHODS, "attr.setattr")
REVOKED_MAX: Final = 64
"""Names that a ledger remembers.  A guard fails if it has forgotten one that is newer than the guard."""

_COUNT_BYTES: Final = 8
_NONE_REVOKED: Final = pack((0, ()))
_REFUSAL: Final = pack((int(nfsstat3.NFS3ERR_IO), None, ()))


def guard_of(revocations: int, names: Sequence[bytes]) -> bytes:
    """Empty without names."""
    return revocations.to_bytes(_COUNT_BYTES, "big") + b"".join(names) if names else b""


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


def note_revocation(ledger: ObjectView, name: bytes) -> None:
    """Of the claim of this name."""
    count, names = msgpack.unpackb(ledger.get(LEDGER_ROW) or _NONE_REVOKED)
    ledger.put(LEDGER_ROW, pack((count + 1, [*names, name][-REVOKED_MAX:])))


def _ledger_for(guard: bytes) -> int:
    return ledger_of(client_of(guard[_COUNT_BYTES:]))


def _holds(guard: bytes, ledger: ObjectView) -> bool:
    count, revoked = msgpack.unpackb(ledger.get(LEDGER_ROW) or _NONE_REVOKED)
    if count - int.from_bytes(guard[:_COUNT_BYTES], "big") > len(revoked):
        return False
    return True not in [guard[at : at + NAME_BYTES] in revoked for at in range(_COUNT_BYTES, len(guard), NAME_BYTES)]


def _unless(body: MethodBody) -> MethodBody:
    def run(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        argument, objects = context.argument, context.objects[:-1]
        if type(argument) is not tuple or type(argument[0]) is not bytes:
            raise TypeError("not a call of this method")
        if context.objects[-1] != _ledger_for(argument[0]):
            raise ValueError("not the guard's ledger")
        inner = Context(objects, argument[1:], context.credentials, context.client_time, context.lease)
        answer = body({obj: views[obj] for obj in objects}, inner)
        return answer if _holds(argument[0], views[context.objects[-1]]) else MethodFailed(_REFUSAL)

    return run


def _register() -> None:
    for name in GUARDED:
        method = REGISTRY.find(name, 1)
        assert method is not None
        REGISTRY.update(UNLESS + name, grows=method.grows)(_unless(method.body))


_register()
