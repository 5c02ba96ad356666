"""File operations on a mount that match those of :mod:`over_nfs`: uncached reads and attributes, synced writes."""

import os
import struct
from typing import Final

from qunfs.base import libc

_AT_STATX_FORCE_SYNC: Final = 0x2000
_STATX_BASIC_STATS: Final = 0x7FF
_STATX: Final = struct.Struct("=40xQ208x")
"""Layout of ``struct statx`` that extracts only the file size."""
_READ_BYTES: Final = 16 * 1024
"""Read size, larger than any file that PostMark creates."""


class FuseDirectoryClient:
    """A :class:`qunfs.bench.workloads.nfs_server.workloads.Directory` that uses system calls on a mount."""

    def __init__(self, path: str) -> None:
        self._directory = os.open(path, os.O_PATH)

    def mkdir(self, name: str) -> None:
        os.mkdir(name, 0o755, dir_fd=self._directory)

    def enter(self, name: str) -> None:
        above = self._directory
        self._directory = os.open(name, os.O_PATH, dir_fd=self._directory)
        os.close(above)

    def create(self, name: str, data: bytes) -> None:
        self._write(name, os.O_CREAT | os.O_EXCL, data)

    def size(self, name: str) -> int:
        (size,) = libc.statx(self._directory, name.encode(), _AT_STATX_FORCE_SYNC, _STATX_BASIC_STATS, _STATX)
        return int(size)

    def read(self, name: str) -> bytes:
        fd = os.open(name, os.O_RDONLY, dir_fd=self._directory)
        try:
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
            return os.read(fd, _READ_BYTES)
        finally:
            os.close(fd)

    def append(self, name: str, data: bytes) -> None:
        self._write(name, os.O_APPEND, data)

    def _write(self, name: str, flags: int, data: bytes) -> None:
        fd = os.open(name, os.O_WRONLY | flags, 0o644, dir_fd=self._directory)
        try:
            if data:
                os.write(fd, data)
                os.fsync(fd)
        finally:
            os.close(fd)

    def remove(self, name: str) -> None:
        os.unlink(name, dir_fd=self._directory)

    def close(self) -> None:
        os.close(self._directory)
