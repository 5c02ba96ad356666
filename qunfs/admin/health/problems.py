"""Derive a cluster's problems, and one verdict, from its collected state.  Nothing here does I/O."""

import math
import time
from collections.abc import Iterator
from dataclasses import replace
from enum import IntEnum
from typing import Final, NamedTuple

from qunfs.admin.health import replicas
from qunfs.admin.health.codes import CRITICAL, UNKNOWN, WARNING, Code, Problem, problem_about
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.health.view import ClusterView, ResizeStage, level_of
from qunfs.base.formatting import counted, named, quoted, size
from qunfs.base.steps import OR, Do, Step, Steps, note
from qunfs.host.deaths import OUT_OF_MEMORY, Death
from qunfs.host.mounts import EXPIRED, REFUSED
from qunfs.maintenance.snapshots.schedule import is_last_expiring, is_missed
from qunfs.maintenance.upkeep import missing_blocks
from qunfs.maintenance.upkeep.job_clock import SKEW_NS
from qunfs.maintenance.upkeep.schedule import period_s
from qunfs.maintenance.upkeep.scrubbing import WITHHOLDS
from qunfs.maintenance.upkeep.shortage import is_out_of_quota, shortage_of
from qunfs.net.blocks.placing import copies, share_of
from qunfs.protocol.model.evidence import SuspicionReason
from qunfs.protocol.model.quorum import mask_of, servers_of
from qunfs.protocol.replica import namespace_loss

_LIES: Final = (SuspicionReason.WRONG_BLOCK.value, SuspicionReason.MALFORMED.value)
_GROWTH_MIN: Final = 1 << 20
_GROWTH_MARGIN: Final = 4
"""A client is named once its metadata would not fit this often into the free space.  It takes more space on disk."""
_SNAPSHOT_SHARE: Final = 0.05
"""Share of a block server's disk that snapshots alone must hold to be blamed.  Dropping them cannot be undone."""
_CANNOT_FINISH: Final = (note("it cannot finish"), Step(Do.SALVAGE, "stop the servers, and run:"))
_COPY_REGISTERS: Final = (note("move its data/registers away, and it copies them from the others"),)
_CUT_REGISTERS_LOG: Final = (Step(Do.STOP_AND_ACCEPT_LOSS, "to give up their newest writes:"),)
_WAITS_TO_CONVERT: Final = "waits for free space to add checksums to its database"
_CANNOT_CONVERT: Final = "could not add checksums to its database"
_UNACKNOWLEDGED: Final = "serves, but too few others have noted how recent its data is"


class Health(IntEnum):
    """The verdict of ``status --check``.  Its value is the exit code, as is usual for monitoring plug-ins."""

    HEALTHY = 0
    DEGRADED = 1
    DOWN = 2
    UNKNOWN = 3


class Verdict(NamedTuple):
    """The result of a check, with a line for each problem."""

    health: Health
    summary: str
    problems: tuple[str, ...] = ()


def problems(view: ClusterView) -> list[Problem]:
    """Return all problems, the worst first."""
    found = [*_of_resize(view), *_of_service(view), *_of_replicas(view), *_of_liars(view)]
    found += [*_of_links(view.status), *_of_clients(view), *_of_growth(view)]
    if view.cluster.replicates_contents:
        found += [*_of_block_servers(view), *_of_quotas(view), *_of_scrub(view), *_of_upkeep(view)]
    found = [view.with_remedy(one, one.steps or one.code.steps) for one in found]
    return sorted(found, key=lambda one: -one.code.severity)


def verdict(view: ClusterView, found: list[Problem] | None = None) -> Verdict:
    """Return the verdict that the worst problem implies.  ``found`` gives the view's problems with other remedies."""
    found = [one for one in found or problems(view) if one.code.severity >= UNKNOWN]
    n = view.cluster.n
    lines = tuple(_line(one) for one in found if one.code.severity is not CRITICAL)
    if not found:
        blocks = f" and {counted(n, 'block server')}" if view.cluster.replicates_contents else ""
        return Verdict(Health.HEALTHY, f"reads and writes work, with {counted(n, 'replica')}{blocks}")
    if found[0].code is Code.RESIZE_PAUSED:  # Omit the other lines, which only say that each server refuses clients.
        return Verdict(Health.DOWN, _line(found[0]))
    if found[0].code.severity is CRITICAL:
        return Verdict(Health.DOWN, found[0].summary, lines)
    summary = f"{'reads and writes work' if view.probe else 'a quorum answers'}; {counted(len(lines), 'problem')}"
    return Verdict(Health.DEGRADED if found[0].code.severity is WARNING else Health.UNKNOWN, summary, lines)


