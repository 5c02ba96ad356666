"""Garbage collection: delete the blocks that no file refers to.

A file's new version consists of blocks of its old version and blocks that were put recently: at most FRESH_NS ago, and
at most half the cluster's grace period ago.  A PUT clears a block's garbage mark.  So once a block has stayed marked
for the grace period, no file can gain a reference to it.  If a scan that *begins* after that finds no reference, the
block is garbage for good.

All times are on the clock of the server that stores the block.  It does not matter who made a mark, so collectors need
no lock.

In the code, a block is *named* if a file refers to it.  To *condemn* a block is to mark it as garbage, and to *pardon*
it is to clear that mark.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import Final

from qunfs.base.records import Natural
from qunfs.client.driver.registers import open_registers
from qunfs.maintenance.fsck.findings import FINDINGS_MAX
from qunfs.maintenance.scan.namespace_loss import require_no_loss
from qunfs.maintenance.upkeep import missing_blocks
from qunfs.maintenance.upkeep.job_clock import JobClock
from qunfs.maintenance.upkeep.notices import Notice
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.server_group import left_out_lines
from qunfs.maintenance.upkeep.writers import await_commits
from qunfs.net.blocks.messages import Listed
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.log import footprint

REGISTER: Final = "contents/pinned"
_FAR_FUTURE_NS: Final = 1 << 62


class GcNotice(Notice, frozen=True):
    """The published result of a gc, from which ``qunfs status`` shows the space that only snapshots used."""

    bytes: Natural


@dataclass(slots=True)
class ServerGcCounts:
    """One server's block counts from a gc run: referenced, waiting out the grace period, deleted and pinned."""

    server: int
    named: int = 0
    waiting: int = 0
    waiting_bytes: int = 0
    deleted: int = 0
    deleted_bytes: int = 0
    pinned: int = 0
    """Number of copies that are kept only for snapshots."""
    pinned_bytes: int = 0
    """Disk space used by those copies."""


@dataclass(slots=True)
class GcResult:
    """The result of a garbage collection, or of a dry run."""

    files: int
    blocks: int
    damaged_files: int
    servers: list[ServerGcCounts]
    left_out: dict[int, str] = field(default_factory=dict)
    """Map from each block server that missed a step to the reason."""
    litter: dict[int, int] = field(default_factory=dict)
    """Map from client number to a lower bound on its abandoned records (see :mod:`..scan.abandoned_records`)."""

    def pinned_bytes(self, b: int) -> int:
        """Return the space that only snapshots use.  The b highest reports may be lies, so they are capped."""
        reported = sorted(swept.pinned_bytes for swept in self.servers)
        return sum(min(one, reported[-1 - b]) for one in reported)

    def undone(self) -> str:
        """Return a description of the problems that need the operator's attention, or an empty string."""
        return "; ".join(left_out_lines(self.left_out))


async def collect(
    survey: ReferenceScan, grace_ns: int, dry_run: bool = False, writers_s: float | None = None
) -> GcResult:
    """Mark the blocks that no file refers to, and delete those whose grace period has passed.

    With a grace period of 0, blocks are deleted in the same run.  Any LocalError is raised before a block is marked.
    With ``writers_s``, first wait that long at most for this machine's mounts to commit their writes.
    """
    holders = survey.holders
    inventory = survey.inventory
    sweep = _Sweep(survey, grace_ns, dry_run)
    await holders.each(sweep.read_clock)
    holders.require_enough()
    if writers_s is not None:  # Servers spare the blocks that are put from now on, and the scan finds the earlier ones.
        await await_commits(survey.core.cluster, writers_s)
    await require_no_loss(survey.core)
    await survey.find_blocks(settle=not dry_run)
    await require_no_loss(survey.core)  # The replicas may have restarted during the scan.
    if survey.lacks_nodes:
        await _require_that_no_node_returns(survey)
    await holders.each(sweep.run)
    damaged = len(inventory.hurt(FINDINGS_MAX))
    return GcResult(
        inventory.count("root"), inventory.blocks(), damaged, sweep.swept, holders.left_out, survey.abandoned_records
    )


