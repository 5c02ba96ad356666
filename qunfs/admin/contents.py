"""Connect to the block servers and the snapshot catalog, and record the results of gc and scrub.

The commands and the upkeep process share these functions.  The jobs themselves are in :mod:`qunfs.maintenance`.  Their
results are published in registers (small shared values on the replicas), so that ``qunfs status`` can show them on
any machine.
"""

import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Final

import trio
from msgspec import structs

from qunfs.admin.health import proofs
from qunfs.admin.health.replicas import as_suspect, of_blocks
from qunfs.base.exception_groups import main_error
from qunfs.base.formatting import quoted, ways_out
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.registers import Registers, open_registers
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Cluster, fork_check
from qunfs.cluster.credentials import superuser_of
from qunfs.maintenance.fsck.findings import Fault, FaultKind, Report
from qunfs.maintenance.snapshots.catalog import Catalog
from qunfs.maintenance.upkeep import garbage_collection, job_progress, job_records, missing_blocks, notices, scrubbing
from qunfs.maintenance.upkeep.inventory import BlockInventory
from qunfs.maintenance.upkeep.mount_heartbeats import suspects_to_report
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.server_group import CONNECT_S, BlockServerGroup, OldClusterGroup
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.protocol.model.evidence import Finding, SuspicionReason

_BAR_WIDTH: Final = 24


_POST_S: Final = 15.0
"""Time without progress after which publishing a result is given up."""
_LOSSES: Final = ("lost_files", "damaged_snapshots")
"""The counts in a scrub's published result that mean that data is lost."""


def bar(what: str, done: int, total: int) -> str:
    """Return a progress bar with counts, or only the label ``what`` if the total is 0."""
    if not total:
        return what
    filled = _BAR_WIDTH * min(done, total) // total
    return f"[{'#' * filled:.<{_BAR_WIDTH}}] {done:,} of {max(done, total):,} {what}"


@asynccontextmanager
async def surveying(
    core: QuClient, client: str, show: Callable[[str], None], source: Cluster | None = None
) -> AsyncIterator[ReferenceScan]:
    """Connect to the block servers, and yield a :class:`ReferenceScan`, the scan of files and blocks for gc and scrub.

    Callers name it ``survey``.  Its ``holders`` are the block servers, and its ``seal`` is the cipher for blocks.
    Missing blocks are fetched from the cluster ``source``, if one is given.  Raises LocalError.
    """
    async with AsyncExitStack() as stack:

        async def connected(blocks: BlockClient) -> BlockClient:
            await stack.enter_async_context(blocks.running(connect_s=CONNECT_S))
            return blocks

        source_servers = None
        if source is not None:
            source_servers = OldClusterGroup(await connected(BlockClient(source)))
        servers = BlockServerGroup(await connected(BlockClient(core.cluster, client)), source_servers)
        cipher = ContentsCipher(core.cluster.contents_key(client))
        inventory = stack.enter_context(BlockInventory(core.cluster.n))
        try:
            yield ReferenceScan(core, servers, cipher, inventory, lambda *state: show(bar(*state)))
        finally:
            if servers.blocks.cluster.servers == core.cluster.servers:
                await proofs.keep(core, f"a command of {client}", map(of_blocks, servers.blocks.findings()))


@asynccontextmanager
async def as_job(survey: ReferenceScan, client: str, job: str, dry_run: bool = False) -> AsyncIterator[Registers]:
    """Yield the replicas' registers, and publish the progress of ``survey`` there unless this is a dry run."""
    async with (
        open_registers(survey.core.cluster, client=client) as registers,
        nullcontext() if dry_run else job_progress.publishing(registers, job, survey),
    ):
        yield registers


@asynccontextmanager
async def failing_if_stalled(blocks: BlockClient, wait: float) -> AsyncIterator[None]:
    """Abort the ``with`` block with LocalError if requests to block servers stall for ``wait`` seconds."""

    async def watch() -> None:
        while (waiting := blocks.stalled(wait)) is None:  # noqa: ASYNC110 - there is no event to wait for
            await trio.sleep(0.5)
        raise LocalError(f"{waiting}; a longer --wait may help; {ways_out(blocks.cluster.directory)}")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield
        nursery.cancel_scope.cancel()


async def note_success(cluster: Cluster, client: str, job: str, began: float) -> None:
    """Record a manual gc or scrub as if the upkeep scheduler had run it.

    A failure to record it is ignored.  The only effect is that the scheduler runs the job sooner than necessary.
    """
    with move_on_if_stalled(_POST_S), suppress(QunfsError):
        async with open_registers(cluster, client=client) as registers:
            await job_records.note_end(registers, job, client, began)


async def post_scrub(
    blocks: BlockClient, client: str, result: scrubbing.ScrubResult, quick: bool, warn: Callable[[str], None]
) -> None:
    """Publish a scrub's result for ``qunfs status``, in a register (a small shared value on the replicas)."""
    findings = blocks.findings()
    now = time.time_ns()
    for held in result.servers:
        if held.trouble == scrubbing.WITHHOLDS:
            findings.append(
                Finding(held.server, SuspicionReason.MISSING_BLOCKS, False, held.lacking, now, now, held.trouble)
            )
    suspects = suspects_to_report(as_suspect(of_blocks(finding)) for finding in findings)
    notice = scrubbing.ScrubNotice(
        blocks=result.blocks,
        short=result.short,
        lost_files=len(result.lost),
        quick=quick,
        suspects=suspects,
        damaged_snapshots=len(result.damaged_snapshots),
    )
    with move_on_if_stalled(_POST_S), suppress(QunfsError):
        async with open_registers(blocks.cluster, client=client) as registers:
            await notices.post(registers, scrubbing.REGISTER, client, notice)
        return
    warn("status will not show this scrub: its result could not be stored at the replicas")


