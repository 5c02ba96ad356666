"""The module ``qunfs.fuse_client.mapped`` of earlier releases. qunfs itself does not use it."""

import mmap
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import mode_once_written
from qunfs.vfs.open_file import OpenFile

WRITTEN_BACK_S: Final = 40.0
"""Time within which the kernel writes back a dirty mmap page: pages expire after 30 s, and it checks every 5 s."""

_PROC: Final = Path("/proc")


def is_mapped(obj: int, threads: Iterable[int], proc: Path = _PROC) -> bool:
    """Return whether any of these threads has a shared writable mapping of a file, as far as /proc shows."""
    return any(_maps(obj, proc / str(thread) / "maps") for thread in threads)


def _maps(obj: int, maps: Path) -> bool:
    try:
        lines = maps.read_bytes().split(b"\n")
    except OSError:
        return False
    wanted = b"%d" % obj
    for line in lines:  # The fields are address, permissions, offset, device, inode and path.
        fields = line.split(None, 5)
        if len(fields) > 4 and fields[4] == wanted and fields[1].startswith(b"rw") and fields[1].endswith(b"s"):
            return True
    return False


@contextmanager
def time_is_set(file: OpenFile, threads: Iterable[int]) -> Iterator[None]:
    """Keep later write-back of mmap pages from overwriting the mtime that is set within this block."""
    if is_mapped(file.object, threads):
        file.time_stands_until = time.monotonic() + WRITTEN_BACK_S
    try:
        yield
    except BaseException:
        file.time_stands_until = 0.0
        raise


def is_write_back(file: OpenFile, writer: Credentials, length: int, offset: int, size: int) -> bool:
    """Return whether a write is probably the write-back of mmap pages that were dirtied before the mtime was set.

    After a write that does not look like one, later writes do not count either.
    """
    if not file.time_stands_until:
        return False
    end = offset + size
    pages = offset % mmap.PAGESIZE == 0 and (end == length or (end < length and end % mmap.PAGESIZE == 0))
    if pages and time.monotonic() < file.time_stands_until and not file.removed:
        return mode_once_written(file.known, writer) == file.known.mode
    file.time_stands_until = 0.0
    return False
