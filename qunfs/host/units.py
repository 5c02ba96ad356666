"""Servers that have a unit are started and stopped by systemd.

Beside its unit a server would run as another user, without its sandbox and options.  And systemd would start one that
has failed again while its data is being moved.
"""

import logging
import os
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

log = logging.getLogger(__name__)

_UNIT: Final = Path("/etc/systemd/system/qunfs-server@.service")
_UPKEEP: Final = _UNIT.with_name("qunfs-upkeep.service")
_BOOTED: Final = Path("/run/systemd/system")
"""This directory exists while systemd runs the machine (sd_booted(3))."""


def are_installed(cluster: Cluster) -> bool:
    """Return whether systemd has the unit that "qunfs deploy" writes, for this very directory."""
    try:
        return _BOOTED.is_dir() and os.fsencode(f' serve "{cluster.directory.resolve()}" ') in _UNIT.read_bytes()
    except OSError:
        return False


def start(servers: Sequence[int], warn: Callable[[str], None] = log.warning) -> None:
    """Have systemd start servers, and return when they listen.  Raises LocalError."""
    if servers:
        warn(f"systemd starts {' '.join(_names(servers))}; only the SERVE_OPTIONS in /etc/default/qunfs apply")
        _systemctl("start", _names(servers))


def stop(cluster: Cluster, servers: Sequence[int]) -> dict[int, bool]:
    """Stop servers as :func:`qunfs.host.processes.stop` does, whether they have units or not."""
    running = []
    if are_installed(cluster):
        running = [server for server in servers if processes.replica_pid(cluster, server) is not None]
        _systemctl("stop", _names(servers))
    return dict.fromkeys(running, False) | processes.stop(cluster, servers)


def start_upkeep() -> str | None:
    """Start the unit of upkeep.  If there is none, return a line that says what to do.  Raises LocalError."""
    if not _UPKEEP.exists():
        return f"gc and scrub have no unit; write it with: qunfs deploy systemd DIR -o {_UNIT.parent} --force"
    _systemctl("start", [_UPKEEP.stem])
    return None


def restart_upkeep() -> None:
    """Restart upkeep if it has a unit and runs.  Raises LocalError."""
    if _UPKEEP.exists():
        _systemctl("try-restart", [_UPKEEP.stem])


def stop_upkeep(cluster: Cluster) -> None:
    """Stop upkeep if it has a unit.  Raises LocalError."""
    if are_installed(cluster) and _UPKEEP.exists():
        _systemctl("stop", [_UPKEEP.stem])


def _names(servers: Sequence[int]) -> list[str]:
    return [f"qunfs-server@{server}" for server in servers]


def _systemctl(verb: str, names: Sequence[str]) -> None:
    command = ["systemctl", verb, *names]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, errors="replace", check=False)
    if done.returncode != 0:
        why = done.stderr.strip().partition("\n")[0].removesuffix(".") or "it failed"
        remedy = "see: journalctl -u 'qunfs-*'" if os.geteuid() == 0 else "run this as root"
        raise LocalError(f"systemctl {verb}: {why}; {remedy}")
