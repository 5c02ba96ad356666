"""Record a replica's options, its environment variables and why it has failed, in ``DIR/run/options-I.json``.

A command that starts the replica again calls :func:`adopt`, so that the new process runs like the previous one.
"""

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from qunfs.base.formatting import quoted
from qunfs.base.paths import read_small, replacing, write_draft
from qunfs.cluster import Cluster
from qunfs.cluster.model import LISTEN, TCP_ONLY
from qunfs.host import log_file, processes
from qunfs.native import PURE

_VARIABLES: Final = (LISTEN, TCP_ONLY, PURE, log_file.LIMIT_VARIABLE)


class Cause(StrEnum):
    """Why a replica has stopped.  NEWEST_LOST: its data is usable, but may lack the newest operations."""

    OTHER = ""
    NO_DISK = "no disk"
    UNREADABLE = "unreadable"
    NEWEST_LOST = "newest lost"


class _Failure(NamedTuple):
    """The end of a replica's latest process.  ``source`` is the file that was written then."""

    cause: Cause
    message: str
    source: Path


def record(cluster: Cluster, server: int, durability: str, metrics: str | None) -> None:
    """Note how this process runs a replica, so that this is known even after it has died."""
    record_failure(cluster, server, durability, metrics, Cause.OTHER, "")


def record_failure(
    cluster: Cluster, server: int, durability: str, metrics: str | None, cause: Cause, message: str
) -> None:
    """Record the options that a server was given, and why it failed if it did."""
    options = ["--durability", durability, *(["--metrics", metrics] if metrics else [])]
    noted = {"options": options, "variables": {name: os.environ[name] for name in _VARIABLES if name in os.environ}}
    with suppress(OSError), replacing(_path(cluster, server)) as draft:
        write_draft(draft, json.dumps({**noted, "failure": cause, "message": message}))


def last_failure(cluster: Cluster, server: int) -> _Failure:
    """Return why a replica that does not run has stopped."""
    path = _path(cluster, server)
    with suppress(OSError, ValueError, TypeError, KeyError):
        noted = json.loads(read_small(path))
        return _Failure(Cause(noted["failure"]), str(noted["message"]), path)
    # Releases up to protocol 16 leave only a line in the log.  It is safe to parse, since their wording is fixed.
    log = processes.server_log(cluster, server)
    last = processes.tail_of(log)
    if "to rebuild, run: " in last:
        return _Failure(Cause.NEWEST_LOST if "--accept-loss" in last else Cause.UNREADABLE, last, log)
    return _Failure(Cause.NO_DISK if "no disk is mounted" in last else Cause.OTHER, last, log)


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
    return quoted("qunfs", "up", cluster.directory, *given, *listen)


def _path(cluster: Cluster, server: int) -> Path:
    return cluster.run_directory / f"options-{cluster.label(server)}.json"
