"""Released functions for systemd, from when a machine had units for only one cluster."""

from collections.abc import Callable, Sequence
from typing import Final

from qunfs.cluster import Cluster
from qunfs.host.systemd_units import FOLDER, control_upkeep, log, systemctl

_UPKEEP: Final = FOLDER / "qunfs-upkeep.service"


def start(servers: Sequence[int], warn: Callable[[str], None] = log.warning) -> None:
    """Start the servers' systemd units under their default names, and wait until they listen.  Raises LocalError."""
    if names := [f"qunfs-server@{server}" for server in servers]:
        warn(f"systemd starts {' '.join(names)}; only the SERVE_OPTIONS in /etc/default/qunfs apply")
        systemctl("start", *names)


def start_upkeep() -> str | None:
    """Start the unit of upkeep, or return a warning if there is none.  Raises LocalError."""
    if not _UPKEEP.exists():
        return f"gc and scrub have no unit; write it with: qunfs deploy systemd DIR -o {FOLDER} --force"
    systemctl("start", _UPKEEP.stem)
    return None


def restart_upkeep() -> None:
    """Restart upkeep if it has a unit and runs.  Raises LocalError."""
    if _UPKEEP.exists():
        systemctl("try-restart", _UPKEEP.stem)


def stop_upkeep(cluster: Cluster) -> None:
    """Stop upkeep if it has a unit.  Raises LocalError."""
    control_upkeep(cluster, "stop")
