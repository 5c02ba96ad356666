"""``tests.support.fuse_process`` with handlers that write a line about what the hooks tell them.

Byte 7 and all behind 100 are locked for ever, and so is every file for an exclusive flock.  Reads of a file with mode
``HELD`` wait until ``READS`` of them have arrived.
"""

import errno
import fcntl
import json
import os
import stat
import sys

import pyfuse3
import trio

from qunfs.client.locks.ranges import END
from qunfs.fuse_client import assembly
from qunfs.fuse_client.binding.handlers import LockConflict
from qunfs.fuse_client.operations import QunfsOperations
from tests.support.fuse_process import main
from tests.support.programs import TIMEOUT_S

HELD = 0o400
READS = 100


def note(*what) -> None:
    print(json.dumps(what), flush=True)


class Locks:
    owners = ()

    def at_once(self, request):
        return False

    async def getlk(self, request):
        return {7: LockConflict(fcntl.F_WRLCK, 7, 8, 0), 100: LockConflict(fcntl.F_RDLCK, 100, END, 1)}.get(
            request.start
        )

    async def setlk(self, request):
        note("lock", request.is_flock, request.kind, request.start, request.end, request.pid, request.owner)
        if request.start == 7 or (request.is_flock and request.kind == fcntl.F_WRLCK):
            if request.waits:
                await request.interrupted.wait()
            raise pyfuse3.FUSEError(errno.EINTR if request.waits else errno.EAGAIN)


class Noting(QunfsOperations):
    reads = 0

    async def on_read(self, request):
        if stat.S_IMODE(self._handles[request.fh].file.known.mode) == HELD and not self.has_reads.is_set():
            self.reads += 1
            with trio.move_on_after(0 if self.reads == READS else TIMEOUT_S):
                await self.has_reads.wait()
            self.has_reads.set()
            note("reads", self.reads)
        return await super().on_read(request)

    def on_write(self, request):
        note("write", bool(request.flags & os.O_APPEND), request.mapped, request.thread)
        return super().on_write(request)

    def on_flush(self, request):
        note("flush", request.owner, request.thread)
        return super().on_flush(request)


def noting(*args, async_dio, **kwargs):
    operations = Noting(*args, async_dio=bool(async_dio), **kwargs)
    operations.locks = Locks()
    operations.has_reads = trio.Event()
    return operations


if __name__ == "__main__":
    assembly.QunfsOperations = noting
    sys.exit(main())
