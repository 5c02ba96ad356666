"""A block server's record of the data that it has lost, kept until a scrub has repaired the loss."""

import contextlib
import logging
import sqlite3
from collections.abc import Callable, Iterable
from typing import Final

from qunfs.server.blocks.index import Index

log = logging.getLogger("qunfs.blocks")

_UNKNOWN: Final = b""
"""Placeholder name for lost blocks and pins whose names are unknown."""


class LostDataRecord:
    """The blocks and pins that a server has lost.  Saved in the index, or kept only in memory if the disk is full."""

    def __init__(self, index: Index, clock: Callable[[], int]) -> None:
        self._index, self._clock = index, clock
        self._noticed_ns = index.losses()
        """Map from the name of each damaged block to the time of detection, or 0 once a scrub has handled it."""
        self._unhandled = {name: at for name, at in self._noticed_ns.items() if at}

    def __contains__(self, name: bytes) -> bool:
        return name in self._noticed_ns

    def count(self) -> int:
        """Return the number of losses that no scrub has handled yet."""
        return len(self._unhandled)

    def note(self, what: str, name: bytes = _UNKNOWN, level: int = logging.ERROR) -> None:
        """Record and log a loss.  ``name`` is the name of the damaged block, if known."""
        log.log(level, "%s: check the disk; upkeep will scrub, or run: qunfs contents scrub", what)
        if name == _UNKNOWN or name not in self._noticed_ns:
            self._set({name: self._clock()})

    def forget(self, names: Iterable[bytes]) -> None:
        """Remove the losses of blocks that have been repaired or deleted."""
        self._set({name: None for name in names if name in self._noticed_ns})

    def scrubbed(self, began_ns: int) -> None:
        """Mark the losses detected before ``began_ns``, or dated in the future, as handled by a scrub.

        Blocks that are still damaged stay in the set, but :meth:`count` no longer includes them.
        """
        now = self._clock()
        self._set({name: 0 for name, at in self._unhandled.items() if at < began_ns or at > now})

    def _set(self, changes: dict[bytes, int | None]) -> None:
        for name, at in changes.items():
            if at is None:
                del self._noticed_ns[name]
            else:
                self._noticed_ns[name] = at
            if at:
                self._unhandled[name] = at
            else:
                self._unhandled.pop(name, None)
        if changes:
            with contextlib.suppress(sqlite3.OperationalError):
                self._index.save_losses(changes)
