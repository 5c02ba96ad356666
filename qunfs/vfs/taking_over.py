"""An empty file moves to the mount that writes to it, also if another has emptied it under an open descriptor."""

import os
from collections.abc import Awaitable
from typing import Final, Protocol

from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.contents import ContentStore, read_all
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.interface import Contents
from qunfs.vfs.open_file import Handle, OpenFile

_COPIED_BYTES: Final = 1024 * 1024


class _Truncate(Protocol):
    def __call__(self, file: OpenFile, new: sattr3, credentials: Credentials, *, guard: int) -> Awaitable[None]: ...


class TakingOver:
    """Of one file layer."""

    def __init__(self, store: ContentStore, files: Files, contents: Contents, truncate: _Truncate) -> None:
        self._store, self._files, self._contents, self._truncate = store, files, contents, truncate

    async def if_empty(self, file: OpenFile, credentials: Credentials) -> None:
        """Own a file from now on that has nothing in another store; nothing of what is written there is to be lost.

        Unreported appends belong at the end that the file has now.  Other unreported writes are lost.
        """
        if file.known.size or file.removed:
            return
        start, file.appended_from = file.appended_from, None
        was_dirty, fd, writer = file.dirty, file.local.fd, Handle(file, file.writer)
        old = os.dup(fd) if was_dirty and start is not None and fd is not None else None
        try:
            if old is not None:
                self._store.detach(file.object)  # or the truncation would reuse them
            if await self._claim_if_empty(file, credentials) and old is not None and start is not None:
                for offset in range(start, os.fstat(old).st_size, _COPIED_BYTES):
                    self._contents.write(writer, offset, read_all(old, _COPIED_BYTES, offset), True)
                was_dirty, file.local.mended_from = False, 0
        finally:
            if old is not None:
                os.close(old)
            if was_dirty and not file.dirty:
                file.lose_writes(nfsstat3.NFS3ERR_REMOTE)
                self._files.losses.note(file.object, StatusError(nfsstat3.NFS3ERR_REMOTE))

    async def _claim_if_empty(self, file: OpenFile, credentials: Credentials) -> bool:
        while file.known.size == 0 and not self._files.is_here(file.known) and not file.removed:
            try:
                await self._truncate(file, sattr3(size=0), credentials, guard=file.known.ctime)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    raise
                await self._contents.fetch(file, credentials)
            else:
                self._files.kernel.invalidate(file.object)
                return True
        return False
