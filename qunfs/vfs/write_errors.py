"""The one record of bytes that were lost after their writers had been told success.

Each observer gets an error for a loss:

==================  ==========================================================================================
a handle's fsync    once, if the handle was open at the time or nobody has heard of the loss
a handle's close    in the same cases, but each time: a child that closes its copy must not use the error up
a directory's sync  once for all directories, if the file is below the one that is synced
an unlock           until somebody has heard of the loss
an NFS client       by the write verifier, which follows :attr:`WriteErrors.count`
``qunfs umount``    if nobody has heard of the loss, and no directory's sync has failed for it
==================  ==========================================================================================

A loss has been *heard* once a writer's fsync has failed for it, or a handle on which a call has failed has ended.

Shells do not hear what close(2) says, and go on to put such a file in the place of a good one.  So the file gets no new
name until the lost ranges are written again or cut off.  A note in its attributes tells the replicas, which then refuse
that to other clients too.
"""

import contextlib
import errno
import logging
import math
import os
import secrets
import struct
from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

import trio

from qunfs.base.paths import give_to_owner
from qunfs.base.recent import remember
from qunfs.locks.errors import LockLost
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.notes import AUTHOR_BITS, CUT_SHORT, refusal_for
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.cheap_lock import CheapLock
from qunfs.vfs.errors import GONE, StatusError
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.power_cuts import boot_id

log = logging.getLogger(__name__)

FILES_MAX: Final = 65_536
_RANGES_MAX: Final = 256
"""A file with more lost ranges has one, from the first to the last."""

Range = tuple[float, float]
ALL: Final = ((0, math.inf),)
"""No write makes up for this loss, but emptying the file does."""

_PASSED_ON: Final = (nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_STALE)
"""Observers get these statuses as they are, and EIO for any other cause."""
_DISK_FAILED: Final = "the disk has lost earlier writes; write the file anew"

RECOVER_S: Final = 30.0
"""A new mount waits so long to send what the last one has left.  Then it begins to serve."""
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


class Gap(Enum):
    """A gap is a loss of local contents that is not a range of bytes."""

    UNCOMMITTED = auto()
    """The bytes are in the contents folder, but the replicas do not know of them until the next open."""
    ON_DISK = auto()
    """The folder's disk has lost writes.  Its kernel says so once, and then takes them for written."""


@dataclass(slots=True)
class _Loss:
    """What one file has lost."""

    reason: OSError
    """Renames and links fail with this."""
    status: nfsstat3
    """Observers get this."""
    ranges: list[Range]
    gaps: set[Gap]
    number: int = 0
    """This was :attr:`WriteErrors.count` when writers last had to be told."""
    is_heard: bool = True
    has_failed_a_directory: bool = False
    is_noted: bool = False
    """This says whether the replicas know of it."""


