"""A loss (losses.py) is noted in the file's attributes, so that replicas give the file no new name, now or later."""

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
from qunfs.vfs.losses import FILES_MAX, errno_for, tell_refusal
from qunfs.vfs.unsaved import Unsaved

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
    """Of one file layer."""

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
        """Bytes of a file could not be stored."""
        if isinstance(error, LockLost) or (isinstance(error, StatusError) and error.status in _OVERTAKEN):
            return
        loss = _STATUS_OF[errno_for(error)]
        if not isinstance(error, QunfsError) and await self._set(obj, who, loss, self._author):
            return
        if self._nursery is not None and self._files.losses.has(obj) and obj not in self._waiting:
            self._waiting.add(obj)
            self._nursery.start_soon(self._set_later, obj, who, loss)

    async def _set_later(self, obj: int, who: Credentials, loss: int) -> None:
        while self._files.losses.has(obj):
            if await self._set(obj, who, loss, self._author):
                break
            await trio.sleep(_RETRY_S)
        self._waiting.discard(obj)

    async def take_over(self) -> None:
        """Before mounting: note what the last mount has lost.  Where that fails, this one refuses by itself.

        Others may have written such a file anew, but nothing tells that from an append to what is cut short.
        """
        left = {} if self._unsaved is None else self._unsaved.left
        with trio.move_on_after(RECOVER_S):
            for obj, writer in list(left.items()):
                log.warning("object %x: the last mount ended before it had stored the file's last writes", obj)
                await self._set(obj, writer, CUT_SHORT, 0)
        for obj in left:
            self._files.losses.note(obj, StatusError(nfsstat3.NFS3ERR_IO))

    async def take_back(self, obj: int) -> None:
        """All that a note of its own stands for is stored by now."""
        await self._set(obj, self.own[obj], 0, self._author)

    async def emptied(self, obj: int, who: Credentials) -> None:
        await self._set(obj, who, 0, 0)

    async def _set(self, obj: int, who: Credentials, loss: int, author: int) -> bool:
        """False if it is worth trying again."""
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
            self._files.losses.noted(obj)
            remember(self.own, obj, who, FILES_MAX)
        if loss and self._unsaved is not None and (status is nfsstat3.NFS3_OK or status in GONE):
            self._unsaved.drop(obj)
        return status is not nfsstat3.NFS3ERR_NOSPC

    async def require_whole(self, obj: int, who: Credentials, replaces: bool) -> None:
        """Raise the reason of a loss here, of which the replicas may not know.  Others are for them to refuse."""
        losses = self._files.losses
        if losses.is_noted(obj):
            attributes = (await self._service.getattr(who, obj)).obj_attributes
            if attributes is not None and not attributes.loss and losses.is_noted(obj):  # another mount has emptied it
                losses.forget(obj)
        losses.require_whole(obj)
        if (cached := self._files.cached(obj)) is not None and (status := refusal_for(cached[0].loss, replaces)):
            tell_refusal(obj, status.name)
