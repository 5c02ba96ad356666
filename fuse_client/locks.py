"""Translate the kernel's flock(2) and fcntl(2) lock requests into calls to the lock manager (``Locker``).

The lock manager makes locks hold across all mounts, and ``vfs.lock_coherence`` commits and invalidates the data that
they guard.  This module adds the rules of Linux: who owns a lock, which close releases it, and which signals end a wait
for it.
"""

import errno
import fcntl
import math
from collections.abc import Coroutine, Mapping
from typing import Any, Final

import pyfuse3
import trio

from qunfs.client.locks.errors import Deadlock
from qunfs.client.locks.ranges import END, Lock, LockKind
from qunfs.client.locks.table import Request
from qunfs.client.vfs.cheap_lock import may_give_up
from qunfs.client.vfs.lock_coherence import FileLocks
from qunfs.client.vfs.open_file import Handle
from qunfs.fuse_client.binding.handlers import LockConflict, LockRequest
from qunfs.fuse_client.caller_syscalls import call_of
from qunfs.fuse_client.dentry_cache import DentryTracker
from qunfs.protocol.model.errors import OperationGivenUp

_WAL_RANGE: Final = (128, 129)
_WAL_SUFFIX: Final = b"-shm"
"""The byte range and file name suffix that identify the index of an SQLite database in WAL mode.

Each user of the database holds a shared lock on that range, and shares the file through mmap.
"""

_F_OFD_SETLKW: Final = 38
"""Not every build of Python has the constant."""
_POLLS_MAX: Final = 10
_POLL_S: Final = 0.01
"""Interval for polling /proc, which shows a thread's system call only once the thread sleeps."""

_Owner = tuple[int, LockKind]
"""A lock owner: the kernel's owner id, and whether it is for record locks or for flock."""


