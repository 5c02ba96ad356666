"""This module refreshes, commits and discards a mount's files when its claims change (docs/internals/locks.md)."""

import contextlib
import logging
import os
import socket
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine
from hashlib import blake2b
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import trio

from qunfs.base.exception_groups import main_error
from qunfs.driver.nurseries import background
from qunfs.locks.errors import LockLost
from qunfs.locks.fence import Fence
from qunfs.locks.locker import PLACE_BYTES, RUN_BYTES, Locker
from qunfs.locks.ranges import Lock
from qunfs.locks.surroundings import Moment
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError
from qunfs.vfs.change_check import ChangeCheck, may_have_changed
from qunfs.vfs.errors import FAILURES, GONE, StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.folder import ContentStore
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import OpenFile

log = logging.getLogger(__name__)

RETURN_S: Final = 2.0
"""A front end that ends tries for so long to give its claims back.  Others can revoke what is left."""


class _HasLocker(Protocol):
    @property
    def locker(self) -> Locker | None: ...


T = TypeVar("T", bound=_HasLocker)


class Seat(NamedTuple):
    """What a locker is known by, and the nursery for its tasks."""

    client: int
    place: bytes
    label: str
    nursery: trio.Nursery


class Pages(Protocol):
    """A mount implements this for the kernel's pages of replicated files."""

    layer: FileLayer

    async def refresh(self, file: OpenFile) -> None:
        """Have the kernel forget all that it has of a file."""

    async def send_mapped(self, file: OpenFile) -> None:
        """Have the kernel send what programs have written to mappings."""


class FileLocks:
    """This connects one mount's locker to its files.  The mount uses :attr:`service` for everything."""

    def __init__(
        self,
        service: MetadataService,
        seat: Seat,
        files: Files,
        make_pages: Callable[[MetadataService, Locker], Pages],
        expire_names: Callable[[bytes], Awaitable[None]] | None = None,
    ) -> None:
        """``make_pages`` builds the file layer on the locker.  ``expire_names`` ends names that are under no lease."""
        self._files, self._expire_names = files, expire_names
        self._check = ChangeCheck(service)
        run, runtime = os.urandom(RUN_BYTES), TrioRuntime(seat.nursery)
        self.locker: Final = Locker(
            service.core, runtime, self, seat.client, seat.place, run, seat.label, self._has_removed
        )
        self.service: Final = service.through(Fence(service.core, self.locker))
        self.pages = make_pages(self.service, self.locker)
        self._layer = self.pages.layer

    async def unlock(self, gap: Lock) -> None:
        """Commit the file, and unlock a range whatever comes of that.  Raises LockLost if it had been lost."""
        file = self._files.find(gap.obj)
        try:
            if file is not None and self._ends_writing(gap):
                if file.dirty:
                    await self._layer.commit(file)
                if status := self._files.errors.error_since(gap.obj):  # Programs often ignore what close(2) says.
                    raise StatusError(status)
        finally:
            if self.locker.unlock(gap):
                await self.locker.recover(gap.obj)
                raise LockLost

    def has_nothing_to_tell(self, file: OpenFile) -> bool:
        """Return whether an unlock has neither writes to commit nor a loss to report."""
        return not file.dirty and self._files.errors.error_since(file.object) is None

    def _ends_writing(self, gap: Lock) -> bool:
        """Return whether the owner has a write lock.

        A reader neither waits for the commit of another's writes nor gets its error.
        """
        return any(lock.owner == gap.owner and lock.exclusive for lock in self.locker.held(gap.obj))

    # --- for the locker -----------------------------------------------------------------------------------------------

    def _has_removed(self, obj: int) -> bool:
        file = self._files.find(obj)
        return file is not None and file.is_removed_here

    async def refresh(self, obj: int) -> None:
        """Drop all cached names and attributes, and all outdated pages, since a lock may guard other files too."""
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
        except ExceptionGroup as errors:  # The log is to show the cause, and not the group.
            raise main_error(errors) from None

    async def _refresh_locked(self, obj: int) -> None:
        file = self._files.find(obj)
        if file is None or file.removed:
            return
        with self._files.using(obj):
            await self._know(file)
            if file.replicated is not None or file.may_have_old_pages:
                await self.pages.refresh(file)

    def _may_be_outdated(self, file: OpenFile) -> bool:
        """Return whether a program has a file open whose contents another mount can change."""
        is_open = file.handles > 0 and not file.removed
        is_cached = file.replicated is not None or self._files.kernel.may_serve_reads(file)
        return is_open and is_cached and not self._files.write_back.lease_on(file.object)

    async def _refresh_changed(self, files: list[OpenFile]) -> None:
        """Ask in one batch which files have changed, and read only those anew.

        This cannot wait until a file is used: a mapping goes by the kernel's pages and size, and asks for nothing.
        """
        present = await self._check.attributes(files)
        with contextlib.suppress(QunfsError):  # Then the rest count as changed.
            present |= await self.service.attributes_of(files[0].opener, {f.object for f in files} - present.keys())
        async with trio.open_nursery() as nursery:
            for file in files:
                attributes = present.get(file.object)
                has_changed = attributes is None or may_have_changed(file, attributes)
                if has_changed or file.may_have_old_pages:
                    nursery.start_soon(self._refresh_other, file, has_changed)

    async def _refresh_other(self, file: OpenFile, has_changed: bool) -> None:
        """Follow the root of a file that ``has_changed``, and drop its pages unless the contents are the same."""
        if not file.handles:
            return
        with self._files.using(file.object), contextlib.suppress(*FAILURES):  # A reader is going to hear why.
            if has_changed:
                with contextlib.suppress(*FAILURES):
                    await self._know(file)
                    has_changed = False
            if has_changed or file.may_have_old_pages:
                rebases = file.rebases
                await self.pages.refresh(file)
                file.note_fresh_pages(rebases)

    async def _know(self, file: OpenFile) -> None:
        try:
            await self._layer.contents.know(file, file.opener)
        except StatusError as error:
            if error.status not in GONE:
                raise

    async def settle(self, obj: int, users: Collection[int]) -> None:
        for file in self._guarded(obj, users):
            try:
                if file.users:
                    with self._files.using(file.object):
                        await self._commit(file)
            except FAILURES as error:
                if file.object == obj or isinstance(error, OperationGivenUp):  # Other writers hear by themselves.
                    raise
        with contextlib.suppress(QunfsError):  # The release waits for the queue anyway, but answers nobody meanwhile.
            await self._files.write_back.flush()

    async def _commit(self, file: OpenFile) -> None:
        if file.replicated is not None:
            await self.pages.send_mapped(file)
        async with file.lock:  # a commit under way may name the claim
            pass
        await self._layer.commit(file)

    async def discard(self, obj: int, users: Collection[int]) -> None:
        """Drop the uncommitted writes under a lost claim.

        Local contents stay, because no other holder writes to that folder.
        """
        for file in self._files.all():
            if file.users and file.replicated is not None:
                with self._files.using(file.object), contextlib.suppress(*FAILURES):
                    await self.pages.send_mapped(file)  # The fence refuses the pages of those who used the claim.
        for file in self._guarded(obj, users):
            if file.users and file.replicated is not None:
                with self._files.using(file.object), contextlib.suppress(*FAILURES):
                    async with file.lock:
                        file.fence()
                        if file.dirty and not file.removed:
                            self._files.drop_writes(file, "what was written to it under a lost lock is dropped")
                    await self.pages.refresh(file)

    def _guarded(self, obj: int, users: Collection[int]) -> list[OpenFile]:
        """Return the files that the users have written or may have mapped, and then the locked file."""
        files = [file for file in self._files.all() if file.attributes is not None and not file.removed]
        written = [file for file in files if file.object != obj and _may_have_written(file, users)]
        return written + [file for file in files if file.object == obj]


