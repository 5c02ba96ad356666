"""Rotate a log file in ``DIR/log`` by size, and reopen it after logrotate or another process renames it.

The log is the process's standard error, so that crash output lands there too.  A replica shares it with its block
server.  If standard error is anything else, such as the systemd journal, it is left alone.
"""

import contextlib
import fcntl
import logging
import os
import re
import sys
from functools import cache
from pathlib import Path
from typing import Final

from qunfs.base import lookups
from qunfs.base.formatting import plain
from qunfs.base.paths import LOG_MODE, LOG_NAME, give_to_owner
from qunfs.base.quantities import MIB, parse_size, warn_on_stderr
from qunfs.host.throttle import Throttle
from qunfs.protocol.model.errors import LocalError

LIMIT_VARIABLE: Final = "QUNFS_LOG_MB"
"""Environment variable with the size at which a log is rotated, or 0 for never.  ``MEGABYTES`` is the default."""
MEGABYTES: Final = 10
OLDER_KEPT: Final = 3


def _size_limit() -> int:
    try:
        return parse_size(os.environ.get(LIMIT_VARIABLE) or str(MEGABYTES), MIB)
    except LocalError as error:  # A bad setting should not keep a server from starting.
        warn_on_stderr(f"{LIMIT_VARIABLE} is ignored: {error}")
        return MEGABYTES * MIB


class _LogFile:
    def __init__(self, path: Path) -> None:
        # Keep the directory open, because the cluster directory may be moved.
        self._folder = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
        self._path = f"/proc/self/fd/{self._folder}/{path.name}"
        self._bytes_max = _size_limit()

    def tend(self) -> None:
        # Another process may be rotating, or the disk may be full.  The next log line retries.
        with contextlib.suppress(OSError):
            if self._is_full():
                self._rotate()
        if not os.path.exists(self._path) or not os.path.samestat(os.stat(self._path), os.fstat(2)):
            self._reopen()

    def _is_full(self) -> bool:
        return 0 < self._bytes_max <= os.stat(self._path).st_size

    def _rotate(self) -> None:
        fcntl.flock(self._folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
        try:
            if self._is_full():
                for age in range(OLDER_KEPT - 1, 0, -1):
                    with contextlib.suppress(FileNotFoundError):
                        os.replace(f"{self._path}.{age}", f"{self._path}.{age + 1}")
                os.replace(self._path, f"{self._path}.1")
        finally:
            fcntl.flock(self._folder, fcntl.LOCK_UN)

    def _reopen(self) -> None:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW
        with open(os.open(self._path, flags, LOG_MODE), "ab") as fresh:
            if os.path.sameopenfile(1, 2):
                os.dup2(fresh.fileno(), 1)
            os.dup2(fresh.fileno(), 2)
        give_to_owner(Path(self._path))


@cache
def _stderr_log() -> _LogFile | None:
    """Return the qunfs log file that standard error points to, or None if it points elsewhere."""
    found = re.fullmatch(rf"((.*)/log/{LOG_NAME.pattern})[^/]*", os.readlink("/proc/self/fd/2"), re.DOTALL)
    # A mount with a read-only DIR logs in its contents folder.
    if found and (lookups.exists(Path(found[2], "cluster.toml")) or Path(found[1]).name.startswith("mount-")):
        return _LogFile(Path(found[1]))
    return None


def tend(_record: object = None) -> bool:
    """Rotate or reopen the log if necessary.  Call this before writing a line.

    It always returns True, so that it can be installed as a logging filter.
    """
    with contextlib.suppress(OSError):
        if (own := _stderr_log()) is not None:
            own.tend()
    return True


class PlainFormatter(logging.Formatter):
    """A formatter that escapes control characters, so that no name in a message can forge a line of the log."""

    def formatMessage(self, record: logging.LogRecord) -> str:
        """Return the record without its traceback, as one line."""
        return plain(super().formatMessage(record))

    def format(self, record: logging.LogRecord) -> str:
        """Return the record, with the lines of its traceback indented."""
        return "\n  ".join(map(plain, super().format(record).split("\n")))


def log_to_standard_error() -> Throttle:
    """Set up logging to standard error with rotation and repeat suppression, and return the suppressing filter.

    "qunfs up" and "qunfs mount" redirect standard error to a log file.
    """
    stderr = logging.StreamHandler(sys.stderr)
    stderr.setFormatter(PlainFormatter("%(asctime)s %(levelname)s %(message)s"))
    logging.basicConfig(handlers=[stderr], level=logging.INFO)
    throttle = Throttle()
    for handler in logging.getLogger().handlers:
        handler.addFilter(throttle)
        handler.addFilter(tend)
    return throttle
