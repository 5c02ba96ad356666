"""Keep a mount's files consistent with its file locks (docs/internals/locks.md).

The lock manager (``Locker``) grants locks to this mount's programs.  It may do so only within its *claim* on a file:
the byte ranges that the replicas have reserved for it.  It calls :class:`FileLocks` whenever a claim changes:

* ``refresh``, before new ranges are used: drop cached data that their previous holder may have changed.
* ``settle``, before ranges are returned: commit the writes that were made under the locks.
* ``discard``, if that commit fails or the claim is lost: drop those writes.

These calls cover other open files too, because a program may use a lock on one file to guard others.  While it is in
doubt whether a user still has a lock, that user's updates wait, and they fail if the lock is lost.  That is called
*fencing* (``qunfs.client.locks.fence``).

The NFS server has its own counterpart of :class:`FileLocks`, but also uses :func:`running_locker` and
:class:`TrioRuntime`.
"""

import contextlib
import logging
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine
from typing import Any, Final, NamedTuple, Protocol

import trio

from qunfs.base.exception_groups import main_error
from qunfs.client.driver.nurseries import background
from qunfs.client.locks.errors import LockLost
from qunfs.client.locks.fence import Fence
from qunfs.client.locks.interfaces import ClockReading
from qunfs.client.locks.locker import NO_PLACE, Locker
from qunfs.client.locks.ranges import Lock
from qunfs.client.vfs.change_check import ChangeCheck, may_have_changed
from qunfs.client.vfs.errors import FAILURES, GONE, StatusError
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.open_file import OpenFile
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError

log = logging.getLogger(__name__)

RETURN_S: Final = 2.0
"""Seconds that a front end spends at shutdown returning its claims to lock ranges.  Others can revoke the rest."""


class _HasLocker(Protocol):
    @property
    def locker(self) -> Locker | None: ...


class LockerIdentity(NamedTuple):
    """The identity of a client's lock manager, and the nursery for its tasks."""

    client: int
    """The client's index in the cluster."""
    label: str
    """A description for people: the host, the process id, and what the process serves."""
    nursery: trio.Nursery


class PageCacheHooks(Protocol):
    """Interface to the kernel's page cache for replicated files, implemented by the mount."""

    layer: FileLayer

    async def refresh(self, file: OpenFile) -> None:
        """Invalidate the kernel's cached pages and attributes of a file."""

    async def lower_sizes(self) -> None:
        """Make the kernel take the size of each open file that has been shortened."""

    async def send_mapped(self, file: OpenFile) -> None:
        """Make the kernel write back the dirty pages of the file's memory mappings."""