def _line(one: Problem) -> str:
    """Format a problem for ``status --check``.  Scripts match the lines about one server, so most get no remedy."""
    has_remedy = one.server is None or one.code in (Code.BLOCKS_LOST, Code.DATA_MISSING, Code.DATA_DELETED)
    return f"{one.summary}; {one.remedy}" if has_remedy else one.summary


def date(seconds: float) -> str:
    """Format a Unix timestamp as local date and time."""
    return time.strftime("%Y-%m-%d %H:%M", time.localtime(min(seconds, 2**33)))


def _of_resize(view: ClusterView) -> Iterator[Problem]:
    if view.resize is None:
        return
    (stage, absent) = view.resize
    (old, new) = map(level_of, view.cluster.sets())
    what = "names and contents have" if view.cluster.replicates_contents else "names have"
    if stage is ResizeStage.SWITCHED:
        text = "this machine lacks the last cluster.toml of a resize, so upkeep and commands fail"
        detail = f"a resize has switched to the new servers, so {what} {new}; {text}"
        yield Problem(Code.RESIZE_UNFINISHED, None, text, detail)
    elif stage is ResizeStage.SEALED and (view.probe is None or view.probe.failure):
        text = f"the servers are sealed for a resize to {new}, and all operations wait"
        yield Problem(Code.RESIZE_PAUSED, None, text)
    else:
        silent = f"; no answer from new {named('server', absent)}" if absent else ""
        text = f"a resize to {new} is under way; until the switch, {what} {old}{silent}"
        yield Problem(Code.RESIZE_RUNNING, None, text)


def _of_service(view: ClusterView) -> Iterator[Problem]:
    """Yield cluster-wide availability problems.  A test read and write (probe) overrides the replicas' reports."""
    status = view.status
    if view.probe and view.probe.key_failure:
        yield Problem(Code.NO_CONTENTS_KEY, None, f"this client can read no file: {view.probe.key_failure}")
    if view.probe and view.probe.failure:
        yield Problem(Code.UNAVAILABLE, None, view.probe.failure)
    elif view.probe is None and (waiting := replicas.what_is_missing(status)):
        yield Problem(Code.UNAVAILABLE, None, f"operations wait {waiting}")
    if status.has_lost_namespace():
        yield Problem(Code.NAMESPACE_LOST, None, namespace_loss.SUMMARY)
    free = status.those(lambda one: not one.is_full)
    if len(free) < len(status.replicas) and view.cluster.quorums.lacking(mask_of(free)):
        text = "too few replicas have free space"
        yield Problem(Code.NO_SPACE, None, f"nothing can be created: {text}", text)
    if not view.has_client_keys:
        what = "scrubs, upkeep and other mounts, or " if view.cluster.replicates_contents else ""
        yield Problem(Code.NO_CLIENT_KEYS, None, f"a server's keys do not show {what}whether reads and writes work")
    if replicas.is_upgrading(status):
        yield Problem(Code.UPGRADE_UNFINISHED, None, "an upgrade is unfinished")


def _silent(code: Code, noun: str, server: int, reason: str | None, view: ClusterView) -> Problem:
    """Return the problem for a replica or block server that does not reply, with its cause and remedy."""
    cause = replicas.cause_of(reason)
    if cause == replicas.NO_NAME_SERVICE:
        return Problem(Code.NAME_LOOKUP_FAILED, server, f"this machine cannot look up the name of server {server}")
    steps = replicas.STEPS.get(cause, ())
    if why := view.missing_disks.get(server):
        steps = why.steps
    elif death := view.deaths.get(server):
        steps = _after_death(death)
    elif code is Code.BLOCK_SERVER_DOWN and (death := view.deaths_of_blocks.get(server)):
        steps = _after_deaths_of_blocks(view, server, death)
    elif server in view.unreadable:
        steps = (note("it cannot use its data"), Step(Do.FROM_NOTHING, "see its log, check its disk, then run:"))
    elif view.rows and view.rows[server]["state"] == replicas.NOT_RUNNING:
        steps = (Step(Do.UP, "start what does not run:"),)
    is_plain = cause in (replicas.REFUSED, replicas.TIMED_OUT)
    return problem_about(code, noun, server, cause, "" if is_plain else str(reason), steps)


