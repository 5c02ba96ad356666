"""The upkeep scheduler, which waits until gc, scrub or a snapshot is due.

It asks the servers only for their cluster.toml.  To check a job it starts a child process, which also runs the job if
it is due.  So memory is freed after each run, and each run uses the newest cluster.toml.
"""

import logging
import math
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from qunfs.admin.config_following import POLL_EVERY_S, ConfigFollower
from qunfs.base import lookups, records
from qunfs.base.formatting import in_words
from qunfs.base.own_code import python_command
from qunfs.cluster import FILE_NAME, Cluster, load
from qunfs.cluster.file import ProgramTooOld, has_changed, stamp_of
from qunfs.host import daemon_records, directory_tracking, processes
from qunfs.host.log_file import log_to_standard_error
from qunfs.host.systemd_notify import notify_ready
from qunfs.host.task_dump import dump_on_signal
from qunfs.maintenance.snapshots.schedule import JOB as SNAPSHOT
from qunfs.maintenance.snapshots.schedule import period_of
from qunfs.maintenance.upkeep.schedule import JOBS, JobRecord, minute_or
from qunfs.net.version_negotiation import require_spoken
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks import priority

log = logging.getLogger("qunfs.upkeep")

_CHECK_INTERVAL_MAX_S: Final = 600.0
"""Maximum interval between checks whether a job is due, and so the delay in noticing new settings or others' runs."""
_QUOTA_CHECK_S: Final = 60.0
"""Interval between checks whether gc is due while any client has a quota, so that gc runs soon after one is used up."""
_TICK_S: Final = 2.0
_WITHOUT_REPLICAS_MAX_S: Final = 60.0
"""Time without local replicas after which upkeep exits.  It is longer than a replica's restart takes."""


class _ScheduledJob:
    """The schedule and last known outcome of one upkeep job: gc, scrub or snapshot."""

    def __init__(self, cluster: Cluster, client: str, name: str) -> None:
        self._run_directory = cluster.run_directory
        self._client = client
        self.name = name
        self.every_s = period_of(cluster, name)
        self.adopted = cluster
        """The newest version from the servers.  It counts only if it is newer than the directory's file."""
        self._seen = cluster.stamp, cluster.version
        self.record = JobRecord(int(time.time()))
        self.is_stuck = False
        """True if the last attempt to check whether the job is due failed, which ``record`` cannot show."""

    def follow(self) -> None:
        """Run the job whenever it is due, for ever.  The first check is delayed, so a short-lived cluster skips it."""
        wait_s = minute_or(self.every_s)
        while True:
            self._sleep(wait_s)
            self.is_stuck = not self._check()
            # Back off while checks fail.  Otherwise wait until the job is due.
            ahead_s = 2 * wait_s if self.is_stuck else self.record.due(self.every_s) - time.time()
            shortest_s = minute_or(self.every_s) / 4
            longest_s = min(self.every_s, _CHECK_INTERVAL_MAX_S)
            wait_s = min(max(ahead_s, shortest_s), longest_s)

    def _sleep(self, wait_s: float) -> None:
        """Sleep for ``wait_s`` seconds, but wake early to check quotas or to apply a new snapshot schedule."""
        step_s = _TICK_S if self.name == SNAPSHOT else _QUOTA_CHECK_S
        while wait_s > 0 or (self.name == SNAPSHOT and math.isinf(self.every_s)):
            time.sleep(min(wait_s, step_s) if wait_s > 0 else step_s)
            wait_s -= step_s
            if self._has_quotas_to_watch() or self._has_new_schedule():
                return

    def cluster(self) -> Cluster:
        """Return the newest version of cluster.toml.  Raises LocalError or OSError."""
        saved = load(directory_tracking.now(self._run_directory).parent)
        return replace(self.adopted, directory=saved.directory) if self.adopted.version > saved.version else saved

    def _has_new_schedule(self) -> bool:
        """Return whether cluster.toml has changed, and has or had a snapshot schedule."""
        if self.name == SNAPSHOT:
            with suppress(LocalError, OSError):
                directory = directory_tracking.now(self._run_directory).parent
                if (seen := (stamp_of((directory / FILE_NAME).stat()), self.adopted.version)) != self._seen:
                    self._seen = seen
                    before_s = self.every_s
                    self.every_s = period_of(self.cluster(), SNAPSHOT)
                    if math.isinf(before_s):
                        self.record = JobRecord(int(time.time()))
                    return math.isfinite(min(before_s, self.every_s))
        return False

    def _has_quotas_to_watch(self) -> bool:
        if self.name == "gc" and not self.is_stuck and math.isfinite(self.every_s):
            with suppress(LocalError, OSError):
                return any(client.quota_bytes is not None for client in self.cluster().clients)
        return False

    def _check(self) -> bool:
        """Start a child process that runs the job if it is due.  Return whether the child reported the job's state."""
        try:
            words = [str(directory_tracking.now(self._run_directory).parent), self._client, self.name, str(os.getpid())]
            command = python_command("qunfs.daemons.upkeep_run", *words)
            child = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False)
        except OSError as error:
            log.error("%s cannot be started: %s", self.name, error)
            return False
        if child.returncode < 0:
            log.error("%s was killed by signal %d", self.name, -child.returncode)
        if child.returncode or not child.stdout:
            return False
        self.every_s, self.record = records.load(tuple[float, JobRecord], child.stdout)
        return True


