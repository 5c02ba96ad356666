"""Take a snapshot of the file system.

The steps are to update the local copy of all metadata (the *mirror*), store it as a tree of blocks (the *table*), pin
all blocks, and only then add the header block to the block servers' catalogs.  This order ensures that a listed
snapshot is fully pinned, even if the process is killed at any point.  An unchanged leaf of the table is neither rebuilt
nor pinned again if an earlier snapshot of this mirror has pinned it until the new one expires.

    what                 is put and pinned at
    the table's nodes    t+b+1 servers
    the files' blocks    at least t+1 servers; if that fails, the file is only reported
    the header block     all servers, of which at least n-t must add it to their catalogs

A leaf is reused only if the earlier snapshot is still listed, no server has a loss or a new drop, and the last scrub
found no damage.  Nor may this machine have restarted or had its date set since.  Pins outlast their snapshot by a
margin (:func:`.pinning.pin_margin_s`).  So snapshots that are kept for 7 days pin everything once in 21 hours, however
often they are taken.
"""

import sqlite3
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Final, NamedTuple

import msgpack
from msgspec import structs

from qunfs.base.boot import boot_id
from qunfs.client.driver.registers import Registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.taking import fill_copy
from qunfs.maintenance.dump.writing import DumpStats, LineGenerator
from qunfs.maintenance.mirror.cache import cached_mirror
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.scan.namespace_loss import require_no_loss
from qunfs.maintenance.snapshots.catalog import FORMAT, Catalog, Snapshot, SnapshotHeader
from qunfs.maintenance.snapshots.pinning import SnapshotPinner, pin_margin_s
from qunfs.maintenance.snapshots.rows import RowSorter
from qunfs.maintenance.snapshots.table import ID_BYTES, Row, TableBuilder
from qunfs.maintenance.upkeep import missing_blocks, notices, scrubbing
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.scrubbing import Scrub
from qunfs.maintenance.upkeep.server_group import left_out_lines
from qunfs.maintenance.upkeep.shortage import shortage_of
from qunfs.net.blocks import placing
from qunfs.net.blocks.messages import NAMES_MAX
from qunfs.net.blocks.names import name_of
from qunfs.objects.state import ROOT_ROW
from qunfs.protocol.model.errors import LocalError, QunfsError

HOW_TO_FREE: Final = (
    "add space, or remove files and run gc; blocks of snapshots stay until those expire, "
    "unless the servers' operators run: qunfs snapshot drop DIR --before TIME, or --since TIME"
)
WHY_INCONSISTENT: Final = (
    "it is not crash-consistent, so databases and repositories in it may be broken: "
    "the replicas did not pause updates for long enough; try again, and run upkeep near the servers"
)
"""The warning for a new snapshot that is not crash-consistent."""
_UNSTORED_BYTES_MAX: Final = 4 << 20
_SIZE_MAX: Final = (1 << 63) - 1
_SHOWN_MAX: Final = 20
_REGISTERS_S: Final = 15.0
"""Timeout for reading whether a scrub has found losses."""
_MOMENT_S: Final = 60.0
"""Timeout for getting a point-in-time view.  The replicas' budget for delaying updates recovers within this time."""


class _ReusableLeaf(NamedTuple):
    """A leaf block of an earlier snapshot's metadata table.

    That snapshot, whose header block is ``head``, pins the leaf and its files' blocks until ``until_ns``.
    """

    name: bytes
    head: bytes
    until_ns: int
    premises: bytes
    """Digest of what must be unchanged since the leaf was pinned; see :meth:`SnapshotCreator._premises`."""

    def is_pinned(self, until_ns: int, premises: bytes, listed: set[bytes]) -> bool:
        """Return whether a new snapshot that expires at ``until_ns`` can rely on this leaf's existing pins."""
        return self.until_ns >= until_ns and self.premises == premises and self.head in listed


