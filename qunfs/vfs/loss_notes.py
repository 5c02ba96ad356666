"""A loss (write_errors.py) is noted in the file's attributes, so that replicas give the file no new name."""

import errno
import logging
import secrets
from collections import OrderedDict
from typing import Final

import trio

from qunfs.base.recent import remember
from qunfs.locks.errors import LockLost
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects.notes import AUTHOR_BITS, CUT_SHORT, refusal_for
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.cheap_lock import CheapLock
from qunfs.vfs.errors import GONE, StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.gathering import RECOVER_S
from qunfs.vfs.unsaved import Unsaved
from qunfs.vfs.write_errors import FILES_MAX, errno_for, tell_refusal

log = logging.getLogger(__name__)

_RETRY_S: Final = 1.0
_STATUS_OF: Final = {
    errno.ENOSPC: nfsstat3.NFS3ERR_NOSPC.value,
    errno.EDQUOT: nfsstat3.NFS3ERR_DQUOT.value,
    errno.EIO: nfsstat3.NFS3ERR_IO.value,
}
_OVERTAKEN: Final = GONE | {nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_NOT_SYNC}
"""The file has another writer's bytes then, and those are whole."""


class LossNotes:
    """The notes that one mount or NFS server leaves and takes back."""

    def __init__(
        self, service: MetadataService, files: Files, nursery: trio.Nursery | None, unsaved: Unsaved | None = None
    ) -> None:
        """In the ``nursery`` it waits for replicas that are away."""
        self._service, self._files, self._nursery, self._unsaved = service, files, nursery, unsaved
        self.own: Final[OrderedDict[int, Credentials]] = OrderedDict()
        """Files that were given a note here, and in whose name."""
        self._author = 1 + secrets.randbelow((1 << AUTHOR_BITS) - 1)
        self._waiting: set[int] = set()
        self._in_order = CheapLock()

    async def leave(self, obj: int, who: Credentials, error: Exception) -> None:
        """Tell the replicas that bytes of a file could not be stored."""
        if isinstance(error, LockLost) or (isinstance(error, StatusError) and error.status in _OVERTAKEN):
            return
        loss = _STATUS_OF[errno_for(error)]
        if not isinstance(error, QunfsError) and await self._set(obj, who, loss, self._author):
            return
        if self._nursery is not None and self._files.errors.has(obj) and obj not in self._waiting:
            self._waiting.add(obj)
            self._nursery.start_soon(self._set_later, obj, who, loss)

    async def _set_later(self, obj: int, who: Credentials, loss: int) -> None:
        while self._files.errors.has(obj):
            if await self._set(obj, who, loss, self._author):
                break
            await trio.sleep(_RETRY_S)
        self._waiting.discard(obj)

    async def take_over(self) -> None:
        """Note what the last mount has lost.  Where that fails, this mount refuses new names by itself.

        Others may have written such a file anew, but nothing tells that from an append to what is cut short.
        """
        left = {} if self._unsaved is None else self._unsaved.left
        with trio.move_on_after(RECOVER_S):
            for obj, writer in list(left.items()):
                log.warning("object %x: the last mount ended before it had stored the file's last writes", obj)
                await self._set(obj, writer, CUT_SHORT, 0)
        for obj in left:
            self._files.errors.add(obj, StatusError(nfsstat3.NFS3ERR_IO), is_heard=True)

    async def take_back(self, obj: int) -> None:
        """Remove a note that was left here, because all its bytes have arrived after all."""
        await self._set(obj, self.own[obj], 0, self._author)

    async def emptied(self, obj: int, who: Credentials) -> None:
        await self._set(obj, who, 0, 0)

    async def _set(self, obj: int, who: Credentials, loss: int, author: int) -> bool:
        """Set or remove a note.  Return False if it is worth trying again."""
        try:
            async with self._in_order:
                asked = self._files.cache.now()
                status, attributes = await self._service.note(who, obj, loss=loss, author=author)
                if status is nfsstat3.NFS3ERR_ACCES and attributes is not None:  # a descriptor outlasts a chmod
                    who = Credentials(attributes.uid, attributes.gid)
                    status, attributes = await self._service.note(who, obj, loss=loss, author=author)
        except (OperationRefused, LockLost) as error:
            log.warning("object %x: the replicas are not told whether it has lost bytes: %s", obj, error)
            return True
        except QunfsError:
            return False
        self._files.learn(attributes, asked)
        if not loss:
            self.own.pop(obj, None)
        elif author and status is nfsstat3.NFS3_OK:
            self._files.errors.noted(obj)
            remember(self.own, obj, who, FILES_MAX)
        if loss and self._unsaved is not None and (status is nfsstat3.NFS3_OK or status in GONE):
            self._unsaved.drop(obj)
        return status is not nfsstat3.NFS3ERR_NOSPC

    async def require_whole(self, obj: int, who: Credentials, replaces: bool) -> None:
        """Raise the reason of a loss that is recorded here.  The replicas refuse by themselves for those of others."""
        errors = self._files.errors
        if errors.is_noted(obj):
            attributes = (await self._service.getattr(who, obj)).obj_attributes
            if attributes is not None and not attributes.loss and errors.is_noted(obj):  # another mount has emptied it
                errors.forget(obj)
        errors.require_whole(obj)
        if (cached := self._files.cached(obj)) is not None and (status := refusal_for(cached[0].loss, replaces)):
            tell_refusal(obj, status.name)
