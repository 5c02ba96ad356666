"""A *nameless* file has been removed while it had claims.  It becomes final with the last (docs/internals/locks.md).

It has no attributes, so only the methods of locks can tell it from any other removed file.
"""

from qunfs.objects.state import ACCESS, AFTER_CLAIM_ROWS, CLAIM_ROWS, NAMELESS_ROW
from qunfs.protocol.model.operation import ObjectView
from qunfs.protocol.model.removal import make_final


def end_unless_claimed(view: ObjectView, now: int, access: bytes) -> None:
    """Make a removed object final, or else keep its access and this time."""
    for _ in view.scan(CLAIM_ROWS, AFTER_CLAIM_ROWS):
        view.put(NAMELESS_ROW, access + now.to_bytes(8, "big"))
        return
    if view.get(NAMELESS_ROW) is not None:
        view.delete(NAMELESS_ROW)
    make_final(view, now)


def last_of(view: ObjectView) -> tuple[bytes, int]:
    """A nameless file's access, and when its claims last changed.  For other objects the access is empty."""
    row = view.get(NAMELESS_ROW) or b""
    return row[: ACCESS.size], int.from_bytes(row[ACCESS.size :], "big")
