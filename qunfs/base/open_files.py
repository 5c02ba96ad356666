"""List the files that a process has open."""

import contextlib
import os
from collections.abc import Iterator
from typing import Literal


def open_files(pid: int | Literal["self"]) -> Iterator[tuple[str, str]]:
    """Yield (link, target) for each entry of /proc/PID/fd, or nothing if the process is gone or another user's."""
    with contextlib.suppress(OSError), os.scandir(f"/proc/{pid}/fd") as links:
        for link in links:
            with contextlib.suppress(OSError):
                yield link.path, os.readlink(link.path)
