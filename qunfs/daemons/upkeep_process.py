"""The process that waits for gc, scrub and snapshots to be due.

It has no connections.  For each look at a job's record it starts a child, which also does the job.  So memory goes back
after each run, and each goes by the newest cluster.toml.
"""

import json
import logging
import math
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from qunfs import cluster
from qunfs.block_server import priority
from qunfs.cluster import Cluster
from qunfs.cluster.file import ProgramTooOld, has_changed, stamp_of
from qunfs.host import processes, whereabouts
from qunfs.host.log_file import log_to_standard_error
from qunfs.host.notifying import tell_ready
from qunfs.host.task_dump import dump_on_signal
from qunfs.protocol.model.errors import LocalError
from qunfs.snapshots.schedule import JOB as SNAPSHOT
from qunfs.snapshots.schedule import period_of
from qunfs.upkeep.schedule import JOBS, Record, minute_or

log = logging.getLogger("qunfs.upkeep")

_LOOK_MAX_S: Final = 600.0
"""How soon other times in cluster.toml, and what other machines have done, are known here."""
_QUOTA_LOOK_S: Final = 60.0
"""How soon gc runs when a quota is used up."""
_TICK_S: Final = 2.0
_ALONE_MAX_S: Final = 60.0
"""Longer than a replica is away for a restart."""


class _Job:
    """One job, as this machine last saw it."""

    def __init__(self, loaded: Cluster, client: str, name: str) -> None:
        self._run_directory, self._client, self.name = loaded.run_directory, client, name
        self.every_s, self._seen = period_of(loaded, name), loaded.stamp
        self.record = Record(int(time.time()))
        self.is_stuck = False
        """Whether the last look failed.  The record cannot tell of that."""

    def follow(self) -> None:
        """For ever.  The first look comes late, so that it costs nothing to start a cluster for a moment."""
        wait_s = minute_or(self.every_s)
        while True:
            self._sleep(wait_s)
            self.is_stuck = not self._look()
            ahead_s = 2 * wait_s if self.is_stuck else self.record.due(self.every_s) - time.time()
            wait_s = min(max(ahead_s, minute_or(self.every_s) / 4), self.every_s, _LOOK_MAX_S)

    def _sleep(self, wait_s: float) -> None:
        step_s = _TICK_S if self.name == SNAPSHOT else _QUOTA_LOOK_S
        while wait_s > 0 or (self.name == SNAPSHOT and math.isinf(self.every_s)):
            time.sleep(min(wait_s, step_s) if wait_s > 0 else step_s)
            wait_s -= step_s
            if self._has_quotas_to_watch() or self._has_new_schedule():
                return

    def _has_new_schedule(self) -> bool:
        """Return whether cluster.toml has changed and has a schedule of snapshots, or had one."""
        if self.name == SNAPSHOT:
            with suppress(LocalError, OSError):
                directory = whereabouts.now(self._run_directory).parent
                if (stamp := stamp_of((directory / cluster.FILE_NAME).stat())) != self._seen:
                    self._seen, before_s = stamp, self.every_s
                    self.every_s = period_of(cluster.load(directory), SNAPSHOT)
                    if math.isinf(before_s):
                        self.record = Record(int(time.time()))
                    return math.isfinite(min(before_s, self.every_s))
        return False

    def _has_quotas_to_watch(self) -> bool:
        if self.name == "gc" and not self.is_stuck and math.isfinite(self.every_s):
            with suppress(LocalError, OSError):
                loaded = cluster.load(whereabouts.now(self._run_directory).parent)
                return any(client.quota_bytes is not None for client in loaded.clients)
        return False

    def _look(self) -> bool:
        try:
            words = [str(whereabouts.now(self._run_directory).parent), self._client, self.name, str(os.getpid())]
            command = [sys.executable, "-m", "qunfs.daemons.upkeep_run", *words]
            child = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False)
        except OSError as error:
            log.error("%s cannot be started: %s", self.name, error)
            return False
        if child.returncode < 0:
            log.error("%s was killed by signal %d", self.name, -child.returncode)
        if child.returncode or not child.stdout:
            return False
        self.every_s, fields = json.loads(child.stdout)
        self.record = Record(*fields)
        return True


def keep(loaded: Cluster, client: str, metrics: str | None, with_replicas: bool = False) -> None:
    """Run the jobs until SIGTERM or SIGINT, or ``with_replicas`` until this machine's replicas have ended.

    Raises ProgramTooOld when the cluster's protocol is raised beyond this release, so that a unit starts the new one.
    """
    ending = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, ending)  # children inherit this: the kernel kills them with this process
    log_to_standard_error()
    priority.lower_process()
    whereabouts.hold(run_directory := loaded.run_directory)
    jobs = [_Job(loaded, client, name) for name in (*JOBS, SNAPSHOT)]
    if metrics is not None:
        from qunfs.metrics import upkeep

        upkeep.serve(loaded, metrics, lambda: {job.name: (job.record, job.every_s, job.is_stuck) for job in jobs})
    log.info("upkeep runs as %s", client)
    if not with_replicas:
        tell_ready(f"runs as {client}")
    is_low, seen = priority.lower_session(), time.monotonic()
    for job in jobs:
        threading.Thread(target=job.follow, name=job.name, daemon=True).start()
    while signal.sigtimedwait(ending, _TICK_S) is None:
        loaded = _refreshed(loaded, run_directory)
        is_low = is_low or priority.lower_session()
        if not with_replicas or _has_replicas(loaded):
            seen = time.monotonic()
        elif time.monotonic() - seen > _ALONE_MAX_S or not whereabouts.now(run_directory).exists():
            break
    log.info("upkeep stops")


def _refreshed(loaded: Cluster, run_directory: Path) -> Cluster:
    """Return the cluster as its file has it now, or as it was if that cannot be read.  Raises ProgramTooOld."""
    try:
        loaded = replace(loaded, directory=whereabouts.now(run_directory).parent)
        return cluster.load(loaded.directory) if has_changed(loaded) else loaded
    except ProgramTooOld:
        raise
    except (OSError, LocalError):  # it may be half copied
        return loaded


def _has_replicas(loaded: Cluster) -> bool:
    with suppress(OSError):
        return any(processes.replica_pid(one, server) is not None for one in loaded.sets() for server in range(one.n))
    return True


if __name__ == "__main__":
    dump_on_signal()
    try:
        keep(cluster.load(sys.argv[1]), sys.argv[2], sys.argv[3] or None, with_replicas=True)
    except LocalError as error:
        sys.exit(f"upkeep stops: {error}")
