"""Set-id bits under descriptors that user 0 has opened.

Replicas clear the bits when they hear of writes, which they do in the name of whoever opened the last writer's
descriptor.  If that is user 0 they do not, although others may have written.  So the mount clears them first.
"""

import stat
from typing import Final

from qunfs.fuse_client.binding.requests import Change
from qunfs.fuse_client.callers import CredentialCache
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.vfs.errors import GONE, StatusError
from qunfs.vfs.files import Files, mode_once_written
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle

SET_ID: Final = stat.S_ISUID | stat.S_ISGID
_ATTEMPTS: Final = 256


class SetIdBits:
    """Of one mount."""

    def __init__(self, service: MetadataService, files: Files, layer: FileLayer, credentials: CredentialCache) -> None:
        self._service, self._files, self._layer, self._credentials = service, files, layer, credentials

    async def before_change(self, handle: Handle, request: Change) -> None:
        """Clear the bits that the request's user may not keep."""
        file = handle.file
        if handle.credentials.uid or not file.known.mode & SET_ID:
            return
        who = self._credentials.of_process(request.thread, request.uid, request.gid)
        if not who.uid and file.dirty:
            who = file.writer
        for _ in range(_ATTEMPTS):
            known, asked = file.known, self._files.cache.now()
            mode = mode_once_written(known, who)
            if mode == known.mode:
                return
            if file.removed:
                file.set_attributes(known._replace(mode=mode))
            else:
                status, wcc = await self._service.setattr(
                    handle.credentials, file.object, sattr3(mode=mode), known.ctime
                )
                self._files.learn(wcc.after, asked)
                if status is nfsstat3.NFS3ERR_PERM:  # user 0 is squashed, so its writes clear them too
                    return
                if status in GONE:
                    self._files.removed_elsewhere(file)
                elif status is not nfsstat3.NFS3ERR_NOT_SYNC:
                    self._files.check(status, file.object)
                elif wcc.after is None:
                    await self._layer.fetch(file, handle.credentials)
            self._files.kernel.invalidate(file.object)
        raise StatusError(nfsstat3.NFS3ERR_JUKEBOX)
