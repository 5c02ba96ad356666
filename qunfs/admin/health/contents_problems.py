"""The rules of :mod:`.problems` for a cluster that keeps its file contents on block servers.

Each server then has a block server beside its replica, and each block of a file is stored on several of them.  The
*upkeep* process runs three jobs on a schedule: gc deletes unused blocks, a scrub checks and restores the copies, and a
snapshot keeps the blocks of all present files until it expires.

The block servers are queried directly.  What only a scan of all files can show, such as a file that cannot be read,
comes from the records that the last jobs have published on the replicas.
"""

import time
from collections.abc import Iterator
from typing import Final

from qunfs.admin.health import replicas
from qunfs.admin.health.codes import Code, Problem, problem_about
from qunfs.admin.health.silent_servers import problem_of_silence
from qunfs.admin.health.view import ClusterView
from qunfs.base.formatting import counted
from qunfs.base.steps import OR, Do, Step, note
from qunfs.maintenance.snapshots.schedule import is_last_expiring, is_missed
from qunfs.maintenance.upkeep import missing_blocks
from qunfs.maintenance.upkeep.job_clock import SKEW_NS
from qunfs.maintenance.upkeep.schedule import period_s
from qunfs.maintenance.upkeep.scrubbing import NOTHING_FOUND, WITHHOLDS
from qunfs.maintenance.upkeep.shortage import is_out_of_quota, shortage_of
from qunfs.net.blocks.placing import copies, share_of
from qunfs.protocol.model.evidence import SuspicionReason

_LIES: Final = (SuspicionReason.WRONG_BLOCK.value, SuspicionReason.MALFORMED.value)
_SNAPSHOT_SHARE: Final = 0.05
"""Share of a block server's disk that snapshots alone must hold to be blamed.  Dropping them cannot be undone."""


def contents_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems of block servers, quotas, upkeep and snapshots."""
    yield from _block_server_problems(view)
    yield from _space_problems(view)
    yield from _quota_problems(view)
    yield from _scrub_problems(view)
    uptime_s = _median_uptime_s(view.status)
    yield from _job_problems(view, uptime_s)
    yield from _snapshot_problems(view, uptime_s)


def date(seconds: float) -> str:
    """Format a Unix timestamp as local date and time."""
    # A lying client may publish any time, so cap it at one that localtime() accepts.
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(min(seconds, 2**33)))


def _block_server_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield each block server's problems, and a critical one if too few of them can store a new block."""
    failures = view.probe.block_failures if view.probe else {}
    noun = "block server"
    writable = 0
    for server, state in view.blocks.items():
        if not state.is_up:
            if view.status.cause(server) != replicas.NO_NAME_SERVICE:  # A failed lookup is reported for the replica.
                yield problem_of_silence(view, Code.BLOCK_SERVER_DOWN, noun, server, state.reason)
        elif state.is_full:
            yield problem_about(Code.BLOCK_DISK_FULL, noun, server, "disk full")
        elif server in failures:
            yield problem_about(Code.BLOCK_SERVER_FAILING, noun, server, failures[server])
        else:
            writable += 1
        if state.losses:
            yield problem_about(Code.BLOCKS_LOST, noun, server, "has lost blocks")

    needed = copies(view.cluster.quorums)
    if writable < needed:
        text = f"{counted(writable, 'block server')} can store a block, and each block needs {needed}"
        yield Problem(Code.BLOCKS_UNWRITABLE, None, text)


def _space_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem if the block servers' disks are filling up, and another if dropping snapshots would help."""
    usages = [state.usage for state in view.blocks.values() if state.usage]
    if shortage_of(view.cluster, usages).disks or any(state.is_full for state in view.blocks.values()):
        yield Problem(Code.BLOCK_SPACE_LOW, None, "block servers are short of free space")
        smallest_disk = min((usage.total for usage in usages), default=0)
        if _held_by_snapshots(view) / view.cluster.n > _SNAPSHOT_SHARE * smallest_disk:
            yield Problem(Code.SNAPSHOTS_HOLD_SPACE, None, "snapshots hold removed files")


def _held_by_snapshots(view: ClusterView) -> int:
    """Return the bytes on all block servers together that only snapshots hold, as the last gc has measured them."""
    return view.records.gc.bytes if view.records.gc and view.snapshots() else 0


