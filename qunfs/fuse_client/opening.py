"""Opening files and directories and following links by their present names, in one round trip at most."""

import errno
import os
from collections.abc import Awaitable, Callable
from functools import partial

import pyfuse3

from qunfs.fuse_client.name_lookup import LastLookup
from qunfs.fuse_client.paths import Paths
from qunfs.fuse_client.purposes import has_o_trunc, is_opening
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle, OpenFile


class Opener:
    """Its methods raise FUSEError(ESTALE) if the kernel has come by a wrong name."""

    def __init__(
        self,
        paths: Paths,
        files: Files,
        layer: FileLayer,
        last_lookup: LastLookup,
        *,
        has_roots: bool,
        revalidate: bool,
    ) -> None:
        """With ``has_roots`` an open needs more of a file than the attributes that a LOOKUP brings."""
        self._paths, self._files, self._layer = paths, files, layer
        self._last_lookup, self._has_roots, self._revalidate = last_lookup, has_roots, revalidate

    async def open(self, inode: int, flags: int, who: Credentials, thread: int) -> Handle:
        """The kernel keeps O_TRUNC to itself, and sends a SETATTR next."""
        writes = flags & os.O_ACCMODE != os.O_RDONLY
        truncates = partial(has_o_trunc, thread, writes)
        looked_up = self._last_lookup.of_open(inode, thread, writes=writes)
        doubts = self._paths.doubts_to_open(thread, inode, looked_up)
        if not doubts:
            has_attributes = looked_up is not None or self._last_lookup.was_just_now(inode, thread)
            return await self._layer.open(inode, flags, who, has_attributes, truncates=truncates)
        with self._files.using(inode) as file:
            if not self._has_roots and any(dentry.object == inode for dentry in doubts):
                await self._paths.confirm(doubts, who, thread, bring=inode)
            else:
                await self._paths.confirm(doubts, who, thread, partial(self._layer.fetch, file, who))
            return await self._layer.open(inode, flags, who, fetched=True, truncates=truncates)

    async def truncate(
        self,
        inode: int,
        who: Credentials,
        thread: int,
        set_size: Callable[[int | None], Awaitable[pyfuse3.EntryAttributes]],
    ) -> pyfuse3.EntryAttributes:
        """Serve O_TRUNC or truncate(2).  ``set_size`` takes the ctime that the file must still have, if any.

        An OPEN has just asked for the name, which holds while the ctime does.  An empty file has nothing to lose, and
        may be a lock file that has come and gone.
        """
        file, entry = self._files.find(inode), None
        matters = file is not None and not file.removed and (file.size > 0 or not self._revalidate)
        if file is not None and (doubts := self._paths.doubts(thread, inode, own=inode)) and is_opening(thread):
            guards = matters and any(dentry.object == inode for dentry in doubts)
            try:
                entry = await set_size(file.known.ctime if guards else None)
            except StatusError as error:
                if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    raise
        if entry is None:
            await self._paths.confirm(self._paths.doubts_to_open(thread, inode), who, thread, opens=inode)
            entry = await set_size(None)
        if matters and not entry.st_nlink:
            self._paths.refused(thread, inode)
            raise pyfuse3.FUSEError(errno.ESTALE)
        return entry

    async def truncate_empty(self, file: OpenFile, who: Credentials) -> None:
        """Serve an O_TRUNC for which the kernel has checked no right.  It renews the times, but removes no byte."""
        try:
            if not file.size:
                await self._layer.truncate(file, sattr3(size=0), who, guard=file.known.ctime)
        except StatusError as error:
            if error.status is not nfsstat3.NFS3ERR_NOT_SYNC:  # then the other change counts as the later one
                raise
        if file.size:
            raise pyfuse3.FUSEError(errno.ESTALE)

    async def opendir(self, inode: int, who: Credentials, thread: int) -> None:
        looked_up = self._last_lookup.of_open(inode, thread, writes=False)
        await self._paths.confirm(self._paths.doubts_to_open(thread, inode, looked_up), who, thread)

    async def readlink(self, service: MetadataService, inode: int, who: Credentials, thread: int) -> bytes:
        target = b""

        async def read() -> None:
            nonlocal target
            asked = self._files.cache.now()
            result = await service.readlink(who, inode)
            self._files.check(result.status, inode)
            if result.symlink_attributes is not None:
                self._files.learn(result.symlink_attributes, asked)
                self._files.accessed(result.symlink_attributes)
            target = result.data

        await self._paths.confirm(self._paths.doubts(thread, inode, own=inode), who, thread, read)
        return target