class FileLocks:
    """The glue between a mount's file-lock manager (``Locker``) and its open files.

    The mount must send all requests through :attr:`service`, which fences them when a lock is lost.
    """

    def __init__(
        self,
        service: MetadataService,
        locker_identity: LockerIdentity,
        files: FileTable,
        make_pages: Callable[[MetadataService, Locker], PageCacheHooks],
        expire_names: Callable[[bytes], Awaitable[None]] | None = None,
    ) -> None:
        """Create the lock manager, and the metadata service that fences requests after a lock is lost.

        ``make_pages`` builds the file layer on top of them.  ``expire_names`` expires the kernel's cached names that
        the given lease does not cover.
        """
        self._files = files
        self._expire_names = expire_names
        self._check = ChangeCheck(service)
        runtime = TrioRuntime(locker_identity.nursery)
        self.locker: Final = Locker(
            service.core,
            runtime,
            self,
            locker_identity.client,
            NO_PLACE,
            os.urandom,
            locker_identity.label,
            self._has_removed,
        )
        self.service: Final = service.through(Fence(service.core, self.locker))
        self.pages = make_pages(self.service, self.locker)
        self._layer = self.pages.layer

    async def unlock(self, gap: Lock) -> None:
        """Unlock the range ``gap`` for its owner.  Raises LockLost if the lock was lost.

        If the owner has a write lock on the file, commit the file first.  The range is unlocked even if that fails.
        """
        file = self._files.find(gap.obj)
        try:
            if file is not None and self._ends_writing(gap):
                if file.dirty:
                    await self._layer.commit(file)
                # Report lost writes here too, since programs often ignore errors from close(2).
                if status := self._files.errors.error_since(gap.obj):
                    raise StatusError(status)
        finally:
            if self.locker.unlock(gap):  # True means that the lock had been lost.
                await self.locker.recover(gap.obj)
                raise LockLost

    def has_nothing_to_report(self, file: OpenFile) -> bool:
        """Return whether an unlock has neither writes to commit nor lost writes to report."""
        return not file.dirty and self._files.errors.error_since(file.object) is None

    def _ends_writing(self, gap: Lock) -> bool:
        """Return whether the owner of ``gap`` holds a write lock on the file.

        Releasing a read lock neither waits for other owners' writes nor gets their errors.
        """
        return any(lock.owner == gap.owner and lock.exclusive for lock in self.locker.held(gap.obj))

    # --- callbacks of the locker --------------------------------------------------------------------------------------

    def _has_removed(self, obj: int) -> bool:
        """Return whether this mount has removed the file, and so may grant locks on it without a claim."""
        file = self._files.find(obj)
        return file is not None and file.is_removed_here

    async def refresh(self, obj: int) -> None:
        """Drop what other clients may have changed, before the locker grants locks on new ranges of ``obj``.

        A lock may guard other files too.  So this invalidates all cached names and attributes, and the stale pages of
        all open files.  The locked file is always refreshed.  The other open files are first checked for changes, in
        batches.
        """
        if self._expire_names is not None:
            await self._expire_names(self._files.write_back.lease())
        for known in {obj, *self._files.inodes.forget_fresh()}:
            self._files.kernel.invalidate(known)
        files = [file for file in self._files.all() if file.object != obj]
        others = {file.object: file for file in files if self._may_be_outdated(file)}
        self._check.keep_only(others)
        try:
            async with trio.open_nursery() as nursery:
                for batch in self.service.batches(others):
                    nursery.start_soon(self._refresh_changed, [others[one] for one in batch])
                for file in files:
                    if file.object not in others and file.may_have_old_pages:
                        nursery.start_soon(self._refresh_other, file, False)
                await self._refresh_locked(obj)
        except ExceptionGroup as errors:  # Log the underlying error instead of the group.
            raise main_error(errors) from None
        await self.pages.lower_sizes()

    async def _refresh_locked(self, obj: int) -> None:
        """Bring the attributes and the kernel's pages of the locked file up to date."""
        file = self._files.find(obj)
        if file is None or file.removed:
            return
        with self._files.using(obj):
            await self._fetch_attributes(file)
            if file.replicated is not None or file.may_have_old_pages:
                await self.pages.refresh(file)

    def _may_be_outdated(self, file: OpenFile) -> bool:
        """Return whether the file is open here, and another mount could change it, if only by emptying it."""
        return file.handles > 0 and not file.removed and not self._files.write_back.lease_on(file.object)

    async def _refresh_changed(self, files: list[OpenFile]) -> None:
        """Query in one batch which files have changed, and refresh only those.

        This cannot be deferred until a file is used, because a memory mapping uses the kernel's cached pages and size
        without sending a request.
        """
        present = await self._check.attributes(files)
        with contextlib.suppress(QunfsError):  # On failure, the remaining files are treated as changed.
            present |= await self.service.attributes_of(files[0].opener, {f.object for f in files} - present.keys())
        async with trio.open_nursery() as nursery:
            for file in files:
                attributes = present.get(file.object)
                has_changed = attributes is None or may_have_changed(file, attributes)
                if has_changed or file.may_have_old_pages:
                    nursery.start_soon(self._refresh_other, file, has_changed)

    async def _refresh_other(self, file: OpenFile, has_changed: bool) -> None:
        """Refresh an open file other than the locked one.

        Fetch its attributes and root hash if it ``has_changed``.  Drop its pages if they are stale, or if that fetch
        has failed.
        """
        if not file.handles:
            return
        with self._files.using(file.object), contextlib.suppress(*FAILURES):  # The next read will report the error.
            if has_changed:
                with contextlib.suppress(*FAILURES):
                    await self._fetch_attributes(file)
                    has_changed = False  # Now ``may_have_old_pages`` shows whether the contents differ.
            if has_changed or file.may_have_old_pages:
                rebases = file.rebases
                await self.pages.refresh(file)
                file.note_fresh_pages(rebases)

    async def _fetch_attributes(self, file: OpenFile) -> None:
        """Bring a file's attributes up to date, unless the file no longer exists."""
        try:
            await self._layer.contents.know(file, file.opener)
        except StatusError as error:
            if error.status not in GONE:
                raise

    async def settle(self, obj: int, users: Collection[int]) -> None:
        """Commit the writes made under locks and flush the write-back queue, before the mount returns lock ranges.

        ``obj`` is the locked file, or 0 for none, and ``users`` are the uids that have held its locks.  A failed commit
        raises only if it is that of ``obj``, or was aborted.
        """
        for file in self._guarded(obj, users):
            try:
                if file.users:
                    with self._files.using(file.object):
                        await self._commit(file)
            except FAILURES as error:
                # Errors in other files are reported to their own writers.
                if file.object == obj or isinstance(error, OperationGivenUp):
                    raise
        # Flush now.  Returning the lock ranges would wait for the queue anyway, and would serve no requests meanwhile.
        with contextlib.suppress(QunfsError):
            await self._files.write_back.flush()

    async def _commit(self, file: OpenFile) -> None:
        """Commit a file, including what programs have written to its memory mappings."""
        if file.replicated is not None:
            await self.pages.send_mapped(file)
        async with file.lock:  # Wait for any commit in progress, which may rely on the ranges that will be returned.
            pass
        await self._layer.commit(file)

    async def discard(self, obj: int, users: Collection[int]) -> None:
        """Discard the uncommitted writes that were made under locks that this mount has lost.

        Local contents are kept, because no other lock holder can write to this contents folder.
        """
        for file in self._files.all():
            if file.users and file.replicated is not None:
                with self._files.using(file.object), contextlib.suppress(*FAILURES):
                    await self.pages.send_mapped(file)  # Fencing rejects the pages of the users who lost their locks.
        for file in self._guarded(obj, users):
            if file.users and file.replicated is not None:
                with self._files.using(file.object), contextlib.suppress(*FAILURES):
                    async with file.lock:
                        file.fence()
                        if file.dirty and not file.removed:
                            self._files.drop_writes(
                                file, "a lock was lost, so the uncommitted writes made under it are discarded"
                            )
                    await self.pages.refresh(file)

    def _guarded(self, obj: int, users: Collection[int]) -> list[OpenFile]:
        """Return the open files that ``users`` have written or may have mapped, followed by the locked file."""
        files = [file for file in self._files.all() if file.attributes is not None and not file.removed]
        written = [file for file in files if file.object != obj and _may_have_written(file, users)]
        return written + [file for file in files if file.object == obj]