def _quota_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each client whose quota is used up while snapshots retain many removed files.

    It applies only if the block servers hold a whole quota's worth of garbage that is charged to no client, and the
    blocks that only snapshots retain exceed half the quota.
    """
    cluster = view.cluster
    usages = [state.usage for state in view.blocks.values() if state.usage]
    uncharged = [usage.bytes - sum(usage.clients.values()) for usage in usages]
    in_snapshots = _held_by_snapshots(view) / copies(cluster.quorums)  # A quota counts each block once.
    for client in cluster.clients:
        quota = client.quota_bytes or 0
        quota_per_server = share_of(cluster.quorums, quota)
        has_garbage = sum(garbage >= quota_per_server for garbage in uncharged) > cluster.b
        if has_garbage and 2 * in_snapshots > quota and is_out_of_quota(cluster, usages, client):
            text = f"the quota of {client.name} is used up: files that only snapshots hold count against it"
            yield Problem(Code.SNAPSHOTS_HOLD_QUOTA, None, text)


def _scrub_problems(view: ClusterView) -> Iterator[Problem]:
    """Yield what the last scrub has found, and what only the next one can settle."""
    records = view.records
    if view.has_client_keys and not records.is_complete:
        yield Problem(Code.SCRUB_UNKNOWN, None, "the outcome of the last scrub could not be read or verified")
    if records.missing_cause == missing_blocks.LOAD:
        yield Problem(Code.CONTENTS_NOT_FETCHED, None, "a dump was loaded, and no scrub has found all its contents")
    elif records.missing_cause == missing_blocks.UNVERIFIED:
        yield Problem(Code.CONTENTS_UNCONFIRMED, None, "the record of whether contents are missing cannot be verified")

    scrub = records.scrub or NOTHING_FOUND
    for code, count, noun, text in (
        (Code.FILES_UNREADABLE, scrub.lost_files, "file", "that cannot be read in full"),
        (Code.SNAPSHOTS_DAMAGED, scrub.damaged_snapshots, "snapshot", "that cannot be read in full"),
        (Code.COPIES_MISSING, scrub.short, "block", "with too few copies"),
    ):
        if count:
            yield Problem(code, None, f"the last scrub found {counted(count, noun)} {text}")

    # Merely lacking blocks is no lie, because writers pass over a slow server.
    accused = {
        suspect["server"] for suspect in scrub.suspects if suspect["evidence"] in _LIES or WITHHOLDS in suspect["text"]
    }
    for server in sorted(accused):
        yield problem_about(Code.BLOCK_SERVER_ACCUSED, "block server", server, "lied to the last scrub")


def _median_uptime_s(status: replicas.ClusterStatus) -> float:
    """Return for how long the cluster has been up, which one restarted or lying replica does not decide."""
    uptimes = [replica.count("uptime_s") for replica in status.replicas.values()]
    uptimes += [0.0 for _ in status.silent()]
    return sorted(uptimes)[len(uptimes) // 2]


def _job_problems(view: ClusterView, uptime_s: float) -> Iterator[Problem]:
    """Yield a problem for gc and for scrub, if its last run has failed or the next one is overdue."""
    if view.records.lacks_upkeep:
        yield Problem(Code.UPKEEP_NEVER_RAN, None, "upkeep has never run a gc or a scrub")
    for job, record in view.records.upkeep.items():
        every_s = period_s(view.cluster, job)
        # After a long stop every job is overdue, so a newly started cluster gets time to run it.
        catch_up_s = min(every_s, 3600) + 3 * record.took_s
        if record.failures:
            run_now = Step(Do.GC if job == "gc" else Do.SCRUB, "run:", joint=OR)
            text = f"{job} failed: {record.trouble}"
            yield Problem(Code.UPKEEP_FAILED, None, text, steps=(note("it will be retried"), run_now))
        elif uptime_s > catch_up_s and view.now > record.late(every_s):
            is_running = record.runner and view.now < record.due(every_s)
            steps = (note(f"{record.runner} is still running it"),) if is_running else ()
            yield Problem(Code.UPKEEP_LATE, None, f"no {job} has ended since {date(record.since)}", steps=steps)


def _snapshot_problems(view: ClusterView, uptime_s: float) -> Iterator[Problem]:
    """Yield a problem if the newest snapshot is inconsistent, one is missing, or the last one expires."""
    if newest := view.inconsistent_snapshot:
        yield Problem(Code.SNAPSHOT_INCONSISTENT, None, f"newest snapshot {newest.id} is not crash-consistent")
    snapshots = view.snapshots()
    if snapshots is None:
        return

    # A snapshot that is dated in the future would hide all missed ones until then.
    past = [snapshot for snapshot in snapshots if snapshot.at_ns < view.now * 1e9 + SKEW_NS]
    newest_s = max((snapshot.at_ns // 10**9 for snapshot in past), default=0)
    if is_missed(view.cluster, newest_s, view.now, uptime_s):
        since = f"since {date(newest_s)}" if newest_s else "by the schedule"
        yield Problem(Code.SNAPSHOT_MISSED, None, f"no snapshot has been taken {since}")
    elif not snapshots:
        steps = (Step(Do.TAKE_SNAPSHOT, "wait for upkeep, or run:"),) if view.cluster.snapshots.schedule else ()
        yield Problem(Code.NO_SNAPSHOTS, None, "there are no snapshots", steps=steps)

    last = max(snapshots, key=lambda snapshot: snapshot.until_ns, default=None)
    if last and is_last_expiring(view.cluster, last, newest_s, view.now):
        text = f"no snapshot will be left when {last.id} expires at {date(last.until_ns // 10**9)}"
        yield Problem(Code.SNAPSHOTS_EXPIRING, None, text)
