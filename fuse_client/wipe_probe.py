"""A program that prints what is left of a ``+`` that a write adds to a page while the kernel writes that back.

The kernel's version does not show whether it wipes such bytes (see ``last_pages``), since distributions add fixes.  So
this mounts a file of one byte in a temporary folder, and replies to a write only after a write-back.  The file's user
is a second process, because a process that waits for its own replies cannot be killed.
"""

import mmap
import os
import stat
import sys
import threading
from typing import Final, override

import pyfuse3
import trio

from qunfs.base.trees import scratch_directory

_LOCKED_AFTER_S: Final = 1.0
"""Time after which a blocked child starts no write-back.  One fix keeps the page locked until the write's reply."""


class _OneFile(pyfuse3.Operations):
    def __init__(self) -> None:
        self.page = b""
        """The latest write-back."""
        self.child = 0
        self._written_back = trio.Event()

    @override
    async def getattr(self, inode: int, ctx: object) -> pyfuse3.EntryAttributes:
        entry = pyfuse3.EntryAttributes()
        entry.st_ino = inode
        entry.st_mode = stat.S_IFDIR if inode == pyfuse3.ROOT_INODE else stat.S_IFREG
        entry.st_size = 1
        return entry

    @override
    async def lookup(self, parent_inode: int, name: bytes, ctx: object) -> pyfuse3.EntryAttributes:
        return await self.getattr(parent_inode + 1, ctx)

    @override
    async def read(self, fh: int, off: int, size: int) -> bytes:
        return bytes(1)

    @override
    async def write(self, fh: int, off: int, buf: bytes) -> int:
        if not off:
            self.page = buf
            self._written_back.set()
            return len(buf)
        self._written_back = trio.Event()  # Earlier write-backs may have preceded the kernel's copy.
        while True:
            with trio.move_on_after(_LOCKED_AFTER_S):
                await self._written_back.wait()
                return len(buf)
            if ") D " in await trio.Path(f"/proc/{self.child}/stat").read_text():
                return len(buf)


def _add_while_storing(path: str) -> None:
    fd = os.open(path, os.O_RDWR)
    page = mmap.mmap(fd, 1)
    page[0] = 1
    writer = threading.Thread(target=os.pwrite, args=(fd, b"+", 1))
    writer.start()
    while writer.is_alive():
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)  # This starts a write-back, and spares a mapped page.
        page[0] = 1
    page[0] = 1
    page.flush()


async def _serve(child: int) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pyfuse3.main)
        await trio.to_thread.run_sync(os.waitpid, child, 0)
        pyfuse3.terminate()


if __name__ == "__main__":
    served = _OneFile()
    with scratch_directory("qunfs-wipe-") as folder:
        pyfuse3.init(served, str(folder), {"auto_unmount"})
        if not (pid := os.fork()):
            try:
                os.closerange(3, os.sysconf("SC_OPEN_MAX"))
                _add_while_storing(f"{folder}/file")
            finally:
                os._exit(0)
        served.child = pid
        trio.run(_serve, pid)
        pyfuse3.close()
    sys.stdout.buffer.write(served.page[1:])