def _after_death(death: Death) -> Steps:
    """Return the remedy for a replica that a signal has ended."""
    if not death.is_chronic:
        return note(str(death)), Step(Do.UP, "start what does not run:")
    if death.cause == OUT_OF_MEMORY:
        return note(str(death)), note("give it more memory before you start it again")
    checks = note("see its log, and check its disk, free space and memory")
    return note(str(death)), checks, Step(Do.FROM_NOTHING, condition="its data is the cause")


def _after_deaths_of_blocks(view: ClusterView, server: int, death: Death) -> Steps:
    """Return the remedy for a block server that is no longer restarted."""
    steps = [note(str(death)), note("see its replica's log, and check its disk, free space and memory")]
    others_are_whole = all(one.is_up and not one.losses for other, one in view.blocks.items() if other != server)
    if death.cause != OUT_OF_MEMORY and copies(view.cluster.quorums) > 1 and others_are_whole:
        folder = quoted(view.cluster.blocks_directory(server))
        steps.append(note(f"move everything in {folder} to another folder", "its files are the cause"))
    return (*steps, Step(Do.UP, "when the cause is gone:"))


def _of_replicas(view: ClusterView) -> Iterator[Problem]:
    status = view.status
    latest = replicas.newest(status)
    forks = replicas.forked(status)
    clocks = replicas.skewed_clocks(status)
    stopped_empty = [row["server"] for row in view.rows if row["state"] == replicas.NOT_RUNNING and "lacks_data" in row]
    ruined = [server for server in view.unreadable if not view.may_accept_loss(server)]
    if stuck := replicas.beyond_rebuilding(status, [*stopped_empty, *ruined]):
        text = f"too few servers have their data to rebuild {named('server', stuck)}"
        yield Problem(Code.TOO_FEW_DISKS, None, text)
    for server, replica in status.replicas.items():
        if replica.lacks_data:
            what = "is empty" if replica.lacks_data == "empty" else "has an older copy"
            steps: Steps = (note("mount its own disk there, and restart it"),) if stuck else ()
            if not stuck and status.those(lambda one: one.count("damaged_objects") > 0):
                steps = (
                    note("restart it with its own disk, or wait for the others' repairs"),
                    Step(Do.FROM_NOTHING, condition="those never end"),
                )
            yield problem_about(Code.DATA_MISSING, "replica", server, f"its data directory {what}", steps=steps)
    for server in status.silent():
        yield _silent(Code.REPLICA_DOWN, "replica", server, status.why.get(server), view)
    for server, replica in status.replicas.items():
        name = f"replica {server}"
        damaged = int(replica.count("damaged_objects"))
        version = replica.file_version or latest
        damage = f"{name} has damaged data in {counted(damaged, 'object')}"
        progress = replicas.progress(server, replica)
        outdated = f"{name} uses version {version}, not {latest}"
        lacks_registers = replica.is_ready and replica.lacks_registers is not None
        needed = replica.count("conversion_bytes")
        free = replica.count("bytes_free")
        is_idle = needed > 0 and replica.rewrite_percent is None
        lacks_space = is_idle and "bytes_free" in replica.values and free < needed
        has_failed = is_idle and not lacks_space and replica.rewrite_failure is not None
        shortage = f"{name} {_WAITS_TO_CONVERT}: it needs {size(int(needed))}, and has {size(int(free))}"
        failure = f"{name} {_CANNOT_CONVERT}: {replica.rewrite_failure}"
        rules = {
            "clock": (Code.CLOCK_WRONG, server in status.wrong_clocks, clocks.get(server, "")),
            "is learning its data from the others": (Code.REPLICA_REBUILDING, replica.is_rebuilding, progress),
            replicas.STARTING: (Code.REPLICA_STARTING, replica.is_starting and not replica.lacks_data, ""),
            replicas.lack_of_registers(replica): (Code.REGISTERS_MISSING, lacks_registers, ""),
            _UNACKNOWLEDGED: (Code.START_UNACKNOWLEDGED, replica.is_unnoted, ""),
            "is in a drill": (Code.SERVER_IN_DRILL, bool(replica.drill), f"{name} is in a drill: {replica.drill}"),
            "disk full": (Code.DISK_FULL, replica.is_full, ""),
            "disk nearly full": (Code.DISK_SPACE_LOW, replica.is_nearly_full and not replica.is_full, ""),
            "its files were deleted, or hidden by a mount": (Code.DATA_DELETED, replica.has_deleted_files, ""),
            "has damaged data": (Code.DATA_DAMAGED, damaged > 0, damage),
            "has repaired damaged data": (Code.DATA_REPAIRED, replica.count("repairs_since_empty") > 0, ""),
            _WAITS_TO_CONVERT: (Code.CONVERSION_WAITING, lacks_space, shortage),
            _CANNOT_CONVERT: (Code.CONVERSION_FAILED, has_failed, failure),
            "goes by an older cluster.toml": (Code.CONFIG_OUTDATED, version < latest, outdated),
            "goes by a fork of this machine's cluster.toml": (Code.CONFIG_FORKED, server in forks, ""),
        }
        remedies: dict[Code, Steps] = {Code.REPLICA_REBUILDING: _CANNOT_FINISH if server in stuck else ()}
        if replica.lacks_registers == "log damaged":
            remedies[Code.REGISTERS_MISSING] = _COPY_REGISTERS if view.cluster.t else _CUT_REGISTERS_LOG
        for text, (code, applies, detail) in rules.items():
            if applies:
                one = problem_about(code, "replica", server, text, steps=remedies.get(code, ()))
                yield replace(one, detail=detail, clause=None) if detail else one
    yield from (Problem(Code.CLOCK_SKEWED, who, text) for who, text in clocks.items() if who not in status.wrong_clocks)


