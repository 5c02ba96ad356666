"""Notify systemd that a service of Type=notify is ready (sd_notify(3))."""

import logging
import os
import socket
from typing import Final

_VARIABLE: Final = "NOTIFY_SOCKET"
_TIMEOUT_S: Final = 5.0
_EXTENSION_S: Final = 600

log = logging.getLogger(__name__)


def is_awaited() -> bool:
    """Return whether a service manager started this process and expects a readiness notification."""
    return bool(os.environ.get(_VARIABLE))


def notify_ready(status: str) -> None:
    """Send READY=1 to the service manager, if there is one.

    ``status`` is a line for "systemctl status".  A later call replaces it.
    """
    _notify(f"READY=1\nSTATUS={status}")


def extend_start() -> None:
    """Ask the service manager, if there is one, for more time to start.  Call this again as long work advances."""
    _notify(f"EXTEND_TIMEOUT_USEC={_EXTENSION_S * 1_000_000}")


def _notify(message: str) -> None:
    if not is_awaited():
        return
    address = os.environ[_VARIABLE]
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.settimeout(_TIMEOUT_S)
            manager.sendto(message.encode(), "\0" + address[1:] if address[0] == "@" else address)
    except OSError as error:
        log.warning("cannot notify the service manager at %s: %s", address, error)
