"""Scrub the live files and the snapshots, then notify the block servers that their lost data has been restored.

This is how a new or emptied block server gets its blocks, pins and catalog rows.  The snapshots of an old cluster are
scrubbed like the cluster's own, which copies them.

A block is *short* if it is readable but has too few copies, and *lost* if it has no readable copy.  A server's *losses*
are its own report that it has lost data, which it keeps until a scrub clears it.
"""

import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from itertools import batched
from typing import Final

from qunfs.base.causes import FEW_COPIES
from qunfs.base.formatting import quoted
from qunfs.client.blocks import tree
from qunfs.client.driver.registers import Registers
from qunfs.cluster.snapshots import KEPT_MAX
from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
from qunfs.maintenance.snapshots.pinning import SnapshotPinner, pin_margin_s, require_within_keep_max
from qunfs.maintenance.snapshots.table import ID_BYTES, parse_node_untrusted
from qunfs.maintenance.upkeep import missing_blocks
from qunfs.maintenance.upkeep.job_clock import SKEW_NS
from qunfs.maintenance.upkeep.job_progress import ScrubPosition, save_undecryptable, undecryptable
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.scrubbing import Scrub, ScrubResult
from qunfs.maintenance.upkeep.server_group import READ_TOGETHER, BlockCopies, OldClusterGroup
from qunfs.net.blocks import placing
from qunfs.net.blocks.messages import NAMES_MAX
from qunfs.net.blocks.names import HOLE
from qunfs.objects.contents import is_root
from qunfs.objects.state import ROOT_ROW
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.pins import has_space

OWN_ROWS: Final = KEPT_MAX
"""Number of rows in a server's snapshot catalog that a scrub keeps free for its client's own snapshots.

Otherwise, copies of forged snapshots could use up the rows that the client needs for scheduled ones.
"""
_ATTEMPTS: Final = 3
_CROWDED: Final = "its catalog is full, perhaps of forged snapshots, or it has just dropped some"
_TOO_FEW: Final = (
    "too few old block servers answer to find all snapshots; run on their machines: qunfs contents serve %s; "
    "if they are lost for good, scrub without --from"
)
_TABLE_DEPTH_OFFSET: Final = 0x100
"""Offset added to the depth of a node of a snapshot's metadata table, to distinguish it from a file's tree node."""

Block = tuple[int, bytes]
"""A block's depth in its tree, and its name."""


async def scrub_all(
    survey: ReferenceScan, *, quick: bool = False, dry_run: bool = False, registers: Registers | None = None
) -> ScrubResult:
    """Scrub the live files and all snapshots.  Raise LocalError if too few servers reply.

    A full scrub keeps its position in ``registers``, and resumes an interrupted one.  It also notes there which
    blocks it cannot decrypt.  A quick scrub would otherwise report them as sound, because the servers have them.
    """
    if position := ScrubPosition(registers) if registers and not (quick or dry_run) else None:
        await position.load()
    pinner = SnapshotPinner(survey.holders)
    scrub = Scrub(survey, quick=quick, dry_run=dry_run)
    scrub.always_read = await undecryptable(registers) if registers else ()
    missing = await missing_blocks.read(registers) if registers and not dry_run else None
    await pinner.begin()
    with closing(_SnapshotScrubber(survey, scrub, pinner, dry_run)) as snapshots:
        try:
            done = await scrub.run(position)
        except* LocalError:  # Scrub the snapshots even if a client has wrecked the live tree.
            await snapshots.scrub(are_live_files_done=False)
            raise
        await snapshots.scrub(are_live_files_done=True)
    if position:
        await save_undecryptable(position.registers, scrub.undecryptable)
        await position.save(b"")

    async def report_scrubbed(server: int) -> None:
        if server not in done.troubles() and pinner.conditions[server].losses:
            await survey.holders.blocks.scrubbed(server, pinner.conditions[server].now_ns)

    has_losses = any(one.losses for one in pinner.conditions.values())
    is_recorded = not (registers and missing) or await _record_missing(registers, missing, done, has_losses)
    if is_recorded and not (dry_run or done.short or done.unpinned):
        await survey.holders.each(report_scrubbed, allowed_s=1.0)
    return done


