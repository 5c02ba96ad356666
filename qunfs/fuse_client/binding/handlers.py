"""The way of a request from pyfuse3 to a handler, and of its result or error back.

``hooks.c`` writes into :data:`current` what pyfuse3 would drop.  That holds only until the handler first waits, so
:class:`Handlers` copies it into a typed request at once, and nothing outside this folder reads it.

In these requests, ``thread`` is the thread that waits.  It is 0 if nobody waits, or if the caller is outside the
mount's pid namespace.  ``fh`` is the number that the mount has given to an open file or directory.
"""

import ctypes
import errno
import fcntl
import functools
import logging
import os
import struct
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, ParamSpec, TypeAlias, TypeVar

import pyfuse3
import trio

from qunfs.fuse_client.binding.attributes import in_kernel
from qunfs.fuse_client.binding.interrupts import any_signal_sets, interruptible
from qunfs.locks.ranges import END
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import (
    BytesLost,
    JournalUnwritable,
    NoRoom,
    OperationGivenUp,
    OperationRefused,
    OutcomeUnknown,
    WrongClock,
)
from qunfs.vfs.errors import StatusError

T = TypeVar("T")

log = logging.getLogger(__name__)

P = ParamSpec("P")
Answer: TypeAlias = Coroutine[Any, Any, T]

_GETLK, _SETLK, _FLOCK, _FALLOCATE, _LSEEK, _COPY_FILE_RANGE = range(1, 7)
"""These are the requests for which pyfuse3 has no handler, as ``enum kind`` of hooks.c numbers them."""

_OF_FLOCK: Final = {fcntl.LOCK_SH: fcntl.F_RDLCK, fcntl.LOCK_EX: fcntl.F_WRLCK, fcntl.LOCK_UN: fcntl.F_UNLCK}
_FUSE_LK_OUT: Final = struct.Struct("=QQII")
"""The kernel wants a lock as its first byte, last byte, type and pid."""
_FUSE_LSEEK_OUT: Final = struct.Struct("=q")

_ERRNO_OF: Final = {
    nfsstat3.NFS3ERR_BADHANDLE: errno.ESTALE,
    nfsstat3.NFS3ERR_NOTSUPP: errno.EOPNOTSUPP,
    nfsstat3.NFS3ERR_BADTYPE: errno.EINVAL,
    nfsstat3.NFS3ERR_JUKEBOX: errno.EAGAIN,
    nfsstat3.NFS4ERR_NOXATTR: errno.ENODATA,
    nfsstat3.NFS4ERR_XATTR2BIG: errno.E2BIG,
}
"""RFC 1813 names the other statuses after their errno.  Those that have none, such as a bad cookie, give EIO."""

_LOGGED: Final = (
    (WrongClock, errno.ETIME),
    (NoRoom, errno.ENOSPC),
    ((JournalUnwritable, BytesLost, OutcomeUnknown), errno.EIO),
    (OperationRefused, errno.EACCES),  # cluster.toml does not let this client act for that user.
    (OSError, 0),  # A disk or the block servers have named the errno.
)

FORBIDDEN: Final = (nfsstat3.NFS3ERR_ACCES, nfsstat3.NFS3ERR_PERM)


@dataclass(slots=True)
class Read:
    """A request for bytes of a file."""

    fh: int
    thread: int
    offset: int
    size: int


@dataclass(slots=True)
class Change:
    """A request that changes contents.  The user and the group are the thread's, and 0 if nobody waits."""

    fh: int
    thread: int
    uid: int
    gid: int
    offset: int


@dataclass(slots=True)
class Write(Change):
    """A write(2), a part of one, or changed pages of a mapping."""

    data: bytes
    flags: int
    """These are the flags that the descriptor has now."""
    mapped: bool


@dataclass(slots=True)
class Allocate(Change):
    """A call of fallocate(2)."""

    length: int
    mode: int


@dataclass(slots=True)
class Copy(Change):
    """A call of copy_file_range(2).  ``fh`` and ``offset`` are those of the target."""

    source_fh: int
    source_offset: int
    length: int


@dataclass(slots=True)
class Seek:
    """A call of lseek(2) with SEEK_HOLE or SEEK_DATA."""

    fh: int
    offset: int
    finds_hole: bool


@dataclass(slots=True)
class Flush:
    """A call of close(2)."""

    fh: int
    thread: int
    owner: int
    """This stands for the process whose record locks end."""


