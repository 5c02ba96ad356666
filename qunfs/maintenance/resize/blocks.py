"""Copy every block from the old block servers to the new ones, with its quota owner, snapshot pin and gc mark.

The code calls these three a block's *promise*.  The copy uses the servers' block lists, not a list of files.  So it
includes blocks that no file refers to yet, and blocks that only a dump refers to.

A block is copied if any old server lists and serves it, since that may be its last copy.  One server's word suffices
for a pin too, because requiring b+1 could lose one.  So a lying server can get blocks pinned for ``keep_max``, until a
``snapshot drop``.

Garbage is copied as well, and its grace period restarts.  A block that b+1 servers list as garbage is marked again, so
that it stays off its owner's quota.  A liar can make it count until the next gc.
"""

import errno
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final

from qunfs.base.concurrency import gather
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher, Damaged
from qunfs.maintenance.mirror.change_feed import ChangeFeedReader
from qunfs.maintenance.scan.throttle import PauseRatio, Throttle, no_pauses
from qunfs.maintenance.snapshots.catalog import ID_DIGITS, Catalog, CatalogEntry, correction_ns
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.server_group import READ_TOGETHER, BlockCopies, BlockServerGroup, copies_of
from qunfs.net.blocks import placing
from qunfs.net.blocks.messages import CHANGE_ROW_BYTES, NAMES_MAX, PROMISE, BlockMetadata, BlockStatus, CatalogRow
from qunfs.net.blocks.names import NAME_BYTES
from qunfs.protocol.model.change_feed_pages import ChangeFeedPage
from qunfs.protocol.model.errors import LocalError

