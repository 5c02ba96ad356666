"""The interface of a file's contents, and the one commit that tells the replicas of them.

A commit is one SETATTR with the file's size and times.  If it fails, the writes stay dirty and the caller gets the
error, so the next commit tries again.  ``FileLayer.release`` gives up when the commit of the last handle fails.
"""

import math
import os
from abc import ABC, abstractmethod
from typing import Final

import trio

from qunfs.nfs.types import fattr3, nfsstat3, sattr3
from qunfs.protocol.model.errors import OperationGivenUp, OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.cheap_lock import may_give_up
from qunfs.vfs.errors import FAILURES, StatusError
from qunfs.vfs.files import Files, mode_once_written
from qunfs.vfs.folder import ContentStore, read_all
from qunfs.vfs.open_file import NEXT_PART_S, Handle, OpenFile
from qunfs.vfs.write_errors import Gap, LossNotes

_LOOK_S: Final = 0.002
_PARTS_MAX: Final = 64
"""A commit waits for at most so many parts of an append, because a stream of appends may never show an end."""
_COPIED_BYTES: Final = 1024 * 1024


class Contents(ABC):
    """One object serves all files of a mount or an NFS server.  ``local`` and ``replicated`` have the two kinds."""

    def __init__(self, store: ContentStore, files: Files, notes: LossNotes) -> None:
        self._store, self._files, self._notes = store, files, notes
        self._kernel, self._errors = files.kernel, files.errors

    # --- what each kind does in its own way ---------------------------------------------------------------------------

    @abstractmethod
    async def fetch(self, file: OpenFile, who: Credentials) -> None:
        """Learn from the replicas what the file is now."""

    def use_cached(self, _file: OpenFile, _who: Credentials, _attributes: fattr3, _asked: float, /) -> bool:
        """Try to use cached attributes in place of :meth:`fetch` for a reader, and return whether they suffice."""
        return False

    async def know(self, file: OpenFile, who: Credentials) -> None:
        """Have attributes of a file that are not older than the attribute time-out."""
        if cached := self._files.cached(file.object):
            self._files.learn(*cached)
        else:
            await self.fetch(file, who)

    @abstractmethod
    async def load(self, file: OpenFile) -> None:
        """Look for contents in the folder.  Raises NFS3ERR_IO if they are damaged."""

    @abstractmethod
    def opened(self, file: OpenFile, created: fattr3 | None = None) -> None:
        """The file gets a handle, unless this raises.  ``created`` are its attributes if it was made this moment."""

    @abstractmethod
    async def read(self, handle: Handle, offset: int, size: int) -> bytes:
        """Return bytes from an offset.  They are fewer only at the end of the file."""

    @abstractmethod
    async def first_data(self, file: OpenFile, start: int, end: int) -> range:
        """Return the first run of data in a range, or an empty one at its end.  In doubt, all is data."""

    @abstractmethod
    def allocate(self, handle: Handle, mode: int, offset: int, length: int) -> bool:
        """Have a disk do fallocate(2), which counts as a write.  Return False if no disk has the contents."""

    @abstractmethod
    def write(self, handle: Handle, offset: int, data: bytes, appends: bool = False) -> int:
        """Change bytes, and so make the file dirty.  With ``appends`` they go to the end, whatever the offset.

        Even a write without bytes makes the file reach its offset.
        """

    @abstractmethod
    async def resize(self, file: OpenFile, new: sattr3, who: Credentials, granted: bool, guard: int | None) -> None:
        """Do the work of :meth:`truncate`."""

    @abstractmethod
    async def sync(self, file: OpenFile) -> None:
        """Have what is in the folder survive a power cut.  The file's lock is held.  Raises OSError."""

    @abstractmethod
    async def send(self, file: OpenFile, new: sattr3, who: Credentials, guard: int | None = None) -> None:
        """Send a SETATTR that tells the replicas of the contents as they are here.  The file's lock is held."""

    def statvfs(self) -> os.statvfs_result:
        """Return the free space for contents."""
        return self._store.statvfs()

    # --- what only contents need that several clients share -----------------------------------------------------------

    def may_be_outdated(self, _file: OpenFile, /) -> bool:
        """Return whether others may have changed the contents since they were last asked for."""
        return False

    async def refresh(self, _file: OpenFile, _who: Credentials, /) -> None:  # noqa: B027 - optional
        """Follow what others have written.  If they have removed an open file, it lives on here."""

    async def catch_up(self, _file: OpenFile, /) -> None:  # noqa: B027 - optional
        """Have the bytes that a file's attributes promise, and all of them in their final place."""

    async def prepare_write(self, _file: OpenFile, _size: int, /) -> None:  # noqa: B027 - optional
        """Make room in memory and at the block servers for a write.  The file's lock is not held."""

    def take_back_queued(self, _file: OpenFile, /) -> bool:
        """The replicas have refused a queued commit.  Return whether its writes were kept, and are dirty again."""
        return False

    # --- committing ---------------------------------------------------------------------------------------------------

    async def commit(self, file: OpenFile, *, durable: bool = False, whole: bool = True) -> None:
        """Tell the replicas of a file's writes, if it has any.

        With ``durable`` local contents are synced first.  With ``whole`` the commit waits for the rest of an append.
        """
        if not file.users:  # It was closed since the caller has found it.
            return
        self._files.pin(file.object)
        try:
            if durable or file.dirty:
                await self._commit_once(file, durable, whole)
            if file.is_queued:
                await self._files.write_back.flush()
                await self._commit_once(file, False, whole)  # If the queued commit was refused, it is dirty again.
            if not file.dirty:
                await self._notes.take_back(file.object)
        finally:
            self._files.unpin(file)

    async def commit_for_another(self, file: OpenFile) -> None:
        """Commit for somebody who has not written.  If that fails, the writer's own commit is going to say why."""
        try:
            await self.commit(file)
        except FAILURES as error:
            if isinstance(error, OperationGivenUp):
                raise

    async def _commit_once(self, file: OpenFile, durable: bool, whole: bool) -> None:
        """Commit.  If another store has emptied the file, move it back here with its appends, and commit those."""
        try:
            await self._lock_and_send(file, durable, whole)
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_REMOTE or file.local.appended_from is None:
                raise
            await self.fetch(file, file.writer)
            await self.take_over_if_empty(file, file.writer)
            if not self._files.is_here(file.known):
                file.local.take_appends()
            await self._lock_and_send(file, durable, whole)

    async def _lock_and_send(self, file: OpenFile, durable: bool, whole: bool) -> None:
        """Send the changes under the file's lock, but first wait a moment if more parts of an append may follow."""
        for waits_left in reversed(range(_PARTS_MAX if whole else 1)):
            async with file.lock:
                part = file.awaited_part()
                if part is None or not waits_left:
                    changes = file.changes
                    if durable:
                        await self.sync(file)
                    await self._send_changes(file)
                    if durable:
                        file.mark_synced(changes)
                    return
            with may_give_up(), trio.move_on_after(NEXT_PART_S):
                while file.awaited_part() is part:
                    with trio.move_on_after(_LOOK_S):
                        await part.wait()
            if not part.is_set():
                file.note_append(False)

    async def _send_changes(self, file: OpenFile) -> None:
        """Send the commit, with the file's lock held.  Whatever is written meanwhile stays dirty for the next one.

        The commit bears the time of the last write.  Programs take a ctime that moves after close for another's change.
        """
        if file.dirty and not file.removed:
            changes = file.changes
            await self._send_granted(file, self._changes_of(file)._replace(when=file.mtime), file.writer)
            file.settle(changes)

    def _changes_of(self, file: OpenFile) -> sattr3:
        return sattr3(
            size=file.size,
            mtime=file.mtime,
            atime=self._files.atime(file.object),
            wrote=True,
            store=self._store.identity,
            generation=file.known.generation,
        )

    async def _send_granted(self, file: OpenFile, new: sattr3, who: Credentials) -> None:
        """Send what an open for writing has permitted, although mode and owner may forbid it by now.

        Then it goes in the name of the owner, who may write in any case (RFC 1813, section 4.4).
        """
        try:
            await self.send(file, new, who)
            return
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_ACCES:
                raise
        await self.fetch(file, who)
        owner, mode = file.owner, mode_once_written(file.known, who)
        if owner.uid == 0 and mode != file.known.mode:
            new = new._replace(mode=mode)
        try:
            await self.send(file, new, owner)
        except OperationRefused:  # This client may not act for the owner.
            raise StatusError(nfsstat3.NFS3ERR_ACCES) from None

    async def commit_with(self, file: OpenFile, new: sattr3, who: Credentials) -> bool:
        """Commit together with a SETATTR that has no size.  Return False if that SETATTR must go by itself.

        A later commit would overwrite times, or clear set-id bits, that were set after the write.
        """
        async with file.lock:
            if not file.dirty or file.removed:
                return False
            changes, count = self._changes_of(file), file.changes
            merged = changes._replace(
                mode=new.mode,
                uid=new.uid,
                gid=new.gid,
                atime=changes.atime if new.atime is None else new.atime,
                mtime=changes.mtime if new.mtime is None else new.mtime,
            )
            try:
                if file.writer != who:
                    await self._send_changes(file)
                    return False
                await self.send(file, merged, who)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_REMOTE:  # That one is for the writer to hear.
                    raise
                return False
            file.settle(count)
            return not file.removed

    # --- truncating ---------------------------------------------------------------------------------------------------

    async def truncate(
        self, file: OpenFile, new: sattr3, who: Credentials, granted: bool = False, guard: int | None = None
    ) -> None:
        """Send a SETATTR with a size.  It also commits the file's writes, and makes up for what it cuts off."""
        await self.resize(file, new, who, granted, guard)
        file.refusals.clear()
        if new.size:
            self._errors.make_up(file.object, Gap.UNCOMMITTED)
            self._errors.make_up(file.object, (new.size, math.inf))
        else:
            self._errors.forget(file.object)

    async def take_over_if_empty(self, file: OpenFile, who: Credentials) -> None:
        """Move a file here that has no bytes in another store.

        Uncommitted appends come along, because they belong at the end that the file has now.  Other writes are lost.
        """
        if file.known.size:
            return
        if file.removed:  # It exists only here, so nobody has to be told.
            file.set_attributes(file.known._replace(store=self._store.identity))
            return
        is_unsaved, writer = file.dirty, Handle(file, file.writer)
        start, fd = file.local.take_appends(), file.local.fd
        old = os.dup(fd) if is_unsaved and start is not None and fd is not None else None
        try:
            if old is not None:
                self._store.detach(file.object)  # Otherwise the truncation would reuse these contents.
            if await self._claim_if_empty(file, who) and old is not None and start is not None:
                for offset in range(start, os.fstat(old).st_size, _COPIED_BYTES):
                    self.write(writer, offset, read_all(old, _COPIED_BYTES, offset), True)
                is_unsaved = False
                file.local.note_mended(0)
        finally:
            if old is not None:
                self._store.freeing.later(os.close, old)
            if is_unsaved and not file.dirty:
                self._errors.add(file.object, StatusError(nfsstat3.NFS3ERR_REMOTE))

    async def _claim_if_empty(self, file: OpenFile, who: Credentials) -> bool:
        while file.known.size == 0 and not self._files.is_here(file.known) and not file.removed:
            try:
                await self.truncate(file, sattr3(size=0), who, guard=file.known.ctime)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    raise
                await self.fetch(file, who)
            else:
                self._kernel.invalidate(file.object)
                return True
        return False
