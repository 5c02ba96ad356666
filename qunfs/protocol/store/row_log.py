"""Recent row changes of large objects, so that a mirror need not read them whole.

A large object is read in pages, and a busy directory would change between any two of them.  So a reader that has a copy
asks for the rows that differ from it, and accepts a reply on which b+1 replicas agree.  It does the same when the
version changes between pages.

The first such request starts the object's log, which is only in memory.  If the log does not connect the two versions,
the object is read whole.
"""

from collections import deque
from typing import Final

import msgpack

from qunfs.protocol.model.packing import pack

OBJECTS_MAX: Final = 16_384
BYTES_MAX: Final = 32 << 20
OBJECT_BYTES_MAX: Final = 2 << 20
"""Maximum size of one object's log.  It also bounds the size of a reply and the time to compute it."""
_STEP_BYTES: Final = 256
"""Memory overhead of one log entry."""


class RowLog:
    """A bounded in-memory log of row changes, kept only for objects that a client has requested differences of.

    Versions are given as packed timestamps.
    """

    def __init__(self) -> None:
        self.watched: Final[dict[int, deque[tuple[bytes, bytes, bytes]]]] = {}
        """Map from object to its log of (old version, new version, changes), least recently requested object first."""
        self._sizes: Final[dict[int, int]] = {}
        self._size = 0

    def watch(self, obj: int) -> None:
        """Log an object's changes from now on."""
        self.watched[obj] = self.watched.pop(obj, deque())
        self._sizes.setdefault(obj, 0)
        self._evict()

    def note(self, obj: int, old: bytes, new: bytes, changes: dict[bytes, tuple[bytes | None, bytes | None]]) -> None:
        """Record that a watched object's head has moved.  ``changes`` has each key's old and new value."""
        steps = self.watched[obj]
        steps.append((old, new, pack(changes)))
        size = self._sizes[obj] + len(steps[-1][2]) + _STEP_BYTES
        while size > OBJECT_BYTES_MAX:
            size -= len(steps.popleft()[2]) + _STEP_BYTES
        self._size += size - self._sizes[obj]
        self._sizes[obj] = size
        self._evict()

    def difference(self, obj: int, base: bytes, target: bytes) -> list[tuple[bytes, bytes | None]] | None:
        """Return the rows in which two versions differ, or None if the log does not connect them."""
        before: dict[bytes, bytes | None] = {}
        after: dict[bytes, bytes | None] = {}
        version = base
        for old, new, changes in self.watched[obj]:
            if old == version:
                version = new
                for key, values in msgpack.unpackb(changes).items():
                    before.setdefault(key, values[0])
                    after[key] = values[1]
                if version == target:
                    return [(key, after[key]) for key in sorted(after) if after[key] != before[key]]
        return None

    def _evict(self) -> None:
        while self._size > BYTES_MAX or len(self.watched) > OBJECTS_MAX:
            obj = next(iter(self.watched))
            del self.watched[obj]
            self._size -= self._sizes.pop(obj)
