"""Decide when to rewrite a replica's database: on request, or when most of the file is unused."""

import logging
import math
import time
from collections.abc import Callable
from typing import Any, Final

from qunfs.server.database_rewrite import DatabaseRewrite, RewriteAborted
from qunfs.server.lmdb_rows import RESERVE_BYTES
from qunfs.server.store import ReplicaStore

log = logging.getLogger("qunfs.server")

PAUSE_S: Final = 1.0
"""Minimum time between two rewrites (compactions) of the database, however often they are requested."""
WORTH_BYTES: Final = 3 * RESERVE_BYTES
"""Minimum unused space for an automatic rewrite.  Less is not worth it, as a new file preallocates space too."""
_SHRUNK: Final = 0.75
"""Fraction of its peak to which the live data must have shrunk for an automatic rewrite.

Otherwise the unused space is what a busy replica preallocates for its checkpoints, and it would allocate it again at
once.
"""
_WINDOW_S_MIN: Final = 2.0
"""Minimum length of the time window in which only one server may start a rewrite.

It must exceed the interval between calls to ``request_if_worthwhile``.
"""


class CompactionScheduler:
    """The scheduler of one replica's database rewrites.  Times come from ``clock`` unless named as wall-clock times."""

    def __init__(self, store: ReplicaStore, server: int, n: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._store = store
        self._server = server
        self._n = n
        self._clock = clock
        self._rewrite: DatabaseRewrite | None = None
        self.is_wanted = False
        """True while a rewrite is requested or in progress."""
        self._next_at = 0.0
        """Earliest time for the next step of a running rewrite, or for starting the next rewrite."""
        self._bytes_before = 0
        self._peak_used = math.inf
        """Peak size of the live data since the last rewrite.  Initially infinite, as earlier peaks are unknown."""
        self._wasteful_since = math.inf
        self._rewrites = 0
        self._failure = ""

    def ask(self) -> None:
        """Request a rewrite, unless one is in progress."""
        if self._rewrite is None:
            self.is_wanted = True
            self._failure = ""

    def request_if_worthwhile(self, wall_s: float, timeout_s: float) -> None:
        """Request a database rewrite if enough space has been unused for ``timeout_s``.  Call about once a second.

        Servers take turns, so that they do not all rewrite at once.  The request waits for this server's time window,
        which recurs about every ``timeout_s``.
        """
        table = self._store.disk.table
        now = self._clock()
        used = table.live_bytes()
        self._peak_used = max(self._peak_used, used)
        is_mostly_unused = table.allocated_bytes() - used >= max(used, WORTH_BYTES)
        has_shrunk = used <= _SHRUNK * self._peak_used
        if not (is_mostly_unused and has_shrunk):
            self._wasteful_since = math.inf
            return
        self._wasteful_since = min(self._wasteful_since, now)
        window = int(wall_s / max(_WINDOW_S_MIN, timeout_s / self._n)) % self._n
        if window == self._server and now - self._wasteful_since >= timeout_s:
            self.ask()

    def wait_s(self) -> float:
        """Return the seconds until :meth:`work` has something to do."""
        return max(0.0, self._next_at - self._clock()) if self.is_wanted else math.inf

    def work(self) -> None:
        """Do one short step of the database rewrite if it is due.  Call between batches.  Raises StorageError."""
        if not self.is_wanted:
            return
        began = self._clock()
        if began < self._next_at:
            return
        try:
            if self._rewrite is None:
                self._store.checkpoint()
                self._bytes_before = self._store.disk.table.allocated_bytes()
                self._rewrite = DatabaseRewrite(self._store.disk)
            elif self._rewrite.step():
                self._finish()
                return
        except RewriteAborted as error:
            self._abort(str(error))
            return
        # Pause for as long as the slice took, so that requests get at least half of the time.
        self._next_at = 2 * self._clock() - began

    def make_way(self) -> None:
        """Abort any rewrite in progress, because the live database needs the disk space."""
        if self._rewrite is not None:
            self._abort(f"the disk of {self._store.directory} has filled up; free space there")

    def status(self) -> dict[str, Any]:
        """Return the status fields.  All but ``rewrites`` appear only if they apply; ``rewriting`` is in percent."""
        fields: dict[str, Any] = {"rewrites": self._rewrites}
        if self.is_wanted:
            fields["rewriting"] = 0 if self._rewrite is None else int(100 * self._rewrite.progress())
        if self._failure:
            fields["rewrite_failure"] = self._failure
        return fields

    def close(self) -> None:
        """Cancel any rewrite that is requested or in progress."""
        if self._rewrite is not None:
            self._rewrite.close()
        self._rewrite = None
        self.is_wanted = False
        self._wasteful_since = math.inf
        self._next_at = self._clock() + PAUSE_S

    def _finish(self) -> None:
        table = self._store.disk.table
        self._rewrites += 1
        self._peak_used = table.live_bytes()
        self.close()
        before_mb = self._bytes_before / 1e6
        now_mb = table.allocated_bytes() / 1e6
        log.info("server %d has rewritten its database: %.1f MB, from %.1f", self._server, now_mb, before_mb)

    def _abort(self, why: str) -> None:
        self._failure = why
        self.close()
        log.warning("server %d could not rewrite its database, but keeps serving: %s", self._server, why)
