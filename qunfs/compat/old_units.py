"""The released ``start`` of ``qunfs.cli.units``, from when a machine had units for only one cluster."""

from collections.abc import Sequence

from qunfs.host.units import systemctl


def start(servers: Sequence[int]) -> None:
    """Start the units with the default names, and return when the servers listen.  Raises LocalError."""
    if servers:
        systemctl("start", *(f"qunfs-server@{server}" for server in servers))
