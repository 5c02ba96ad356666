"""The change feed: a server first lists all that it stores, and from then on only what has changed.

Replicas and block servers both provide one.  A *row* of the feed is a key and a value, each of a fixed length.  See
docs/internals/maintenance.md.
"""

import struct
from collections.abc import Callable
from typing import Final, NamedTuple

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.history import LT_BYTES

ROWS_MAX: Final = 512
"""Maximum number of rows in one page."""
CHANGES_MAX: Final = 500_000
"""Capacity of the ring buffer of changes.  A reader that falls further behind gets a full listing."""
PAUSE_S: Final = 0.8
"""Maximum time for which a replica pauses updates so that a mirror can catch up.  The next tick ends the pause."""

_CURSOR: Final = struct.Struct(">qq?15x32s")
"""Layout of a reader's position in the feed.

The fields are the time at which the server started its log, the number of changes already reported, whether the initial
listing is still in progress, and the last key of that listing.
"""
CURSOR_BYTES: Final = _CURSOR.size
START: Final = bytes(CURSOR_BYTES)

ID_BYTES: Final = 8
OBJECT_BYTES: Final = ID_BYTES + LT_BYTES
"""Size of a row in a replica's feed: an object's id and its newest version."""
DEAD: Final = b"\xff" * LT_BYTES
"""The version that the feed reports for a tombstone.  It sorts after every real version."""


class ChangeFeedPage(NamedTuple):
    """A page of the change feed: its rows, the cursor for the next request, and whether more rows are ready now."""

    rows: bytes
    cursor: bytes
    more: bool


def changes_untrusted(rows: bytes, cursor: bytes, more: bool, row_bytes: int) -> ChangeFeedPage:
    """Check the lengths of a received page and return it.  Raises MalformedMessage."""
    if len(cursor) != CURSOR_BYTES or len(rows) % row_bytes or len(rows) > ROWS_MAX * row_bytes:
        raise MalformedMessage("change feed page has the wrong length")
    return ChangeFeedPage(rows, cursor, more)


def is_same_log(earlier: bytes, later: bytes) -> bool:
    """Return whether two cursors from one server belong to the same log, which has neither restarted nor gone back."""
    old = _CURSOR.unpack(earlier)
    new = _CURSOR.unpack(later)
    return earlier != START and bool(old[0] == new[0] and old[1] <= new[1])


class ChangeLog:
    """An in-memory ring buffer of changed keys, shared by all readers.  Recording starts with the first request."""

    def __init__(self, key_bytes: int) -> None:
        self._key_bytes = key_bytes
        self.is_on = False
        self._began_ns = 0
        self._keys = bytearray()
        self._first = 0
        """Number of changes that have been dropped from the front of ``_keys``."""

    def note(self, key: bytes) -> None:
        """Record that a key's row has changed."""
        if self.is_on:
            self._keys += key
            if len(self._keys) > CHANGES_MAX * self._key_bytes:
                del self._keys[: self._key_bytes]
                self._first += 1

    def stop(self) -> None:
        """Discard the log and stop recording.  The next request gets a full listing, whatever its cursor."""
        self.is_on = False
        self._keys.clear()

    def changes(
        self, cursor: bytes, now_ns: int, listing: Callable[[bytes], list[bytes]], row_of: Callable[[bytes], bytes]
    ) -> ChangeFeedPage:
        """Return the page that follows ``cursor``, or restart with a full listing if the cursor is no longer valid.

        ``listing(key)`` returns the next few rows after a key, or an empty list at the end.  ``row_of(key)`` returns a
        key's row, or empty bytes.
        """
        if not self.is_on:
            self.is_on = True
            self._began_ns = max(now_ns, self._began_ns + 1)
        began_ns, reported, is_listing, after = _CURSOR.unpack(cursor)
        width = self._key_bytes
        end = self._first + len(self._keys) // width
        if began_ns != self._began_ns or not self._first <= reported <= end:
            reported = end
            is_listing = True
            after = bytes(self._key_bytes)
        rows = listing(after[: self._key_bytes]) if is_listing else []
        if rows:
            return ChangeFeedPage(
                b"".join(rows), _CURSOR.pack(self._began_ns, reported, True, rows[-1][: self._key_bytes]), True
            )
        start = (reported - self._first) * width
        page = bytes(self._keys[start : start + ROWS_MAX * width])
        keys = [page[at : at + width] for at in range(0, len(page), width)]
        reported += len(keys)
        rows = [row_of(key) for key in sorted(set(keys))]
        return ChangeFeedPage(b"".join(rows), _CURSOR.pack(self._began_ns, reported, False, b""), reported < end)
