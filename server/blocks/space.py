"""A block server's accounting of space: how much each client's blocks take, and how much the disk has left.

A PUT must fit both its client's quota and the disk.  But a strict limit would refuse writes that a mount has already
acknowledged to a program, and also truncations, which must store a few new blocks before they can free any.  So a PUT
names its class, an ``Overcommit``, and each class may exceed the limits by a fixed amount.

A mount must know that a write fits before it acknowledges it, and cannot ask each time.  So a server tells its clients
whenever their free space has changed much, before it acknowledges the put that changed it.  Liars cannot understate the
correct servers' space.  A mount commits when its uncommitted writes might take half of the space.  If the next write
still does not fit, it asks the servers before it fails.

Restores, loads and scrubs can leave blocks charged to the wrong client.  So gc tells the servers in which volume each
block is used, and they correct its owner.  A block in several volumes counts in the one with the highest id.

A confined client stops paying for a block that has left its volume, even if a copy exists elsewhere.  If it is the only
confined client that may write there, it pays for what others have put there too, unless they are unconfined and have a
quota.  If several may write, each pays only for what it stored itself, so loaded files count against none of them.
"""

import os
import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

from qunfs.net.blocks.messages import Overcommit
from qunfs.server.blocks import ballast
from qunfs.server.blocks.ballast import BALLAST_BYTES
from qunfs.server.blocks.index import Index, IndexEntry
from qunfs.server.blocks.log import Record, footprint

OVERCOMMIT_BYTES: Final[dict[int, int]] = {
    Overcommit.NOTHING: 0,
    Overcommit.ACCEPTED: 8 << 20,
    Overcommit.SHORTENING: 32 << 20,
}
"""Bytes by which each class of PUT may exceed a quota or use the disk's reserve."""


class QuotaLedger:
    """Running totals of a store's blocks by owner.  They include the blocks that are not indexed yet.

    An owner is the number of the client that put the block.  It is negated if the block was assigned to that client
    later, and is 0 for nobody.
    """

    def __init__(self, index: Index) -> None:
        self._index = index
        self._least_excess: dict[int, tuple[int, int]] = {}
        """Map from a client to its quota, and the least by which it has exceeded that quota at any PUT."""
        self.recount()

    def recount(self) -> None:
        """Read the totals from the index, which must have all blocks."""
        owners = self._index.owners()
        self.blocks = sum(blocks for _, blocks, _ in owners)
        self._bytes = Counter({owner: size for owner, _, size in owners})
        self._marked_bytes = Counter(dict(self._index.condemned()))

    def total_bytes(self) -> int:
        """Return the disk space that all blocks take."""
        return self._bytes.total()

    def add(self, record: Record) -> None:
        """Count a new block."""
        self.blocks += 1
        self._bytes[record.owner] += footprint(record.size)

    def remove(self, record: Record) -> None:
        """Stop counting a deleted block, which was marked as garbage."""
        self.blocks -= 1
        self._bytes[record.owner] -= footprint(record.size)
        self._marked_bytes[record.owner] -= footprint(record.size)

    def transfer(self, record: Record, new_owner: int) -> None:
        """Count an unmarked block for another owner."""
        self._bytes[record.owner] -= footprint(record.size)
        self._bytes[new_owner] += footprint(record.size)

    def count_marks(self, entries: Iterable[IndexEntry], is_marked: bool) -> None:
        """Count these entries as marked or as unmarked from now on.  They still show their previous marks."""
        for entry in entries:
            size = footprint(entry.record.size)
            if is_marked and not entry.condemned_ns:
                self._marked_bytes[entry.record.owner] += size
            elif entry.condemned_ns and not is_marked:
                self._marked_bytes[entry.record.owner] -= size

    def charged(self, client: int, quota_bytes: int) -> int:
        """Return the bytes charged to a client's quota.

        Blocks marked as garbage are exempt, up to the size of the quota, so that quota is freed long before they may be
        deleted.  Garbage that others put is exempt without limit.
        """
        assigned = self._bytes[-client] - self._marked_bytes[-client] if client else 0
        return assigned + self._bytes[client] - min(self._marked_bytes[client], quota_bytes)

    def charged_by_client(self, quotas: Mapping[int, int]) -> dict[int, int]:
        """Return the bytes charged to each client that has blocks."""
        clients = [abs(owner) for owner, size in self._bytes.items() if size > 0]
        return {client: self.charged(client, quotas.get(client, 0)) for client in clients}

    def fits_quota(self, client: int, quota_bytes: int | None, size: int, overcommit: int) -> bool:
        """Return whether a PUT of the class ``overcommit`` may add ``size`` bytes.  Call this for every PUT.

        An operator may set a quota far below the usage, and the client must still be able to truncate files.  So a
        truncation's allowance counts from the client's lowest usage under this quota, if that is above the quota.
        """
        if quota_bytes is None:
            self._least_excess.pop(client, None)
            return True
        excess = self.charged(client, quota_bytes) - quota_bytes
        known_quota, least_excess = self._least_excess.get(client, (quota_bytes, excess))
        if known_quota != quota_bytes or excess < least_excess:
            least_excess = excess
        least_excess = max(0, least_excess)
        self._least_excess[client] = (quota_bytes, least_excess)
        allowed = OVERCOMMIT_BYTES[overcommit]
        if overcommit == Overcommit.SHORTENING:
            allowed += least_excess
        return excess + size <= allowed


