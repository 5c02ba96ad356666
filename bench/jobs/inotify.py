"""Watch directories with inotify, which sees what a job does without a request to the file system."""

import contextlib
import os
import select
import struct
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from qunfs.base import libc
from qunfs.protocol.model.errors import LocalError

_CREATED_OR_DELETED: Final = 0x100 | 0x200
"""IN_CREATE and IN_DELETE of inotify(7)."""
_EVENT: Final = struct.Struct("iIII")
"""``struct inotify_event``: watch descriptor, mask, cookie, and the length of the name that follows."""


@contextlib.contextmanager
def changes_of(directory: Path) -> Iterator[list[int]]:
    """Yield a list that collects the time, in nanoseconds, of each creation and deletion in the directory.

    Raises LocalError if the directory cannot be watched.
    """
    times: list[int] = []
    with watching([directory], _CREATED_OR_DELETED) as events, contextlib.ExitStack() as stack:
        stop = os.eventfd(0)
        stack.callback(os.close, stop)
        thread = threading.Thread(target=_record_events, args=(events, stop, times), name="pace", daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(os.eventfd_write, stop, 1)
        yield times


@contextlib.contextmanager
def watching(directories: Sequence[Path], mask: int) -> Iterator[int]:
    """Yield an inotify descriptor that reports these events in the directories.  Raises LocalError."""
    with contextlib.ExitStack() as stack:
        try:
            events = libc.call("inotify_init1", os.O_CLOEXEC)
            stack.callback(os.close, events)
            for directory in directories:
                libc.call("inotify_add_watch", events, os.fsencode(directory), mask)
        except OSError as error:
            where = os.path.commonpath(directories) if directories else "the job"
            raise LocalError(
                f"{where} cannot be watched ({error.strerror}); raise the limits in /proc/sys/fs/inotify"
            ) from error
        yield events


def _record_events(events: int, stop: int, times: list[int]) -> None:
    while events in select.select([events, stop], [], [])[0]:
        now = time.monotonic_ns()
        data = os.read(events, 1 << 16)
        at = 0
        while at < len(data):
            _, mask, _, name_bytes = _EVENT.unpack_from(data, at)
            at += _EVENT.size + name_bytes
            if mask & _CREATED_OR_DELETED:
                times.append(now)
