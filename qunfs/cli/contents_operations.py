"""Run gc, scrub and push for ``qunfs contents``, with progress output."""

import time
from collections.abc import Awaitable, Callable
from typing import Final

from qunfs.admin.contents import as_job, note_success, post_collected, post_scrub, surveying
from qunfs.admin.session import run_as
from qunfs.cli.output import print_message
from qunfs.cli.progress import finished, working
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.cluster.times import SAFE_GRACE_S
from qunfs.maintenance.snapshots.scrubbing import scrub_all
from qunfs.maintenance.upkeep import scrubbing
from qunfs.maintenance.upkeep.garbage_collection import GcResult, collect
from qunfs.maintenance.upkeep.reference_scan import ReferenceScan
from qunfs.nfs.service import MetadataService

_BAR_AFTER_S: Final = 2.0


def run[T](
    cluster: Cluster,
    client: str,
    wait: float,
    work: Callable[[ReferenceScan, MetadataService], Awaitable[T]],
    source: Cluster | None = None,
) -> T:
    """Connect as ``client``, and return the result of ``work``, which gets a scanner of files and their blocks.

    On failure, print the reason and exit.
    """
    with working(1, bar_after_s=_BAR_AFTER_S) as show:

        async def surveyed(core: QuClient, service: MetadataService) -> T:
            async with surveying(core, client, show, source) as survey:
                return await work(survey, service)

        return finished(run_as(cluster, client, wait, show, surveyed))


def run_scrub(
    cluster: Cluster,
    client: str,
    wait: float,
    *,
    quick: bool,
    dry_run: bool = False,
    source: Cluster | None = None,
    duty_percent: int = 100,
) -> scrubbing.ScrubResult:
    """Run a scrub through :func:`run`.  Unless it is a dry run, record the result for ``qunfs status``."""

    async def work(survey: ReferenceScan, _: MetadataService) -> scrubbing.ScrubResult:
        began = time.time()
        survey.duty_percent = duty_percent
        async with as_job(survey, client, "scrub", dry_run) as registers:
            done = await scrub_all(survey, quick=quick, dry_run=dry_run, registers=registers)
        old = survey.holders.source
        if done.lost and old and old.left_out:
            print_message(f"the missing blocks may be on old block servers that were left out ({old.reasons()})")
        if not dry_run:
            await post_scrub(survey.holders.blocks, client, done, quick, print_message)
        if not (dry_run or quick or done.undone()):
            await note_success(cluster, client, "scrub", began)
        return done

    return run(cluster, client, wait, work, source)


def run_gc(cluster: Cluster, client: str, wait: float, grace_s: int, dry_run: bool) -> GcResult:
    """Run a garbage collection through :func:`run`.  Unless it is a dry run, record the result for ``qunfs status``."""
    # Replicas refuse a commit that is too late for the cluster's own grace period, but know of no shorter one.  With a
    # shorter one, gc must therefore wait (up to ``writers_s``) until this machine's writers have committed.
    is_short = grace_s < min(SAFE_GRACE_S, cluster.times.gc_grace_s)
    writers_s = wait if is_short and not dry_run else None

    async def work(survey: ReferenceScan, _: MetadataService) -> GcResult:
        began = time.time()
        async with as_job(survey, client, "gc", dry_run):
            done = await collect(survey, grace_s * 10**9, dry_run, writers_s)
        if not dry_run:
            await post_collected(cluster, client, done)
        if not (dry_run or done.undone()):
            await note_success(cluster, client, "gc", began)
        return done

    return run(cluster, client, wait, work)
