"""Start a replica again with the options and environment variables of its previous process, which its record has."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.base.formatting import quoted
from qunfs.cluster import Cluster
from qunfs.cluster.model import LISTEN, TCP_ONLY
from qunfs.host import log_file, processes
from qunfs.native import PURE

_VARIABLES: Final = (LISTEN, TCP_ONLY, PURE, log_file.LIMIT_VARIABLE)


def own_variables() -> dict[str, str]:
    """Return the environment variables of this process that a later one should have too."""
    return {name: os.environ[name] for name in _VARIABLES if name in os.environ}


def adopt(cluster: Cluster, server: int) -> list[str]:
    """Take over the environment variables of a replica's latest process, and return its options.

    A running replica's variables replace this process's own.  A stopped one's only fill the gaps.
    """
    found = processes.replica(cluster, server)
    for name in _VARIABLES:
        if found.pid is not None:
            os.environ.pop(name, None)
        if name in found.record.variables:
            os.environ.setdefault(name, found.record.variables[name])
    return list(found.record.options)


def durability_of(cluster: Cluster, server: int) -> list[str]:
    """Return ``--durability`` and its value from a replica's options, or [] if they are unknown."""
    return list(processes.replica(cluster, server).record.options[:2])


def loss_permit(cluster: Cluster, server: int) -> Path:
    """Return the file that stands for ``--accept-loss`` in a replica's next start.  systemd passes on no options."""
    return cluster.run_directory / f"accept-loss-{cluster.label(server)}"


def up_command(cluster: Cluster, options: Sequence[str]) -> str:
    """Return the command that starts a replica with what :func:`adopt` has found."""
    listen = ["--listen", os.environ[LISTEN]] if os.environ.get(LISTEN) else []
    given = options[2:] if list(options[:2]) == ["--durability", "sync"] else options
    return quoted("qunfs", "up", cluster.directory, *given, *listen)
