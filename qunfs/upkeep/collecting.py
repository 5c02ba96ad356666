"""Garbage collection deletes the blocks that no file names.

A new root consists of blocks of the old one and of blocks that were put a short while before: at most FRESH_NS, and at
most half the cluster's grace.  A put removes a block's mark.  So when a block has stayed marked for the grace, no file
can come to name it any more.  If a survey that *begins* after this does not find it, it is garbage for good.  All times
are those of the server that has the block.  Nothing here depends on who made a mark, so collectors need no lock.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import compress
from typing import Final

from qunfs.block_server.log import footprint
from qunfs.blocks.messages import Listed
from qunfs.fsck.findings import FINDINGS_MAX
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.upkeep.holders import left_out_lines
from qunfs.upkeep.survey import Survey

REGISTER: Final = "contents/pinned"
NOTICE: Final = {"bytes": int}
"""This tells status how much room only snapshots held at the last gc."""
_WHENEVER: Final = 1 << 62


@dataclass(slots=True)
class Swept:
    """This counts the copies on one server by what became of them."""

    server: int
    named: int = 0
    waiting: int = 0
    waiting_bytes: int = 0
    deleted: int = 0
    deleted_bytes: int = 0
    pinned: int = 0
    """Only snapshots hold so many copies."""
    pinned_bytes: int = 0
    """They take so much of the disk."""


@dataclass(slots=True)
class Collected:
    """This says what a collection did, or would do."""

    files: int
    blocks: int
    damaged_files: int
    servers: list[Swept]
    left_out: dict[int, str] = field(default_factory=dict)
    litter: dict[int, int] = field(default_factory=dict)

    def pinned_bytes(self, b: int) -> int:
        """Return the room that only snapshots hold.  The b highest figures are cut down, since they may be lies."""
        told = sorted(swept.pinned_bytes for swept in self.servers)
        return sum(min(one, told[-1 - b]) for one in told)

    def undone(self) -> str:
        """Return what is left for the operator to do, or an empty string."""
        return "; ".join(left_out_lines(self.left_out))


async def collect(survey: Survey, grace_ns: int, dry_run: bool = False) -> Collected:
    """Mark the blocks that no file names, and delete those whose grace is over.

    With a grace of 0, they go in the same run.  A LocalError comes before anything is marked.
    """
    holders, inventory = survey.holders, survey.inventory
    sweep = _Sweep(survey, grace_ns, dry_run)
    await holders.each(sweep.read_clock)
    holders.require_enough()
    await survey.find_blocks(settle=not dry_run)
    _require_that_no_node_returns(survey)
    await holders.each(sweep.run)
    damaged = len(inventory.hurt(FINDINGS_MAX))
    return Collected(inventory.count("root"), inventory.blocks(), damaged, sweep.swept, holders.left_out, survey.litter)


def _require_that_no_node_returns(survey: Survey) -> None:
    """Stop if a node is missing while servers are away.

    One of them may have the last copy, and then the file can still be saved.
    """
    if survey.lacks_nodes and survey.holders.left_out:
        raise LocalError(
            f"a file lacks a list of blocks, and block servers are left out ({survey.holders.reasons()}): "
            "bring them back, or remove the files that this names: qunfs contents scrub --quick --dry-run"
        )


def require_right_clock(now_ns: int) -> None:
    """Refuse a server with a wrong clock.

    Marks by a clock that is behind, and deletions by one that is ahead, would cut the grace short.
    """
    off_ns = abs(now_ns - time.time_ns())
    if off_ns > DEFAULT_LIMITS.client_time_window_ns:
        raise OSError(f"its clock and this machine's are {off_ns // 10**9:,} s apart: set them right")


class _Sweep:
    def __init__(self, survey: Survey, grace_ns: int, dry_run: bool) -> None:
        self._survey, self._blocks, self._grace_ns, self._dry_run = survey, survey.holders.blocks, grace_ns, dry_run
        self._began: dict[int, int] = {}
        self._done = self._total = 0
        self.swept = [Swept(server) for server in range(survey.holders.quorums.n)]

    async def read_clock(self, server: int) -> None:
        usage = await self._blocks.usage(server)
        require_right_clock(usage.now_ns)
        self._began[server] = usage.now_ns
        self._total += usage.blocks

    async def run(self, server: int) -> None:
        after = b""
        while page := await self._blocks.listing(server, after):
            after = page[-1].name
            await self._sweep(self.swept[server], page)
            self._done += len(page)
            self._survey.progress("copies judged", self._done, self._total)

    async def _sweep(self, swept: Swept, page: Sequence[Listed]) -> None:
        named: list[Listed] = []
        garbage: list[Listed] = []
        for listed in page:
            (named if self._survey.inventory.is_named(listed.name) else garbage).append(listed)
        server, began = swept.server, self._began[swept.server]
        before = began - self._grace_ns if self._grace_ns else _WHENEVER
        unmarked = [one.name for one in garbage if not 0 < one.condemned_ns < began]
        pins = await self._blocks.pinned(server, [one.name for one in garbage])
        swept.pinned += sum(pins)
        swept.pinned_bytes += sum(footprint(one.size) for one in compress(garbage, pins))
        garbage = [one for one, is_pinned in zip(garbage, pins, strict=True) if not is_pinned]
        due = [one for one in garbage if not self._grace_ns or 0 < one.condemned_ns < before]
        if not self._dry_run:
            await self._blocks.pardon(server, [one.name for one in named if one.condemned_ns])
            await self._blocks.condemn(server, unmarked, began)
            due = list(compress(due, await self._blocks.delete(server, [one.name for one in due], before)))
        freed = sum(one.size for one in due)
        swept.named += len(named)
        swept.deleted += len(due)
        swept.deleted_bytes += freed
        swept.waiting += len(garbage) - len(due)
        swept.waiting_bytes += sum(one.size for one in garbage) - freed
