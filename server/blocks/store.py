"""A server's block store: the log, its index, and the rules for accepting and deleting blocks.

A block is an encrypted piece of a file, named by its hash.  The server cannot tell which blocks are in use.  A garbage
collector, which is a client, finds that out by reading all files while other clients keep writing.  So its result is
outdated when it arrives: a writer may just have put a block that no file names yet.  Deleting at once would lose that
block, so deletion has two steps, with a grace period between them:

    absent --put--> stored --condemn--> marked as garbage --delete--> absent
                       ^                        |
                       +----- put or pardon ----+

1. A block is not marked if it was put since the collector began (:func:`may_condemn`).
2. A put removes the mark, and that is durable before the put is acknowledged.
3. A block is deleted only if its mark has lasted for the whole grace period (:func:`may_delete`).  Replicas refuse a
   write that takes so long, so a writer that had put the block before the mark has by then finished or given up.
4. A *pin* keeps a block for a snapshot until a given time, whether it is marked or not (:func:`is_spared`).

A wrong date must not end a grace period or a pin.  So those times are stored as *run times*, of a clock that advances
only while the server runs (:mod:`run_clock`).  The store's methods take and return dates, and convert them.

The blocks are in an append-only log, and an SQLite index maps their names to their places.  Updating the index for each
put would cost a database transaction, so new entries wait in ``_recent`` and are written in batches.  The log is synced
before each batch, so the index never names a block that a crash could lose.  There is no clean shutdown: every start
reads the log from where the index ends.  That finds the new blocks, but not the time at which a known block was put
again, and so rule 1 treats the start as a put of every block.

The server does not claim to have a block that it knows to be damaged, or has reason to doubt (:mod:`losses`).  A quick
scrub counts the copies by such claims, and would not repair a copy that the server claims to have.

Quotas and free disk space are accounted for in :mod:`space`.
"""

import contextlib
import logging
import os
import sqlite3
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.formatting import counted
from qunfs.cluster.model import LOSS_NOTICE
from qunfs.net.blocks.messages import (
    PROMISE,
    BlockMetadata,
    BlockStatus,
    CatalogRow,
    Listed,
    Overcommit,
    SpaceNotice,
    StoreHealth,
    Usage,
)
from qunfs.net.blocks.names import NAME_BYTES, name_of
from qunfs.protocol.model.change_feed_pages import ChangeFeedPage, ChangeLog
from qunfs.protocol.model.errors import StorageError
from qunfs.server.blocks import index, pins
from qunfs.server.blocks.database import DamagedDatabase
from qunfs.server.blocks.folder import DataDirectory
from qunfs.server.blocks.index import Index, IndexEntry
from qunfs.server.blocks.log import PAGE_BYTES, SEGMENT_BYTES, SUFFIX, Log, Record, footprint
from qunfs.server.blocks.losses import LostDataRecord
from qunfs.server.blocks.pins import Pins
from qunfs.server.blocks.run_clock import RunClock, Uptime
from qunfs.server.blocks.space import DiskSpace, QuotaLedger

log = logging.getLogger("qunfs.blocks")

RECENT_MAX: Final = 1024
"""Maximum number of new entries that are held in memory before they are written to the index."""
_SEGMENTS_PER_CHECK: Final = 512
"""Number of segment files that one health query checks, in rotation.  That takes about 3 ms."""
_SAVE_CLOCK_NS: Final = 60 * 10**9
_DATABASES: Final = (index.FILE_NAME, pins.FILE_NAME)


def may_condemn(entry: IndexEntry, began_ns: int, opened_ns: int) -> bool:
    """Return whether an unmarked block may be marked as garbage by a collection that began at ``began_ns``.

    It may not if it was put since then, or if the store was opened since then and may have forgotten such a PUT.
    """
    return not entry.condemned_ns and max(entry.put_ns, opened_ns) < began_ns


def may_delete(entry: IndexEntry, before_ns: int) -> bool:
    """Return whether a block has been marked as garbage, without interruption, since before ``before_ns``."""
    return 0 < entry.condemned_ns < before_ns


def is_spared(pinned_until_ns: int, before_ns: int, now_ns: int) -> bool:
    """Return whether a pin protects a block from deletion.

    The grace period starts only when the pin ends, so that a restore in progress can still commit.
    """
    return pinned_until_ns >= min(before_ns, now_ns)


def is_charged(entry: IndexEntry | None, owner: int) -> bool:
    """Return whether a PUT adds to its client's quota usage: the block is new, or is another client's garbage."""
    return entry is None or (entry.condemned_ns > 0 and entry.record.owner != owner)


