"""``qunfs.fuse_client.mapped`` of the releases.  Nothing in this project uses it."""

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
"""When the kernel has written what was in a mapping at a time: pages are old after 30 s, and looked for every 5."""

_PROC: Final = Path("/proc")


def is_mapped(obj: int, threads: Iterable[int], proc: Path = _PROC) -> bool:
    """Whether one of these threads has a shared mapping of a file that can write; False for who cannot be seen."""
    return any(_maps(obj, proc / str(thread) / "maps") for thread in threads)


def _maps(obj: int, maps: Path) -> bool:
    try:
        lines = maps.read_bytes().split(b"\n")
    except OSError:
        return False
    wanted = b"%d" % obj
    for line in lines:  # address, permissions, offset, device, inode, path
        fields = line.split(None, 5)
        if len(fields) > 4 and fields[4] == wanted and fields[1].startswith(b"rw") and fields[1].endswith(b"s"):
            return True
    return False


@contextmanager
def time_is_set(file: OpenFile, threads: Iterable[int]) -> Iterator[None]:
    """Have pages of a mapping leave the time alone that is set meanwhile."""
    if is_mapped(file.object, threads):
        file.time_stands_until = time.monotonic() + WRITTEN_BACK_S
    try:
        yield
    except BaseException:
        file.time_stands_until = 0.0
        raise


def is_write_back(file: OpenFile, writer: Credentials, length: int, offset: int, size: int) -> bool:
    """Whether a write is most likely of pages that changed before the file's time was set; if not, the next aren't."""
    if not file.time_stands_until:
        return False
    end = offset + size
    pages = offset % mmap.PAGESIZE == 0 and (end == length or (end < length and end % mmap.PAGESIZE == 0))
    if pages and time.monotonic() < file.time_stands_until and not file.removed:
        return mode_once_written(file.known, writer) == file.known.mode
    file.time_stands_until = 0.0
    return False