_PAGE: Final = NAMES_MAX // 2
"""Number of blocks per batch.  Each block takes the space of two names in a request."""
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -16384;
CREATE TABLE listed (name BLOB, server INTEGER, promise BLOB, PRIMARY KEY (name, server)) WITHOUT ROWID;
"""
_NEXT: Final = """SELECT name, server, promise FROM listed
    WHERE name IN (SELECT DISTINCT name FROM listed ORDER BY name LIMIT ?) ORDER BY name"""
_DISK_S: Final = 1.0
"""Extra time allowed for a server that has to write to disk while the others have nothing to write."""
_GONE: Final = placing.error_of(BlockStatus.MISSING).args

_BYTES_PER_S: Final = 8 << 20

BlockReports = Mapping[bytes, Mapping[int, BlockMetadata]]
"""The quota owner, pin and gc mark that each old server reports for a block, by block name and then by server."""


class _NewServerGroup(BlockServerGroup):
    """The new block servers.  Errors say "new" to distinguish them from the servers in use."""

    def require_enough(self) -> None:
        if len(self.excluded) > self.quorums.t:
            raise LocalError(f"too few new block servers can store the blocks ({self.reasons()})")


class BlockMover:
    """A copier of blocks to the new block servers.  Methods raise LocalError.

    It keeps no state between runs, because it can query the new servers for the blocks that they have.
    """

    def __init__(self, new: BlockClient, seal: ContentsCipher, show: Callable[[str], None]) -> None:
        self._new = _NewServerGroup(new)
        self._seal = seal
        self._show = show
        old = new.cluster.sets()[0]
        self._b = old.b
        self._db = sqlite3.connect("")
        self._db.executescript(_SCHEMA)
        self.listener: Final = ChangeFeedReader(old.quorums, self._take_listed)
        self._entered: defaultdict[int, set[CatalogEntry]] = defaultdict(set)
        """Map from each new server to the snapshots that have been added to its catalog."""
        self._began_ns: dict[int, int] = {}
        self._unread: dict[int, str] = {}
        """Map from each failed old server to its error.  Such a server may have held the last copy of a block."""
        self._is_last = False
        self._clock = JobClock()
        self._corrections_ns: dict[int, int] = {}
        """Map from each old server to what must be added to the ends of its pins, because its date is wrong."""

    def close(self) -> None:
        self._db.close()

    def troubles(self) -> list[str]:
        """Return a message for each old or new server that failed or was too slow."""
        old = dict.fromkeys(self.listener.unheard, "it is too slow to list its blocks") | self._unread
        lines = [f"old block server {server}: {why}" for server, why in sorted(old.items())]
        return lines + [f"new block server {server}: {why}" for server, why in sorted(self._new.left_out.items())]

    async def one_pass(self, old: BlockClient, timeout_s: float = 0.0, rests: PauseRatio = no_pauses) -> int:
        """Copy the blocks that were stored or pinned since the last pass, and return how many were listed."""
        holders = BlockServerGroup(old)
        try:
            return await self._pass(holders, timeout_s, rests)
        finally:
            self._unread |= holders.left_out

    async def finish(self, sealed: BlockClient, timeout_s: float) -> None:
        """Run the last pass.  Clients are blocked meanwhile, so it waits only for the servers that it needs."""
        holders = BlockServerGroup(sealed)
        self._is_last = True
        for some in (holders, self._new):
            some.hurry(timeout_s)
        await self._pass(holders, timeout_s, no_pauses)

    async def _pass(self, old: BlockServerGroup, timeout_s: float, rests: PauseRatio) -> int:
        async def ask(server: int, cursor: bytes) -> ChangeFeedPage | None:
            self._show("listing blocks")
            with suppress(OSError):
                return await old.blocks.changes(server, cursor)
            return None

        old.blocks.fail_fast()
        is_first = not self._began_ns
        if is_first:
            await self._listings(old)  # This checks the old servers' date before any pin is copied.
            await self._new.each(self._read_clock)
        await self.listener.listen(ask, timeout_s, rests)
        pace = Throttle(rests)
        done = 0
        (total,) = self._db.execute("SELECT count(DISTINCT name) FROM listed").fetchone()
        while rows := self._db.execute(_NEXT, (_PAGE,)).fetchall():
            self._show(f"{done:,} of {total:,} blocks copied")
            by_name = groupby(rows, key=lambda row: row[0])
            reports = {name: {s: self._report(s, packed) for _, s, packed in some} for name, some in by_name}
            await self._copy(old, reports, pace)
            self._db.execute("DELETE FROM listed WHERE name <= ?", (rows[-1][0],))
            done += len(reports)
        await self._copy_catalog(old)
        await self._new.each(partial(self._require_no_loss, is_first), allowed_s=_DISK_S)
        self._new.require_enough()
        return done

    async def _read_clock(self, server: int) -> None:
        now_ns = (await self._new.blocks.condition(server)).now_ns
        self._clock.require_same(now_ns)
        self._began_ns[server] = now_ns

    async def _listings(self, old: BlockServerGroup) -> list[CatalogEntry]:
        """Return the old servers' snapshots.  Raise LocalError if the dates of their pins would be misread."""
        catalog = Catalog(old, self._seal)
        listings = await catalog.listings()
        try:
            self._clock.require_same(catalog.now_ns)
        except OSError as error:
            raise LocalError(f"the old set of block servers cannot be copied: {error}") from error
        self._corrections_ns |= {server: correction_ns(date, catalog.now_ns) for server, date in catalog.dates.items()}
        return listings

    async def _require_no_loss(self, is_first: bool, server: int) -> None:
        """Raise OSError if a new server has lost blocks, or may have misread the dates of pins.

        The first pass of a run checks every block, so it first clears the server's record of losses from before the
        run.
        """
        if is_first and server in self._began_ns:
            await self._new.blocks.scrubbed(server, self._began_ns[server])
        condition = await self._new.blocks.condition(server)
        self._clock.require_same(condition.now_ns)
        if condition.losses:
            raise OSError("it has lost blocks that were copied to it")

    def _report(self, server: int, packed: bytes) -> BlockMetadata:
        report = BlockMetadata(*PROMISE.unpack(packed))
        if not report.until_ns:
            return report
        return report._replace(until_ns=report.until_ns + self._corrections_ns.get(server, 0))

    def _take_listed(self, server: int, rows: bytes) -> None:
        starts = range(0, len(rows), CHANGE_ROW_BYTES)
        listed = [(rows[at : at + NAME_BYTES], server, rows[at + NAME_BYTES : at + CHANGE_ROW_BYTES]) for at in starts]
        self._db.executemany("INSERT OR REPLACE INTO listed VALUES (?, ?, ?)", listed)

    async def _copy(self, old: BlockServerGroup, reports: BlockReports, pace: Throttle) -> None:
        """Copy a batch of blocks with their owners, pins and gc marks.  Retry if a new server fails meanwhile."""
        new = self._new
        gone = set[bytes]()
        found = await new.claims(list(reports))
        promises = {one.name: self._believed(reports[one.name], len(one.servers) <= new.quorums.b) for one in found}
        while True:
            failed = new.exclusions
            lacking = [copies for copies in found if copies.name not in gone and self._recipients(copies)]
            for start in range(0, len(lacking), READ_TOGETHER):
                await pace.step()
                some = {copies.name: copies for copies in lacking[start : start + READ_TOGETHER]}
                blocks = await self._fetch(old, {name: reports[name] for name in some})
                gone |= some.keys() - blocks.keys()
                takers = {name: self._recipients(some[name]) for name in blocks}
                await new.each(
                    partial(self._put, blocks, takers), _DISK_S + sum(map(len, blocks.values())) / _BYTES_PER_S
                )
                new.require_enough()
            found = await self._carry({name: promise for name, promise in promises.items() if name not in gone})
            if failed == new.exclusions:
                break
        if any(len(copies.servers) <= new.quorums.t for copies in found):
            raise LocalError("the new block servers lack blocks that they have just accepted: see their logs")
        await pace.step()

    def _recipients(self, copies: BlockCopies) -> list[int]:
        """Return the new servers that should receive a copy of a block."""
        quorums = self._new.quorums
        excluded = self._new.excluded
        able = [server for server in placing.preference(copies.name, quorums.n) if server not in excluded]
        lacking = placing.copies(quorums) - len(copies.servers - excluded)
        return [server for server in able if server not in copies.servers][: max(0, lacking)]

    async def _put(self, blocks: Mapping[bytes, bytes], takers: Mapping[bytes, list[int]], server: int) -> None:
        try:
            await self._new.blocks.put_to(server, {name: blocks[name] for name in blocks if server in takers[name]})
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
            raise OSError("its disk is too small: add space there") from error

    async def _carry(self, promises: Mapping[bytes, BlockMetadata]) -> list[BlockCopies]:
        """Send each block's owner, pin and gc mark to the new servers, and return which servers hold each block."""
        held = await self._new.each(lambda server: self._new.blocks.carry(server, promises), _DISK_S)
        self._new.require_enough()
        return copies_of(promises, held)

    async def _fetch(self, old: BlockServerGroup, reports: BlockReports) -> dict[bytes, bytes]:
        """Fetch blocks from the old servers, omitting those that were deleted meanwhile or invented by a lying server.

        If a quorum lacks a block, it was not stored recently.  But an older block may be down to its last copy, so all
        passes but the last, during which clients are blocked, also query the servers that listed it.  A block that at
        most b servers listed must decrypt with the contents key.
        """
        found = await _get(old.blocks, list(reports))
        missing = [name for name in reports if name not in found]

        async def ask(server: int) -> None:
            names = [name for name in missing if server in reports[name]]
            served = zip(names, await old.blocks.get_from(server, names), strict=True)
            found.update({name: bytes(block) for name, block in served if block is not None})

        if missing and not self._is_last:
            await old.each(ask)
        return {name: block for name, block in found.items() if len(reports[name]) > self._b or self._is_sealed(block)}

    def _is_sealed(self, block: bytes) -> bool:
        """Return whether a block decrypts with the contents key.  A lying server lacks the key, so cannot forge one."""
        try:
            self._seal.open(block)
        except Damaged:
            return False
        return True

    def _believed(self, by_server: Mapping[int, BlockMetadata], is_new: bool) -> BlockMetadata:
        """Combine the old servers' reports on a block into the owner, pin and gc mark to set at the new servers.

        One server's report suffices for a pin, just as any admin client's request does.  Changing the owner or setting
        a gc mark takes b+1 reports.
        """
        reports = by_server.values()
        owner, votes = Counter(one.owner for one in reports).most_common(1)[0]
        pins = sorted((one for one in reports if one.until_ns > 0), key=lambda one: one.until_ns, reverse=True)
        latest_ns = self._clock.now() + int(self._new.blocks.cluster.times.keep_max_s * 1e9)
        # The b latest dates may be lies, so they are capped at ``keep_max`` from now.
        ends = [one.until_ns if place >= self._b else min(one.until_ns, latest_ns) for place, one in enumerate(pins)]
        since_ns = min((one.since_ns for one in pins), default=0)
        is_condemned = sum(one.is_condemned for one in reports) > self._b
        return BlockMetadata(owner if is_new or votes > self._b else 0, since_ns, max(ends, default=0), is_condemned)

    async def _copy_catalog(self, old: BlockServerGroup) -> None:
        """Copy the snapshot catalog to the new servers, with each snapshot's clients, time and expiry date."""
        listings = await self._listings(old)
        own = old.blocks.cluster.client().index

        async def enter(server: int) -> None:
            for one in [one for one in listings if one not in self._entered[server]]:
                for taker in one.takers or [own]:
                    row = CatalogRow(one.name, taker, not one.takers, one.at_ns, one.until_ns)
                    if not await self._new.blocks.carry_row(server, row):
                        raise OSError(
                            f"its catalog has no space for snapshot {one.name.hex()[:ID_DIGITS]}: "
                            "cancel the resize, and drop forged snapshots"
                        )
                self._entered[server].add(one)

        await self._new.each(enter, allowed_s=_DISK_S)
        self._new.require_enough()


async def _get(old: BlockClient, names: Sequence[bytes]) -> dict[bytes, bytes]:
    """Fetch the named blocks, omitting those that a quorum reports as missing."""
    try:
        return dict(zip(names, map(bytes, await old.get(names)), strict=True))
    except OSError as error:
        if error.args != _GONE:
            raise LocalError(f"the old block servers cannot serve a block ({error.strerror})") from error
    if len(names) == 1:
        return {}
    each = await gather(partial(_get, old), [[name] for name in names])
    return {name: block for found in each for name, block in found.items()}
