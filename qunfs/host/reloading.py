"""Make a replica on this machine reload cluster.toml, or its user-defined types.

It rereads the file on SIGHUP.  A signal has no reply, so the replica then notes the outcome in its record, with a count
of the signals that it has handled.

Types have a signal of their own.  Other operators can cause a reload of cluster.toml, which must not load any code.
"""

import signal
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from qunfs.host import processes
from qunfs.host.daemon_records import Daemon, Record
from qunfs.protocol.model.errors import LocalError
lazy from qunfs.cluster import Cluster

RELOAD_SECONDS_MAX: Final = 30.0
"""Timeout for a reload.  A replica checks for SIGHUP between request batches: only a hang or slow disk exceeds it."""
LOAD_TYPES: Final = signal.SIGRTMIN


def reload(cluster: Cluster, server: int, seconds_max: float = RELOAD_SECONDS_MAX) -> Record | None:
    """Make a replica reload cluster.toml and return its record, or None if it is not running on this machine.

    Raises LocalError if the replica exits or does not report in time.
    """
    return order(cluster, server, seconds_max)()


def order(cluster: Cluster, server: int, seconds_max: float = RELOAD_SECONDS_MAX) -> Callable[[], Record | None]:
    """Begin a :func:`reload`, and return the function that awaits its result.  Both raise LocalError."""
    first = processes.replica(cluster, server)
    if first.pid is None:
        return lambda: None
    awaited = partial(_awaited, cluster, server, first, time.monotonic() + seconds_max)
    before = awaited(lambda _: True)  # SIGHUP would kill a replica that has only just started.
    processes.signal_daemon(first, signal.SIGHUP)
    return lambda: awaited(lambda now: now.reads > before.reads and (now.refused or now.version >= cluster.version))


def reload_types(cluster: Cluster, server: int) -> bool:
    """Make a replica load the files of its types.  Return False if it does not run here, or its release cannot.

    Raises LocalError if it keeps its old code, exits or does not report in time.
    """
    first = processes.replica(cluster, server)
    if first.pid is None:
        return False
    awaited = partial(_awaited, cluster, server, first, time.monotonic() + RELOAD_SECONDS_MAX)
    reads = awaited(lambda _: True).type_reads
    if reads is None:  # The signal would kill it.
        return False
    processes.signal_daemon(first, LOAD_TYPES)
    if refused := awaited(lambda now: now.type_reads != reads).types_refused:
        raise LocalError(f"server {server} keeps its old code: {refused}")
    return True


def _awaited(
    cluster: Cluster, server: int, first: Daemon, end: float, is_awaited: Callable[[Record], object]
) -> Record:
    """Return the record of the process ``first``, once it listens and has the awaited record."""
    while (found := processes.replica(cluster, server)).pid == first.pid:
        if found.state.is_listening and is_awaited(found.record):
            return found.record
        if time.monotonic() > end:
            raise LocalError(
                f"server {server} (process {first.pid}) does not report a reload: see its log and restart it"
            )
        time.sleep(processes.POLL_SECONDS)
    processes.await_end([first], processes.STOP_SECONDS_MAX)
    raise LocalError(f"server {server} has ended: {processes.tail_of(processes.server_log(cluster, server))}")
