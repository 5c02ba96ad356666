"""Check during a restore that the snapshot has neither expired nor been dropped.

The restore counts down the time that was left at its start, and keeps checking that the snapshot is listed.
"""

from typing import Final

import trio

from qunfs.client.driver.wall_clock import WALL
from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.protocol.model.errors import LocalError

_CONFIRMED_S: Final = 60.0
"""Maximum time for which one look at the catalog counts as recent."""


class PinCheck:
    """A periodic check that a snapshot's blocks are still pinned.

    Replicas accept an old root hash only with a recent time at which its blocks were known to be stored.
    """

    def __init__(self, catalog: Catalog, snapshot: Snapshot, grace_s: float) -> None:
        self._catalog = catalog
        self._snapshot = snapshot
        self._for_ns = min(_CONFIRMED_S, grace_s / 8) * 1e9
        self._at_ns = 0
        self._lock = trio.Lock()
        self._clock = JobClock(catalog.now_ns)

    async def lately(self) -> int:
        """Return a recent time at which the snapshot was listed.  Raise LocalError if it expired or was dropped."""
        async with self._lock:
            now = WALL.now()
            if not 0 <= now - self._at_ns <= self._for_ns:
                listed = [listing.name for listing in await self._catalog.listings()]
                if self._snapshot.listing.name not in listed or self._clock.now() > self._snapshot.until_ns:
                    raise LocalError(f"snapshot {self._snapshot.id} has expired or was dropped; restore another one")
                self._at_ns = now
            return self._at_ns
