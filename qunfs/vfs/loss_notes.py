"""Telling others of a loss (write_errors.py): the replicas by a note in the attributes, the next mount by a list.

Replicas give a file with a note no new name.  ``FOLDER/unsaved`` lists the replicated files with writes that are only
in a mount's memory::

    qunfs unsaved 1 BOOT        a line, filled up to 64 bytes: the format and the machine's boot id
    object, user, group         again and again; object 0 is a free place

If the mount is killed, a shell that has not heard close(2) fail may go on through the next one.  That mount learns here
what was lost.  The file is never synced, because no such shell outlives a restart of the machine.
"""

import contextlib
import errno
import logging
import os
import secrets
import struct
from collections import OrderedDict
from pathlib import Path
from typing import Final

import trio

from qunfs.base.paths import give_to_owner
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
from qunfs.vfs.power_cuts import boot_id
from qunfs.vfs.write_errors import FILES_MAX, errno_for, tell_refusal

log = logging.getLogger(__name__)

_RETRY_S: Final = 1.0
_STATUS_OF: Final = {
    errno.ENOSPC: nfsstat3.NFS3ERR_NOSPC.value,
    errno.EDQUOT: nfsstat3.NFS3ERR_DQUOT.value,
    errno.EIO: nfsstat3.NFS3ERR_IO.value,
}
_OVERTAKEN: Final = GONE | {nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_NOT_SYNC}
"""After these errors the file has another writer's bytes, and those are whole."""

UNSAVED: Final = "unsaved"
_HEAD_BYTES: Final = 64
_PLACE: Final = struct.Struct(">QII")
_FREE: Final = bytes(_PLACE.size)
_RESERVED: Final = 1024
"""So many places are written at the start, so that a disk which fills up later still has them."""


class LossNotes:
    """The notes that one mount or NFS server leaves and takes back."""

    def __init__(
        self, service: MetadataService, files: Files, nursery: trio.Nursery | None, unsaved: "Unsaved | None" = None
    ) -> None:
        """Notes wait in the ``nursery`` for replicas that are away."""
        self._service, self._files, self._nursery, self._unsaved = service, files, nursery, unsaved
        self.own: Final[OrderedDict[int, Credentials]] = OrderedDict()
        """These files were given a note here, each in this user's name."""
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
        for obj in left:  # Those that have got their note are off the list by now.
            self._files.errors.add(obj, StatusError(nfsstat3.NFS3ERR_IO), is_heard=True)

    async def take_back(self, obj: int) -> None:
        """Remove a note that was left here, because all its bytes have arrived after all."""
        await self._set(obj, self.own[obj], 0, self._author)

    async def emptied(self, obj: int, who: Credentials) -> None:
        """Remove anybody's note from a file that was truncated to zero."""
        await self._set(obj, who, 0, 0)

    async def _set(self, obj: int, who: Credentials, loss: int, author: int) -> bool:
        """Set or remove a note.  Return whether that is settled, by success or by a refusal that would only recur."""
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


class Unsaved:
    """The list in a contents folder whose lock the caller holds."""

    def __init__(self, folder: Path) -> None:
        self._path, self._fd = folder / UNSAVED, -1
        self._places: dict[int, int] = {}
        self._free: list[int] = []
        self._has_failed = False
        self.left: Final[dict[int, Credentials]] = {}
        """The last mount has left these files, each with its writer.  They stay until they are dropped."""
        try:
            self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
            give_to_owner(self._path)
            self._begin(os.pread(self._fd, _offset(FILES_MAX), 0))
        except OSError as error:
            self._warn(error)

    def _begin(self, old: bytes) -> None:
        head = f"qunfs unsaved 1 {boot_id()}".encode().ljust(_HEAD_BYTES - 1) + b"\n"
        if not old.startswith(head):
            old = b""
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, head + _FREE * _RESERVED, 0)
        for place in reversed(range((len(old) - _HEAD_BYTES) // _PLACE.size)):
            obj, uid, gid = _PLACE.unpack_from(old, _offset(place))
            if obj and obj not in self._places:
                self._places[obj] = place
                self.left[obj] = Credentials(uid, gid)
            else:
                self._free.append(place)

    def add(self, obj: int, writer: Credentials) -> None:
        """List a file.  This must come before its write is acknowledged."""
        if obj not in self._places:
            if len(self._places) >= FILES_MAX:
                self.drop(next(iter(self._places)))
            self._places[obj] = self._free.pop() if self._free else len(self._places)
            self._write(self._places[obj], _PLACE.pack(obj, writer.uid, writer.gid))

    def drop(self, obj: int) -> None:
        """Take a file off the list: its writes are committed, the replicas know of their loss, or it is removed."""
        if (place := self._places.pop(obj, None)) is not None:
            self.left.pop(obj, None)
            self._free.append(place)
            self._write(place, _FREE)

    def _write(self, place: int, record: bytes) -> None:
        try:
            os.pwrite(self._fd, record, _offset(place))
        except OSError as error:
            self._warn(error)

    def _warn(self, error: OSError) -> None:
        """Replicated files must stay writable when this machine's disk fails."""
        if not self._has_failed:
            log.warning("%s: %s; after a kill, the next mount will not know what was lost", self._path, error.strerror)
        self._has_failed = True

    def close(self) -> None:
        """A clean end leaves no file."""
        if self._fd >= 0:
            os.close(self._fd)
            if not self._places:
                with contextlib.suppress(OSError):
                    self._path.unlink()


def _offset(place: int) -> int:
    return _HEAD_BYTES + place * _PLACE.size
