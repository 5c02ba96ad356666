"""Make the replicas on this machine reload cluster.toml, and read their reports of the outcome.

A replica rereads the file on SIGHUP, and then writes the version that it uses to ``DIR/run/server-I.json``.
"""

import json
import signal
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.base.paths import read_small, replacing, write_draft
from qunfs.host import directory_tracking, processes
from qunfs.protocol.model.errors import LocalError

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

RELOAD_SECONDS_MAX: Final = 30.0
"""Timeout for a reload.  A replica checks for SIGHUP between request batches: only a hang or slow disk exceeds it."""


@dataclass(frozen=True, slots=True)
class ReloadReport:
    """A replica's report of which version of cluster.toml it uses."""

    pid: int
    reads: int
    """How many times the replica has read the file.  It distinguishes a new report from the previous one."""
    version: int
    refused: str | None = None
    """The reason for which the replica rejected the file that it last read, or None."""


def write_reload_report(cluster: Cluster, server: int, word: ReloadReport) -> None:
    """Write this replica's report of which cluster.toml version it uses.  Raises OSError."""
    path = _report_file(cluster, server)
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as draft:
        write_draft(draft, json.dumps(asdict(word)))


def read_reload_report(cluster: Cluster, server: int, pid: int) -> ReloadReport | None:
    """Return the latest report of the replica process ``pid``, or None if it has written none."""
    try:
        word = ReloadReport(**json.loads(read_small(_report_file(cluster, server))))
    except OSError, ValueError, TypeError, RecursionError:
        return None
    return word if word.pid == pid else None


def reload(cluster: Cluster, server: int, seconds_max: float = RELOAD_SECONDS_MAX) -> ReloadReport | None:
    """Make a replica reload cluster.toml and return its report, or None if it is not running on this machine.

    Raises LocalError if the replica exits or does not report in time.
    """
    pid = processes.replica_pid(cluster, server)
    if pid is None:
        return None
    end = time.monotonic() + seconds_max
    # Wait for the replica's first report, since it may have only just started.
    before = _await_report(cluster, server, pid, -1, 0, end)
    processes.send_signal(pid, signal.SIGHUP)
    return _await_report(cluster, server, pid, before.reads, cluster.version, end)


def _await_report(cluster: Cluster, server: int, pid: int, reads: int, version: int, end: float) -> ReloadReport:
    """Wait for a report with more than ``reads`` reads that shows at least ``version``, or a rejection."""
    while True:
        word = read_reload_report(cluster, server, pid)
        if word is not None and word.reads > reads and (word.refused or word.version >= version):
            return word
        if not processes.arguments_of(pid):
            raise LocalError(f"server {server} has ended: {processes.tail_of(processes.server_log(cluster, server))}")
        if time.monotonic() > end:
            raise LocalError(
                f"server {server} (process {pid}) does not report its cluster.toml version: see its log and restart it"
            )
        time.sleep(processes.POLL_SECONDS)


def _report_file(cluster: Cluster, server: int) -> Path:
    return directory_tracking.now(cluster.run_directory) / f"server-{cluster.label(server)}.json"
