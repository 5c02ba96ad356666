"""Run the operations behind the ``qunfs snapshot`` commands, with progress output."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import BinaryIO, NamedTuple

import trio

from qunfs.admin.contents import as_job, failing_if_stalled, open_catalog, snapshot_client, surveying
from qunfs.admin.dump_protection import BlockProtector
from qunfs.admin.session import run_as
from qunfs.base.exception_groups import main_error
from qunfs.base.formatting import in_words
from qunfs.cli import snapshot_reports as reports
from qunfs.cli.confirmation import confirm
from qunfs.cli.contents_reports import naming_once
from qunfs.cli.output import as_typed, print_message
from qunfs.cli.progress import finished, working
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.maintenance.dump.taking import write_copy
from qunfs.maintenance.dump.writing import DumpStats
from qunfs.maintenance.snapshots import retention, schedule
from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
from qunfs.maintenance.snapshots.exact_restore import ExactRestore
from qunfs.maintenance.snapshots.pin_check import PinCheck
from qunfs.maintenance.snapshots.restore_lock import restore_lock
from qunfs.maintenance.snapshots.restore_result import RestorePlan, RestoreResult
from qunfs.maintenance.snapshots.restoring import Restore
from qunfs.maintenance.snapshots.siblings import changed_sibling
from qunfs.maintenance.snapshots.taking import SnapshotCreator, SnapshotResult
from qunfs.maintenance.snapshots.tree_diff import FROM_THE_ROOT, Path, SubtreeCopy, changes, follow, path_text
from qunfs.maintenance.snapshots.user_paths import locate, mounted_directories
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.maintenance.upkeep.server_group import left_out_lines
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.objects import REGISTRY
from qunfs.objects.ids import ROOT, is_directory
from qunfs.protocol.client.lease_exemptions import View
from qunfs.protocol.model.errors import LocalError

Show = Callable[[str], None]


class SnapshotSelection(NamedTuple):
    """A user's choice of a snapshot (by id, label or "latest", optionally before a time) and of a path in it."""

    name: str
    before_s: float | None
    path: str


class RestoreOptions(NamedTuple):
    """The options of ``qunfs snapshot restore``."""

    to: str | None
    overwrite: bool
    exact: bool
    dry_run: bool
    yes: bool


def take(cluster: Cluster, client: str, wait: float, keep_s: float, label: str) -> SnapshotResult:
    """Take a snapshot.  On failure, print the reason and exit."""
    with working(1) as show:

        async def work(core: QuClient, _: MetadataService) -> SnapshotResult:
            async with surveying(core, client, show) as survey, as_job(survey, client, schedule.JOB) as registers:
                return await SnapshotCreator(survey, registers).take(keep_s, label)

        return finished(run_as(cluster, client, wait, show, work, View.START))


def snapshots(cluster: Cluster, client: str, wait: float) -> list[Snapshot]:
    """Return all snapshots."""
    with working(1):
        return trio.run(_with_catalog, cluster, client, wait, _snapshots_in)


def prolong(
    cluster: Cluster, client: str, wait: float, wanted: SnapshotSelection, keep_s: float
) -> tuple[Snapshot, bool]:
    """Extend a snapshot's expiry date.  Return the snapshot, and whether it has lost blocks."""

    async def work(survey: ReferenceScan) -> tuple[Snapshot, bool]:
        catalog = Catalog(survey.holders, survey.seal)
        snapshot = catalog.select(await _snapshots_in(catalog), wanted.name, wanted.before_s, print_message)
        return await retention.prolong(survey, snapshot, keep_s)

    return _without_replicas(cluster, client, wait, work)


def prepare_drop(cluster: Cluster, client: str | None, wait: float, going: list[Snapshot]) -> tuple[int, ...]:
    """Protect the blocks of the snapshots that stay, and return the block servers' clocks for the order to drop.

    ``going`` are the snapshots that will be dropped.
    """
    work = partial(retention.prepare_drop, going={one.listing.name for one in going})
    return _without_replicas(cluster, snapshot_client(cluster, client, changes=True), wait, work)


def _without_replicas[T](
    cluster: Cluster, client: str, wait: float, work: Callable[[ReferenceScan], Awaitable[T]]
) -> T:
    """Run ``work`` with connections to the block servers only, and report the servers that were skipped."""

    async def run() -> tuple[T, list[str]]:
        unconnected = QuClient(cluster, client, REGISTRY)
        async with surveying(unconnected, client, show) as survey, failing_if_stalled(survey.holders.blocks, wait):
            return await work(survey), left_out_lines(survey.holders.left_out)

    with working(1) as show:
        result, lines = trio.run(run)
    for line in lines:
        print_message(naming_once(line))
    return result


