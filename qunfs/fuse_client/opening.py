"""Opening files and directories and following links by their present names, in one round trip at most."""

import errno
import os
from functools import partial

import pyfuse3

from qunfs.fuse_client.name_lookup import LastLookup
from qunfs.fuse_client.paths import Paths
from qunfs.fuse_client.purposes import has_o_trunc
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle


class Opener:
    """Methods raise FUSEError(ESTALE) if the kernel has come by a wrong name."""

    def __init__(
        self, paths: Paths, files: Files, layer: FileLayer, last_lookup: LastLookup, *, has_roots: bool
    ) -> None:
        """``has_roots``: whether an open needs more of a file than the attributes that a LOOKUP brings."""
        self._paths, self._files, self._layer = paths, files, layer
        self._last_lookup, self._has_roots = last_lookup, has_roots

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
            if not self._has_roots and any(place.object == inode for place in doubts):
                _require(await self._paths.hold(doubts, who, bring=inode))
            else:
                _require(await self._paths.hold(doubts, who, partial(self._layer.fetch, file, who)))
            return await self._layer.open(inode, flags, who, fetched=True, truncates=truncates)

    async def opendir(self, inode: int, who: Credentials, thread: int) -> None:
        looked_up = self._last_lookup.of_open(inode, thread, writes=False)
        _require(await self._paths.hold(self._paths.doubts_to_open(thread, inode, looked_up), who))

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

        _require(await self._paths.hold(self._paths.doubts_to_follow(thread, inode), who, read))
        return target


def _require(came_right: bool) -> None:
    if not came_right:
        raise pyfuse3.FUSEError(errno.ESTALE)
