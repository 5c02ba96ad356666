"""The old ``qunfs.cli.units.start``, from when a machine had systemd units for only one cluster."""

from collections.abc import Sequence

from qunfs.host.systemd_units import systemctl


def start(servers: Sequence[int]) -> None:
    """Start the servers' systemd units under their default names, and wait until they listen.  Raises LocalError."""
    if servers:
        systemctl("start", *(f"qunfs-server@{server}" for server in servers))