class DiskSpace:
    """The free space of a store's disk.

    Two amounts are held back.  The *reserve* is free space that ordinary PUTs leave alone.  The *ballast* is a file, so
    that other programs cannot take its space either, and is deleted when there is no other way to make progress.
    """

    def __init__(self, directory: Path) -> None:
        self.reserve_bytes = 0
        self._directory = directory
        self._taken_from_reserve = 0
        """Bytes taken from the reserve since a block last fitted without it."""

    def free_and_total(self) -> tuple[int, int]:
        """Return the disk's free and total bytes, both without the reserve."""
        return self._measure(max(self.reserve_bytes, BALLAST_BYTES))

    def free(self) -> int:
        """Return the disk's free bytes without the reserve."""
        return self.free_and_total()[0]

    def take(self, size: int, overcommit: int) -> bool:
        """Return whether a new block of ``size`` bytes may be stored by a PUT of the class ``overcommit``."""
        if self.free() >= size:
            self._taken_from_reserve = 0
            return True
        return self._take_from_reserve(size, overcommit)

    def make_space_for_copy(self, size: int) -> bool:
        """Return whether a segment's copy of ``size`` bytes fits.  Delete the ballast if that makes it fit."""
        kept = BALLAST_BYTES // 8
        missing = size - self._free_beyond(kept)
        if 0 < missing <= BALLAST_BYTES - kept:
            ballast.release(self._directory)
        return size <= self._free_beyond(kept)

    def retry_if_full[T](self, change: Callable[[], T]) -> T:
        """Call ``change``.  On a disk error, free space by deleting the ballast, and retry once."""
        try:
            return change()
        except OSError, sqlite3.OperationalError:
            ballast.release(self._directory)
            return change()

    def allocate_ballast(self) -> None:
        """Create the ballast if it is missing and enough space is free."""
        if self.free() >= BALLAST_BYTES:
            ballast.allocate(self._directory)

    def _take_from_reserve(self, size: int, overcommit: int) -> bool:
        """Return whether a PUT of the class ``overcommit`` may use ``size`` bytes of the reserve, and if so count them.

        Half of ``BALLAST_BYTES`` is always left free for the index.
        """
        if self._taken_from_reserve + size > OVERCOMMIT_BYTES[overcommit]:
            return False
        if overcommit == Overcommit.SHORTENING and self._free_beyond(BALLAST_BYTES // 2) < size:
            ballast.release(self._directory)
        if self._free_beyond(BALLAST_BYTES // 2) < size:
            return False
        self._taken_from_reserve += size
        return True

    def _free_beyond(self, kept: int) -> int:
        return self._measure(kept)[0]

    def _measure(self, kept: int) -> tuple[int, int]:
        """Return the disk's free and total bytes, both less ``kept``."""
        disk = os.statvfs(self._directory)
        free = disk.f_bavail * disk.f_frsize
        total = disk.f_blocks * disk.f_frsize
        return max(0, free - kept), max(0, total - kept)
