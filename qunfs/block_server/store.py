"""A server's blocks: the log, its index, and the rules for taking and deleting a block.

A put writes to the log alone.  The index catches up now and then, so a start reads only the log's tail.  There is no
clean shutdown: every start is a recovery.
"""

import contextlib
import logging
import os
import re
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Final

from qunfs.base.paths import sync_directory
from qunfs.block_server.index import Entry, Index
from qunfs.block_server.log import SEGMENT_BYTES, Log, Record, footprint
from qunfs.blocks.messages import Draw, Left, Listed, Status, Usage
from qunfs.blocks.names import name_of
from qunfs.cluster import keys
from qunfs.protocol.model.errors import StorageError

log = logging.getLogger("qunfs.blocks")

FORMAT: Final = "qunfs blocks 1"
RECENT_MAX: Final = 1024
"""Entries that the index may lack."""
BALLAST_BYTES: Final = 8 << 20
"""A file that is given up when others have filled the disk, so that the index can still note garbage."""
OVERDRAFT_BYTES: Final[dict[int, int]] = {Draw.NOTHING: 0, Draw.ACCEPTED: 8 << 20, Draw.SHORTENING: 32 << 20}
"""How far puts may go beyond a quota, or into what is kept free on the disk."""


def may_condemn(entry: Entry, began_ns: int, opened_ns: int) -> bool:
    """Not if it was put since the collector began; a store that was opened since may have forgotten that."""
    return not entry.condemned_ns and max(entry.put_ns, opened_ns) < began_ns


def may_delete(entry: Entry, before_ns: int) -> bool:
    """Only what has been condemned for long enough, with no put and no pardon since."""
    return 0 < entry.condemned_ns < before_ns


def is_charged(entry: Entry | None, owner: int) -> bool:
    """Whether a put counts against its client's quota.  Who brings another's garbage back pays for it."""
    return entry is None or (entry.condemned_ns > 0 and entry.record.owner != owner)


