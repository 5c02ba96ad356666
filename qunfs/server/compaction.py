"""When a replica rewrites its database: when it is asked to, and by itself when most of the file is unused."""

import logging
import math
import time
from collections.abc import Callable
from typing import Any, Final

from qunfs.server.lmdb_rows import RESERVE_BYTES
from qunfs.server.rewriting import NotRewritten, Rewrite
from qunfs.server.store import ReplicaStore

log = logging.getLogger("qunfs.server")

PAUSE_S: Final = 1.0
"""Between two rewrites at least, however often they are asked for."""
WORTH_BYTES: Final = 3 * RESERVE_BYTES
"""Less unused room is not given back unasked: a new file has its reserve too."""
_SHRUNK: Final = 0.75
"""What is in use must have fallen to this share.  Else the room is that which a busy replica takes ahead of its
checkpoints, and would take again at once."""
_TURN_S_MIN: Final = 2.0
"""Longer than the time between two looks."""


class Compaction:
    """Of one replica's store.  All times are of ``clock``, unless they are said to be the wall clock's."""

    def __init__(self, store: ReplicaStore, server: int, n: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._store, self._server, self._n, self._clock = store, server, n, clock
        self._rewrite: Rewrite | None = None
        self.is_wanted = False
        """Whether a rewrite is asked for or under way."""
        self._next_at = 0.0
        """When the next slice, or the next rewrite, may begin."""
        self._bytes_before = 0
        self._used_most = math.inf
        """Since the last rewrite; what was before the start is not known."""
        self._worth_since = math.inf
        self._rewrites = 0
        self._failure = ""

    def ask(self) -> None:
        """Have a rewrite begin soon, unless one is under way."""
        if self._rewrite is None:
            self.is_wanted, self._failure = True, ""

    def look(self, wall_s: float, patience_s: float) -> None:
        """To be called every second or so.

        Room that has been unused for ``patience_s`` is given back in this server's turn, which comes about as often.
        """
        table, now = self._store.disk.table, self._clock()
        used = table.live_bytes()
        self._used_most = max(self._used_most, used)
        if table.allocated_bytes() - used < max(used, WORTH_BYTES) or used > _SHRUNK * self._used_most:
            self._worth_since = math.inf
            return
        self._worth_since = min(self._worth_since, now)
        turn = int(wall_s / max(_TURN_S_MIN, patience_s / self._n)) % self._n
        if turn == self._server and now - self._worth_since >= patience_s:
            self.ask()

    def wait_s(self) -> float:
        """Until :meth:`work` has something to do."""
        return max(0.0, self._next_at - self._clock()) if self.is_wanted else math.inf

    def work(self) -> None:
        """Do a slice if it is time for one; between two batches.  Raises StorageError."""
        if not self.is_wanted or (began := self._clock()) < self._next_at:
            return
        try:
            if self._rewrite is None:
                self._store.checkpoint()
                self._bytes_before = self._store.disk.table.allocated_bytes()
                self._rewrite = Rewrite(self._store.disk)
            elif self._rewrite.step():
                self._finish()
                return
        except NotRewritten as error:
            self._give_up(str(error))
            return
        self._next_at = 2 * self._clock() - began  # requests get at least half of the time

    def make_way(self) -> None:
        """The database in use needs the room."""
        if self._rewrite is not None:
            self._give_up(f"the disk of {self._store.directory} has filled up; free space there")

    def status(self) -> dict[str, Any]:
        """``rewriting`` is the percentage that is done; it and the last failure are there only while they apply."""
        told: dict[str, Any] = {"rewrites": self._rewrites}
        if self.is_wanted:
            told["rewriting"] = 0 if self._rewrite is None else int(100 * self._rewrite.progress())
        if self._failure:
            told["rewrite_failure"] = self._failure
        return told

    def close(self) -> None:
        """Drop a rewrite that is under way."""
        if self._rewrite is not None:
            self._rewrite.close()
        self._rewrite, self.is_wanted, self._worth_since = None, False, math.inf
        self._next_at = self._clock() + PAUSE_S

    def _finish(self) -> None:
        table = self._store.disk.table
        self._rewrites += 1
        self._used_most = table.live_bytes()
        self.close()
        before_mb, now_mb = self._bytes_before / 1e6, table.allocated_bytes() / 1e6
        log.info("server %d has rewritten its database: %.1f MB, from %.1f", self._server, now_mb, before_mb)

    def _give_up(self, why: str) -> None:
        self._failure = why
        self.close()
        log.warning("server %d has not rewritten its database, and serves on: %s", self._server, why)
