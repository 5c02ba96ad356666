"""This module starts this machine's replicas, with the checks that commands and programs share."""

import logging
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from qunfs.admin import units
from qunfs.admin.empty_start import has_data, require_may_start_empty
from qunfs.base.paths import is_root_visiting
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)


def running_here(loaded: Cluster) -> list[int]:
    """Return the replicas that have a process on this machine."""
    return [server for server in range(loaded.n) if processes.replica_pid(loaded, server) is not None]


def of_this_machine(loaded: Cluster) -> tuple[list[int], list[int]]:
    """Return this machine's replicas, and those of them that run.  Raises LocalError if it has none."""
    running = running_here(loaded)
    here = [server for server in range(loaded.n) if server in running or loaded.is_here(server)]
    if not here:
        raise LocalError(
            f"{loaded.directory}: no replica's keys are on this machine: bring its directory servers/I here, or use "
            "up on the machines that have them; if the keys are here and the address is not, give --listen"
        )
    return here, running


def start(
    loaded: Cluster,
    servers: Sequence[int],
    arguments: Sequence[str],
    on_listening: Callable[[int], None],
    warn: Callable[[str], None] = log.warning,
) -> list[int]:
    """Start replicas of this machine, and return those that have lost their data and are rebuilt.

    Those without data come last and are judged together, since each by itself could not know of the rest.  Raises
    LocalError.
    """

    def launch(some: Sequence[int]) -> None:
        if units.are_installed(loaded) and not (loaded.is_new_set and _has_old_servers(loaded)):
            units.start(some, warn)
            return
        if some and is_root_visiting(loaded.directory):
            warn(f"warning: replicas run as root; the owner of {loaded.directory} will need a chown -R to run them")
        processes.start_and_wait(loaded, some, arguments, on_listening=on_listening)

    empty = [server for server in servers if not has_data(loaded, server)]
    others = [server for server in servers if server not in empty]
    launch(others)
    lost = require_may_start_empty(loaded, empty) if 0 < len(empty) < loaded.n else []
    launch(empty)
    return lost


def _has_old_servers(loaded: Cluster) -> bool:
    """Return whether this machine is in both sets of a resize.  Its units then belong to the old one."""
    old = loaded.sets()[0]
    return any(old.server_directory(server).is_dir() for server in range(old.n))


def has_lost_data(directory: Path, server: int) -> str:
    """Return what to say of a replica that :func:`start` has returned."""
    return (
        f"server {server} has no data any more and is rebuilt from the others; do not stop another one before: "
        f"qunfs rebuild {shlex.quote(str(directory))} --server {server}"
    )