class WriteErrors:
    """The losses of one mount or NFS server.  They outlast the last close of their files."""

    def __init__(self, failed_syncs: set[int]) -> None:
        """Threads that sync the contents folder put objects into ``failed_syncs``, and this takes them out."""
        self._failed_syncs = failed_syncs
        self._losses: OrderedDict[int, _Loss] = OrderedDict()
        self._count = 0

    def _all(self) -> OrderedDict[int, _Loss]:
        """Return the losses, with those that threads have found meanwhile."""
        while self._failed_syncs:
            self._add(self._failed_syncs.pop(), OSError(errno.EIO, _DISK_FAILED), Gap.ON_DISK, False)
        return self._losses

    # --- recording ----------------------------------------------------------------------------------------------------

    def add(
        self, obj: int, error: Exception, lost: Iterable[Range] | Gap = ALL, *, is_told_otherwise: bool = False
    ) -> None:
        """Record a loss.  If the writer ``is_told_otherwise``, it counts as heard, and no handle fails for it."""
        self._all()
        self._add(obj, error, lost, is_told_otherwise)

    def _add(self, obj: int, error: Exception, lost: Iterable[Range] | Gap, is_heard: bool) -> None:
        status = error.status if isinstance(error, StatusError) and error.status in _PASSED_ON else nfsstat3.NFS3ERR_IO
        loss = self._losses.get(obj) or _Loss(_bare(error), status, [], set())
        loss.reason, loss.status, loss.has_failed_a_directory, loss.is_noted = _bare(error), status, False, False
        if isinstance(lost, Gap):
            loss.gaps.add(lost)
        else:
            loss.ranges = joined([*loss.ranges, *lost])
        if not is_heard:
            self._count += 1
            loss.number, loss.is_heard = self._count, False
        if loss.ranges or loss.gaps:
            remember(self._losses, obj, loss, FILES_MAX)

    def make_up(self, obj: int, lost: Range | Gap) -> None:
        """A range was written again or cut off, or a gap is closed."""
        if loss := self._all().get(obj):
            if isinstance(lost, Gap):
                loss.gaps.discard(lost)
            else:
                start, end = lost
                parts = [part for low, high in loss.ranges for part in ((low, min(high, start)), (max(low, end), high))]
                loss.ranges = joined(parts)
            if not (loss.ranges or loss.gaps):
                del self._losses[obj]

    def forget(self, obj: int) -> None:
        """The file is empty, or is no more."""
        self._all().pop(obj, None)

    def noted(self, obj: int) -> None:
        """The replicas have taken a note of the file's loss."""
        if loss := self._all().get(obj):
            loss.is_noted = True

    def is_noted(self, obj: int) -> bool:
        return obj in self._all() and self._losses[obj].is_noted

    def has(self, obj: int) -> bool:
        return obj in self._all()

    def is_on_disk(self, obj: int) -> bool:
        """Return whether the folder's disk has lost writes of a file."""
        return obj in self._all() and Gap.ON_DISK in self._losses[obj].gaps

    def on_disk(self) -> list[int]:
        """Return the files of which the folder's disk has lost writes."""
        return [obj for obj, loss in self._all().items() if Gap.ON_DISK in loss.gaps]

    # --- observing ----------------------------------------------------------------------------------------------------

    @property
    def count(self) -> int:
        """This grows with each loss that writers have to hear of.  A handle remembers the count that it last saw."""
        self._all()
        return self._count

    def error_since(self, obj: int, seen: int | None = None) -> nfsstat3 | None:
        """Return the error of a file's loss if nobody has heard of it, or if it is newer than the count ``seen``."""
        loss = self._all().get(obj)
        if loss is None or (loss.is_heard and (seen is None or loss.number <= seen)):
            return None
        return loss.status

    def mark_heard(self, obj: int, count: int) -> None:
        """A program has got an error for a file when the count stood here."""
        if (loss := self._all().get(obj)) and loss.number <= count:
            loss.is_heard = True

    def take_for_directory(self, covers: Callable[[int], bool]) -> nfsstat3 | None:
        """Return the error for the sync of a directory that ``covers`` some files.  The caller has to pass it on."""
        losses = [loss for obj, loss in self._all().items() if not loss.has_failed_a_directory and covers(obj)]
        for loss in losses:
            loss.has_failed_a_directory = True
        return losses[0].status if losses else None

    def count_for_umount(self) -> int:
        """Return how many files have a loss that no program knows of."""
        return sum(not (loss.is_heard or loss.has_failed_a_directory) for loss in self._all().values())

    def require_saved(self, obj: int) -> None:
        """Raise EIO if the folder's disk has lost writes of a file, however well it syncs now."""
        if self.is_on_disk(obj):
            raise OSError(errno.EIO, _DISK_FAILED)

    def require_whole(self, obj: int) -> None:
        """Raise the reason of a file's loss before it gets a new name."""
        if loss := self._all().get(obj):
            tell_refusal(obj, loss.reason)
            raise _bare(loss.reason)


def tell_refusal(obj: int, reason: object) -> None:
    """Log why a rename or link of such a file fails."""
    log.warning("object %x has lost bytes (%s) and cannot get that name: write it anew, or copy it", obj, reason)


def joined(ranges: Iterable[Range]) -> list[Range]:
    """Return the ranges in order, without empty ones, and with those that touch made one."""
    result: list[Range] = []
    for start, end in sorted(ranges):
        if result and start <= result[-1][1]:
            result[-1] = (result[-1][0], max(end, result[-1][1]))
        elif start < end:
            result.append((start, end))
    return result if len(result) <= _RANGES_MAX else [(result[0][0], result[-1][1])]


def errno_for(error: Exception) -> int:
    """Return ENOSPC, EDQUOT or EIO.  After other errors, mv(1) may fall back to copying."""
    number = error.errno if isinstance(error, OSError) else None
    return number if number is not None and number in (errno.ENOSPC, errno.EDQUOT) else errno.EIO


def _bare(error: Exception) -> OSError:
    """Copy an error without its traceback, which holds the lost bytes."""
    return OSError(errno_for(error), str(error))