@dataclass(slots=True)
class LockRequest:
    """A request to test, take or give up a lock."""

    inode: int
    fh: int
    owner: int
    """This stands for a process, or for the open file of an OFD lock or a flock."""
    pid: int
    """This is the process, or for a flock the thread.  It may be 0."""
    kind: int
    """This is F_RDLCK, F_WRLCK or F_UNLCK."""
    start: int
    end: int
    """The range ends before this byte."""
    is_flock: bool
    waits: bool
    context: pyfuse3.RequestContext
    interrupted: trio.Event
    """If the request waits, any signal to its thread sets this.  Only then may it fail with EINTR."""


class Conflict(NamedTuple):
    """A lock that is in the way."""

    kind: int
    start: int
    end: int
    pid: int


def errno_of(status: nfsstat3) -> int:
    """Return the errno that stands for an NFS status."""
    return _ERRNO_OF.get(status, getattr(errno, status.name.replace("NFS3ERR_", "E"), errno.EIO))


def handler(body: Callable[P, Answer[T]]) -> Callable[P, Answer[T]]:
    """Let a request handler raise nothing but FUSEError, since anything else ends the mount.

    The request is given up if its program is killed while it waits.
    """

    @functools.wraps(body)
    async def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
        context = args[-1] if args else None
        try:
            if isinstance(context, pyfuse3.RequestContext):
                waiting = interruptible(context.pid or current.waiter, True)
            else:
                waiting = interruptible(current.waiter)
            with waiting:
                return await body(*args, **kwargs)
        except Exception as error:
            raise fuse_error(body.__name__, error) from None

    return guarded


def fuse_error(name: str, error: Exception) -> pyfuse3.FUSEError:
    """Return what the handler ``name`` raises for the exception that it is handling."""
    if isinstance(error, pyfuse3.FUSEError):
        return error
    if isinstance(error, StatusError):
        return pyfuse3.FUSEError(errno_of(error.status))
    if isinstance(error, OperationGivenUp) and not isinstance(error, OutcomeUnknown):  # after EINTR programs try again
        return pyfuse3.FUSEError(errno.EINTR)
    request = name.lstrip("_").removeprefix("on_")  # only for the log
    for kinds, number in _LOGGED:
        if isinstance(error, kinds):
            log.warning("%s: %s", request, error)
            return pyfuse3.FUSEError(number or getattr(error, "errno", 0) or errno.EIO)
    log.exception("%s failed", request)  # a bug, here or below, may cost one system call but not the mount
    return pyfuse3.FUSEError(errno.EIO)


class Current(ctypes.Structure):
    """This is ``struct current`` of hooks.c, field by field."""

    serial: int
    waiter: int
    """This is the thread that waits.  If the kernel names none, it is the negative of the serial number."""
    thread: int
    uid: int
    gid: int
    flags: int
    """Depending on the request, these are flags, a mode, a whence or a type of lock."""
    mapped: int
    owner: int

    kind: int
    fh: int
    offset: int
    length: int
    pid: int
    waits: int
    source_fh: int
    source_offset: int

    locks: int
    revalidates_pages: int
    hides_callers: int
    armed: int
    """This says whether the next session is to be hooked."""
    top: int


Current._fields_ = [(name, ctypes.c_int64 if name == "waiter" else ctypes.c_uint64) for name in Current.__annotations__]
current: Final = Current()


