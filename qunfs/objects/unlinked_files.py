"""Support for *unlinked* files, which lost their last name while a client had locks on them (docs/internals/locks.md).

Such a file is marked as final (closed to all updates) when its last lock claim ends.  It has no attributes, so only the
lock methods can distinguish it from any other removed file.

A final file takes no claims.  Only the mount that removed it grants locks on it, from memory, and others return ENOLCK.
Claims that a dead holder has left are ended by :mod:`qunfs.maintenance.fsck.removed_objects`.
"""

from typing import Final

from qunfs.objects.state import ACCESS, AFTER_CLAIM_ROWS, CLAIM_ROWS, UNLINKED_ROW
from qunfs.protocol.model.methods import ObjectView
from qunfs.protocol.model.removal import make_final

_TIME_END: Final = ACCESS.size + 8


def end_unless_claimed(view: ObjectView, now: int, access: bytes) -> None:
    """Mark a removed object as final (closed to all updates), unless a client still has a lock claim on it.

    If it has claims, store ``access`` (owner, group, mode and extension) and the current time instead.
    """
    for _ in view.scan(CLAIM_ROWS, AFTER_CLAIM_ROWS):
        view.put(UNLINKED_ROW, access[: ACCESS.size] + now.to_bytes(8, "big") + access[ACCESS.size :])
        return
    if view.get(UNLINKED_ROW) is not None:
        view.delete(UNLINKED_ROW)
    make_final(view, now)


def last_of(view: ObjectView) -> tuple[bytes, int]:
    """Return the packed access rights of an unlinked but locked file, and when its lock claims last changed.

    For any other object the first value is empty.
    """
    row = view.get(UNLINKED_ROW) or b""
    return row[: ACCESS.size] + row[_TIME_END:], int.from_bytes(row[ACCESS.size : _TIME_END], "big")
