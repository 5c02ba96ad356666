"""Support for *nameless* files: files that were unlinked while a client had locks on them (docs/internals/locks.md).

Such a file is marked as final (closed to all updates) when its last lock claim ends.  It has no attributes, so only the
lock methods can distinguish it from any other removed file.
"""

from qunfs.objects.state import ACCESS, AFTER_CLAIM_ROWS, CLAIM_ROWS, NAMELESS_ROW
from qunfs.protocol.model.operation import ObjectView
from qunfs.protocol.model.removal import make_final


def end_unless_claimed(view: ObjectView, now: int, access: bytes) -> None:
    """Mark a removed object as final (closed to all updates), unless a client still has a lock claim on it.

    If it has claims, store ``access`` (owner, group and mode) and the current time instead.
    """
    for _ in view.scan(CLAIM_ROWS, AFTER_CLAIM_ROWS):
        view.put(NAMELESS_ROW, access + now.to_bytes(8, "big"))
        return
    if view.get(NAMELESS_ROW) is not None:
        view.delete(NAMELESS_ROW)
    make_final(view, now)


def last_of(view: ObjectView) -> tuple[bytes, int]:
    """Return the packed owner, group and mode of an unlinked but locked file, and when its lock claims last changed.

    For any other object the first value is empty.
    """
    row = view.get(NAMELESS_ROW) or b""
    return row[: ACCESS.size], int.from_bytes(row[ACCESS.size :], "big")
