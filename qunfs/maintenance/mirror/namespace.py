"""The mirror: an SQLite copy of all file system metadata, which can be made consistent as of one instant.

After its first pass, the mirror makes each write-back holder flush once.  It repeats passes while they get shorter.  If
every pass finds changes, it asks the replicas to pause updates (``replica/update_pauses.py``).  A pause must cover
about five round trips, and all tries can fail:

* An admin client can use up the replicas' budget for pauses.
* Any client can keep completing its own half-done updates.
* Liars can delay queries, or reveal one half-done update in each pass.

The result is then not marked as point-in-time, and a directory may name an object that is newer than the last pass.
The mirror fetches such objects for a few rounds, and reads the directory again if one is already gone.  Otherwise a
file that is saved by renaming could be missing, although its name has always existed.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, Protocol

import msgpack
import trio

from qunfs.base.concurrency import gather
from qunfs.maintenance.mirror.change_feed import ChangeFeedReader
from qunfs.maintenance.mirror.copy_progress import UNCOPIED, CopyProgress
from qunfs.maintenance.mirror.incremental_copy import FIRST, Copier, ObjectPage, Position, ReplicaSource
from qunfs.maintenance.scan.throttle import PauseRatio
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import RESERVED_MAX, ROOT, is_directory, is_valid
from qunfs.objects.own_type_ids import FIRST_OWN
from qunfs.objects.resize_methods import READ_NAMESPACE
from qunfs.objects.state import ATTRIBUTES_ROW, ENTRY_ROWS, VERIFIER_ROW, Attributes, unpack_attributes, unpack_entry
from qunfs.objects.writer_notes import loss_note_only
from qunfs.protocol.model.change_feed_pages import DEAD, ID_BYTES, OBJECT_BYTES, PAUSE_S, START, is_same_log
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.lease import leases_in, object_of
from qunfs.protocol.model.messages import UpdatePauseRequest
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

FORMAT: Final = "qunfs mirror 2"
_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS row (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS span (first BLOB PRIMARY KEY, memo BLOB) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS state (packed BLOB);
CREATE TEMP TABLE reaped (id BLOB PRIMARY KEY, servers) WITHOUT ROWID;
"""
_REAPED: Final = "INSERT INTO reaped VALUES (?1, 1 << ?2) ON CONFLICT (id) DO UPDATE SET servers = servers | (1 << ?2)"
_FORGET_REAPED: Final = """
DELETE FROM copied WHERE id IN (SELECT id FROM reaped WHERE exceeds_malevolent(servers)) AND version = ?
"""
_FORGET_LISTED_TOMBSTONES: Final = """
DELETE FROM listed WHERE version = ?1
AND substr(coalesce((SELECT min(key) FROM row WHERE key >= listed.id), x''), 1, length(id)) IS NOT id
"""
_TOUCH: Final = "UPDATE span SET memo = NULL WHERE first = (SELECT max(first) FROM span WHERE first <= ?)"
_END: Final = b"\xff"
"""A key that sorts after all others, with or without the object id as prefix."""
_FEW: Final = 16
"""Number of changed objects at or below which another copy pass would not shorten the final pause of updates."""
_PASSES_MAX: Final = 8
_FOLLOW_ROUNDS_MAX: Final = 8
"""Maximum number of times that missing objects are fetched.  Users could create more of them for ever."""
_RETRY_S: Final = 1.0
_UNCONFIRMED_MAX: Final = 2048
"""Maximum number of a server's uncopied change feed entries that are saved, so that a liar cannot fill the file.

A server that reaches the limit has its feed read from the start in the next run.
"""


class MirrorClient(ReplicaSource, Protocol):
    """The interface that a mirror needs from a client, which must be allowed to act for root."""

    async def flush_lease(self, credentials: Credentials, lease: bytes) -> bool:
        """Wait until the updates queued under a write-back lease reach the replicas.  Return whether it has ended."""


class DanglingEntry(NamedTuple):
    """A directory entry whose object is not in the mirror."""

    directory: int
    name: bytes
    obj: int


def is_local(attributes: Attributes) -> bool:
    """Return whether a file has bytes in some client's contents folder, which no snapshot holds."""
    return attributes.size > 0 and attributes.store not in (b"", REPLICATED)


def _sum_of_entries(rows: dict[bytes, bytes]) -> int:
    return sum(unpack_entry(value).obj for key, value in rows.items() if key.startswith(ENTRY_ROWS, ID_BYTES))