async def _record_missing(
    registers: Registers, before: missing_blocks.Record, done: ScrubResult, has_losses: bool
) -> bool:
    """Update the record of missing blocks after a scrub, and return whether the servers may forget their losses."""
    if (now := await missing_blocks.read(registers)) == missing_blocks.UNREAD:
        return not (done.lost or done.damaged_snapshots)
    cause = now.cause
    # Clear the cause only if the record has not changed during the scrub, because a newer one may concern other blocks.
    # Keep it too while any block is short, whose only copy may be in the cluster that is being copied from.
    if cause and now == before and not (done.lost or done.short):
        cause = missing_blocks.LOSS if done.damaged_snapshots else ""
    if has_losses and (done.lost or done.damaged_snapshots):  # The new date keeps an earlier scrub from clearing it.
        return await missing_blocks.write(registers, cause or missing_blocks.LOSS)
    if cause != now.cause:
        await missing_blocks.write(registers, cause)
    return True


async def scrub_snapshots(survey: ReferenceScan) -> ScrubResult:
    """Run a quick scrub of the snapshots only, which needs no replica.  Raise LocalError if too few servers reply."""
    pinner = SnapshotPinner(survey.holders)
    scrub = Scrub(survey, quick=True)
    await pinner.begin()
    with closing(_SnapshotScrubber(survey, scrub, pinner, dry_run=False)) as snapshots:
        await snapshots.scrub(are_live_files_done=False)
    return scrub.done


async def pin_snapshots(survey: ReferenceScan, pinner: SnapshotPinner, snapshots: Sequence[Snapshot]) -> ScrubResult:
    """Pin all blocks of the given snapshots until they expire.

    Raise LocalError if a block that is not lost ends up pinned at fewer than t+1 servers.
    """
    scrub = Scrub(survey, quick=True)
    with closing(_SnapshotScrubber(survey, scrub, pinner, dry_run=False)) as visitor:
        await visitor.visit(snapshots)
    if visitor.unprotected:
        raise LocalError(f"some {FEW_COPIES} ({scrub.done.undone()}); see: qunfs status DIR")
    return scrub.done


