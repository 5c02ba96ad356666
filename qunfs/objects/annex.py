"""Claims on removed files (docs/internals/locks.md).

A removed object never changes again, so its claims go on in an *annex*, which many files share.  The methods are those
of :mod:`qunfs.objects.locks`, with the argument (file, its last access, its packed last claims, their own argument).
The first update that brings the last claims *lists* the file; until then the answer is STALE.  Updates show their
client's badge.

No update can read a removed object, so the access is part of the file's key.  Whoever lies about it gets a part of the
annex at which nobody else looks.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

import msgpack

from qunfs.objects import locks
from qunfs.objects.argument_types import fields, shape_of
from qunfs.objects.codes import ftype3, nfsstat3
from qunfs.objects.ids import is_valid
from qunfs.objects.lock_names import annex_of
from qunfs.objects.registry import register_variant
from qunfs.objects.revocations import door_of
from qunfs.objects.state import ACCESS, AFTER_CLAIM_ROWS, ANNEX_ROW, ATTRIBUTES_ROW, CLAIM_ROWS, Attributes
from qunfs.protocol.model.lease import holder_of
from qunfs.protocol.model.operation import FINAL_KEY, Context, MethodBody, MethodFailed, ObjectView
from qunfs.protocol.model.packing import pack

IN_ANNEX: Final = "lock.annex."
"""Before the name of a method."""
ANNEXED: Final = (locks.LOOK, locks.PUBLISH, locks.ASK, locks.REVOKE)
FILES_MAX: Final = 64
"""That one client has listed in one annex.  The answer for another is DQUOT unless one can be forgotten."""
KEPT_NS: Final = 2 * 3600 * 1_000_000_000
"""How long after its last update a file stays listed that has claims or has had one revoked."""

_WHERE: Final = fields(int, bytes, bytes)
_ID_BYTES: Final = 8


class _Part:
    """An ObjectView: one file's claims in an annex, as they were in the file."""

    def __init__(self, annex: ObjectView, file: bytes, is_listed: bool) -> None:
        """``file`` is its id and its access."""
        self._annex, self._is_listed = annex, is_listed
        self._prefix, self._access = CLAIM_ROWS + file, file[_ID_BYTES:]

    def get(self, key: bytes) -> bytes | None:
        if key == FINAL_KEY:
            return b""
        if key == ATTRIBUTES_ROW and self._is_listed:
            uid, gid, mode = ACCESS.unpack(self._access)
            return Attributes(int(ftype3.NF3REG), mode, 0, uid, gid, 0, (0, 0), 0, 0, 0, b"", 0).pack()
        return self._annex.get(self._prefix + key)

    def put(self, key: bytes, value: bytes) -> None:
        self._annex.put(self._prefix + key, value)

    def delete(self, key: bytes) -> None:
        self._annex.delete(self._prefix + key)

    def scan(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        rows = self._annex.scan(self._prefix + start, self._prefix + (stop or AFTER_CLAIM_ROWS))
        return iter([(key[len(self._prefix) :], row) for key, row in rows])


def _listing_of(file: bytes) -> bytes:
    """The key of (the file, who has listed it, the time of its last update, whether a claim has been revoked)."""
    return ANNEX_ROW + file


def _make_room(annex: ObjectView, client: int, now: int) -> bool:
    """Forget a file of the client's if need be.  Its last claims may come back then, which must undo no revocation."""
    listed: list[Any] = [msgpack.unpackb(row) for _, row in annex.scan(ANNEX_ROW, CLAIM_ROWS)]
    own = sorted([(time, file, has_revoked) for file, lister, time, has_revoked in listed if lister == client])
    if len(own) < FILES_MAX:
        return True
    for time, file, has_revoked in own:
        part = _Part(annex, file, True)
        keys = [key for key, _ in part.scan(CLAIM_ROWS)]
        if now >= time + KEPT_NS or not (keys or has_revoked):
            for key in keys:
                part.delete(key)
            annex.delete(_listing_of(file))
            return True
    return False


def _refusal(status: nfsstat3, access: bytes) -> MethodFailed:
    return MethodFailed(pack((int(status), access, ())))


def _annexed(name: str, body: MethodBody) -> MethodBody:
    def run(views: Mapping[int, ObjectView], context: Context) -> bytes | MethodFailed:
        obj, access, last, argument = context.argument
        if type(context.argument) is not tuple or shape_of((obj, access, last)) not in _WHERE or not is_valid(obj):
            raise TypeError("not a call of this method")
        if context.objects[-1] != annex_of(obj) or len(access) != ACCESS.size:
            raise ValueError("not the file's annex, or no access")
        file = obj.to_bytes(_ID_BYTES, "big") + access
        annex, others = views[context.objects[-1]], context.objects[:-1]
        if name != locks.LOOK and not context.lease:
            raise ValueError("no badge")
        listing = annex.get(_listing_of(file))
        is_new = listing is None and bool(last) and name != locks.LOOK
        part = _Part(annex, file, listing is not None or is_new)
        if is_new:
            if not door_of(access, context.credentials):
                return _refusal(nfsstat3.NFS3ERR_ACCES, access)
            locks.restore(part, msgpack.unpackb(last, use_list=False))
        inner: dict[int, ObjectView] = {other: views[other] for other in others}
        inner[obj] = part
        answer = body(inner, Context((obj, *others), argument, context.credentials, context.client_time, context.lease))
        if name == locks.LOOK or isinstance(answer, MethodFailed):
            return answer
        lister, has_revoked = holder_of(context.lease), False
        if listing is not None:
            _, lister, _, has_revoked = msgpack.unpackb(listing)
        elif not _make_room(annex, lister, context.client_time):
            return _refusal(nfsstat3.NFS3ERR_DQUOT, access)
        annex.put(_listing_of(file), pack((file, lister, context.client_time, has_revoked or name == locks.REVOKE)))
        return answer

    return run


for _name in ANNEXED:
    register_variant(IN_ANNEX, _name, partial(_annexed, _name))