class MountLocks:
    """The handler of a mount's file lock requests."""

    def __init__(self, locks: FileLocks, handles: Mapping[int, Handle], dentries: DentryTracker) -> None:
        self._locks = locks
        self._locker = locks.locker
        self._handles = handles
        self._dentries = dentries
        self.owners: Final[dict[int, dict[_Owner, int]]] = {}
        """For each file, a map from each possible lock owner to the handle that the owner last locked through."""

    def at_once(self, request: LockRequest) -> bool:
        """Try the fast path for a record lock or unlock that needs no wait and has no error to report.

        Return whether the request was handled.
        """
        start = request.start
        kind = request.kind
        handle = self._handles.get(request.fh)
        if handle is None or start == _WAL_RANGE[0]:
            return False
        file = handle.file
        who = handle.credentials
        owner = (request.owner, LockKind.RECORD)
        end = request.end
        exclusive = kind == fcntl.F_WRLCK
        lock = Lock(file.object, owner, start, end, exclusive, LockKind.RECORD, request.pid, None, b"", False, who.uid)
        keeper = self._locker.keepers.get(file.object)
        if keeper is None:
            return False
        if kind == fcntl.F_UNLCK:
            return self._locks.has_nothing_to_report(file) and keeper.unlock_at_once(lock)
        if not keeper.take_at_once(lock, who):
            return False
        self.owners.setdefault(lock.obj, {})[owner] = request.fh
        return True

    async def getlk(self, request: LockRequest) -> LockConflict | None:
        test = self._locker.test(self._lock_of(request), self._handles[request.fh].credentials)
        conflict = await self._outcome(test, request)
        if conflict is None:
            return None
        kind = fcntl.F_WRLCK if conflict.exclusive else fcntl.F_RDLCK
        return LockConflict(kind, conflict.start, conflict.end, 0 if conflict.owner is None else conflict.pid)

    async def setlk(self, request: LockRequest) -> None:
        lock = self._lock_of(request)
        if request.kind == fcntl.F_UNLCK:
            await self._locks.unlock(lock)
            return
        if request.is_flock and lock.exclusive and self._holds_shared(lock):
            # Release the shared lock first, as Linux does, so that two processes that both upgrade do not deadlock.
            self._locker.unlock(lock)
        who = self._handles[request.fh].credentials
        pending = self._locker.request(lock, who, wait=request.waits)
        if isinstance(pending.error, Deadlock) and await _waits_for_ofd_lock(request.context.pid):
            pending = self._locker.request(lock, who, wait=True, may_deadlock=True)
        if await self._outcome(pending, request) is not None:
            raise pyfuse3.FUSEError(errno.EAGAIN)
        self.owners.setdefault(lock.obj, {})[request.owner, lock.kind] = request.fh

    def _holds_shared(self, lock: Lock) -> bool:
        return any(held.owner == lock.owner and not held.exclusive for held in self._locker.held(lock.obj))

    def _lock_of(self, request: LockRequest) -> Lock:
        obj = self._handles[request.fh].file.object
        kind = LockKind.FLOCK if request.is_flock else LockKind.RECORD
        start, end = (0, END) if request.is_flock else (request.start, request.end)
        is_wal = (start, end) == _WAL_RANGE and request.kind == fcntl.F_RDLCK and self._may_be_wal_index(obj)
        exclusive = request.kind == fcntl.F_WRLCK
        return Lock(obj, (request.owner, kind), start, end, exclusive, kind, request.pid, stays_here=is_wal)

    def _may_be_wal_index(self, obj: int) -> bool:
        """Return whether a file's name is that of an SQLite WAL index, or is not known."""
        names = self._dentries.of(obj)
        return not names or any(each.name.endswith(_WAL_SUFFIX) for each in names)

    async def _outcome(self, pending: Request, request: LockRequest) -> Lock | None:
        """Wait for a lock request to finish.  Return the conflicting lock, or None if there is no conflict."""
        if not pending.is_done:
            try:
                if request.waits:
                    await _until_signal(pending, request.interrupted)
                else:
                    await _until_done(pending)
            except OperationGivenUp:
                if not pending.is_done:  # If the lock was granted just now, continue so that its owner is recorded.
                    raise
            finally:
                was_done = pending.is_done
                if not was_done:
                    self._locker.cancel(pending)
            if not was_done:
                raise pyfuse3.FUSEError(errno.EINTR)
        # A deadlock is the program's problem, so raise an error that is not logged.
        if isinstance(pending.error, Deadlock):
            raise pyfuse3.FUSEError(errno.EDEADLK)
        return await pending.outcome()

    async def before_unlink(self, directory: int, name: bytes) -> None:
        """Before a locked file is unlinked, commit all writes by the users who hold locks on it.

        Removing a lock file in effect releases the lock, since the next process locks a new file.
        """
        dentry = self._dentries.at(directory, name)
        if dentry is None or dentry.object not in self.owners:
            return
        users = {lock.uid for lock in self._locker.held(dentry.object)}
        if users:
            await self._locks.settle(0, users)

    # --- closing: the kernel sends no unlock --------------------------------------------------------------------------

    async def flush(self, obj: int, owner: int, flushing: Coroutine[Any, Any, None]) -> None:
        """Commit the file and release a process's record locks on it, as any close by that process does."""
        try:
            await flushing
        finally:
            if self._end(obj, [(owner, LockKind.RECORD)]):
                await self._locker.recover(obj)

    def release(self, obj: int, fh: int) -> None:
        """Release the locks that were taken through a file handle.

        This must not block, because neither the kernel nor the program waits for a RELEASE.
        """
        self._end(obj, [owner for owner, last in self.owners[obj].items() if last == fh])

    def _end(self, obj: int, owners: list[_Owner]) -> bool:
        """Release these owners' locks on a file, and return whether any of the locks had been lost."""
        known = self.owners.get(obj, {})
        was_lost = False
        for owner in owners:
            if known.pop(owner, None) is not None:
                was_lost |= self._locker.unlock(Lock(obj, owner, 0, END, False))
        if not known:
            self.owners.pop(obj, None)
        return was_lost


async def _waits_for_ofd_lock(thread: int) -> bool:
    """Return whether a thread is waiting for an open file description (OFD) lock, which FUSE does not report.

    Any thread can release such a lock, so a cycle of waiters is not a deadlock.
    """
    for _ in range(_POLLS_MAX):
        if call := call_of(thread).split():
            return int(call[2], 16) == _F_OFD_SETLKW
        await trio.sleep(_POLL_S)
    return False


async def _until_done(pending: Request) -> None:
    """Wait for a non-blocking lock request, ignoring signals that the program survives.

    Such a request waits only for replies from the servers and the current holder, so programs do not expect EINTR.
    """
    with may_give_up():
        await pending.wait(math.inf)


async def _until_signal(pending: Request, interrupted: trio.Event) -> None:
    async def listen() -> None:
        await interrupted.wait()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(listen)
        await pending.wait(math.inf)
        nursery.cancel_scope.cancel()
