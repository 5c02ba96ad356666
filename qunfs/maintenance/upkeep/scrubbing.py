"""Scrub: count the copies of every block that a file refers to, and restore the missing ones.

A full scrub reads the blocks of files in name order, and saves its position in a signed register.  The position counts
only if an admin client signed it.  It has just the first bytes of a name, because every client can read the register,
and a whole name would give access to the block.

A resumed scrub still covers all files:

* It reads an earlier block if the servers' claims show missing or surplus copies, or one on a server that was left out.
  That finds the same losses again, because servers deny having damaged copies.  It would miss a block that cannot be
  decrypted, so the position never passes one.
* It reads the files whose ctime is later than the start of the interrupted scrub.  Only a writer with a slow clock can
  leave a file to the next scrub.
* Blocks that only snapshots hold come last, and are all read again.

Any client can write an old position back.  So a position carries the total length of its scrub's interruptions, and
expires when that grows too long.

A quick scrub believes the servers' claims, and reads one copy of each block that needs more.  It also reads the blocks
that the last full scrub could not decrypt, or it would clear that scrub's warning.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from qunfs.base.causes import FEW_COPIES, FILES_UNREADABLE, SNAPSHOTS_UNREADABLE
from qunfs.base.records import Natural
from qunfs.client.blocks import tree
from qunfs.client.blocks.encryption import Damaged
from qunfs.maintenance.fsck.findings import FINDINGS_MAX, Fault, FaultKind, RepairStatus, Report
from qunfs.maintenance.upkeep.job_progress import ScrubPosition
from qunfs.maintenance.upkeep.notices import Notice
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.server_group import READ_TOGETHER, BlockCopies, left_out_lines
from qunfs.maintenance.upkeep.surplus import remove_surplus
from qunfs.net.blocks import placing

WITHHOLDS: Final = "it does not serve blocks that it has just taken: it lies, or its disk fails"
REGISTER: Final = "contents/scrubbed"
_PAGE: Final = 256
"""Number of blocks after which a scrub saves its position."""
_BYTES_PER_S_MIN: Final = 1 << 20
"""Minimum rate at which a server must accept new copies in order not to count as lagging."""


class ScrubNotice(Notice, frozen=True, kw_only=True):
    """The published result of a scrub, from which ``qunfs status`` shows the outcome of the last one."""

    blocks: Natural
    short: Natural
    lost_files: Natural
    quick: bool
    suspects: list[Any]
    """Unchecked until ``mount_heartbeats.plausible`` has filtered them."""
    damaged_snapshots: Natural = 0


NOTHING_FOUND: Final = ScrubNotice(blocks=0, short=0, lost_files=0, quick=False, suspects=[])


@dataclass(slots=True)
class ServerScrubCounts:
    """One server's counts of good, missing and newly made copies during a scrub."""

    server: int
    good: int = 0
    lacking: int = 0
    """Number of copies that belong on the server but were missing or corrupt."""
    made: int = 0
    trouble: str = ""
    """The reason that the server was given no more copies, or an empty string."""


@dataclass(slots=True)
class ScrubResult:
    """The findings and repairs of a scrub."""

    servers: list[ServerScrubCounts]
    files: int = 0
    local_files: int = 0
    blocks: int = 0
    mended: int = 0
    """Number of blocks that had too few copies, and now have enough."""
    short: int = 0
    """Number of blocks that are readable but still have too few copies."""
    lost: list[tuple[int, str]] = field(default_factory=list)
    """Ids and paths of the files that cannot be read in full."""
    left_out: dict[int, str] = field(default_factory=dict)
    """Map from each block server that missed a step to the reason."""
    litter: dict[int, int] = field(default_factory=dict)
    """Map from client number to a lower bound on its abandoned records (see :mod:`..scan.abandoned_records`)."""
    snapshots: int = 0
    damaged_snapshots: list[str] = field(default_factory=list)
    """Snapshots that lack blocks.  Other snapshots that share the same blocks are not listed."""
    uncopied: list[str] = field(default_factory=list)
    """Why snapshots of the source cluster were not copied, each with the remedy."""
    lost_snapshot_blocks: int = 0
    """Number of lost snapshot blocks, including those that a snapshot records as lost before it was taken."""
    unpinned: int = 0
    """Number of snapshot blocks that are still pinned on too few servers."""
    resumed: int = 0
    """Number of blocks that an interrupted scrub had passed, and that this one read only if in doubt."""
    removed: int = 0
    """Number of surplus copies that were removed."""

    def troubles(self) -> dict[int, str]:
        """Return the servers that may lack copies, each with the reason."""
        return {held.server: held.trouble for held in self.servers if held.trouble} | self.left_out

    def undone(self) -> str:
        """Return a description of the problems that need the operator's attention, or an empty string."""
        problems = list(self.uncopied)
        if self.lost:
            _, path = self.lost[0]
            problems.append(f"{len(self.lost)} {FILES_UNREADABLE}, such as {path}")
        if self.damaged_snapshots:
            problems.append(f"{SNAPSHOTS_UNREADABLE}, such as {self.damaged_snapshots[0]}")
        if self.short:
            problems.append(f"{self.short} {FEW_COPIES}")
        if self.unpinned:
            problems.append(f"{self.unpinned} blocks of snapshots have too few pins")
        problems += left_out_lines(self.troubles())
        return "; ".join(problems)