def _may_have_written(file: OpenFile, users: Collection[int]) -> bool:
    """Return whether one of ``users`` has uncommitted writes to the file, or could have some in a memory mapping."""
    may_be_mapped = file.can_be_mapped and file.replicated is not None and file.opener.uid in users
    return may_be_mapped or (file.dirty and file.writer.uid in users)


@contextlib.asynccontextmanager
async def running_locker[T: _HasLocker](make: Callable[[trio.Nursery], T], *, keep: bool = False) -> AsyncIterator[T]:
    """Build a front end by calling ``make`` with a nursery, yield it, and close its lock manager on exit.

    Closing returns all claims to the replicas.  With ``keep``, ranges that are still locked stay claimed, so that an
    NFS server's clients can reclaim their locks after a restart.
    """
    async with background() as nursery:
        tasks = await nursery.start(_shielded_nursery)
        locker = None
        try:
            made = make(tasks)
            locker = made.locker
            yield made
        finally:
            if locker is not None:
                with trio.move_on_after(RETURN_S, shield=True):
                    await locker.close(keep=keep)
            tasks.cancel_scope.cancel()


async def _shielded_nursery(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    """Provide a nursery that is shielded from the front end's cancellation, so its tasks can still return locks."""
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.shield = True
        task_status.started(nursery)
        await trio.sleep_forever()


class _Signal:
    """An event whose wait has a timeout."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> bool:
        with trio.move_on_after(seconds):
            await self._event.wait()
        return self._event.is_set()


class TrioRuntime:
    """The trio implementation of the clock, events, tasks and logging that the lock manager (``Locker``) needs."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery

    def now(self) -> ClockReading:
        return ClockReading(trio.current_time(), time.time_ns())

    def signal(self) -> _Signal:
        return _Signal()

    def spawn(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._nursery.start_soon(task)

    def warn(self, line: str) -> None:
        log.warning("%s", line)