def to_drop(cluster: Cluster, client: str | None, wait: float, time_s: float, oldest: bool) -> list[Snapshot] | None:
    """Return the snapshots before ``time_s`` if ``oldest`` is set, and otherwise those since then.

    Dropping the newest snapshots needs no client keys, so in that case return None if they cannot be listed.
    """
    try:
        found = trio.run(_with_catalog, cluster, snapshot_client(cluster, client), wait, _snapshots_in)
    except* LocalError as errors:
        if oldest:
            raise LocalError(in_words(main_error(errors))) from errors
        print_message(f"the snapshots cannot be listed here: {in_words(main_error(errors))}")
    else:
        return [one for one in found if (one.listing.at_ns < time_s * 1e9) == oldest]
    return None


def diff(
    cluster: Cluster, client: str, wait: float, wanted: SnapshotSelection, against: str | None, as_json: bool
) -> None:
    """Print the differences between a snapshot and the live files, or the snapshot ``against``.

    Comparing two snapshots needs no replicas.
    """

    async def compare(live: QueryUpdate | None, catalog: Catalog) -> bool:
        found = await _snapshots_in(catalog)
        first = catalog.select(found, wanted.name, wanted.before_s, print_message)
        second = None if against is None else catalog.select(found, against, None, print_message)
        other = live if second is None else catalog.open(second)
        assert other is not None
        with SubtreeCopy(catalog.open(first), cluster.n, show) as old, SubtreeCopy(other, cluster.n, show) as new:
            path = await locate(cluster, wanted.path, [other, old.core], print_message)
            tops = await _read(old, path), await _read(new, path)
            if tops == (None, None):
                raise LocalError(f"{path_text(path)} is in neither of the compared trees; {FROM_THE_ROOT}")
            show("")
            reports.print_changes(first, second, changes(old, new, path, tops, {}), as_json)
        return True

    async def with_replicas(core: QuClient, _: MetadataService) -> bool:
        return await _with_catalog(cluster, client, wait, partial(compare, core))

    with working(1) as show:
        if against is None:
            finished(run_as(cluster, client, wait, show, with_replicas, View.START))
        else:
            trio.run(_with_catalog, cluster, client, wait, partial(compare, None))


def restore(
    cluster: Cluster, client: str, wait: float, wanted: SnapshotSelection, how: RestoreOptions
) -> tuple[Snapshot, RestoreResult]:
    """Restore a path from a snapshot.  Return the snapshot that was used, and the result.

    The path is looked up in the snapshot, and its subtree there is compared with the live one.  That gives a plan,
    which :func:`_approve` may put to the user before anything changes.
    """

    async def locked(core: QuClient, service: MetadataService) -> tuple[Snapshot, RestoreResult]:
        async with restore_lock(core, lambda line: print_message(as_typed(line))) as fenced:
            return await work(core, service.through(fenced))

    async def work(core: QuClient, service: MetadataService) -> tuple[Snapshot, RestoreResult]:
        async with surveying(core, client, show) as survey, failing_if_stalled(survey.holders.blocks, wait):
            catalog = Catalog(survey.holders, survey.seal)
            available = await _snapshots_in(catalog)
            snapshot = catalog.select(available, wanted.name, wanted.before_s, print_message)
            snapshot_tree = catalog.open(snapshot)
            pinned = PinCheck(catalog, snapshot, cluster.times.full_grace_s)
            path = await locate(cluster, wanted.path, [core, snapshot_tree], print_message, strict=True)
            to = None
            if how.to is not None:
                to = await locate(cluster, how.to, [core], print_message, is_new=True)
            along = await follow(snapshot_tree, path)  # The ids from the root down, as far as the path exists.
            if len(along) <= len(path):  # A path that exists has an id for the root and one for each name.
                hint = await _older_snapshot_hint(catalog, available[: available.index(snapshot)], path)
                raise LocalError(f"snapshot {snapshot} has no {path_text(path)}; {hint}")
            # A single file may belong to its neighbours, as a database does to its log.  Ask if one has changed.
            sibling = None
            if not (is_directory(along[-1]) or how.yes or how.dry_run):
                sibling = await changed_sibling(snapshot_tree, core, path, path if to is None else to, cluster.n)
            approve = partial(_approve, how, snapshot, sibling)
            with SubtreeCopy(snapshot_tree, cluster.n, show) as old, SubtreeCopy(core, cluster.n, show) as live:
                kind = ExactRestore if how.exact else Restore
                restoring = kind(survey, old, live, service, pinned, snapshot.listing.name, how.overwrite, show)
                if isinstance(restoring, ExactRestore):
                    restoring.mounted = set(mounted_directories(cluster))
                return snapshot, await restoring.run(path, along, to, approve)

    with working(1) as show:
        return finished(run_as(cluster, client, wait, show, work if how.dry_run else locked, View.START))