def _of_liars(view: ClusterView) -> Iterator[Problem]:
    liars = {one["server"] for one in replicas.suspects(view.status, view.mounts, view.proofs) if one["proof"]}
    liars.update(view.probe.liars if view.probe else ())
    for server in sorted(liars):
        yield Problem(Code.SERVER_LIES, server, f"server {server}: proven to lie")
    for server in sorted({one["server"] for one in view.accusations} - liars):
        tellers = ", ".join(one["told_by"] for one in view.accusations if one["server"] == server)
        yield Problem(Code.SERVER_ACCUSED, server, f"server {server}: lies or is damaged, according to {tellers}")


def _of_links(status: ClusterStatus) -> Iterator[Problem]:
    """Yield a problem for each replica that reports a broken link.

    The reporter is blamed, so that a lying replica can only make itself count as faulty.
    """
    alike: dict[tuple[int, str, bool], list[int]] = {}
    for link in replicas.broken_links(status):
        alike.setdefault((link.server, link.cause, link.confirmed), []).append(link.cannot_reach)
    for (server, cause, confirmed), peers in alike.items():
        cannot = "cannot reach" if confirmed else "says that it cannot reach"
        text = f"{cannot} {named('replica', peers)} ({cause})"
        yield replace(problem_about(Code.LINK_BROKEN, "replica", server, text), peers=tuple(peers))


