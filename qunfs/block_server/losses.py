"""A block server remembers what it has lost, until a scrub has made up for it."""

import contextlib
import logging
import sqlite3
from collections.abc import Callable, Iterable
from typing import Final

from qunfs.block_server.index import Index

log = logging.getLogger("qunfs.blocks")

_UNKNOWN: Final = b""
"""This stands for blocks and pins whose names are not known."""


class Losses:
    """Losses are kept in the index if it has room, and else only in memory."""

    def __init__(self, index: Index, clock: Callable[[], int]) -> None:
        self._index, self._clock = index, clock
        self._noticed_ns = index.losses()
        """This says when each damaged copy was found.  It is 0 once a scrub has seen to it."""

    def __contains__(self, name: bytes) -> bool:
        return name in self._noticed_ns

    def count(self) -> int:
        """Return how many losses wait for a scrub."""
        return sum(map(bool, self._noticed_ns.values()))

    def note(self, what: str, name: bytes = _UNKNOWN) -> None:
        """Record and log a loss.  ``name`` is that of a damaged copy."""
        log.error("%s: check the disk; upkeep will scrub, or run: qunfs contents scrub", what)
        if name == _UNKNOWN or name not in self._noticed_ns:
            self._set({name: self._clock()})

    def forget(self, names: Iterable[bytes]) -> None:
        """Forget copies that are whole again, or deleted."""
        self._set({name: None for name in names if name in self._noticed_ns})

    def scrubbed(self, began_ns: int) -> None:
        """Accept that a scrub has seen to all that was lost before it began.  What is still damaged stays so."""
        now = self._clock()
        self._set({name: 0 for name, at in self._noticed_ns.items() if 0 < at < began_ns or at > now})

    def _set(self, changes: dict[bytes, int | None]) -> None:
        for name, at in changes.items():
            if at is None:
                del self._noticed_ns[name]
            else:
                self._noticed_ns[name] = at
        if changes:
            with contextlib.suppress(sqlite3.OperationalError):
                self._index.save_losses(changes)