async def _approve(how: RestoreOptions, snapshot: Snapshot, sibling: Path | None, plan: RestorePlan) -> bool:
    """Return whether to carry out a plan.  Ask if it could destroy something, and raise NotConfirmed on a no."""
    if how.dry_run:
        return False
    if plan.mixes:
        reports.warn_of_mixing(plan)
    if plan.names.keys() <= {"leave"}:
        return True
    # This maps each risk to the way to avoid it.
    risks: dict[str, str] = {}
    if plan.mixes:
        risks["mixes files from two points in time"] = "to get only the snapshot's files, use --exact or --to NEW_PATH"
    if how.overwrite and "replace" in plan.names:
        risks["replaces files without keeping them"] = "to keep them, use --exact in place of --overwrite"
    if sibling is not None:
        risk = f"puts an old file beside {path_text(sibling)}, which has changed and may belong to it"
        risks[risk] = "restore a database's whole directory with --exact, or the file with --to NEW_PATH"
    if not snapshot.head.moment:
        risk = "uses a snapshot that is not crash-consistent, so a database and its log may not match"
        risks[risk] = "to choose another, see: qunfs snapshot list DIR"
    if risks:
        ask = partial(confirm, f"this restore {' and '.join(risks)}", "; ".join(risks.values()), how.yes)
        await trio.to_thread.run_sync(ask, abandon_on_cancel=True)
    return True


def dump(
    cluster: Cluster, client: str, wait: float, name: str, protector: BlockProtector, file: BinaryIO, show: Show
) -> DumpStats:
    """Write a snapshot's metadata to ``file`` in dump format, and prolong the snapshot."""

    async def work(catalog: Catalog) -> DumpStats:
        snapshot = catalog.select(await _snapshots_in(catalog), name, None, print_message)
        with SubtreeCopy(catalog.open(snapshot), cluster.n, show) as tree:
            print_message(f"snapshot {snapshot}; it has no registers and no objects of your own types")
            await tree.read(ROOT)
            protection = await protector.prolong(snapshot) if tree.has_roots() else None
            return await write_copy(tree, file, show, snapshot.head.moment, cluster.key_fingerprint, protection)

    return trio.run(_with_catalog, cluster, client, wait, work)


async def _snapshots_in(catalog: Catalog) -> list[Snapshot]:
    """Return the snapshots that can be opened, and print a message about each lost one."""
    found = await catalog.snapshots()
    for lost in catalog.headless:
        print_message(f"snapshot {lost} is lost: no block server has served its head block")
    return found


async def _with_catalog[T](cluster: Cluster, client: str, wait: float, work: Callable[[Catalog], Awaitable[T]]) -> T:
    async with open_catalog(cluster, client, wait) as catalog:
        return await work(catalog)


async def _read(tree: SubtreeCopy, path: Path) -> int | None:
    """Load the subtree at ``path`` into ``tree``, and return its object id, or None if the path does not exist."""
    along = await follow(tree.core, path)
    if len(along) <= len(path):  # A path that exists has an id for the root and one for each name.
        return None
    await tree.read(along[-1])
    return along[-1]


async def _older_snapshot_hint(catalog: Catalog, older: list[Snapshot], path: Path) -> str:
    """Return a hint that names the newest of the ``older`` snapshots that contains ``path``.

    The snapshot that the user chose may have been taken after the path was removed.
    """
    for snapshot in reversed(older):
        try:
            if len(await follow(catalog.open(snapshot), path)) > len(path):
                return f"the newest one that has it is {snapshot}"
        except OSError, LocalError:
            continue
    return f"no older snapshot has it either ({FROM_THE_ROOT})"