def _of_clients(view: ClusterView) -> Iterator[Problem]:
    latest = replicas.newest(view.status)
    for one in replicas.older_here(view.status, view.mounts):
        yield Problem(Code.CLIENT_OUTDATED, None, f"{one.text}, not {latest}")
    for name, missed in replicas.cut_off(view.status):
        for server in servers_of(missed):
            yield Problem(Code.CLIENT_CUT_OFF, server, f"client {name} does not reach replica {server}")
    for record in view.mounts:
        if record.waiting:
            yield Problem(Code.MOUNT_WAITING, None, f"{record.mountpoint}: {record.waiting}")
        if record.statistics.get(EXPIRED):
            yield Problem(Code.MOUNT_EXPIRED, None, f"{record.mountpoint}: its snapshot has expired or was dropped")
        if refused := int(record.statistics.get(REFUSED, 0)):
            text = f"{record.mountpoint}: replicas refused {counted(refused, 'acknowledged update')}"
            yield Problem(Code.UPDATES_REFUSED, None, text)
    for record, command in view.killed_mounts:
        text = f"{record.mountpoint} (process {record.pid}, {record.client}) was killed"
        yield Problem(Code.MOUNT_KILLED, None, text, steps=(Step(Do.UNMOUNT, "first:", argument=command),))
    for folder in view.lost_folders:
        yield Problem(Code.FOLDER_LOST, None, str(folder), steps=folder.remedy())


