"""Upkeep runs beside a machine's replicas, and is started and stopped with them.

It holds a lock on ``DIR/run/upkeep.pid`` from its first instant to its last, so nobody has to wait for its start.
"""

import fcntl
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from qunfs.admin import units
from qunfs.base.paths import give_to_owner, open_log
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.metrics import address
from qunfs.protocol.model.errors import LocalError
from qunfs.upkeep.schedule import keeper_here

_MODULE = "qunfs.daemons.upkeep_process"


def start(cluster: Cluster, metrics: str | None = None) -> str | None:
    """Start upkeep unless it runs or has nothing to look after.  Return a warning if it cannot start.

    Its metrics get the port after those of the replicas.
    """
    if not cluster.replicates_contents:
        return None
    client = keeper_here(cluster)
    if client is None:
        return "gc and scrub need a client that may act for root; on a machine that has one: qunfs upkeep DIR"
    try:
        if units.are_installed(cluster):
            return units.start_upkeep()
        _spawn(cluster, client, "" if metrics is None else _behind_replicas(cluster, metrics))
    except (OSError, LocalError) as error:
        return f"gc and scrub will not run: {error}"
    return None


def stop(cluster: Cluster) -> None:
    """Stop upkeep, and return when it is gone.  Raises LocalError."""
    units.stop_upkeep(cluster)
    if (pid := pid_of(cluster)) is not None:
        processes.send_signal(-pid, signal.SIGKILL)  # with its children: a run may be cut off anywhere
        processes.wait_gone([pid], processes.STOP_SECONDS_MAX)


def restart(cluster: Cluster) -> None:
    """If upkeep runs, start it again with the options that it has.  Raises LocalError."""
    if units.are_installed(cluster):
        units.restart_upkeep()
    elif words := processes.arguments_of(pid_of(cluster) or 0):
        stop(cluster)
        _spawn(cluster, *words[-2:])


def pid_of(cluster: Cluster) -> int | None:
    """Return the process that :func:`start` has started, if it runs."""
    with suppress(OSError, ValueError), _opened(_pid_file(cluster), os.O_RDONLY) as file:
        if not _lock(file, fcntl.LOCK_SH) and _MODULE in processes.arguments_of(pid := int(file.read(32))):
            return pid
    return None


def _spawn(cluster: Cluster, client: str, metrics: str) -> None:
    with _opened(_pid_file(cluster), os.O_RDWR | os.O_CREAT) as file:
        if not _lock(file, fcntl.LOCK_EX):
            return
        with suppress(OSError):
            give_to_owner(_pid_file(cluster))
        os.pwrite(file.fileno(), b"\n" * 8, 0)  # a full disk shows before there is a process that nobody finds
        with open_log(processes.log_directory(cluster) / "upkeep.log") as log:
            pid = processes.detached(
                [sys.executable, "-m", _MODULE, str(cluster.directory), client, metrics], log, file
            )
        os.pwrite(file.fileno(), str(pid).encode(), 0)


def _behind_replicas(cluster: Cluster, metrics: str) -> str:
    host, port = address.parse(metrics.removesuffix("+") + "+", cluster.n)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _opened(path: Path, flags: int) -> BinaryIO:
    return open(os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o644), "rb", buffering=0)


def _lock(file: BinaryIO, how: int) -> bool:
    try:
        fcntl.flock(file, how | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _pid_file(cluster: Cluster) -> Path:
    return cluster.run_directory / "upkeep.pid"
