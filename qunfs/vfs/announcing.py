"""A new name or a directory's sync announces that files are stored.  So they are stored first, or it fails."""

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.open_file import OpenFile

_FAILURES: Final = (StatusError, OSError, QunfsError)


class _Layer(Protocol):
    async def report(self, file: OpenFile) -> None: ...
    async def report_for_another(self, file: OpenFile) -> None: ...
    async def sync(self, file: OpenFile) -> None: ...
    async def make_durable(self, file: OpenFile) -> None: ...


class Announcing:
    """Of one file layer, which offers these methods as its own."""

    def __init__(self, store: ContentStore, files: Files, layer: _Layer) -> None:
        self._store, self._files, self._layer = store, files, layer
        self.mapped: Final[set[OpenFile]] = set()
        """Replicated files to which pages of a mapping have come, while they are open."""
        self._untold: set[int] = set()
        """Those of which such pages could not be committed, until :meth:`sync_all` has told it."""

    async def watch_pages(self, file: OpenFile, writing: Awaitable[int]) -> int:
        """Await a write of mapped pages.  Their program may never hear that it has failed."""
        try:
            return await writing
        except _FAILURES as error:
            self._files.losses.note(file.object, error)
            self._untold.add(file.object)
            raise

    def lost(self, file: OpenFile) -> None:
        """Its last commit has failed, which no close(2) has told if a mapping wrote it."""
        if file in self.mapped:
            self._untold.add(file.object)

    async def commit_mapped(self) -> None:
        """Before a name is made, which may announce what a mapping has written: munmap(2) waits for no commit."""
        for file in list(self.mapped):
            await self._layer.report_for_another(file)

    async def before_naming(self, obj: int) -> None:
        """An object is about to get a new name, which announces its bytes.  Raises why some are not stored."""
        if (file := self._files.find(obj)) is not None and file.dirty:
            with self._files.using(obj):
                await self._layer.report(file)
        self._files.losses.require_whole(obj)

    async def before_replacing(self, obj: int) -> None:
        """A file is about to take the name of another.  A power cut must leave one of them, so it is synced first."""
        file = self._files.find(obj)
        if not (self._store.syncing.is_unsynced(obj) or (file and file.dirty and file.local.fd is not None)):
            return
        with self._files.using(obj) as file:
            await (self._store.sync(obj) if file.local.fd is None else self._layer.sync(file))

    async def sync_all(self, covers: Callable[[int], bool] = lambda _: True) -> None:
        """fsync(2) of a directory: the same for the files that it ``covers``.  One that fails keeps no other back.

        What is lost for good is told once, or a database beside that file would fail for ever.
        """
        failures: list[Exception] = []
        for file in self._files.all():
            if file.users and not file.removed and file.changes not in (file.synced, file.told) and covers(file.object):
                failures += await self._sync_for_directory(file)
            if file.lost is not None and file.is_loss_new and not file.removed and covers(file.object):
                file.is_loss_new = False
                failures.append(StatusError(file.lost))
        try:
            await self._store.syncing.sync_all(covers)  # closed ones
        except OSError as error:
            failures.append(error)
        await self._files.gathering.sync()
        if lost := set(filter(covers, self._untold)):
            self._untold -= lost
            failures.append(StatusError(nfsstat3.NFS3ERR_IO))
        if failures:
            raise failures[0]

    async def _sync_for_directory(self, file: OpenFile) -> list[Exception]:
        changes = file.changes
        try:
            with self._files.using(file.object):
                await self._layer.make_durable(file)
        except OperationGivenUp:
            raise
        except _FAILURES as error:
            is_elsewhere = isinstance(error, StatusError) and error.status is nfsstat3.NFS3ERR_REMOTE
            if is_elsewhere or file.object in self._store.syncing.failed:
                file.told = changes
            return [error]
        return []