async def _last_scrub(registers: Registers) -> scrubbing.ScrubNotice:
    return await notices.read(registers, scrubbing.REGISTER, scrubbing.ScrubNotice) or scrubbing.NOTHING_FOUND


async def post_losses(cluster: Cluster, client: str, losses: Mapping[str, int]) -> None:
    """Add newly found losses to the last scrub's published result, so that status shows them until the next scrub.

    Each published count becomes the greater of itself and the count in ``losses``.  If nothing is lost, nothing is
    written.
    """
    if any(map(losses.get, _LOSSES)):
        with move_on_if_stalled(_POST_S), suppress(QunfsError):
            async with open_registers(cluster, client=client) as registers:
                last = await _last_scrub(registers)
                raised = {name: max(count, getattr(last, name)) for name, count in losses.items()}
                await notices.post(registers, scrubbing.REGISTER, client, structs.replace(last, **raised))


async def carry_losses(old: Cluster, new: Cluster, client: str) -> bool:
    """Copy the records of lost contents from the old servers of a resize to the new.  Return whether that succeeded.

    A resize restores no lost block, so status must keep reporting the losses afterwards.
    """
    assert old.resize is not None
    # The old servers admit only the key that has sealed them.  The other clients are needed to verify signatures.
    sealed = replace(old, clients=(old.resize.seal, *old.clients), stamp=None)
    blocks = BlockClient(sealed, old.resize.seal.name)
    with move_on_if_stalled(_POST_S), suppress(QunfsError):
        async with open_registers(sealed, client=old.resize.seal.name) as registers:
            last = await _last_scrub(registers)
            await post_losses(new, client, {name: getattr(last, name) for name in ("blocks", *_LOSSES)})
            async with blocks.running(connect_s=CONNECT_S):
                cause = await missing_blocks.cause_at(registers, BlockServerGroup(blocks))
        async with open_registers(new, client=client) as registers:
            if cause or await missing_blocks.read(registers) == missing_blocks.NOT_CARRIED:
                return await missing_blocks.write(registers, cause)
            return True
    return False


async def post_missing(cluster: Cluster, client: str, cause: str = missing_blocks.LOAD) -> None:
    """Record for gc and status that blocks have yet to arrive.  Raises LocalError."""
    async with open_registers(cluster, client=client) as registers:
        if await missing_blocks.write(registers, cause):
            return
    raise LocalError("the replicas could not record that contents are missing: see qunfs status, and run this again")


async def post_collected(cluster: Cluster, client: str, done: garbage_collection.GcResult) -> None:
    """Publish for ``qunfs status`` how many bytes only snapshots retain, in a shared register on the replicas."""
    with move_on_if_stalled(_POST_S), suppress(QunfsError):
        async with open_registers(cluster, client=client) as registers:
            notice = garbage_collection.GcNotice(done.pinned_bytes(cluster.b))
            await notices.post(registers, garbage_collection.REGISTER, client, notice)


async def check_copies(core: QuClient, client: str, repair: bool, show: Callable[[str], None], report: Report) -> None:
    """Add missing block copies to fsck's report.  If this check fails, report that too, and keep the other results."""
    try:
        async with surveying(core, client, show) as survey:
            done = await scrubbing.Scrub(survey, quick=True, dry_run=not repair).run()
        scrubbing.add_to_report(report, done)
        await post_losses(core.cluster, client, {"blocks": done.blocks, "lost_files": len(done.lost)})
    except* LocalError as errors:
        report.faults.append(
            Fault(FaultKind.COPIES, 0, text=f"they cannot be counted: {main_error(errors)}", path="blocks")
        )


def require_replicated(cluster: Cluster) -> None:
    """Raise LocalError unless file contents are replicated on block servers, which snapshots need."""
    if not cluster.replicates_contents:
        where = quoted(cluster.directory)
        raise LocalError(
            "snapshots need replicated contents, and this cluster's are local; "
            f"turn them on with: qunfs contents enable {where} && qunfs contents push {where}"
        )


def snapshot_client(cluster: Cluster, name: str | None, changes: bool = False) -> str:
    """Return the name of the client for a snapshot command.

    Raises LocalError unless that client may read all snapshots and, with ``changes``, take one.
    """
    require_replicated(cluster)
    return superuser_of(fork_check.checked(cluster), name, changes).name


def catalog_of(blocks: BlockClient, client: str) -> Catalog:
    """Return the snapshot catalog, accessed through a running block client."""
    return Catalog(BlockServerGroup(blocks), ContentsCipher(blocks.cluster.contents_key(client)))


@asynccontextmanager
async def open_catalog(cluster: Cluster, client: str, wait: float) -> AsyncIterator[Catalog]:
    """Yield the snapshot catalog.  Raises LocalError if a read waits more than ``wait`` seconds for block servers."""
    blocks = BlockClient(cluster, client)
    async with blocks.running(connect_s=CONNECT_S), failing_if_stalled(blocks, wait):
        yield catalog_of(blocks, client)
