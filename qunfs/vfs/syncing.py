"""What of a contents folder is not on its disk yet, and getting it there: for a caller, or in the background."""

import contextlib
import ctypes
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import trio

from qunfs.base.paths import sync_directory
from qunfs.driver.wall_clock import WALL
from qunfs.vfs.power_cuts import PowerCuts

log = logging.getLogger(__name__)

CHECKPOINT_S: Final = 30.0
"""How often all is synced.  The kernel would write it about as soon; what counts is to know that it has."""
_ONE_BY_ONE_MAX: Final = 32
"""For more files and folders the whole file system is synced, which also waits for what others write there."""
_CHOSEN_MAX: Final = 1024
"""If more parts are unsynced, all are synced at once: choosing among them would take long at every call."""
_REST_S: Final = 0.02
"""This passes between two rounds of early syncs, so that a loop of rewrites does not keep the disk busy."""

Part = int | str
"""A part is the contents of an object, or the path of a directory."""


class Syncing:
    """The unsynced parts of one folder.  ``path_of`` tells where the contents of an object are."""

    def __init__(self, folder: Path, path_of: Callable[[int], str], cuts: PowerCuts) -> None:
        self._folder, self._path_of, self._cuts = folder, path_of, cuts
        self._round = 0
        self._unsynced: dict[Part, int] = {}
        """Each has the round of its last change.  A sync begins a new round, and so knows what it has covered."""
        self.failed: Final[set[int]] = set()
        """The disk has lost writes of these objects.  write_errors.py takes them out."""
        self.ends: Final[dict[Part, int]] = {}
        """Contents that have been appended to since their last sync had this size then."""
        self._soon: set[int] = set()
        self._woken = trio.Event()

    def changed(self, part: Part) -> None:
        """Call this along with every change."""
        self._unsynced[part] = self._round

    def removed(self, obj: int) -> None:
        self._unsynced.pop(obj, None)
        self.ends.pop(obj, None)
        self.failed.discard(obj)

    def is_unsynced(self, obj: int) -> bool:
        return obj in self._unsynced

    def soon(self, obj: int) -> None:
        """Have contents synced at once, without waiting for it."""
        self._soon.add(obj)
        self._woken.set()

    async def sync(self, obj: int, fd: int) -> None:
        """Make contents and their name durable.  Raises OSError."""
        folders = self._folders_of(obj)

        def work() -> None:
            self._fsync(obj, fd)
            self._sync_each(folders)

        await self._covering([obj, *folders], work)

    async def sync_all(self, covers: Callable[[int], bool] = lambda _: True) -> None:
        """Make the contents durable that it ``covers``.  Those that fail go to :attr:`failed`."""
        parts = list(self._unsynced)
        if len(parts) <= _CHOSEN_MAX:
            objects = [part for part in parts if isinstance(part, int) and covers(part)]
            parts = list({part for obj in objects for part in (obj, *self._folders_of(obj))})
        if parts:
            await self._covering(parts, partial(self._sync_many, parts))

    def _folders_of(self, obj: int) -> list[Part]:
        folder = os.path.dirname(self._path_of(obj))
        return [each for each in (folder, os.path.dirname(folder)) if each in self._unsynced]

    async def _covering(self, parts: Collection[Part], work: Callable[[], None]) -> None:
        covered = self._round
        self._round += 1
        for part in parts:
            self.ends.pop(part, None)
        await trio.to_thread.run_sync(work)
        for part in parts:
            if self._unsynced.get(part, self._round) <= covered:
                del self._unsynced[part]

    # --- in threads ---------------------------------------------------------------------------------------------------

    def _fsync(self, obj: int, fd: int) -> None:
        try:
            os.fsync(fd)
        except OSError as error:
            log.error("object %x: the disk has lost writes to its contents: %s", obj, error.strerror)
            self.failed.add(obj)
            raise

    def _sync_part(self, part: Part) -> None:
        fd = os.open(part if isinstance(part, str) else self._path_of(part), os.O_RDONLY | os.O_CLOEXEC)
        try:
            if isinstance(part, str):
                os.fsync(fd)
            else:
                with contextlib.suppress(OSError):  # One file that fails keeps no other back.
                    self._fsync(part, fd)
        finally:
            os.close(fd)

    def _sync_each(self, parts: Collection[Part]) -> None:
        for part in parts:
            try:
                self._sync_part(part)
            except FileNotFoundError:  # It was removed meanwhile.
                continue

    def _sync_many(self, parts: Collection[Part]) -> None:
        if len(parts) > _ONE_BY_ONE_MAX:
            with contextlib.suppress(OSError):  # it does not say which file has failed
                _sync_file_system(self._folder)
                return
        self._sync_each(parts)

    # --- while a mount runs -------------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Within the block a power cut can be told from damage; after it all is synced."""
        with self._logging_failure():
            await trio.to_thread.run_sync(self._begin)
        failure = None
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(regularly, self.checkpoint)
                nursery.start_soon(self._sync_soon)
                try:
                    yield
                except Exception as error:
                    failure = error
                nursery.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await self.checkpoint(is_last=True)
        if failure is not None:
            raise failure

    def _begin(self) -> None:
        if self._cuts.is_new:
            log.warning("%s has lost power while it was in use: unsynced writes may be lost", self._folder)
        if not self._cuts.was_left_synced:
            if any((self._folder / "data").iterdir()):
                _sync_file_system(self._folder)
            with contextlib.suppress(PermissionError):  # the folder may be new; its parent need not be readable
                sync_directory(self._folder.parent)
        self._cuts.note(WALL.now())

    async def checkpoint(self, is_last: bool = False) -> None:
        """Sync all that has been written so far, and note that."""
        now, parts = WALL.now(), list(self._unsynced)
        if parts or is_last:
            with self._logging_failure():
                await self._covering(parts, partial(self._sync_many, parts))
                await trio.to_thread.run_sync(self._cuts.note, None if is_last else now)

    async def _sync_soon(self) -> None:
        while True:
            await self._woken.wait()
            objects, self._soon, self._woken = self._soon, set(), trio.Event()
            parts = {part for obj in objects for part in (obj, *self._folders_of(obj))}
            with self._logging_failure():
                await self._covering(parts, partial(self._sync_each, parts))
            await trio.sleep(_REST_S)

    @contextlib.contextmanager
    def _logging_failure(self) -> Iterator[None]:
        """The disk may be full, and it takes a mount to make room."""
        try:
            yield
        except OSError as error:
            log.warning("%s cannot be synced (%s): after a power cut, files may count as damaged", self._folder, error)


async def regularly(job: Callable[[], Awaitable[None]]) -> None:
    """Run a job as often as all is synced, until cancelled."""
    while True:
        await trio.sleep(CHECKPOINT_S)
        await job()


def _sync_file_system(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(fd):
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
    finally:
        os.close(fd)
