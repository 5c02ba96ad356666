"""The passthrough, with what an NFS server above it needs.

``python -m qunfs.bench.workloads.nfs_server.exported DIR MOUNTPOINT``.
"""
# ruff: noqa: ARG002 - pyfuse3 says what the parameters are

import itertools
import os
import sys
from collections import defaultdict
from typing import Any

import pyfuse3
import trio

from qunfs.bench.harness.passthrough import Passthrough, _call, main


class Exported(Passthrough):
    """A handle is made of an inode number, so none is used twice.  Files must have only one name."""

    def __init__(self, source: str, timeout_s: float) -> None:
        super().__init__(source, timeout_s)
        unused = itertools.count(pyfuse3.ROOT_INODE + 1)
        self._numbers: dict[int, int] = defaultdict(lambda: next(unused), {self._root: pyfuse3.ROOT_INODE})

    def _attributes(self, found: os.stat_result) -> pyfuse3.EntryAttributes:
        entry = super()._attributes(found)
        entry.st_ino = self._numbers[found.st_ino]
        return entry

    async def lookup(self, parent_inode: int, name: bytes, ctx: Any = None) -> pyfuse3.EntryAttributes:
        """The kernel finds a handle's inode by the name ".", even a file's."""
        return self._entry(os.path.normpath(self._path(parent_inode, name)))  # noqa: ASYNC240 - only text

    async def unlink(self, parent_inode: int, name: bytes, ctx: Any) -> None:
        beneath = _call(os.lstat, self._path(parent_inode, name)).st_ino
        await super().unlink(parent_inode, name, ctx)
        del self._paths[self._numbers.pop(beneath)]

    async def fsync(self, fh: int, datasync: bool) -> None:
        """In a thread, as in qunfs: otherwise one client's stable write would hold up all the others."""
        await trio.to_thread.run_sync(_call, os.fsync, fh)


if __name__ == "__main__":
    sys.exit(main(kind=Exported))