@dataclass(frozen=True, slots=True)
class SnapshotResult:
    """The result of taking a snapshot."""

    snapshot: Snapshot
    new_bytes: int
    """Size of the newly stored blocks of the snapshot's metadata table, counting one copy of each."""
    unprotected: list[str]
    """Paths of up to ``_SHOWN_MAX`` files with blocks that could not be pinned at enough servers."""
    left_out: dict[int, str]
    """Map from each block server that missed a step to the reason."""


class SnapshotCreator:
    """A single-use object that takes one snapshot.  It reads the losses that scrubs found from ``registers``."""

    def __init__(self, survey: ReferenceScan, registers: Registers | None = None) -> None:
        self._survey = survey
        self._holders = survey.holders
        self._registers = registers
        self._pinner = SnapshotPinner(survey.holders)
        self._scrub = Scrub(survey, quick=True)
        self._unstored: dict[bytes, bytes] = {}
        self._unstored_bytes = self._new_bytes = self._stored_rows = self._margin_ns = 0
        self._keep_s = 0.0
        self._label = ""
        self._began_ns = 0
        self._for_dump = False
        self._taken: SnapshotResult | None = None

    async def take(self, keep_s: float, label: str = "") -> SnapshotResult:
        """Take the snapshot, to be kept for ``keep_s`` seconds.  Raises LocalError."""
        self._label = label
        await require_no_loss(self._survey.core)
        await self._begin(keep_s)
        cluster = self._holders.blocks.cluster
        try:
            with cached_mirror(cluster, self._survey.report) as mirror:
                return await self._from_mirror(mirror)
        # The disk with the cached copy of the metadata may be full, so fall back to a temporary copy.
        except* sqlite3.Error:
            pass
        if self._taken is not None:
            return self._taken
        with closing(Mirror(cluster.quorums, self._survey.report)) as mirror:
            return await self._from_mirror(mirror)

    async def take_for_dump(self, keep_s: float, mirror: Mirror, is_consistent: bool) -> SnapshotResult:
        """Take the snapshot from the mirror of a dump, so that it has exactly the dump's blocks.  Raises LocalError."""
        self._for_dump = True
        await self._begin(keep_s)
        return await self._store(mirror, is_consistent)

    async def _begin(self, keep_s: float) -> None:
        """Check the servers' status, and raise LocalError if their disks are full.

        This precedes all pinning.  Otherwise each failed attempt would pin blocks, and keep the disks full for longer.
        """
        cluster = self._holders.blocks.cluster
        self._keep_s = keep_s
        self._began_ns = time.time_ns()
        self._margin_ns = int(min(pin_margin_s(keep_s), cluster.times.keep_max_s - keep_s) * 1e9)

        usages = await self._holders.each(self._holders.blocks.usage)
        await self._pinner.begin_checked(keep_s)
        if shortage_of(cluster, list(usages.values())).disks:
            raise LocalError(f"the disks of the block servers are full: {HOW_TO_FREE}")

    async def _from_mirror(self, mirror: Mirror) -> SnapshotResult:
        return await self._store(mirror, await mirror.update(self._survey.core, _MOMENT_S))

    async def _store(self, mirror: Mirror, is_consistent: bool) -> SnapshotResult:
        if is_consistent and mirror.has_matching_links():
            return await self._store_mirror(mirror)
        with NamespaceCopy(self._holders.quorums.n) as copy:
            return await self._store_copy(copy, is_consistent, await fill_copy(copy, mirror, keeps_unlinked=True))

    async def _store_mirror(self, mirror: Mirror) -> SnapshotResult:
        """Store a point-in-time copy of the metadata as it is, and record its leaf blocks for the next snapshot.

        Each leaf's range of keys becomes a *span* of the mirror, whose *memo* is a packed ``_ReusableLeaf``.  The
        mirror discards a memo when a row in its span changes, so a leaf that still has one is unchanged.
        """
        builder = TableBuilder(self._seal)
        until_ns = self._until_ns()
        conditions = self._pinner.conditions
        premises = self._premises()
        listed = {one.name for one in await Catalog(self._holders, self._survey.seal).listings()}
        # After a loss, earlier pins prove nothing.  With no snapshot in ``listed``, no leaf is reused.
        if any(one.losses for one in conditions.values()) or await self._is_loss_recorded():
            listed.clear()
        reused: dict[bytes, _ReusableLeaf] = {}
        for start, stop, memo in mirror.spans():
            leaf = None
            if memo and builder.is_between_leaves():
                leaf = _ReusableLeaf(*msgpack.unpackb(memo))
            if leaf and leaf.is_pinned(until_ns, premises, listed):
                builder.add(start, leaf.name, 1)
                reused[start] = leaf
                if self._is_store_due():
                    await self._store_nodes(until_ns)
            else:
                await self._add_rows(builder, mirror.rows(start, stop), until_ns)
        read = DumpStats(True, mirror.totals["directories"], mirror.totals["files"])
        taken = await self._finish(builder, until_ns, read, mirror.totals["size"], mirror.totals["local_files"])
        head = taken.snapshot.listing.name
        pin_ns = until_ns + self._margin_ns
        leaves = [(key, reused.get(key) or _ReusableLeaf(name, head, pin_ns, premises)) for key, name in builder.leaves]
        mirror.set_spans([(key, msgpack.packb(leaf)) for key, leaf in leaves])
        # Keep the next snapshot from reusing the leaves of files with lost blocks, so that it checks them again.
        mirror.touch([obj.to_bytes(ID_BYTES) + ROOT_ROW for obj in self._survey.inventory.hurt(-1)])
        return taken

    def _premises(self) -> bytes:
        """Return a digest of each server's last order to drop snapshots, and of the setting of this machine's clock.

        Pins that were made while the date was ahead end before the date that was recorded for them.
        """
        drops = sorted((server, one.dropped) for server, one in self._pinner.conditions.items())
        booted_minute = self._pinner.clock.booted_ns // (60 * 10**9)
        return sha256(repr((drops, boot_id(), booted_minute)).encode()).digest()

    async def _is_loss_recorded(self) -> bool:
        """Return whether a scrub may have found blocks to be lost.  The servers then no longer report them."""
        if self._registers is None:
            return False
        with move_on_if_stalled(_REGISTERS_S), suppress(QunfsError):
            last = await notices.read(self._registers, scrubbing.REGISTER, scrubbing.ScrubNotice)
            if last is None or (last and not last.lost_files and not last.damaged_snapshots):
                return bool((await missing_blocks.read(self._registers)).cause)
        return True

    async def _store_copy(self, copy: NamespaceCopy, is_consistent: bool, set_aside: int) -> SnapshotResult:
        """Store a copy of the namespace as a valid tree, correcting names and link counts that disagree."""
        with closing(RowSorter()) as rows:
            read = await LineGenerator(copy, rows.put, self._survey.report, is_consistent).give()
            read.set_aside = set_aside
            builder = TableBuilder(self._seal)
            until_ns = self._until_ns()
            await self._add_rows(builder, rows.in_order(), until_ns)
        return await self._finish(builder, until_ns, read, rows.size, rows.local_files)

    def _until_ns(self) -> int:
        return self._pinner.clock.now() + int(self._keep_s * 1e9)

    async def _add_rows(self, builder: TableBuilder, rows: Iterable[Row], until_ns: int) -> None:
        for key, value in rows:
            builder.add(key, value)
            self._stored_rows += 1
            if key[ID_BYTES:] == ROOT_ROW:
                self._survey.inventory.take_root(int.from_bytes(key[:ID_BYTES]), value)
            if self._is_store_due():
                await self._store_nodes(until_ns)
                self._survey.report(f"{self._stored_rows:,} rows stored")

    async def _finish(
        self, builder: TableBuilder, until_ns: int, read: DumpStats, size: int, local_files: int
    ) -> SnapshotResult:
        depth, top = builder.finish()
        await self._store_nodes(until_ns)
        await self._pin_contents(until_ns + self._margin_ns)
        hurt = self._survey.inventory.hurt(-1)
        times = (self._began_ns, int(self._keep_s), until_ns)
        counts = (read.directories, read.files, min(size, _SIZE_MAX))
        flaws = (read.left_out, read.set_aside, local_files, len(hurt), self._survey.inventory.count("lost"))
        snapshot = await self._enter(
            SnapshotHeader(FORMAT, self._label, *times, read.is_consistent, depth, top.hex(), *counts, *flaws)
        )
        self._taken = SnapshotResult(
            snapshot, self._new_bytes, await self._survey.paths(hurt[:_SHOWN_MAX]), self._holders.left_out
        )
        return self._taken

    def _is_store_due(self) -> bool:
        return len(self._unstored) >= NAMES_MAX // 2 or self._unstored_bytes >= _UNSTORED_BYTES_MAX

    def _seal(self, plain: bytes) -> bytes:
        """Encrypt a node of the snapshot's metadata table, queue it for storing, and return its block name."""
        sealed = self._survey.seal.seal(plain)
        name = name_of(sealed)
        self._unstored[name] = sealed
        self._unstored_bytes += len(sealed)
        return name

    async def _store_nodes(self, until_ns: int) -> None:
        """Pin the queued metadata blocks, upload those with too few copies, and pin the uploaded ones again."""
        until_ns += self._margin_ns
        found = await self._pinner.pin(list(self._unstored), until_ns)
        short = [copies for copies in found if len(copies.servers) < placing.copies(self._holders.quorums)]
        for copies in short:
            copies.sealed = self._unstored[copies.name]
            if not self._pinner.is_safe(copies):
                self._new_bytes += len(copies.sealed)
        self._unstored = {}
        self._unstored_bytes = 0
        if short:
            await self._scrub.mend(short)
            if not all(map(self._pinner.is_safe, await self._pinner.pin([one.name for one in short], until_ns))):
                reasons = "; ".join(left_out_lines(self._scrub.done.troubles()))
                raise LocalError(f"too few block servers have stored the snapshot ({reasons})")

    async def _pin_contents(self, until_ns: int) -> None:
        """Pin the blocks of all files.

        A lost block is only recorded.  If it were an error, any client could prevent all snapshots with one bad file.
        """
        inventory = self._survey.inventory
        done = 0
        await self._survey.read_trees()
        total = inventory.blocks()
        for names in inventory.names(NAMES_MAX):
            short = [copies for copies in await self._pinner.pin(names, until_ns) if not self._pinner.is_safe(copies)]
            if short:
                await self._scrub.check([copies.name for copies in short if copies.servers])
                for copies in await self._pinner.pin([copies.name for copies in short], until_ns):
                    if not self._pinner.is_safe(copies):
                        inventory.take_lost(copies.name)
            done += len(names)
            self._survey.progress("blocks pinned", done, total)

    async def _enter(self, head: SnapshotHeader) -> Snapshot:
        """Store the snapshot's header block, add it to the servers' catalogs, and return the listed snapshot."""
        head = structs.replace(
            head, for_dump=self._for_dump, after_ns=await Catalog(self._holders, self._survey.seal).future_ns()
        )
        sealed = self._survey.seal.seal(head.pack())
        name = name_of(sealed)
        for server in await self._pinner.enter(name, sealed, head.until_ns, range(self._holders.quorums.n), False):
            self._holders.exclude(
                server, "its catalog is full, it has dropped snapshots meanwhile, or the expiry date has passed"
            )
        self._holders.require_enough()
        for listing in await Catalog(self._holders, self._survey.seal).listings():
            if listing.name == name:
                return Snapshot(listing, head)
        raise LocalError("the snapshot expired or was dropped as soon as it was taken")
