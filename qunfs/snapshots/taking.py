"""A taker reads the tree, stores its table, pins all blocks, and only then has the head listed.

So whatever ends it, a snapshot that is listed is pinned.  It keeps no state between runs.
"""

import time
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from qunfs.blocks import placing
from qunfs.blocks.messages import NAMES_MAX, Usage
from qunfs.blocks.names import name_of
from qunfs.cluster.times import time_text
from qunfs.dump.copy import Copy
from qunfs.dump.reading import Reader
from qunfs.dump.settling import Settling
from qunfs.dump.writing import Lines, Written
from qunfs.objects.state import ROOT_ROW
from qunfs.protocol.model.errors import LocalError
from qunfs.scan.pace import Pace
from qunfs.snapshots.catalog import FORMAT, Catalog, Head, Snapshot
from qunfs.snapshots.keeping import Keeper
from qunfs.snapshots.rows import Rows
from qunfs.snapshots.table import ID_BYTES, Builder
from qunfs.upkeep.collecting import require_right_clock
from qunfs.upkeep.holders import left_out_lines
from qunfs.upkeep.scrubbing import Scrub
from qunfs.upkeep.shortage import shortage_of
from qunfs.upkeep.survey import Survey

HOW_TO_FREE: Final = (
    "add space, or remove files and run gc; what snapshots hold stays until their dates, "
    "unless the servers' operators run: qunfs snapshot drop DIR --since TIME"
)
_UNSTORED_BYTES_MAX: Final = 4 << 20
_SIZE_MAX: Final = (1 << 63) - 1
_SHOWN_MAX: Final = 20
_RESTS: Final = 1.0
"""The walk rests for as long as it has worked."""


@dataclass(frozen=True, slots=True)
class Taken:
    """This says what came of taking a snapshot."""

    snapshot: Snapshot
    new_bytes: int
    """One copy of the table's new nodes has so many bytes."""
    unprotected: list[str]
    """These are paths of some files that lack pinned blocks."""
    left_out: dict[int, str]