def run_upkeep(cluster: Cluster, client: str, metrics: str | None, with_replicas: bool = False) -> None:
    """Run the jobs until SIGTERM or SIGINT, or with ``with_replicas`` until this machine's replicas have exited.

    Raises ProgramTooOld if the cluster's protocol is raised beyond this release, so that systemd starts the new
    release.
    """
    require_spoken(cluster.protocol, str(cluster.directory))
    ending = {signal.SIGTERM, signal.SIGINT}
    # Children inherit this mask.  The kernel kills them when this process exits.
    signal.pthread_sigmask(signal.SIG_BLOCK, ending)
    log_to_standard_error()
    priority.lower_process()
    run_directory = cluster.run_directory
    directory_tracking.hold(run_directory)
    jobs = [_ScheduledJob(cluster, client, name) for name in (*JOBS, SNAPSHOT)]
    if metrics is not None:
        from qunfs.admin.metrics import upkeep

        upkeep.serve(cluster, metrics, lambda: {job.name: (job.record, job.every_s, job.is_stuck) for job in jobs})
    log.info("upkeep runs as %s", client)
    if not with_replicas:
        notify_ready(f"runs as {client}")
    has_low_priority = priority.lower_session()
    replicas_seen_at = time.monotonic()
    for job in jobs:
        threading.Thread(target=job.follow, name=job.name, daemon=True).start()
    # Replicas that were started with this process need time to listen, and have the same file.
    delay_s = _WITHOUT_REPLICAS_MAX_S if with_replicas else 0.0
    threading.Thread(target=_follow_file, args=(jobs, client, delay_s), name="config", daemon=True).start()
    while signal.sigtimedwait(ending, _TICK_S) is None:
        cluster = _refreshed(cluster, run_directory)
        has_low_priority = has_low_priority or priority.lower_session()
        if not with_replicas or _has_replicas(cluster):
            replicas_seen_at = time.monotonic()
        elif time.monotonic() - replicas_seen_at > _WITHOUT_REPLICAS_MAX_S or not lookups.exists(
            directory_tracking.now(run_directory)
        ):
            break
    log.info("upkeep stops")


def _follow_file(jobs: list[_ScheduledJob], client: str, delay_s: float) -> None:
    """Give the jobs each version of cluster.toml that the servers elect, for ever."""
    time.sleep(delay_s)
    follower = ConfigFollower(client)
    while True:
        with suppress(LocalError, OSError):  # The jobs report an unusable file or key.
            cluster = jobs[0].cluster()
            if (latest := follower.latest(cluster)) is not cluster:
                for job in jobs:
                    job.adopted = latest
        time.sleep(POLL_EVERY_S)


def _refreshed(cluster: Cluster, run_directory: Path) -> Cluster:
    """Return the cluster, reloaded if its file has changed and is readable.  Raises ProgramTooOld."""
    try:
        cluster = replace(cluster, directory=directory_tracking.now(run_directory).parent)
        return load(cluster.directory) if has_changed(cluster) else cluster
    except ProgramTooOld:
        raise
    except OSError, LocalError:  # The file may be half copied.
        return cluster


def _has_replicas(cluster: Cluster) -> bool:
    with suppress(OSError):
        return any(processes.replica_pid(one, server) is not None for one in cluster.sets() for server in range(one.n))
    return True


def main(directory: str, client: str, metrics: str) -> str | None:
    """Run the upkeep that ``qunfs up`` starts, and return the error that has ended it."""
    dump_on_signal()
    try:
        cluster = load(directory)
        with ExitStack() as stack:
            try:
                stack.enter_context(daemon_records.claimed(processes.upkeep_file(cluster), launch=(client, metrics)))
            except BlockingIOError:  # Another command has started it at the same time.
                return None
            run_upkeep(cluster, client, metrics or None, with_replicas=True)
    except (LocalError, OSError) as error:
        return f"upkeep stops: {in_words(error)}"
    return None


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