class BlockStore:
    """For one process at a time.  It stays usable after OSError and sqlite3.OperationalError, and no other error."""

    def __init__(
        self, directory: Path, identity: bytes, durable: bool = True, clock: Callable[[], int] = time.time_ns
    ) -> None:
        """``identity`` is the cluster's."""
        self.reserve_bytes = 0
        self.quotas: dict[int, int] = {}
        """This server's share of each client's quota, by the client's number."""
        self._directory, self._clock, self._opened_ns = directory, clock, clock()
        self._log = Log(directory, _secret(directory, identity), durable)
        self._index = Index(directory)
        self._recent: dict[bytes, Entry] = {}
        self._owes_pardon = False
        owners = self._index.owners()
        self._blocks = sum(blocks for _, blocks, _ in owners)
        self._bytes = Counter({owner: size for owner, _, size in owners})
        self._condemned = Counter(dict(self._index.condemned()))
        self._overdrawn = 0
        """Since the disk last had space."""
        self._recover()
        self._take_ballast()

    def put(
        self,
        name: bytes,
        block: bytes | memoryview,
        owner: int,
        quota_bytes: int | None = None,
        draw: int = Draw.NOTHING,
    ) -> Status:
        """Take a block; it is safe after the next :meth:`commit`.  One that is there is pardoned and mended."""
        if name_of(block) != name:
            return Status.WRONG_NAME
        if len(self._recent) >= RECENT_MAX or self._log.end - self._index.end >= SEGMENT_BYTES:
            self._catch_up()
        entry = self._find(name)
        size = footprint(len(block))
        is_over_quota = (
            quota_bytes is not None and self._charged(owner, quota_bytes) + size > quota_bytes + OVERDRAFT_BYTES[draw]
        )
        if is_over_quota and is_charged(entry, owner):
            return Status.OVER_QUOTA
        if entry is not None:
            self._put_again(entry, block, owner)
        elif not self._take_from_disk(size, draw):
            return Status.FULL
        else:
            self._add(self._log.append(name, block, owner))
        return Status.OK

    def commit(self) -> None:
        """Make all puts durable."""
        self._log.sync()
        if self._owes_pardon:
            self._catch_up()

    def get(self, name: bytes) -> bytes | None:
        """A block.  A damaged copy counts as none: to send it would be taken for a lie."""
        entry = self._find(name)
        block = None if entry is None else self._log.serve(entry.record)
        if entry is not None and block is None:
            log.error("a block in %s is damaged: check the disk, then: qunfs contents scrub", self._directory)
        return block

    def has(self, name: bytes) -> bool:
        """Whether a block was stored, without reading it."""
        return self._find(name) is not None

    def usage(self) -> Usage:
        """How much is stored, by whom, and how much more fits."""
        charged = {owner: self._charged(owner, self.quotas.get(owner, 0)) for owner in +self._bytes}
        return Usage(self._clock(), self._blocks, self._bytes.total(), *self._room(), charged)

    def left(self, owner: int, disk_bytes: int) -> Left:
        """For a client, if so much of the disk can be had."""
        quota = self.quotas.get(owner)
        quota_left = disk_bytes if quota is None else max(0, quota - self._charged(owner, quota))
        return Left(Status.OVER_QUOTA, quota_left) if quota_left < disk_bytes else Left(Status.FULL, disk_bytes)

    def free(self) -> int:
        """The bytes on the disk beyond the reserve."""
        return self._room()[0]

    def page(self, after: bytes) -> list[Listed]:
        """The blocks that follow a name."""
        self._catch_up()
        return self._index.page(after)

    def condemn(self, names: Sequence[bytes], began_ns: int) -> set[bytes]:
        """Mark blocks as garbage; which are newly marked."""
        now, entries = self._clock(), self._entries(names)
        if now < began_ns:  # the clock was set back: new puts look old, and so would the mark
            return set()
        self._forget_the_future(entries, now)
        return self._mark([entry for entry in entries if may_condemn(entry, began_ns, self._opened_ns)], now)

    def pardon(self, names: Sequence[bytes]) -> set[bytes]:
        """Take the mark away; which had it."""
        return self._mark([entry for entry in self._entries(names) if entry.condemned_ns], 0)

    def delete(self, names: Sequence[bytes], before_ns: int) -> set[bytes]:
        """Delete what was condemned before a time; which that is."""
        records = [entry.record for entry in self._entries(names) if may_delete(entry, before_ns)]
        self._with_room(lambda: self._log.erase(records))  # first: after a crash they are listed and deleted again
        self._with_room(lambda: self._index.delete(records))
        self._blocks -= len(records)
        for record in records:
            self._bytes[record.owner] -= footprint(record.size)
            self._condemned[record.owner] -= footprint(record.size)
        for segment in {record.place // SEGMENT_BYTES for record in records}:
            if self._index.is_empty(segment):
                self._log.remove(segment)
        self._take_ballast()
        return {record.name for record in records}

    def close(self) -> None:
        """Let go of the files, as a killed process would."""
        self._index.close()
        self._log.close()

    def _charged(self, owner: int, quota_bytes: int) -> int:
        """Condemned blocks do not count, up to as much again: so space comes back long before they may be deleted."""
        return self._bytes[owner] - min(self._condemned[owner], quota_bytes)

    def _take_from_disk(self, size: int, draw: int) -> bool:
        """Whether a new block may have its space.  Half the ballast's worth is always left to the index."""
        if self.free() >= size:
            self._overdrawn = 0
            return True
        if self._overdrawn + size > OVERDRAFT_BYTES[draw]:
            return False
        if draw == Draw.SHORTENING and self._room(BALLAST_BYTES // 2)[0] < size:
            (self._directory / "ballast").unlink(missing_ok=True)
        if self._room(BALLAST_BYTES // 2)[0] < size:
            return False
        self._overdrawn += size
        return True

    def _recover(self) -> None:
        for record in self._log.recover(self._index.end):
            if not self.has(record.name):
                self._add(record)
            if len(self._recent) > RECENT_MAX:
                log.info("making the index of %s anew", self._directory)
                self._catch_up()

    def _find(self, name: bytes) -> Entry | None:
        return self._recent.get(name) or self._index.find(name)

    def _add(self, record: Record) -> None:
        self._recent[record.name] = Entry(record, self._clock())
        self._blocks += 1
        self._bytes[record.owner] += footprint(record.size)

    def _put_again(self, entry: Entry, block: bytes | memoryview, owner: int) -> None:
        record = entry.record
        if self._log.read(record) is None:
            self._log.write(record, block)
        self._log.adopt(record.place // SEGMENT_BYTES)
        self._count_marks([entry], 0)
        if is_charged(entry, owner):
            self._bytes[record.owner] -= footprint(record.size)
            self._bytes[owner] += footprint(record.size)
            record = record._replace(owner=owner)
        self._recent[record.name] = Entry(record, self._clock())
        self._owes_pardon |= bool(entry.condemned_ns)

    def _forget_the_future(self, entries: list[Entry], now: int) -> None:
        """Times from a clock that was years ahead would keep garbage for years."""
        self._opened_ns = min(self._opened_ns, now)
        early = [entry for entry in entries if max(entry.put_ns, entry.condemned_ns) > now]
        self._save([Entry(entry.record, now) for entry in early])
        self._count_marks(early, 0)

    def _entries(self, names: Sequence[bytes]) -> list[Entry]:
        self._catch_up()
        return [entry for name in set(names) if (entry := self._index.find(name)) is not None]

    def _mark(self, entries: list[Entry], condemned_ns: int) -> set[bytes]:
        self._save([entry._replace(condemned_ns=condemned_ns) for entry in entries])
        self._count_marks(entries, condemned_ns)
        return {entry.record.name for entry in entries}

    def _count_marks(self, entries: list[Entry], condemned_ns: int) -> None:
        """These have got another mark, or with 0 none."""
        for record, _, before_ns in entries:
            self._condemned[record.owner] += (bool(condemned_ns) - bool(before_ns)) * footprint(record.size)

    def _catch_up(self) -> None:
        self._log.sync()
        self._save(self._recent.values())
        self._recent.clear()
        self._owes_pardon = False

    def _save(self, entries: Collection[Entry]) -> None:
        if entries:
            self._with_room(lambda: self._index.save(entries, self._log.end))
            self._take_ballast()

    def _room(self, kept: int = 0) -> tuple[int, int]:
        """Free and total bytes beyond the reserve, or beyond what is to be kept instead."""
        disk = os.statvfs(self._directory)
        free, total = disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize
        kept = kept or max(self.reserve_bytes, BALLAST_BYTES)
        return max(0, free - kept), max(0, total - kept)

    def _with_room(self, change: Callable[[], None]) -> None:
        try:
            change()
        except (OSError, sqlite3.OperationalError):
            (self._directory / "ballast").unlink(missing_ok=True)
            change()

    def _take_ballast(self) -> None:
        if self._room()[0] >= BALLAST_BYTES:
            with contextlib.suppress(OSError), (self._directory / "ballast").open("ab") as file:
                if file.tell() < BALLAST_BYTES:
                    os.posix_fallocate(file.fileno(), 0, BALLAST_BYTES)


def _secret(directory: Path, identity: bytes) -> bytes:
    """What the log's headers are checked with, from the file that says whose store this is."""
    path, head = directory / "format", f"{FORMAT}\n{identity.hex()}\n"
    if not path.exists():
        if any(directory.glob("*.log")):
            raise StorageError(f"{path} is missing: restore it, or empty the folder and run: qunfs contents scrub")
        keys.replace(path, f"{head}{os.urandom(32).hex()}\n")
        sync_directory(directory)
        sync_directory(directory.parent)
    found = re.fullmatch(head + "([0-9a-f]{64})\n", path.read_text("ascii", "replace"))
    if found is None:
        raise StorageError(f"{path} is of another cluster or release, or damaged: give this server an empty folder")
    return bytes.fromhex(found[1])
