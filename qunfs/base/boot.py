"""Identify the current boot of this machine, so that a stored record can show whether it has restarted since."""

from pathlib import Path
from typing import Final

BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")


def boot_id(path: Path = BOOT_ID) -> str:
    """Return a UUID that changes when the machine restarts.  Raises OSError."""
    return path.read_text().strip()
