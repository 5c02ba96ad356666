"""Telling the attribute object what was written: one SETATTR, whatever the kind of contents."""

from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.protocol.model.errors import OperationRefused
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files, mode_once_written
from qunfs.vfs.interface import Contents
from qunfs.vfs.open_file import OpenFile


class Reports:
    """All methods are called with the file's lock held.  Whatever changes meanwhile stays dirty for the next report."""

    contents: Contents
    """Which commits.  It is set afterwards, because contents make reports too."""

    def __init__(self, files: Files, store: bytes) -> None:
        self._files, self._store = files, store

    async def report(self, file: OpenFile) -> None:
        """Tell what changed, if anything did."""
        if file.dirty and not file.removed:
            changes = file.changes
            await self.commit_granted(file, self._changes_of(file)._replace(when=file.mtime), file.writer)
            file.settle(changes)

    def _changes_of(self, file: OpenFile) -> sattr3:
        return sattr3(
            size=file.size,
            mtime=file.mtime,
            atime=self._files.atime(file.object),
            wrote=True,
            store=self._store,
            generation=file.known.generation,
        )

    async def commit_granted(self, file: OpenFile, new: sattr3, credentials: Credentials) -> None:
        """SETATTR of what an open for writing has permitted, for good: mode and owner may forbid it by now.

        Then it goes in the name of the owner, who may write in any case (RFC 1813, section 4.4).  What a report is
        stamped with is the last write's time, and so ctime what this mount has shown since: programs take a file whose
        ctime moves after they have closed it for changed by somebody else.
        """
        try:
            await self.contents.commit(file, new, credentials)
            return
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_ACCES:
                raise
        await self.contents.fetch(file, credentials)  # the owner and the mode of now
        owner = Credentials(file.known.uid, file.known.gid)
        mode = mode_once_written(file.known, credentials)
        if owner.uid == 0 and mode != file.known.mode:
            new = new._replace(mode=mode)
        try:
            await self.contents.commit(file, new, owner)
        except OperationRefused:  # this client may not act for the owner
            raise StatusError(nfsstat3.NFS3ERR_ACCES) from None

    async def report_with(self, file: OpenFile, new: sattr3, credentials: Credentials) -> bool:
        """Tell what changed together with a SETATTR without a size; False when that must go by itself.

        Changes that somebody else made go first.
        """
        if not file.dirty or file.removed:
            return False
        if file.writer != credentials:
            await self.report(file)
            return False
        changes, count = self._changes_of(file), file.changes
        merged = changes._replace(
            mode=new.mode,
            uid=new.uid,
            gid=new.gid,
            atime=changes.atime if new.atime is None else new.atime,
            mtime=changes.mtime if new.mtime is None else new.mtime,
        )
        await self.contents.commit(file, merged, credentials)
        file.settle(count)
        return not file.removed