class Scrub:
    """One scrub run.

    A full run reads every copy.  A ``quick`` run believes the servers that claim to have a block, and reads one copy
    only of the blocks that need more copies.
    """

    def __init__(self, survey: ReferenceScan, *, quick: bool = False, dry_run: bool = False) -> None:
        self._survey = survey
        self._holders = survey.holders
        self._quick = quick
        self._dry_run = dry_run
        self._n = survey.holders.quorums.n
        self._wanted = placing.copies(survey.holders.quorums)
        self.done = ScrubResult(
            [ServerScrubCounts(server) for server in range(self._n)], left_out=survey.holders.left_out
        )
        self._liars: set[int] = set()
        self.undecryptable: set[bytes] = set()
        self.always_read: tuple[str, ...] = ()
        """Hexadecimal prefixes of the blocks that even a quick run reads."""

    async def run(self, position: ScrubPosition | None = None) -> ScrubResult:
        """Scrub the blocks of all files, and return the result.  Raise LocalError if too few servers reply.

        The blocks before ``position`` are read only if their copies are not as they should be or were left out, or if
        their files have changed.
        """
        inventory = self._survey.inventory
        done = self.done
        seen = 0
        prefix = position.prefix if position else b""
        self._survey.changed_since_ns = position.began_ns if position and prefix else None
        await self._survey.find_blocks()
        done.files = inventory.count("root")
        done.local_files = inventory.count("local")
        done.blocks = inventory.blocks()
        done.litter = self._survey.abandoned_records
        if self._holders.source:  # gc cannot work until all tree nodes are here, so fetch them first.
            for depth in tree.downwards(inventory.depth()):
                for page in inventory.names(_PAGE, depth):
                    await self.check(page, seen, done.blocks)
                    seen += len(page)
        for page in self._pages():
            known = bisect_left(page, prefix)
            skipped = [name for name in page[:known] if not inventory.is_changed(name)]
            if position and skipped:
                await self.check([copies.name for copies in await self._doubtful(skipped, position.unread)])
                done.resumed += len(skipped)
            await self.check(page[known:], seen + known, done.blocks)
            # A quick check would not find an undecryptable block again.
            if position and page[known:] and not self.undecryptable:
                await position.save(page[-1], done.left_out)
            seen += len(page)
            self._survey.progress("blocks", seen, done.blocks)
        # These come last, so that large files that keep changing do not hold up the position.
        for page in self._pages() if prefix else ():
            await self.check([name for name in page if name < prefix and inventory.is_changed(name)])
        hurt = await self._survey.hurt(FINDINGS_MAX)
        done.lost = sorted(zip(hurt, await self._survey.paths(hurt), strict=True), key=lambda file: file[1])
        return done

    def _pages(self) -> Iterator[list[bytes]]:
        """Yield pages of the blocks in name order, without the tree nodes that were fetched first."""
        inventory = self._survey.inventory
        for page in inventory.names(_PAGE):
            yield [name for name in page if not (self._holders.source and inventory.is_node(name))]

    async def check(self, page: Sequence[bytes], seen: int = 0, total: int = 0) -> set[bytes]:
        """Count and repair the copies of some blocks, and return the names of the lost ones.

        ``seen`` and ``total`` are only for the progress report.
        """
        if self._quick and page:
            blocks = await self._doubtful(page)
        else:
            blocks = [BlockCopies(name) for name in page]
        lost = set()
        for start in range(0, len(blocks), READ_TOGETHER):
            lost |= await self._scrub(blocks[start : start + READ_TOGETHER])
            await self._survey.rest()
            if total:
                self._survey.progress("blocks", seen + start, total)
        return lost

    async def _doubtful(self, names: Sequence[bytes], unread: frozenset[int] = frozenset()) -> list[BlockCopies]:
        """Tally the blocks that enough servers claim to have.  Return the others, and those on ``unread`` servers."""
        doubtful = []
        for copies in await self._holders.claims(names):
            is_there = len(copies.servers) > self._holders.quorums.b and not copies.name.hex().startswith(
                self.always_read
            )
            must_read = copies.servers & unread or (not self._quick and len(copies.servers) > self._wanted)
            if is_there and not must_read and (self._dry_run or not self._takers(copies)):
                self._count(copies)
                self.done.short += self._lacks(copies) > 0
            else:
                doubtful.append(copies)
        await self._survey.rest()
        return doubtful

    async def _scrub(self, blocks: Sequence[BlockCopies]) -> set[bytes]:
        names = [copies.name for copies in blocks]
        found = await (self._holders.read_one(blocks) if self._quick else self._holders.read(names))
        self._note_liars()
        sound = []
        for copies in found:
            if self._is_sound(copies):
                self._count(copies)
                sound.append(copies)
            else:
                self._survey.inventory.take_lost(copies.name)
        short = [copies for copies in sound if self._lacks(copies) > 0]
        if not self._dry_run:
            await self.mend(sound)
        if not (self._dry_run or self._quick):
            self.done.removed += await remove_surplus(self._holders, sound, self.done.troubles())
        self.done.mended += sum(self._lacks(copies) <= 0 for copies in short)
        self.done.short += sum(self._lacks(copies) > 0 for copies in sound)
        return set(names) - {copies.name for copies in sound}

    def _note_liars(self) -> None:
        for finding in self._holders.blocks.findings():
            if finding.proof:
                self._liars.add(finding.server)
                self.done.servers[finding.server].trouble = f"it lies: {finding.text}"

    def _is_sound(self, copies: BlockCopies) -> bool:
        if copies.sealed is None:
            return False
        try:
            self._survey.seal.open(copies.sealed)
        except Damaged:
            self.undecryptable.add(copies.name)
            return False
        return True

    def _count(self, copies: BlockCopies) -> None:
        for server in copies.servers:
            self.done.servers[server].good += 1
        for server in placing.preference(copies.name, self._n)[: self._wanted]:
            self.done.servers[server].lacking += server not in copies.servers

    def _lacks(self, copies: BlockCopies) -> int:
        """Return how many more copies a block needs, not counting the copies on proven liars."""
        return self._wanted - len(copies.servers - self._liars)

    def _takers(self, copies: BlockCopies) -> list[int]:
        """Return the servers that should get a copy: all preferred ones without one, and others as needed."""
        order = placing.preference(copies.name, self._n)
        unfit = copies.servers | self._holders.excluded
        able = [server for server in order if server not in unfit and not self.done.servers[server].trouble]
        return able[: max(self._lacks(copies), len(set(able) & set(order[: self._wanted])))]

    async def mend(self, blocks: Sequence[BlockCopies]) -> None:
        """Create the missing copies of blocks.

        The loop ends because in each round a server either stores its share or is given no more.
        """
        while True:
            shares: defaultdict[int, list[BlockCopies]] = defaultdict(list)
            for copies in blocks:
                for server in self._takers(copies):
                    shares[server].append(copies)
            if not shares:
                return
            size = sum(len(copies.sealed or b"") for share in shares.values() for copies in share)
            await self._holders.each(partial(self._give, shares), size / _BYTES_PER_S_MIN)
            self._note_liars()

    async def _give(self, shares: Mapping[int, Sequence[BlockCopies]], server: int) -> None:
        """Store a server's share of the new copies, and read them back to verify them.

        A quick run reads back only one.  It trusts the others as a writer does: t+b+1 copies allow for b liars.
        """
        held = self.done.servers[server]
        share = shares.get(server, ())
        blocks = {copies.name: copies.sealed for copies in share if copies.sealed is not None}
        try:
            await self._holders.blocks.put_to(server, blocks)
            served = await self._holders.blocks.get_from(server, list(blocks)[: 1 if self._quick else None])
        except OSError as error:
            if self._holders.is_disconnected(server):
                raise
            held.trouble = error.strerror or str(error)
            return
        # In a quick run, the one block that was read back stands for all of the share.
        for copies, sealed in zip(share, served * len(share) if self._quick else served, strict=True):
            if sealed is None:
                held.trouble = WITHHOLDS
            else:
                copies.servers.add(server)
                held.made += 1


def add_to_report(report: Report, done: ScrubResult) -> None:
    """Add the result of a scrub to an fsck report."""
    report.notes.append(f"{done.files} files have replicated contents, in {done.blocks} blocks")
    report.notes += left_out_lines(done.troubles())
    for obj, path in done.lost:
        report.faults.append(Fault(FaultKind.LOST_BLOCKS, obj, text="restore it or remove it", path=path))
    if done.mended:
        report.faults.append(
            Fault(FaultKind.COPIES, 0, text=f"{done.mended} blocks", path="blocks", fate=RepairStatus.REPAIRED)
        )
    if done.short:
        text = f"{done.short} blocks; start the servers that are down, or run: qunfs contents scrub"
        report.faults.append(Fault(FaultKind.COPIES, 0, text=text, path="blocks"))