async def _require_that_no_node_returns(survey: ReferenceScan) -> None:
    """Raise LocalError if a missing node of a file's hash tree may still arrive.  Its children look like garbage."""
    holders = survey.holders
    if not (cause := await _cause_of_missing_blocks(survey)):
        await survey.read_trees()  # A scrub may have fetched the node and cleared the record since the scan.
    if holders.left_out:
        why = f"block servers are left out ({holders.reasons()}): bring them back"
    elif cause == missing_blocks.LOAD:
        why = "a dump was loaded: fetch its blocks (qunfs contents scrub DIR --quick --from OLD)"
    elif cause:
        why = "blocks may have been lost or not yet copied: bring those back"
    else:
        return
    raise LocalError(
        f"a file lacks a list of blocks, and {why}, "
        "or remove the files that this names: qunfs contents scrub --quick --dry-run"
    )


async def _cause_of_missing_blocks(survey: ReferenceScan) -> str:
    """Return why real blocks are missing, or an empty string if none is known to be."""
    async with open_registers(survey.core.cluster, client=survey.core.principal.name) as registers:
        return await missing_blocks.cause_at(registers, survey.holders)


class _Sweep:
    """The sweep phase, which goes through each server's blocks, and marks, unmarks or deletes them."""

    def __init__(self, survey: ReferenceScan, grace_ns: int, dry_run: bool) -> None:
        self._survey = survey
        self._blocks = survey.holders.blocks
        self._grace_ns = grace_ns
        self._dry_run = dry_run
        self._clock = JobClock()
        self._began: dict[int, int] = {}
        """Map from server to its date before the scan for references began."""
        self._after: dict[int, bytes] = {}
        self._done = self._total = 0
        self._charges = any(client.volume for client in survey.core.cluster.clients)
        self.swept = [ServerGcCounts(server) for server in range(survey.holders.quorums.n)]

    async def read_clock(self, server: int) -> None:
        usage = await self._blocks.usage(server)
        self._clock.require_same(usage.now_ns)
        self._began[server] = usage.now_ns
        self._total += usage.blocks

    async def run(self, server: int) -> None:
        """Sweep a server, from where an earlier call stopped.  Skip it if its clock was not read before the scan."""
        while server in self._began:
            page = await self._blocks.listing(server, self._after.get(server, b""))
            if not page:
                return
            await self._sweep(self.swept[server], page)
            self._after[server] = page[-1].name
            self._done += len(page)
            self._survey.progress("copies checked", self._done, self._total)

    async def _sweep(self, swept: ServerGcCounts, page: Sequence[Listed]) -> None:
        named: list[Listed] = []
        garbage: list[Listed] = []
        for listed in page:
            (named if self._survey.inventory.is_named(listed.name) else garbage).append(listed)
        server = swept.server
        began = self._began[swept.server]
        before = began - self._grace_ns if self._grace_ns else _FAR_FUTURE_NS
        unmarked = [one.name for one in garbage if not 0 < one.condemned_ns < began]
        pins = await self._blocks.pinned(server, [one.name for one in garbage])
        pinned_bytes = sum(footprint(one.size) for one in compress(garbage, pins))
        garbage = [one for one, is_pinned in zip(garbage, pins, strict=True) if not is_pinned]
        due = [one for one in garbage if not self._grace_ns or 0 < one.condemned_ns < before]
        # The marks are listed by the server's present date, and ``began`` is by the date that it had then.
        self._clock.require_same((await self._blocks.usage(server)).now_ns)
        if not self._dry_run:
            await self._blocks.pardon(server, [one.name for one in named if one.condemned_ns])
            if self._charges:
                volume_of = self._survey.inventory.volume_of
                await self._blocks.charge(server, {one.name: volume_of(one.name) for one in named})
            await self._blocks.condemn(server, unmarked, began)
            due = list(compress(due, await self._blocks.delete(server, [one.name for one in due], before)))
        freed = sum(one.size for one in due)
        swept.pinned += sum(pins)  # Count only after the last request, since a page may be repeated.
        swept.pinned_bytes += pinned_bytes
        swept.named += len(named)
        swept.deleted += len(due)
        swept.deleted_bytes += freed
        swept.waiting += len(garbage) - len(due)
        swept.waiting_bytes += sum(one.size for one in garbage) - freed