def leave_refused(folder: Path, count: int) -> None:
    """Tell ``qunfs umount`` of acknowledged updates that were not made, by an empty file ``FOLDER/refused.N``.

    The number is in the name because an empty file can be made on a full disk.
    """
    if count:
        with suppress(OSError):  # The log has a line for each.
            (folder / f"refused.{count + take_refused(folder)}").touch()


def take_refused(folder: Path) -> int:
    """Return that number and remove it, so that it is told only once."""
    count = 0
    with suppress(OSError):
        for path in folder.glob("refused.*"):
            if path.suffix[1:].isdecimal():
                count += int(path.suffix[1:])
                path.unlink()
    return count


class LossNotes:
    """The notes that one mount or NFS server leaves and takes back."""

    def __init__(
        self,
        service: MetadataService,
        errors: WriteErrors,
        inodes: Inodes,
        learn: Callable[[fattr3 | None, float], None],
        nursery: trio.Nursery | None,
        unsaved: "Unsaved | None",
    ) -> None:
        """``learn`` gets the attributes of each answer.  Notes wait in the ``nursery`` for replicas that are away."""
        self._service, self._errors, self._inodes, self._learn = service, errors, inodes, learn
        self._nursery, self._unsaved = nursery, unsaved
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
        are_replicas_away = isinstance(error, QunfsError)  # Then an attempt would only hold up the caller again.
        if not are_replicas_away and await self._set(obj, who, loss, self._author):
            return
        if self._nursery is not None and self._errors.has(obj) and obj not in self._waiting:
            self._waiting.add(obj)
            self._nursery.start_soon(self._set_later, obj, who, loss)

    async def _set_later(self, obj: int, who: Credentials, loss: int) -> None:
        while self._errors.has(obj):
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
            self._errors.add(obj, StatusError(nfsstat3.NFS3ERR_IO), is_told_otherwise=True)

    async def take_back(self, obj: int) -> None:
        """Remove the note of a clean file if it was left here, and all the bytes have arrived after all."""
        if obj in self.own and not self._errors.has(obj):
            await self._set(obj, self.own[obj], 0, self._author)

    async def emptied(self, obj: int, who: Credentials) -> None:
        """Remove anybody's note from a file that was truncated to zero."""
        await self._set(obj, who, 0, 0)

    async def _set(self, obj: int, who: Credentials, loss: int, author: int) -> bool:
        """Set or remove a note.  Return whether that is settled, by success or by a refusal that would only recur."""
        try:
            async with self._in_order:
                asked = self._inodes.now()
                status, attributes = await self._service.note(who, obj, loss=loss, author=author)
                if status is nfsstat3.NFS3ERR_ACCES and attributes is not None:  # a descriptor outlasts a chmod
                    who = Credentials(attributes.uid, attributes.gid)
                    status, attributes = await self._service.note(who, obj, loss=loss, author=author)
        except (OperationRefused, LockLost) as error:
            log.warning("object %x: the replicas are not told whether it has lost bytes: %s", obj, error)
            return True
        except QunfsError:
            return False
        self._learn(attributes, asked)
        if not loss:
            self.own.pop(obj, None)
        elif author and status is nfsstat3.NFS3_OK:
            self._errors.noted(obj)
            remember(self.own, obj, who, FILES_MAX)
        if loss and self._unsaved is not None and (status is nfsstat3.NFS3_OK or status in GONE):
            self._unsaved.drop(obj)
        return status is not nfsstat3.NFS3ERR_NOSPC

    async def require_whole(self, obj: int, who: Credentials, replaces: bool) -> None:
        """Raise the reason of a loss that is recorded here.  The replicas refuse by themselves for those of others."""
        errors = self._errors
        if errors.is_noted(obj):
            attributes = (await self._service.getattr(who, obj)).obj_attributes
            if attributes is not None and not attributes.loss and errors.is_noted(obj):  # another mount has emptied it
                errors.forget(obj)
        errors.require_whole(obj)
        if (cached := self._inodes.fresh(obj)) is not None and (status := refusal_for(cached[0].loss, replaces)):
            tell_refusal(obj, status.name)  # The replicas are going to refuse, and only this says why.


class Unsaved:
    """``FOLDER/unsaved`` lists the replicated files with writes that are only in a mount's memory::

        qunfs unsaved 1 BOOT        a line, filled up to 64 bytes: the format and the machine's boot id
        object, user, group         again and again; object 0 is a free place

    If the mount is killed, a shell that has not heard close(2) fail may go on through the next one.  That mount learns
    here what was lost.  The file is never synced, because no such shell outlives a restart of the machine.
    """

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