class Taker:
    """This takes one snapshot."""

    def __init__(self, survey: Survey) -> None:
        self._survey, self._holders = survey, survey.holders
        self._keeper, self._scrub = Keeper(survey.holders), Scrub(survey, quick=True)
        self._unstored: dict[bytes, bytes] = {}
        self._unstored_bytes = self._new_bytes = 0

    async def take(self, keep_s: float, label: str = "", still_s: float | None = None) -> Taken:
        """Take the snapshot, and wait up to ``still_s`` seconds for a still tree.  Raises LocalError."""
        began_ns = time.time_ns()
        await self._begin(keep_s)
        with closing(Rows()) as rows:
            read = await self._read(rows, still_s)
            until_ns = time.time_ns() + int(keep_s * 1e9)
            depth, top = await self._store_table(rows, until_ns)
        await self._pin_contents(until_ns)
        hurt = self._survey.inventory.hurt(-1)
        counts = (read.directories, read.files, min(rows.size, _SIZE_MAX))
        flaws = (read.left_out, read.set_aside, rows.local_files, len(hurt), self._survey.inventory.count("lost"))
        head = Head(FORMAT, label, began_ns, int(keep_s), until_ns, read.moment, depth, top.hex(), *counts, *flaws)
        snapshot = await self._enter(head)
        return Taken(snapshot, self._new_bytes, await self._survey.paths(hurt[:_SHOWN_MAX]), self._holders.left_out)

    async def _begin(self, keep_s: float) -> None:
        """Refuse before anything is pinned.  Otherwise each vain attempt would keep full disks full for longer."""
        cluster, usages = self._holders.blocks.cluster, list[Usage]()
        if keep_s > cluster.times.keep_max_s:
            raise LocalError(
                f"block servers keep a snapshot for {time_text(cluster.times.keep_max_s)} at most; "
                f"to allow more: qunfs snapshot schedule DIR --keep-max {time_text(keep_s)}"
            )

        async def ask(server: int) -> None:
            usages.append(usage := await self._holders.blocks.usage(server))
            require_right_clock(usage.now_ns)

        await self._holders.each(ask)
        await self._keeper.begin()
        self._keeper.leave_out_those_yet_to_drop()
        if shortage_of(cluster, usages).disks:
            raise LocalError(f"the disks of the block servers are full: {HOW_TO_FREE}")

    async def _read(self, rows: Rows, still_s: float | None) -> Written:
        core, quorums = self._survey.core, self._holders.quorums
        with Copy(quorums.n) as copy:
            reader = Reader(core, copy, quorums.n, self._say)
            reader.pace = Pace(_RESTS if still_s is None else 0.0)  # A slow walk would seldom find a still tree.
            settling = Settling(core, core, quorums, copy, reader, self._say)
            moment = await settling.run(still_s)
            read = await Lines(copy, rows.put, self._say, moment).give()
        read.set_aside, self._survey.litter = settling.set_aside, settling.litter
        return read

    async def _store_table(self, rows: Rows, until_ns: int) -> tuple[int, bytes]:
        builder = Builder(self._seal)
        for done, (key, value) in enumerate(rows.in_order()):
            builder.add(key, value)
            if key[ID_BYTES:] == ROOT_ROW:
                self._survey.inventory.take_root(int.from_bytes(key[:ID_BYTES]), value)
            if len(self._unstored) >= NAMES_MAX // 2 or self._unstored_bytes >= _UNSTORED_BYTES_MAX:
                await self._store_nodes(until_ns)
                self._survey.progress("rows stored", done, rows.count)
        depth, top = builder.finish()
        await self._store_nodes(until_ns)
        return depth, top

    def _seal(self, plain: bytes) -> bytes:
        sealed = self._survey.seal.seal(plain)
        self._unstored[name := name_of(sealed)] = sealed
        self._unstored_bytes += len(sealed)
        return name

    async def _store_nodes(self, until_ns: int) -> None:
        """Pin the nodes, put those that lack copies, and pin these again."""
        found = await self._keeper.pin(list(self._unstored), until_ns)
        short = [copies for copies in found if len(copies.servers) < placing.copies(self._holders.quorums)]
        for copies in short:
            copies.sealed = self._unstored[copies.name]
            self._new_bytes += len(copies.sealed) * (not self._keeper.is_safe(copies))
        self._unstored, self._unstored_bytes = {}, 0
        if short:
            await self._scrub.mend(short)
            if not all(map(self._keeper.is_safe, await self._keeper.pin([one.name for one in short], until_ns))):
                reasons = "; ".join(left_out_lines(self._scrub.done.troubles()))
                raise LocalError(f"too few block servers have taken the snapshot ({reasons})")

    async def _pin_contents(self, until_ns: int) -> None:
        """Pin the files' blocks.  One that is lost is only noted, or any client could stop all snapshots with it."""
        inventory, done = self._survey.inventory, 0
        await self._survey.read_trees()
        total = inventory.blocks()
        for names in inventory.names(NAMES_MAX):
            short = [copies for copies in await self._keeper.pin(names, until_ns) if not self._keeper.is_safe(copies)]
            if short:
                await self._scrub.check([copies.name for copies in short if copies.servers])
                for copies in await self._keeper.pin([copies.name for copies in short], until_ns):
                    if not self._keeper.is_safe(copies):
                        inventory.take_lost(copies.name)
            done += len(names)
            self._survey.progress("blocks pinned", done, total)

    async def _enter(self, head: Head) -> Snapshot:
        sealed = self._survey.seal.seal(head.pack())
        name = name_of(sealed)
        for server in await self._keeper.enter(name, sealed, head.until_ns, range(self._holders.quorums.n), False):
            self._holders.left_out[server] = (
                "its catalog is full, it has dropped snapshots meanwhile, or the date is over"
            )
        for listing in await Catalog(self._holders, self._survey.seal).listings():
            if listing.name == name:
                return Snapshot(listing, head)
        raise LocalError("the snapshot has run out or was dropped as soon as it was taken")

    def _say(self, text: str) -> None:
        self._survey.progress(text, 0, 0)
