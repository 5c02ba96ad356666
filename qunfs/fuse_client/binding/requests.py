"""The kernel's requests about locks, and its form of their answers."""

import fcntl
import struct
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import pyfuse3
import trio

from qunfs.fuse_client.binding import interrupts
from qunfs.fuse_client.binding.hooks import Kind, current
from qunfs.locks.ranges import END

_OF_FLOCK: Final = {fcntl.LOCK_SH: fcntl.F_RDLCK, fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}
_FUSE_LK_OUT: Final = struct.Struct("=QQII")
"""First byte, last byte, type and pid."""


@dataclass(slots=True)
class LockRequest:
    """To test, take or give up a lock."""

    inode: int
    fh: int
    owner: int
    """Stands for a process, or for an open file: that of an OFD lock or a flock."""
    pid: int
    """The process, for a flock the thread; may be 0."""
    kind: int
    """F_RDLCK, F_WRLCK or F_UNLCK."""
    start: int
    end: int
    """Behind the last byte."""
    is_flock: bool
    waits: bool
    context: pyfuse3.RequestContext
    interrupted: trio.Event
    """Set when any signal reaches the thread of a request that waits."""


class Conflict(NamedTuple):
    """A lock that is in the way."""

    kind: int
    start: int
    end: int
    pid: int


class LockHandler(Protocol):
    """Whoever keeps the locks of a mount."""

    async def getlk(self, request: LockRequest) -> Conflict | None:
        """What is in the way of a lock."""

    async def setlk(self, request: LockRequest) -> None:
        """Take or give up a lock.  EINTR is only for a request that was interrupted: the kernel may restart it."""


async def answer(locks: LockHandler, inode: int, context: pyfuse3.RequestContext) -> bytes:
    """Serve the current request."""
    request = _current_request(inode, context)
    if current.kind == Kind.GETLK:
        conflict = await locks.getlk(request) or Conflict(fcntl.F_UNLCK, 0, END, 0)
        return _FUSE_LK_OUT.pack(conflict.start, conflict.end - 1, conflict.kind, conflict.pid)
    if request.waits:
        with interrupts.any_signal_sets(request.interrupted):
            await locks.setlk(request)
    else:
        await locks.setlk(request)
    return b""


def _current_request(inode: int, context: pyfuse3.RequestContext) -> LockRequest:
    is_flock = current.kind == Kind.FLOCK
    if is_flock:
        pid, kind, waits = context.pid, _OF_FLOCK[current.flags & ~fcntl.LOCK_NB], not current.flags & fcntl.LOCK_NB
    else:
        pid, kind, waits = current.pid, current.flags, bool(current.waits)
    start, length = current.offset, current.length
    end = start + length if length else END
    return LockRequest(inode, current.fh, current.owner, pid, kind, start, end, is_flock, waits, context, trio.Event())