def _may_have_written(file: OpenFile, users: Collection[int]) -> bool:
    may_be_mapped = file.can_be_mapped and file.replicated is not None and file.opener.uid in users
    return may_be_mapped or (file.dirty and file.writer.uid in users)


def seat_of_mount(client: int, store: ContentStore, label: str, nursery: trio.Nursery) -> Seat:
    """Return a seat whose place all runs of a mount have in common.  A copy of the folder elsewhere gets another."""
    host = socket.gethostname()
    place = blake2b(store.identity + os.fsencode(f"{host} {store.folder.absolute()}"), digest_size=PLACE_BYTES)
    return Seat(client, place.digest(), f"{host}:{os.getpid()} {label}", nursery)


@contextlib.asynccontextmanager
async def running_locker(make: Callable[[trio.Nursery], T], *, keep: bool = False) -> AsyncIterator[T]:
    """Run the locker that ``make`` builds on a nursery for its tasks.  At the end it is closed with ``keep``."""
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
    """Provide a nursery whose tasks outlast the front end's cancellation, so that they can give claims back."""
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.shield = True
        task_status.started(nursery)
        await trio.sleep_forever()


class _Signal:
    """A signal is an event that can be awaited for a limited time."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> bool:
        with trio.move_on_after(seconds):
            await self._event.wait()
        return self._event.is_set()


class TrioRuntime:
    """This gives a locker trio's clock and tasks."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery

    def now(self) -> Moment:
        return Moment(trio.current_time(), time.time_ns())

    def signal(self) -> _Signal:
        return _Signal()

    def spawn(self, task: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self._nursery.start_soon(task)

    def tell(self, line: str) -> None:
        log.warning("%s", line)
