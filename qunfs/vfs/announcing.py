"""A new name or a directory's sync announces that files are stored.  So they are stored first, or it fails."""

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from qunfs.nfs.types import nfsstat3
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.loss_notes import LossNotes
from qunfs.vfs.open_file import OpenFile

_FAILURES: Final = (StatusError, OSError, QunfsError)


class _Layer(Protocol):
    async def report(self, file: OpenFile) -> None: ...
    async def report_for_another(self, file: OpenFile) -> None: ...
    async def sync(self, file: OpenFile) -> None: ...
    async def make_durable(self, file: OpenFile) -> None: ...


class Announcing:
    """Of one file layer, which offers these methods as its own."""

    def __init__(self, store: ContentStore, files: Files, layer: _Layer, notes: LossNotes) -> None:
        self._store, self._files, self._layer, self._notes = store, files, layer, notes
        self.mapped: Final[set[OpenFile]] = set()
        """Replicated files to which pages of a mapping have come, while they are open."""

    async def watch_pages(self, file: OpenFile, writing: Awaitable[int]) -> int:
        """Await a write of mapped pages.  Their program may never hear that it has failed."""
        try:
            return await writing
        except _FAILURES as error:
            self._files.losses.note(file.object, error, unheard=True)
            await self._notes.leave(file.object, file.opener, error)
            raise

    async def commit_mapped(self) -> None:
        """Before a name is made, which may announce what a mapping has written: munmap(2) waits for no commit."""
        for file in list(self.mapped):
            await self._layer.report_for_another(file)

    async def before_naming(self, who: Credentials, obj: int, replaces: bool = False) -> None:
        """An object is about to get a new name, which announces its bytes.  Raises why some are not stored.

        If it ``replaces`` another, a power cut must leave one of them, so it is synced first.
        """
        file = self._files.find(obj)
        if replaces and (self._store.syncing.is_unsynced(obj) or (file and file.dirty and file.local.fd is not None)):
            with self._files.using(obj) as used:
                await (self._store.sync(obj) if used.local.fd is None else self._layer.sync(used))
        if (file := self._files.find(obj)) is not None and file.needs_report:
            with self._files.using(obj):
                await self._layer.report(file)
        await self._notes.require_whole(obj, who, replaces)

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
        if self._files.losses.hear(covers):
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