class _Progress(CopyProgress):
    """The mirror's record of versions, which also notes who has listed each tombstone during this run."""

    def take_listed(self, server: int, rows: bytes) -> None:
        starts = [at for at in range(0, len(rows), OBJECT_BYTES) if rows.startswith(DEAD, at + ID_BYTES)]
        self.db.executemany(_REAPED, [(rows[at : at + ID_BYTES], server) for at in starts])
        super().take_listed(server, rows)


class Mirror(Copier):
    """A copy of the rows of all files and directories, keyed by object id and row key.

    The database file can be reopened only after :meth:`save`.  The caller can divide the keys into ranges (*spans*) and
    attach a cached value (*memo*) to each, which any change in the range discards.
    """

    method = READ_NAMESPACE
    who = "replicas"
    needs_all_pages = True

    def __init__(self, quorums: QuorumSystem, show: Callable[[str], None], path: str = "") -> None:
        super().__init__(quorums, _Progress(path, is_durable=False), show)
        self._db = self._notes.db
        self._db.executescript(_SCHEMA)
        self._db.create_function("exceeds_malevolent", 1, lambda mask: quorums.exceeds_malevolent(mask % (1 << 64)))
        self.totals: Counter[str] = Counter()
        """Running totals: the counts of ``directories``, ``files`` and ``local_files``, and the files' ``size``.

        ``links`` is a checksum: the sum of the object ids of all links that have no matching directory entry.
        """
        self.unfollowed: list[DanglingEntry] = []
        """The entries that the last update left dangling because they and their directories are too new."""
        self._leases: dict[int, bytes] = {}
        """Map from lease object to its latest write-back lease, for the leases that may still be active."""
        for (packed,) in self._db.execute("SELECT packed FROM state").fetchall():
            lists, self._bases, self._leases, totals = msgpack.unpackb(packed, strict_map_key=False)
            self.totals.update({what: int(count) for what, count in totals.items()})
            for server, (cursor, unconfirmed) in enumerate(lists):
                self.listener.cursors[server] = cursor
                self._notes.take_listed(server, unconfirmed)

    def save(self) -> None:
        """Write the change feed cursors, totals and other state that the next run needs to continue."""
        self._forget_tombstones()
        lists = []
        for server, cursor in enumerate(self.listener.cursors):
            unconfirmed = self._notes.listed_by(server, _UNCONFIRMED_MAX)
            if len(unconfirmed) < _UNCONFIRMED_MAX * OBJECT_BYTES:
                lists.append((cursor, unconfirmed))
            else:  # Too many to keep, so the next run reads this server's feed from its start.
                lists.append((START, b""))
        totals = {what: str(count) for what, count in self.totals.items()}  # The size can exceed 64 bits.
        packed = msgpack.packb((lists, self._bases, self._leases, totals))
        with self._db:
            self._db.execute("REPLACE INTO state (rowid, packed) VALUES (1, ?)", (packed,))
        free, pages = self._db.execute("SELECT * FROM pragma_freelist_count, pragma_page_count").fetchall()[0]
        # Shrink a file of which a quarter is free, because each run has to hash all of it.
        if 4 * free > pages:
            self._db.execute("VACUUM")

    def _forget_tombstones(self) -> None:
        """Forget the tombstones of objects that have no rows here.  Later passes need not know them."""
        self._db.execute(_FORGET_REAPED, (DEAD,))
        self._db.execute(_FORGET_LISTED_TOMBSTONES, (DEAD,))

    def close(self) -> None:
        self._notes.close()

    async def update(self, client: MirrorClient, timeout_s: float) -> bool:
        """Copy all updates that were acknowledged before the call.  Return whether the copy is point-in-time.

        After the first pass, keep trying for ``timeout_s`` seconds to reach such a consistent state.
        """
        await self.one_pass(client)
        await self._flush_holders(client)
        deadline = trio.current_time() + timeout_s
        while not (is_consistent := await self._catch_up(client) or await self._finish_in_pause(client)):
            if trio.current_time() + _RETRY_S > deadline:
                break
            await trio.sleep(_RETRY_S)
        self.unfollowed = [] if is_consistent else await self._follow_names(client)
        if not self._has(ROOT):
            raise LocalError("there is no root directory that can be read: see what qunfs fsck says")
        return is_consistent

    def has_matching_links(self) -> bool:
        """Return whether directory entries match link counts.  In a point-in-time copy, only damage breaks this."""
        return self.totals["links"] == ROOT  # The root has no entry.

    def rows(self, start: bytes = b"", stop: bytes = _END) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows of a range of keys in order."""
        return self._db.execute("SELECT * FROM row WHERE key >= ? AND key < ? ORDER BY key", (start, stop))

    def spans(self) -> list[tuple[bytes, bytes, bytes | None]]:
        """Return the start key, stop key and cached value of each key range.  Together they cover all rows."""
        spans = self._db.execute("SELECT * FROM span ORDER BY first").fetchall() or [(b"", None)]
        stops = [*(first for first, _ in spans[1:]), _END]
        return [(first, stop, memo) for (first, memo), stop in zip(spans, stops, strict=True)]

    def set_spans(self, spans: Sequence[tuple[bytes, bytes]]) -> None:
        """Replace the division into key ranges, given the first key of each and the value to cache for it."""
        self._db.execute("DELETE FROM span")
        self._db.executemany("INSERT INTO span VALUES (?, ?)", spans)

    def touch(self, keys: Sequence[bytes]) -> None:
        """Discard the cached values of the key ranges that contain these keys."""
        if self._db.execute("SELECT 1 FROM span LIMIT 1").fetchall():
            self._db.executemany(_TOUCH, [(key,) for key in keys])

    async def _flush_holders(self, client: MirrorClient) -> None:
        """Make the holders of write-back leases flush their queued updates, and forget the leases that have ended."""

        async def flush(lease: bytes) -> None:
            if await client.flush_lease(SUPERUSER, lease):
                del self._leases[object_of(lease)]

        await gather(flush, self._leases.values())

    async def _catch_up(self, client: MirrorClient) -> bool:
        """Repeat copy passes while they find fewer and fewer changes.  Return whether the last pass found none."""
        before = math.inf
        for _ in range(_PASSES_MAX):
            changed = await self.one_pass(client)
            if not _FEW < changed < before:
                break
            before = changed
        return not changed

    async def _finish_in_pause(self, client: MirrorClient) -> bool:
        """Run passes while the replicas briefly pause updates.  Return whether the last pass found no change.

        The result is correct even if the replicas refuse to pause.
        """
        deadline = trio.current_time() + PAUSE_S
        await self._ask_quorum(client, UpdatePauseRequest(True), PAUSE_S)
        changed = await self.one_pass(client)
        while changed and trio.current_time() < deadline:
            changed = await self.one_pass(client)
        await self._ask_quorum(client, UpdatePauseRequest(False), PAUSE_S)
        return not changed

    async def _follow_names(self, client: MirrorClient) -> list[DanglingEntry]:
        """Copy the objects that the copied directories name, but that the last pass was too early to list.

        Otherwise a file that is replaced by a rename in each pass would be missing, although its name always exists.
        Return the entries of the newest directories whose objects have not been asked for.
        """
        dangling = await self._dangling(self.rows())
        for remaining in reversed(range(_FOLLOW_ROUNDS_MAX)):
            await self._copy_all(client, sorted({entry.obj for entry in dangling}))
            directories = {entry.obj for entry in dangling if is_directory(entry.obj)}
            if remaining:
                # An object that is gone again may have a successor under the same name.
                outdated = {entry.directory for entry in dangling if not self._has(entry.obj)}
                await self._copy_all(client, sorted(outdated))
                directories |= outdated
            dangling = await self._dangling(row for obj in sorted(directories) for row in self._rows_of(obj))
        return dangling

    async def _dangling(self, rows: Iterable[tuple[bytes, bytes]]) -> list[DanglingEntry]:
        """Return the directory entries among ``rows`` that name a valid id without an object in the mirror."""
        found = []
        for count, (key, value) in enumerate(rows):
            if count % 1024 == 0:
                await trio.lowlevel.checkpoint()
            directory = int.from_bytes(key[:ID_BYTES])
            if is_directory(directory) and key.startswith(ENTRY_ROWS, ID_BYTES):
                obj = unpack_entry(value).obj
                if is_valid(obj) and not self._has(obj):
                    found.append(DanglingEntry(directory, key[ID_BYTES + len(ENTRY_ROWS) :], obj))
        return found

    def _has(self, obj: int) -> bool:
        key = obj.to_bytes(ID_BYTES) + ATTRIBUTES_ROW
        return bool(self._db.execute("SELECT 1 FROM row WHERE key = ?", (key,)).fetchall())

    def _rows_of(self, obj: int) -> Iterator[tuple[bytes, bytes]]:
        prefix = obj.to_bytes(ID_BYTES)
        return self.rows(prefix, prefix + _END)

    async def _listen(self, source: ReplicaSource, timeout_s: float, rests: PauseRatio) -> None:
        """Read the change feeds, and empty the mirror unless enough replicas have run continuously since the last pass.

        Otherwise all replicas could have been restored to older data, which no feed would show.
        """
        before = list(self.listener.cursors)
        await super()._listen(source, timeout_s, rests)
        heard = set(range(self._quorums.n)).difference(self.listener.unheard)
        running = mask_of([server for server in heard if is_same_log(before[server], self.listener.cursors[server])])
        if self.totals and not self._quorums.contains_repairable(running):
            self._clear()
            await super()._listen(source, timeout_s, rests)
        self._notes.forget_listed(ROOT + 1, RESERVED_MAX)
        unwanted_end = FIRST_OWN if self._is_wanted(FIRST_OWN) else 1 << 64
        self._notes.forget_listed(1 << 63, unwanted_end - 1)  # Lease objects come first, and then user-defined ones.
        if not self.totals and self._notes.version_of(ROOT) == UNCOPIED:  # No replica lists the root's initial version.
            await self._write([page for page in await self._read(source, [ROOT]) if page.version == UNCOPIED])

    def _clear(self) -> None:
        """Discard the copy, and start the change feeds anew."""
        self._notes.forget()
        self._db.executescript("DELETE FROM row; DELETE FROM span")
        self._bases = {}
        self._leases = {}
        self.totals = Counter()
        self.listener = ChangeFeedReader(self._quorums, self._notes.take_listed, self.who)

    def _is_wanted(self, obj: int) -> bool:
        return is_valid(obj)

    async def _read(self, source: ReplicaSource, objects: Sequence[int], start: Position = FIRST) -> list[ObjectPage]:
        """Read a page of each object, and record its write-back leases.  Skip known tombstones, as they are slow."""
        reaped = {obj for obj in objects if self._quorums.exceeds_malevolent(self._notes.listers_of(obj, DEAD))}
        pages = await super()._read(source, [obj for obj in objects if obj not in reaped], start)
        for lease in {lease for page in pages for lease in leases_in(page.leases)}:
            self._leases[object_of(lease)] = max(lease, self._leases.get(object_of(lease), b""))
        return pages + [ObjectPage(obj, DEAD, start, None, (), 0) for obj in sorted(reaped)]

    async def _write(self, pages: Sequence[ObjectPage]) -> None:
        written = list[tuple[bytes, bytes]]()
        deleted = list[bytes]()
        for page in pages:
            prefix = page.obj.to_bytes(ID_BYTES)
            old = dict(self.rows(prefix + page.start[0], prefix + (page.stop[0] if page.stop else _END)))
            new = {prefix + key: value for key, _, value in page.chunks if key not in (FINAL_KEY, VERIFIER_ROW)}
            key = prefix + ATTRIBUTES_ROW
            if key in old:
                self._count(page.obj, unpack_attributes(old[key]), -1)
            if key in new:
                attributes = unpack_attributes(new[key])
                self._count(page.obj, attributes, 1)
                if any(attributes.rdev):
                    new[key] = loss_note_only(attributes).pack()
            if is_directory(page.obj):
                self.totals["links"] += _sum_of_entries(old) - _sum_of_entries(new)
            written += [(key, value) for key, value in new.items() if old.pop(key, None) != value]
            deleted += old
        self._db.executemany("REPLACE INTO row VALUES (?, ?)", sorted(written))
        self._db.executemany("DELETE FROM row WHERE key = ?", [(key,) for key in deleted])
        self.touch(deleted + [key for key, _ in written])

    def _count(self, obj: int, attributes: Attributes, sign: int) -> None:
        # An object adds its id once for each name that it should have, and each directory entry subtracts the id that
        # it names.  So the two cancel out if link counts and entries agree.
        self.totals["links"] += sign * obj * (1 if attributes.is_directory else attributes.nlink)
        if attributes.is_directory:
            self.totals["directories"] += sign
        else:
            self.totals["files"] += sign
            self.totals["size"] += sign * attributes.size
            self.totals["local_files"] += sign * is_local(attributes)

    async def _record(self, copied: Sequence[tuple[int, bytes]]) -> None:
        self._notes.take_copied(copied, 0)