class Handlers(pyfuse3.Operations, ABC):
    """This class adds the ``on_`` methods to pyfuse3's, for the requests that it passes on in part or not at all."""

    revalidates_pages = False
    """True if the mount drops outdated pages itself, so that the kernel need not go by the mtime."""

    def __init__(self, top: int = ROOT) -> None:
        """``top`` is the directory that is mounted."""
        self.top: Final = top

    @abstractmethod
    def on_lookup(self, directory: int, name: bytes, ctx: pyfuse3.RequestContext) -> Answer[pyfuse3.EntryAttributes]:
        """Return the entry of a name."""

    @abstractmethod
    def on_forget(self, inode: int) -> None:
        """Note that the kernel no longer knows an object."""

    @abstractmethod
    def on_getattr(self, inode: int, fh: int, ctx: pyfuse3.RequestContext) -> Answer[pyfuse3.EntryAttributes]:
        """Return an object's attributes.  ``fh`` is the open file whose read or write needs them, or 0."""

    @abstractmethod
    def on_read(self, request: Read) -> Answer[bytes]:
        """Return the bytes.  Fewer than were asked for mean the end of the file."""

    @abstractmethod
    def on_write(self, request: Write) -> Answer[int]:
        """Return how many bytes were written."""

    @abstractmethod
    def on_copy(self, request: Copy) -> Answer[int]:
        """Return how many bytes were copied."""

    @abstractmethod
    def on_allocate(self, request: Allocate) -> Answer[None]:
        """Reserve or clear a range."""

    @abstractmethod
    def on_seek(self, request: Seek) -> Answer[int]:
        """Return where the next hole or the next data begins."""

    @abstractmethod
    def on_flush(self, request: Flush) -> Answer[None]:
        """Finish a close(2)."""

    @abstractmethod
    def on_getlk(self, request: LockRequest) -> Answer[Conflict | None]:
        """Return what is in the way of a lock."""

    @abstractmethod
    def on_setlk(self, request: LockRequest) -> Answer[None]:
        """Take or give up a lock."""

    @abstractmethod
    def locks_at_once(self, request: LockRequest) -> bool:
        """Do what :meth:`on_setlk` would if that needs no wait, and return whether it is done."""

    @abstractmethod
    def on_getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> Answer[bytes]:
        """Return the value of an extended attribute."""

    @abstractmethod
    def on_setxattr(
        self, inode: int, name: bytes, value: bytes, flags: int, ctx: pyfuse3.RequestContext
    ) -> Answer[None]:
        """Set an extended attribute.  The flags are XATTR_CREATE, XATTR_REPLACE or 0."""

    # --- what pyfuse3 calls -------------------------------------------------------------------------------------------

    def lookup(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> Answer[pyfuse3.EntryAttributes]:
        return (self.on_lookup if self.top == ROOT else self._lookup_within)(parent_inode, name, ctx)

    async def _lookup_within(self, parent: int, name: bytes, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        """Keep ``..`` from leading above the top.  The kernel asks for dots only to open a file by its handle."""
        entry = await self.on_lookup(parent, b"." if parent == self.top and name == b".." else name, ctx)
        if entry.st_ino == self.top:
            entry.st_ino = ROOT
        return entry

    async def forget(self, inode_list: Sequence[tuple[int, int]]) -> None:
        for inode, _ in inode_list:
            if in_kernel.given_back(inode):
                self.on_forget(inode)

    def getattr(self, inode: int, ctx: pyfuse3.RequestContext) -> Answer[pyfuse3.EntryAttributes]:
        return self.on_getattr(inode, current.fh, ctx)

    def read(self, fh: int, off: int, size: int) -> Answer[bytes]:
        return self.on_read(Read(fh, current.thread, off, size))

    def write(self, fh: int, off: int, buf: bytes) -> Answer[int]:
        now = current
        if not buf and now.kind == _COPY_FILE_RANGE:
            return self.on_copy(
                Copy(fh, now.thread, now.uid, now.gid, off, now.source_fh, now.source_offset, now.length)
            )
        return self.on_write(Write(fh, now.thread, now.uid, now.gid, off, buf, now.flags, now.mapped != 0))

    def flush(self, fh: int) -> Answer[None]:
        return self.on_flush(Flush(fh, current.thread, current.owner))

    def setxattr(self, inode: int, name: bytes, value: bytes, ctx: pyfuse3.RequestContext) -> Answer[None]:
        return self.on_setxattr(inode, name, value, current.flags, ctx)

    def getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> Answer[bytes]:
        """No program can ask for the empty name.  hooks.c disguises other requests so, and the value answers them."""
        if name:
            return self.on_getxattr(inode, name, ctx)
        return self._lock(inode, ctx) if current.kind <= _FLOCK else self._range()

    async def _range(self) -> bytes:
        now = current
        if now.kind == _LSEEK:
            return _FUSE_LSEEK_OUT.pack(await self.on_seek(Seek(now.fh, now.offset, now.flags == os.SEEK_HOLE)))
        await self.on_allocate(Allocate(now.fh, now.thread, now.uid, now.gid, now.offset, now.length, now.flags))
        return b""

    async def _lock(self, inode: int, ctx: pyfuse3.RequestContext) -> bytes:
        now, is_flock = current, current.kind == _FLOCK
        if is_flock:
            pid, kind, waits = ctx.pid, _OF_FLOCK[now.flags & ~fcntl.LOCK_NB], not now.flags & fcntl.LOCK_NB
        else:
            pid, kind, waits = now.pid, now.flags, now.waits != 0
        start, length = now.offset, now.length
        end = start + length if length else END
        request = LockRequest(inode, now.fh, now.owner, pid, kind, start, end, is_flock, waits, ctx, trio.Event())
        try:
            if now.kind == _SETLK and self.locks_at_once(request):
                return b""
            with interruptible(now.waiter, True), any_signal_sets(now.serial, request.interrupted):
                if now.kind != _GETLK:
                    await self.on_setlk(request)
                    return b""
                conflict = await self.on_getlk(request) or Conflict(fcntl.F_UNLCK, 0, END, 0)
                return _FUSE_LK_OUT.pack(conflict.start, conflict.end - 1, conflict.kind, conflict.pid)
        except Exception as error:
            raise fuse_error("lock", error) from None