class BlockStore:
    """The blocks, pins and quota accounting of one server.  Only one process at a time may open a store.

    The store remains usable after OSError and sqlite3.OperationalError, but not after any other error.
    """

    def __init__(
        self,
        directory: Path,
        identity: bytes,
        durable: bool = True,
        date: Callable[[], int] = time.time_ns,
        uptime: Callable[[], int] | None = None,
    ) -> None:
        """Open or create the store, and recover its log.  ``identity`` identifies the cluster."""
        self.space: Final = DiskSpace(directory)
        self.quotas: dict[int, int] = {}
        """Map from client number to this server's share of that client's quota."""
        self._directory = directory
        self._date = date
        self._folder = folder = DataDirectory(directory, identity)
        self._opened = directory.stat()
        missing = [name for name in _DATABASES if folder.lacks(name)]
        self._log = Log(directory, folder.secret, durable)
        self._index = self.space.retry_if_full(lambda: Index(directory))
        self.losses: Final = LostDataRecord(self._index, date)
        for name in missing:
            self.losses.note(f"{directory / name} was lost")
        try:
            self._pins = self.space.retry_if_full(lambda: Pins(directory))
        except StorageError:
            self._index.close()
            raise
        self.space.retry_if_full(folder.finish_creating)
        self._clock = RunClock(max(self._index.saved_ns, self._pins.saved_ns), date, uptime or Uptime())
        self._opened_ns = self._saved_ns = self._clock.now()
        if not self._pins.saved_ns:
            self._save_clock()
        self._recent: dict[bytes, IndexEntry] = {}
        """The entries that are not in the index yet, or are newer than those in it."""
        self.change_log = ChangeLog(NAME_BYTES)
        self._has_unsaved_pardon = False
        """True if a PUT has removed a garbage mark that the index still has.  The log does not record that."""
        self._segment = -1
        """The segment of the last new block, or -1 if that may have been removed since."""
        self._new_segments: set[int] = set()
        """New segments to record in the index before PUTs are acknowledged, so that their loss would be noticed."""
        self._awaited: dict[int, set[bytes]] = {}
        """Map from client number to the blocks that were missing at its last PIN.  They are spared from deletion."""
        self._ledger = QuotaLedger(self._index)
        self.next_checked = 0
        """The segment at which the next health query resumes the check of the files, or 0 after a complete round."""
        self._cut_to_segments()
        self._recover(is_rebuilt=index.FILE_NAME in missing)
        self.space.allocate_ballast()

    def put(
        self,
        name: bytes,
        block: bytes | memoryview,
        owner: int,
        quota_bytes: int | None = None,
        overcommit: int = Overcommit.NOTHING,
    ) -> BlockStatus:
        """Store a block, which is durable after the next :meth:`commit`.

        If the block exists already, remove its garbage mark and rewrite it if it is damaged.
        """
        if name_of(block) != name:
            return BlockStatus.WRONG_NAME
        if len(self._recent) >= RECENT_MAX or self._log.end - self._index.end >= SEGMENT_BYTES:
            self._catch_up()
        entry = self._find(name)
        size = footprint(len(block))
        if not self._ledger.fits_quota(owner, quota_bytes, size, overcommit) and is_charged(entry, owner):
            return BlockStatus.OVER_QUOTA
        if entry is not None:
            self._put_again(entry, block, owner)
        elif self.space.take(size, overcommit):
            self._put_new(name, block, owner)
        else:
            return BlockStatus.FULL
        self.change_log.note(name)
        return BlockStatus.OK

    def commit(self) -> None:
        """Make all puts durable."""
        self._log.sync()
        if self._new_segments:
            self.space.retry_if_full(lambda: self._index.expect(self._new_segments))
            self._new_segments.clear()
        if self._has_unsaved_pardon:
            self._catch_up()

    def get(self, name: bytes) -> bytes | None:
        """Return a block, or None if it is missing or damaged.  Sending a damaged copy would look like a lie."""
        entry = self._find(name)
        block = None if entry is None else self._log.serve(entry.record)
        if entry is not None and block is None:
            self._note_damaged(entry)
        elif name in self.losses:
            self.losses.forget([name])
        return block

    def has(self, name: bytes) -> bool:
        """Return whether a block is stored, without reading its data.

        A block that awaits verification is denied, so that a quick scrub puts it again, which mends it if need be.
        """
        entry = self._find(name)
        return entry is not None and self._is_here(entry) and not self.losses.is_unverified(entry)

    def verify_next(self) -> bool:
        """Take the next step of the verification, which reads at most one block.  Return whether there was one."""
        if self.losses.verification is None:
            return False
        if not self.losses.verification.name:  # The newest blocks are not indexed yet.
            self._catch_up()
        reached = None
        for listed in self._index.entries(self.losses.verification.name, 1):
            reached = listed.record.name
            entry = self._recent.get(reached, listed)
            if self.losses.is_unverified(entry) and not self._log.is_sound(entry.record):
                self._note_damaged(entry)
        self.losses.verified(reached)
        return True

    def has_quota_owner(self, name: bytes) -> bool:
        """Return whether a block is stored, and belongs to a client that has a quota."""
        entry = self._find(name)
        return entry is not None and abs(entry.record.owner) in self.quotas

    def require_in_place(self) -> bool:
        """Raise StorageError if the path now leads to another directory, whose segments a PUT would overwrite.

        Return False if it leads nowhere.
        """
        try:
            status = self._directory.stat()
        except OSError:
            return False
        if not os.path.samestat(self._opened, status):
            raise StorageError(f"{self._directory} was replaced, as when a disk is mounted, and will be reopened")
        return True

    def condition(self) -> StoreHealth:
        """Check for deleted or truncated files, and return the server's health report."""
        self._folder.require(*_DATABASES)
        self._catch_up()
        self._check_some_segments()
        notice = self._directory / LOSS_NOTICE
        if lookups.exists(notice):
            self.losses.note(f"the replica is rebuilt, so {self._directory} may lack blocks", level=logging.WARNING)
            notice.unlink()
        return StoreHealth(self._date(), self.losses.count(), self._pins.dropped)

    def usage(self) -> Usage:
        """Return the space used, in total and by client, and the space left."""
        free, total = self.space.free_and_total()
        charged = self._ledger.charged_by_client(self.quotas)
        return Usage(self._date(), self._ledger.blocks, self._ledger.total_bytes(), free, total, charged)

    def left(self, owner: int, disk_bytes: int) -> SpaceNotice:
        """Return how much more a client may store, given its quota and ``disk_bytes`` of available disk space."""
        quota = self.quotas.get(owner)
        if quota is not None:
            quota_left = max(0, quota - self._ledger.charged(owner, quota))
            if quota_left < disk_bytes:
                return SpaceNotice(BlockStatus.OVER_QUOTA, quota_left)
        return SpaceNotice(BlockStatus.FULL, disk_bytes)

    def page(self, after: bytes) -> list[Listed]:
        """Return the next page of blocks in name order, starting after the name ``after``."""
        self._catch_up()
        return [row._replace(condemned_ns=self._clock.to_date(row.condemned_ns)) for row in self._index.page(after)]

    def condemn(self, names: Sequence[bytes], began_ns: int) -> set[bytes]:
        """Mark blocks as garbage unless they were put since ``began_ns``.  Return the newly marked names."""
        began_ns = self._clock.from_date(began_ns)
        now = self._clock.now()
        entries = self._entries(names)
        if now < began_ns:  # The date was set back, so new PUTs would look old.
            return set()
        self._reset_future_times(entries, now)
        return self._mark([entry for entry in entries if may_condemn(entry, began_ns, self._opened_ns)], now)

    def pardon(self, names: Sequence[bytes]) -> set[bytes]:
        """Remove the garbage mark from blocks, and return the names of those that had one."""
        marked = [entry for entry in self._entries(names) if entry.condemned_ns and self._is_here(entry)]
        return self._mark(marked, 0)

    def charge(self, names: Sequence[bytes], payer: Callable[[Record], int]) -> set[bytes]:
        """Charge each block to the client that ``payer`` returns for it.  Return the names whose owner has changed.

        The number is negated for a client that did not put the block, and is 0 for nobody.
        """
        changed = []
        for entry in self._entries(names):
            owner = payer(entry.record)
            if owner != entry.record.owner:
                changed.append(entry._replace(record=entry.record._replace(owner=owner)))
        if changed:
            self._save(changed)
            self._ledger.recount()
        for entry in changed:
            self.change_log.note(entry.record.name)
        return {entry.record.name for entry in changed}

    def delete(self, names: Sequence[bytes], before_ns: int) -> set[bytes]:
        """Delete the blocks that were marked before ``before_ns`` and are not pinned.  Return their names."""
        before_ns = self._clock.from_date(before_ns)
        due = [entry.record for entry in self._entries(names) if may_delete(entry, before_ns)]
        records = [record for record in due if not self._is_kept(record.name, before_ns)]
        deleted = {record.name for record in records}
        if records:  # Otherwise a restart could bring back an expired snapshot without its blocks.
            self._save_clock()
        # Erase the data first, so that after a crash the blocks are still listed and get deleted again.
        self.space.retry_if_full(lambda: self._log.erase(records))
        self.space.retry_if_full(lambda: self._index.delete(records))
        for record in records:
            self._ledger.remove(record)
        for segment in {record.place // SEGMENT_BYTES for record in records}:
            if self._index.is_empty(segment):
                self._log.remove(segment)
                self._segment = -1
        self.space.retry_if_full(lambda: self._pins.forget(deleted))
        self.losses.forget(deleted)
        self.space.allocate_ballast()
        return deleted

    def pin(self, names: Sequence[bytes], until_ns: int, client: int, retain: bool = False) -> set[bytes]:
        """Pin blocks until ``until_ns``, and return the names of those that are stored here.

        The missing blocks are protected from deletion until the client's next PIN, so it can put and pin them without a
        race.
        """
        until_ns = self._clock.from_date(until_ns)
        self._folder.require(*_DATABASES)
        here = {entry.record.name for entry in self._entries(names) if self._is_here(entry)}
        self.space.retry_if_full(lambda: self._pins.extend(here, self._date(), self._clock.now(), until_ns))
        if retain:
            self.space.retry_if_full(lambda: self._pins.retain(names, self._date()))
        self._awaited[client] = set(names) - here
        for name in here:
            self.change_log.note(name)
        return here

    def is_pinned(self, name: bytes) -> bool:
        """Return whether a block has an unexpired pin."""
        return self._pins.until(name) >= self._clock.now()

    def enter(self, head: bytes, until_ns: int, client: int, dropped: int, is_copy: bool = False) -> bool:
        """Add a snapshot to the catalog, and return whether that succeeded.

        Its header block, ``head``, must be pinned here until ``until_ns``.  ``dropped`` must identify the last order to
        drop snapshots that was applied here, because a newer order may have ended some of the snapshot's pins.
        """
        until_ns = self._clock.from_date(until_ns)
        if dropped != self._pins.dropped or not self._clock.now() <= until_ns <= self._pins.until(head):
            return False
        row = CatalogRow(head, client, is_copy, self._date(), until_ns)
        return self.space.retry_if_full(lambda: self._pins.enter(row, self._clock.now()))

    def catalog(self) -> list[CatalogRow]:
        """Return the catalog rows of the snapshots that have not expired."""
        rows = self._pins.catalog(self._clock.now())
        return [row._replace(until_ns=self._clock.to_date(row.until_ns)) for row in rows]

    def drop(self, since_ns: int, version: int) -> None:
        """Drop the snapshots taken since ``since_ns``, unless this version of cluster.toml was already applied."""
        if version > self._pins.dropped:
            self.space.retry_if_full(lambda: self._pins.drop(since_ns, version, self._clock.now()))
            self._save_clock()  # The pins end now, and a restart must not bring them back.
            log.warning("the snapshots since %s are dropped", time.ctime(since_ns // 10**9))

    def drop_oldest(self, before_ns: int, version: int, began_ns: int) -> None:
        """Drop the old snapshots, except those that a RETAIN request has protected since ``began_ns``.

        Do nothing if the order in this ``version`` of cluster.toml was already applied.
        """
        if version > self._pins.dropped:
            self.space.retry_if_full(lambda: self._pins.drop_oldest(before_ns, version, began_ns, self._clock.now()))
            self._save_clock()
            log.warning("the snapshots before %s are dropped", time.ctime(before_ns // 10**9))

    def changes(self, cursor: bytes) -> ChangeFeedPage:
        """Return a page of the change feed for a resize: blocks put, pinned, marked or unmarked since ``cursor``."""

        def listing(after: bytes) -> list[bytes]:
            return [self._change_row(listed.name) for listed in self.page(after)]

        return self.change_log.changes(cursor, self._date(), listing, self._change_row)

    def carry(self, promises: Mapping[bytes, BlockMetadata]) -> set[bytes]:
        """Import blocks' owners, pins and garbage marks during a resize.  Return the names that are stored here.

        An owner of 0 leaves a block's owner unchanged.  A mark gets the current time, because it may have missed a PUT.
        """
        self._folder.require(*_DATABASES)
        here = {entry.record.name: entry for entry in self._entries(list(promises)) if self._is_here(entry)}
        changed = []
        for name, entry in here.items():
            record = entry.record._replace(owner=promises[name].owner or entry.record.owner)
            condemned_ns = self._clock.now() if promises[name].is_condemned else 0
            carried = IndexEntry(record, entry.put_ns, condemned_ns)
            if carried != entry:
                changed.append(carried)
        self._save(changed)
        self._ledger.recount()
        ends = {name: self._clock.from_date(promises[name].until_ns) for name in sorted(here)}
        pinned = [(name, promises[name].since_ns, until_ns) for name, until_ns in ends.items() if until_ns]
        if pinned:
            self.space.retry_if_full(lambda: self._pins.carry(pinned))
        return set(here)

    def carry_row(self, row: CatalogRow) -> bool:
        """Import a catalog row during a resize, keeping its client and times.  Return whether it was accepted."""
        row = row._replace(until_ns=self._clock.from_date(row.until_ns))
        return self.space.retry_if_full(lambda: self._pins.enter(row, self._clock.now()))

    def now(self) -> int:
        """Return the date."""
        return self._date()

    def tick(self) -> None:
        """Keep the run clock going, and save it once a minute.  Call this every few seconds."""
        if self._clock.now() >= self._saved_ns + _SAVE_CLOCK_NS:
            self._save_clock()

    def reclaim(self) -> None:
        """Copy one segment whose deleted blocks still take space.  It may use the reserve and the ballast."""
        needed = self._log.next_copy_bytes()
        if needed is None:
            return
        if self.space.make_space_for_copy(needed):
            self._log.copy_next()
            self.space.allocate_ballast()

    def check_databases(self) -> None:
        """Read both databases in full, and raise the error for damage if one has any."""
        self._index.check()
        self._pins.check()

    def close(self) -> None:
        """Close the files without flushing anything, as if the process had been killed."""
        self._index.close()
        self._pins.close()
        self._log.close()

    def _save_clock(self) -> None:
        self._saved_ns = self._clock.now()
        # If the disk is full, a restart sets the clock back further, which only keeps blocks for longer.
        with contextlib.suppress(sqlite3.OperationalError):
            self._pins.save_clock(self._saved_ns)

    def _change_row(self, name: bytes) -> bytes:
        """Return a block's row in the change feed, or nothing if the block is not stored."""
        entry = self._find(name)
        since_ns, until_ns = self._pins.of(name, self._clock.now())
        until_ns = self._clock.to_date(until_ns)
        if entry is None:
            return b""
        return name + PROMISE.pack(abs(entry.record.owner), since_ns, until_ns, entry.condemned_ns > 0)

    def _is_here(self, entry: IndexEntry) -> bool:
        """Return whether an indexed block is neither known to be damaged nor erased.

        A crash during a deletion leaves entries for erased blocks.  These are always marked and unpinned, so only such
        entries are checked on disk.
        """
        name = entry.record.name
        may_be_erased = entry.condemned_ns > 0 and not self.is_pinned(name)
        return name not in self.losses and not (may_be_erased and self._log.is_erased(entry.record))

    def _note_damaged(self, entry: IndexEntry) -> None:
        """Record a block that cannot be read, but only once, or any client could keep restarting the verification."""
        if self._is_here(entry):
            self.losses.note_damaged(entry, self._directory, self._clock.now())

    def _is_kept(self, name: bytes, before_ns: int) -> bool:
        """Return whether a block is protected from deletion: it is pinned, or was missing at some client's last PIN."""
        is_awaited = any(name in names for names in self._awaited.values())
        return is_awaited or is_spared(self._pins.until(name), before_ns, self._clock.now())

    def _check_some_segments(self) -> None:
        """Check the next segment files in rotation, and all of them if one has lost data.

        The newest is always checked, because PUTs would otherwise keep going to a deleted file.
        """
        wanted = self._index.lengths(self.next_checked, _SEGMENTS_PER_CHECK)
        self.next_checked = max(wanted) + 1 if len(wanted) == _SEGMENTS_PER_CHECK else 0
        wanted |= self._index.lengths((self._log.end - 1) // SEGMENT_BYTES, 1)
        if any(self._log.length(segment) < length for segment, length in wanted.items()):
            self._cut_to_segments()

    def _cut_to_segments(self) -> None:
        """Record a loss if segment files are missing or too short, and remove their lost blocks from the index."""
        wanted = self._index.lengths()
        lengths = {segment: self._log.length(segment) for segment in wanted}
        short = {segment: length for segment, length in lengths.items() if length < wanted[segment]}
        if short:
            lost = f"{counted(len(short), 'segment')} removed or cut short, such as {min(short):08x}{SUFFIX}"
            self.losses.note(f"{self._directory} has lost blocks ({lost})")
            self.space.retry_if_full(lambda: self._index.cut(short))
            self._segment = -1
            self._ledger.recount()

    def _recover(self, is_rebuilt: bool) -> None:
        """Index the tail of the log.  A gap is damage, except in a rebuild, which meets the holes of deleted blocks."""
        has_gap = False
        for record in self._log.recover(self._index.end):
            if record is None and not (has_gap or is_rebuilt):
                has_gap = True
                self.losses.note_gap(self._directory, self._clock.now())
            if record is not None and self._find(record.name) is None:
                self._add(record)
            if len(self._recent) > RECENT_MAX:
                log.info("rebuilding the index of %s", self._directory)
                self._catch_up()
        if has_gap or is_rebuilt:  # Otherwise the next start would report the same gaps.
            with contextlib.suppress(sqlite3.OperationalError):
                self._index.save(self._recent.values(), self._log.end, self._clock.now())

    def _find(self, name: bytes) -> IndexEntry | None:
        return self._recent.get(name) or self._index.find(name)

    def _add(self, record: Record) -> None:
        self._recent[record.name] = IndexEntry(record, self._clock.now())
        self._ledger.add(record)

    def _put_new(self, name: bytes, block: bytes | memoryview, owner: int) -> None:
        record = self._log.append(name, block, owner)
        self._add(record)
        segment = record.place // SEGMENT_BYTES
        if segment != self._segment:
            self._segment = segment
            self._new_segments.add(segment)

    def _put_again(self, entry: IndexEntry, block: bytes | memoryview, owner: int) -> None:
        """Handle a PUT of a known block: repair it in place if it is damaged, unmark it, and note the time."""
        record = entry.record
        if record.size != len(block) or record.place % PAGE_BYTES:  # Rewriting it would destroy other blocks.
            raise DamagedDatabase("an entry is invalid")
        is_doubted = self.losses.is_unverified(entry) or record.name in self.losses
        is_sound = self._log.is_sound(record) if is_doubted else self._log.read(record) is not None
        if not is_sound:
            self._note_damaged(entry)
            self._log.write(record._replace(owner=abs(record.owner)), block)
        self._log.adopt(record.place // SEGMENT_BYTES)
        self._ledger.count_marks([entry], is_marked=False)
        if is_charged(entry, owner):
            self._ledger.transfer(record, owner)
            record = record._replace(owner=owner)
        self._recent[record.name] = IndexEntry(record, self._clock.now())
        self._has_unsaved_pardon |= bool(entry.condemned_ns)
        self.losses.forget([record.name])

    def _reset_future_times(self, entries: list[IndexEntry], now: int) -> None:
        """Reset PUT times and garbage marks that lie in the future.

        They may have been stored under a wrong date, and would keep garbage until then.
        """
        self._opened_ns = min(self._opened_ns, now)
        early = [entry for entry in entries if max(entry.put_ns, entry.condemned_ns) > now]
        self._save([IndexEntry(entry.record, now) for entry in early])
        self._ledger.count_marks(early, is_marked=False)

    def _entries(self, names: Sequence[bytes]) -> list[IndexEntry]:
        """Bring the index up to date, and return the entries that it has for these names."""
        self._catch_up()
        entries = [self._index.find(name) for name in set(names)]
        return [entry for entry in entries if entry is not None]

    def _mark(self, entries: list[IndexEntry], condemned_ns: int) -> set[bytes]:
        """Set the garbage marks of entries to a run time, or remove them if that is 0.  Return their names."""
        self._save([entry._replace(condemned_ns=condemned_ns) for entry in entries])
        self._ledger.count_marks(entries, is_marked=bool(condemned_ns))
        for entry in entries:
            self.change_log.note(entry.record.name)
        return {entry.record.name for entry in entries}

    def _catch_up(self) -> None:
        """Sync the log, and write the recent entries to the index."""
        self._log.sync()
        self._save(self._recent.values())
        self._recent.clear()
        self._new_segments.clear()
        self._has_unsaved_pardon = False

    def _save(self, entries: Collection[IndexEntry]) -> None:
        if entries:
            self.space.retry_if_full(lambda: self._index.save(entries, self._log.end, self._clock.now()))
            self.space.allocate_ballast()
