"""A FUSE passthrough file system that an NFS server can export.

``python -m qunfs.bench.workloads.nfs_server.exported DIR MOUNTPOINT``.
"""
# ruff: noqa: ARG002 - pyfuse3 defines the method signatures

import itertools
import os
import sys
from collections import defaultdict
from typing import Any

import pyfuse3
import trio

from qunfs.bench.cells.passthrough import Passthrough, call, main


class ExportablePassthrough(Passthrough):
    """A passthrough that never reuses inode numbers, because NFS handles contain them.  Hard links are unsupported."""

    def __init__(self, source: str, timeout_s: float) -> None:
        super().__init__(source, timeout_s)
        unused = itertools.count(pyfuse3.ROOT_INODE + 1)
        self._numbers: dict[int, int] = defaultdict(lambda: next(unused), {self._root: pyfuse3.ROOT_INODE})

    def _attributes(self, found: os.stat_result) -> pyfuse3.EntryAttributes:
        entry = super()._attributes(found)
        entry.st_ino = self._numbers[found.st_ino]
        return entry

    async def lookup(self, parent_inode: int, name: bytes, ctx: Any = None) -> pyfuse3.EntryAttributes:
        """Look up a name, normalizing the path: the kernel resolves an NFS handle by looking up ".", even in a file."""
        return self._entry(os.path.normpath(self._path(parent_inode, name)))  # noqa: ASYNC240 - normpath does no I/O

    async def unlink(self, parent_inode: int, name: bytes, ctx: Any) -> None:
        beneath = call(os.lstat, self._path(parent_inode, name)).st_ino
        await super().unlink(parent_inode, name, ctx)
        del self._paths[self._numbers.pop(beneath)]

    async def fsync(self, fh: int, datasync: bool) -> None:
        """Run fsync in a thread, as qunfs does, so that one client's stable write does not block the others."""
        await trio.to_thread.run_sync(call, os.fsync, fh)


if __name__ == "__main__":
    sys.exit(main(kind=ExportablePassthrough))