def _of_growth(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each confined client whose metadata nears its daily allowance, or could fill the disks."""
    for client in view.cluster.clients:
        percents = {}
        large_totals = {}
        for server, replica in view.status.replicas.items():
            level, allowance, total = replica.growth.get(client.index, (0, 0, 0))
            if 2 * level > allowance > 0:
                percents[server] = math.ceil(100 * level / allowance)
            total = min(total, int(replica.count("bytes_used")))
            free = replica.count("bytes_free") if "bytes_free" in replica.values else math.inf
            if total > max(_GROWTH_MIN, 0 if replica.is_full else free / _GROWTH_MARGIN):
                large_totals[server] = total
        facts = []
        if percent := view.status.highest(percents):
            effect = "so it gets ENOSPC" if percent > 100 else "beyond 100% it gets ENOSPC"
            facts.append(f"has used {percent}% of its daily allowance for metadata ({effect})")
        if total := view.status.highest(large_totals):
            facts.append(f"has added {total >> 20:,} MiB of metadata, a lot compared with the replicas' free space")
        if facts:
            yield Problem(Code.CLIENT_GROWING, None, f"client {client.name} {' and '.join(facts)}")


def _of_block_servers(view: ClusterView) -> Iterator[Problem]:
    failures = view.probe.block_failures if view.probe else {}
    writable = 0
    needed = copies(view.cluster.quorums)
    noun = "block server"
    for server, state in view.blocks.items():
        if not state.is_up:
            if view.status.cause(server) != replicas.NO_NAME_SERVICE:  # Otherwise that is the one problem.
                yield _silent(Code.BLOCK_SERVER_DOWN, noun, server, state.reason, view)
        elif state.is_full:
            yield problem_about(Code.BLOCK_DISK_FULL, noun, server, "disk full")
        elif server in failures:
            yield problem_about(Code.BLOCK_SERVER_FAILING, noun, server, failures[server])
        else:
            writable += 1
        if state.losses:
            yield problem_about(Code.BLOCKS_LOST, noun, server, "has lost blocks")
    if writable < needed:
        text = f"{counted(writable, 'block server')} can store a block, and each block needs {needed}"
        yield Problem(Code.BLOCKS_UNWRITABLE, None, text)
    usages = [state.usage for state in view.blocks.values() if state.usage]
    if shortage_of(view.cluster, usages).disks or any(state.is_full for state in view.blocks.values()):
        yield Problem(Code.BLOCK_SPACE_LOW, None, "block servers are short of room")
        smallest = min((usage.total for usage in usages), default=0)
        if _held_by_snapshots(view) / view.cluster.n > _SNAPSHOT_SHARE * smallest:
            yield Problem(Code.SNAPSHOTS_HOLD_SPACE, None, "snapshots hold removed files")


def _held_by_snapshots(view: ClusterView) -> int:
    """Return the bytes on all block servers together that only snapshots hold, as the last gc has measured them."""
    return view.records.gc["bytes"] if view.records.gc and view.snapshots() else 0


def _of_quotas(view: ClusterView) -> Iterator[Problem]:
    """Yield a problem for each client whose quota is used up while snapshots retain many removed files.

    It applies only if the block servers hold a whole quota's worth of garbage that is charged to no client, and the
    blocks that only snapshots retain exceed half the quota.
    """
    cluster = view.cluster
    usages = [one.usage for one in view.blocks.values() if one.usage]
    pinned = _held_by_snapshots(view) / copies(cluster.quorums)
    for client in cluster.clients:
        share = share_of(cluster.quorums, quota := client.quota_bytes or 0)
        has_garbage = sum(usage.bytes - sum(usage.clients.values()) >= share for usage in usages) > cluster.b
        if has_garbage and 2 * pinned > quota and is_out_of_quota(cluster, usages, client):
            text = f"the quota of {client.name} is used up: files that only snapshots hold count against it"
            yield Problem(Code.SNAPSHOTS_HOLD_QUOTA, None, text)


def _of_scrub(view: ClusterView) -> Iterator[Problem]:
    if view.has_client_keys and not view.records.is_complete:
        yield Problem(Code.SCRUB_UNKNOWN, None, "the outcome of the last scrub could not be read or verified")
    if view.records.missing_cause == missing_blocks.LOAD:
        yield Problem(Code.CONTENTS_NOT_FETCHED, None, "a dump was loaded, and no scrub has found all its contents")
    elif view.records.missing_cause == missing_blocks.UNVERIFIED:
        yield Problem(Code.CONTENTS_UNCONFIRMED, None, "the record of whether contents are missing cannot be verified")
    for code, key, noun, text in (
        (Code.FILES_UNREADABLE, "lost_files", "file", "that cannot be read in full"),
        (Code.SNAPSHOTS_DAMAGED, "damaged_snapshots", "snapshot", "that cannot be read in full"),
        (Code.COPIES_MISSING, "short", "block", "with too few copies"),
    ):
        if count := (view.records.scrub or {}).get(key):
            yield Problem(code, None, f"the last scrub found {counted(count, noun)} {text}")
    suspects = (view.records.scrub or {}).get("suspects", ())
    for server in sorted({one["server"] for one in suspects if one["evidence"] in _LIES or WITHHOLDS in one["text"]}):
        yield problem_about(Code.BLOCK_SERVER_ACCUSED, "block server", server, "lied to the last scrub")


def _of_upkeep(view: ClusterView) -> Iterator[Problem]:
    """Yield the problems of scheduled gc, scrub and snapshots.  A newly started cluster gets time to catch up."""
    status = view.status
    now = view.now
    uptimes = [0.0] * len(status.silent()) + [one.count("uptime_s") for one in status.replicas.values()]
    up_s = sorted(uptimes)[len(uptimes) // 2]
    for job, record in view.records.upkeep.items():
        every_s = period_s(view.cluster, job)
        if record.failures:
            steps: Steps = (note("it will be retried"), Step(Do.GC if job == "gc" else Do.SCRUB, "run:", joint=OR))
            yield Problem(Code.UPKEEP_FAILED, None, f"{job} failed: {record.trouble}", steps=steps)
        elif up_s > min(every_s, 3600) + 3 * record.took_s and now > record.late(every_s):
            is_running = record.runner and now < record.due(every_s)
            steps = (note(f"{record.runner} is still running it"),) if is_running else ()
            yield Problem(Code.UPKEEP_LATE, None, f"no {job} has ended since {date(record.since)}", steps=steps)
    if newest := view.inconsistent_snapshot:
        yield Problem(Code.SNAPSHOT_INCONSISTENT, None, f"newest snapshot {newest.id} is not crash-consistent")
    if (snapshots := view.snapshots()) is not None:
        newest_s = max((one.at_ns // 10**9 for one in snapshots if one.at_ns < now * 1e9 + SKEW_NS), default=0)
        if is_missed(view.cluster, newest_s, now, up_s):
            since = f"since {date(newest_s)}" if newest_s else "by the schedule"
            yield Problem(Code.SNAPSHOT_MISSED, None, f"no snapshot has been taken {since}")
        last = max(snapshots, key=lambda one: one.until_ns, default=None)
        if last and is_last_expiring(view.cluster, last, newest_s, now):
            text = f"no snapshot will be left when {last.id} expires at {date(last.until_ns // 10**9)}"
            yield Problem(Code.SNAPSHOTS_EXPIRING, None, text)