class _SnapshotScrubber:
    """A traversal that checks, replicates and pins the blocks of snapshots, visiting shared blocks only once."""

    def __init__(self, survey: ReferenceScan, scrub: Scrub, pinner: SnapshotPinner, dry_run: bool) -> None:
        self._survey = survey
        self._holders = survey.holders
        self._scrub = scrub
        self._pinner = pinner
        self._dry_run = dry_run
        self._are_live_files_done = False
        self._catalog = Catalog(survey.holders, survey.seal)
        self._db = sqlite3.connect("")
        self._db.execute("PRAGMA journal_mode = OFF")
        self._db.execute("CREATE TABLE block (depth, name, UNIQUE (name, depth))")
        self._visited = 0
        """Number of visited blocks.  Between levels, these are the first rows of ``block``, which is the work queue."""
        self.unprotected = 0
        """Number of blocks that are not lost, but are pinned at no more than t servers."""

    def close(self) -> None:
        self._db.close()

    async def scrub(self, are_live_files_done: bool) -> None:
        """Scrub all snapshots, and add them to the catalogs of servers that do not list them."""
        self._are_live_files_done = are_live_files_done
        self._pinner.leave_out_those_yet_to_drop()
        snapshots = await self._catalog.snapshots()
        source = self._holders.source  # That of a resize lists nothing that the resize has not carried over.
        foreign = await self._only_in(source, snapshots) if isinstance(source, OldClusterGroup) else []
        snapshots += foreign
        if snapshots:
            await self._pinner.follow_servers(self._catalog.now_ns)
        self._scrub.done.damaged_snapshots += [listing.id for listing in self._catalog.headless]
        await self.visit(snapshots)
        if not self._dry_run:
            await self._enter(snapshots, foreign)

    async def _only_in(self, source: OldClusterGroup, own: Sequence[Snapshot]) -> list[Snapshot]:
        """Return the snapshots to copy from another cluster, oldest first.  Report any that may be left out.

        Suspect ones come before all others.  This cluster cannot tell them, and must not take one for the latest.
        """
        done = self._scrub.done
        theirs = Catalog(source, self._survey.seal)
        found = []
        with suppress(LocalError):  # No server answers, which is reported below.
            found = sorted(await theirs.snapshots(), key=lambda one: not theirs.doubt(one.listing))
        # Up to t servers have missed a snapshot, and b may deny it.  More than b others must list it.
        if source.quorums.n - len(source.excluded) <= source.quorums.t + 2 * source.quorums.b:
            done.uncopied.append(_TOO_FEW % quoted(source.blocks.cluster.directory))
        names = {one.listing.name for one in own}
        done.damaged_snapshots += [listing.id for listing in theirs.headless if listing.name not in names]
        copies = []
        for listing, head in (one for one in found if one.listing.name not in names):
            left_ns = listing.until_ns - theirs.now_ns
            try:
                require_within_keep_max(self._holders.blocks.cluster, (left_ns - SKEW_NS) // 10**9)
                copies.append(Snapshot(listing._replace(until_ns=self._catalog.now_ns + left_ns, takers=()), head))
            except LocalError as error:
                done.uncopied.append(f"snapshot {listing} was not copied: {error}")
        return copies

    async def visit(self, snapshots: Sequence[Snapshot]) -> None:
        """Scrub the given snapshots, latest expiry first, so that a shared block gets the longest pin.

        Snapshots that lacked blocks from the start are scrubbed in a separate pass.  Otherwise their known losses could
        hide damage to other snapshots that share those blocks.
        """
        snapshots = sorted(snapshots, key=self._pin_date_of, reverse=True)
        done = self._scrub.done
        for were_whole in (True, False):
            self._db.execute("DELETE FROM block")
            self._visited = 0
            for snapshot in [one for one in snapshots if were_whole == (not one.head.lost_blocks)]:
                lost, has_table = await self._visit(snapshot)
                if lost > snapshot.head.lost_blocks or not has_table:
                    done.damaged_snapshots.append(snapshot.id)
                done.lost_snapshot_blocks += lost
                done.snapshots += 1
                self._survey.progress("snapshots", done.snapshots, len(snapshots))

    async def _visit(self, snapshot: Snapshot) -> tuple[int, bool]:
        """Scrub the blocks of a snapshot that have not been visited yet.

        Return how many of them are lost or unreadable, and whether all nodes of the metadata table among them are
        intact.
        """
        self._add(
            [(0, snapshot.listing.name), (_TABLE_DEPTH_OFFSET + snapshot.head.depth, bytes.fromhex(snapshot.head.top))]
        )
        useless: Counter[int] = Counter()
        for page in self._unvisited():
            await self._pinner.require_no_drop()
            lost = await self._keep(sorted({name for _, name in page}), self._pin_date_of(snapshot))
            useless.update(depth for depth, name in page if name in lost)
            nodes = [(depth, name) for depth, name in page if depth and name not in lost]
            for start in range(0, len(nodes), READ_TOGETHER):
                useless.update(await self._open(nodes[start : start + READ_TOGETHER]))
            self._survey.progress(f"{self._visited} blocks of snapshots", 0, 0)
            await self._survey.rest()
        return useless.total(), max(useless, default=0) < _TABLE_DEPTH_OFFSET

    def _unvisited(self) -> Iterator[Sequence[Block]]:
        """Yield pages of the queued blocks, each level in name order, in which servers write pins most cheaply."""
        query = "SELECT depth, name FROM block WHERE rowid > ? ORDER BY +name"  # The + avoids a scan of all names.
        while self._db.execute("SELECT 1 FROM block WHERE rowid > ? LIMIT 1", (self._visited,)).fetchall():
            for page in batched(self._db.execute(query, (self._visited,)), NAMES_MAX, strict=False):
                self._visited += len(page)
                yield page

    async def _keep(self, names: list[bytes], until_ns: int) -> set[bytes]:
        """Replicate and pin the named blocks, and return the lost ones.  A dry run only checks them."""
        is_live = self._survey.inventory.is_named
        done = self._scrub.done
        unchecked = {name for name in names if not (self._are_live_files_done and is_live(name))}
        if self._dry_run:
            return await self._scrub.check(list(unchecked))
        lost: set[bytes] = set()
        for _ in range(_ATTEMPTS):  # Only pinned copies count, since any admin client can delete the others.
            short = {copies.name for copies in await self._short_of_pins(names, until_ns)}
            lost |= await self._scrub.check(list(short | unchecked))
            names = list((short | unchecked) - lost)
            unchecked = set()
            if not names:
                return lost
        left = await self._short_of_pins(names, until_ns)
        done.unpinned += len(left)
        self.unprotected += sum(not self._pinner.is_safe(copies) for copies in left)
        return lost

    async def _short_of_pins(self, names: list[bytes], until_ns: int) -> list[BlockCopies]:
        wanted = placing.copies(self._holders.quorums)
        found = await self._pinner.pin(names, until_ns, self._scrub.done.troubles())
        return [copies for copies in found if len(copies.servers) < wanted]

    async def _open(self, nodes: Sequence[Block]) -> list[int]:
        """Queue the children of the given tree nodes, and return the depths of the nodes that cannot be read."""
        unsound = []
        for (depth, _), copies in zip(nodes, await self._holders.read([name for _, name in nodes]), strict=True):
            try:
                self._add(_children_of(self._survey.seal.open(copies.sealed or b""), depth))
            except OSError:
                unsound.append(depth)
        return unsound

    def _add(self, blocks: Iterable[Block]) -> None:
        self._db.executemany("INSERT OR IGNORE INTO block VALUES (?, ?)", [one for one in blocks if one[1] != HOLE])

    async def _enter(self, snapshots: Sequence[Snapshot], foreign: Sequence[Snapshot]) -> None:
        """Add the snapshots to the catalogs that lack them: this client's own first, then the oldest.

        ``foreign`` are those among them that come from the source cluster.
        """
        client = self._survey.core.index
        listed = {listing.name for listing in await self._catalog.listings()}  # The scrub may have taken hours.
        own = {server: sum(row.client == client for row in rows) for server, rows in self._catalog.rows.items()}
        others = {server: len(rows) - own[server] for server, rows in self._catalog.rows.items()}
        dates: dict[tuple[int, bytes], int] = {}
        # Use the latest expiry, since another client's row may end earlier.
        for server, rows in self._catalog.rows.items():
            dates |= {(server, row.head): row.until_ns for row in sorted(rows, key=lambda row: row.until_ns)}
        for snapshot in sorted(snapshots, key=lambda one: client not in one.listing.takers):
            if snapshot.listing.name not in listed and snapshot not in foreign:
                continue
            name = snapshot.listing.name
            until_ns = self._expiry_of(snapshot)
            lacking = {s for s in own if dates.get((s, name), 0) < until_ns and s not in self._holders.excluded}
            able = {s for s in lacking if has_space(own[s] + OWN_ROWS, others[s] + own[s] + OWN_ROWS)}
            sealed = (await self._holders.read([name]))[0].sealed if able else None
            if sealed is not None:
                able -= await self._pinner.enter(name, bytes(sealed), until_ns, able, True)
                own |= {server: own[server] + 1 for server in able}
            # A snapshot that is about to expire may already have expired at some server.
            if until_ns <= self._pinner.clock.now() + SKEW_NS:
                continue
            for server in lacking - able:
                self._scrub.done.servers[server].trouble = f"it does not list snapshot {snapshot.id}: {_CROWDED}"

    def _pin_date_of(self, snapshot: Snapshot) -> int:
        """Return when a snapshot's pins must end.  Later snapshots rely on the margin, also at a replaced server."""
        return self._expiry_of(snapshot, pin_margin_s(snapshot.head.keep_s))

    def _expiry_of(self, snapshot: Snapshot, margin_s: int = 0) -> int:
        """Return a snapshot's expiry time, capped by ``keep_max``, which may have been lowered since it was taken."""
        latest_ns = self._pinner.clock.now() + int(self._holders.blocks.cluster.times.keep_max_s * 1e9)
        return min(snapshot.until_ns + margin_s * 10**9, latest_ns)


def _children_of(plain: bytes, depth: int) -> list[Block]:
    """Return the blocks that a node of a metadata table or file tree points to.  Raise OSError if it is malformed."""
    if depth < _TABLE_DEPTH_OFFSET:
        return tree.named_by(plain, depth)
    keys, values, _ = parse_node_untrusted(plain, depth - _TABLE_DEPTH_OFFSET)
    if depth > _TABLE_DEPTH_OFFSET:
        return [(depth - 1, name) for name in values]
    roots = [value for key, value in zip(keys, values, strict=True) if key[ID_BYTES:] == ROOT_ROW]
    return [tree.split(root) for root in roots if is_root(root, 1)]
