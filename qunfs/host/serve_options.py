"""Keep a replica's options and environment variables when a command starts it again."""

import json
import os
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs.base.paths import read_small, replacing, write_draft
from qunfs.cluster import Cluster
from qunfs.cluster.model import LISTEN, TCP_ONLY
from qunfs.host import log_file, processes
from qunfs.native import PURE

_VARIABLES: Final = (LISTEN, TCP_ONLY, PURE, log_file.LIMIT_VARIABLE)


def record(cluster: Cluster, server: int, durability: str, metrics: str | None) -> None:
    """Note how this process runs a replica, so that this is known even after it has died."""
    options = ["--durability", durability, *(["--metrics", metrics] if metrics else [])]
    noted = {"options": options, "variables": {name: os.environ[name] for name in _VARIABLES if name in os.environ}}
    with suppress(OSError), replacing(_path(cluster, server)) as draft:
        write_draft(draft, json.dumps(noted))


def adopt(cluster: Cluster, server: int) -> list[str]:
    """Take over the environment variables of a replica's latest process, and return its options.

    ``--accept-loss`` is left out, because it applies to one start.
    """
    pid = processes.replica_pid(cluster, server) or 0
    if (options := processes.options_of(pid)) is not None:  # An earlier release keeps no record.
        for name in _VARIABLES:
            os.environ.pop(name, None)
            if (value := processes.variable_of(pid, name)) is not None:
                os.environ[name] = value
        return [option for option in options if option != "--accept-loss"]
    with suppress(OSError, ValueError, TypeError, KeyError):
        noted = json.loads(read_small(_path(cluster, server)))
        for name in set(_VARIABLES).intersection(noted["variables"]):
            os.environ.setdefault(name, noted["variables"][name])
        return list(map(str, noted["options"]))
    return []


def up_command(cluster: Cluster, options: Sequence[str]) -> str:
    """Return the command that starts a replica with what :func:`adopt` has found."""
    listen = ["--listen", os.environ[LISTEN]] if os.environ.get(LISTEN) else []
    given = options[2:] if list(options[:2]) == ["--durability", "sync"] else options
    return shlex.join(["qunfs", "up", str(cluster.directory), *given, *listen])


def _path(cluster: Cluster, server: int) -> Path:
    return cluster.run_directory / f"options-{cluster.label(server)}.json"
