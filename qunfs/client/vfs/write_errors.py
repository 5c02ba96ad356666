"""Track writes that were acknowledged and then lost, and report each loss to the programs that it affects.

A loss is reported through:

* fsync on a handle: once, if the handle was open at the time or the loss is still unreported.
* close on a handle: in the same cases, but every time, so that a child process that closes its copy of the descriptor
  does not consume the error.
* fsync on a directory above the file: once for all directories.
* unlock: as long as the loss is unreported.
* the NFS write verifier, which changes with :attr:`WriteErrors.count`.
* ``qunfs umount``: if the loss is unreported and has failed no directory's fsync.

A loss counts as reported once a writer's fsync has failed for it, or a handle that got the error has been released.

Shells ignore errors from close(2), and go on to rename such a file over a good one.  So the file cannot be linked or
renamed until the lost ranges are rewritten or truncated away.  A *loss note* in its attributes makes the replicas
enforce this for other clients too.

A failed commit leaves the file dirty, so the next one retries.  The writes are *lost* if the last handle's commit
fails, a lock is lost, the local disk drops them, or another client empties or removes the file first.

* A loss note is set before the failed ``close`` or sync returns, and lasts until the file is emptied.  The mount drops
  renames that it had already queued, and removes the note if the data arrives after all.  The NFS server also sets one
  for refused WRITEs.  Dumps keep the note.
* The file ``unsaved`` in the contents folder lists replicated files with uncommitted writes.  After a kill, the next
  mount gives them a weaker note, which only forbids replacing another file.  Until then, other mounts can rename them
  freely.
"""

import contextlib
import errno
import logging
import math
import os
import secrets
import struct
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

import trio

from qunfs.base import lookups
from qunfs.base.boot import boot_id
from qunfs.base.paths import OwnerRights, give_to_owner
from qunfs.bounded_dict import BoundedDict
from qunfs.client.locks.errors import LockLost
from qunfs.client.vfs.cheap_lock import CheapLock
from qunfs.client.vfs.errors import GONE, StatusError
from qunfs.client.vfs.inodes import Inodes
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.writer_notes import AUTHOR_BITS, CUT_SHORT, refusal_for
from qunfs.protocol.model.errors import OperationRefused, QunfsError
from qunfs.protocol.model.operation import Credentials

log = logging.getLogger(__name__)

FILES_MAX: Final = 65_536
_RANGES_MAX: Final = 256
"""Maximum number of lost ranges per file.  Beyond it they are merged into one range that spans them all."""

Range = tuple[float, float]
ALL: Final = ((0, math.inf),)
"""The range for the loss of a whole file.  No write can repair it, but truncating the file to zero does."""

_REPORTED_UNCHANGED: Final = (nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_STALE)
"""Statuses that are reported to programs unchanged.  Any other cause of a loss is reported as EIO."""
_DISK_FAILED: Final = "the disk has lost earlier writes; rewrite the file"

RECOVER_S: Final = 30.0
"""Seconds that a new mount spends sending what the previous mount left, before it starts serving."""
_RETRY_S: Final = 1.0
_STATUS_OF: Final = {
    errno.ENOSPC: nfsstat3.NFS3ERR_NOSPC.value,
    errno.EDQUOT: nfsstat3.NFS3ERR_DQUOT.value,
    errno.EIO: nfsstat3.NFS3ERR_IO.value,
}
_SUPERSEDED: Final = GONE | {nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_NOT_SYNC}
"""Statuses that mean that another client has removed or rewritten the file, so it need not be marked as incomplete."""

UNSAVED: Final = "unsaved"
_HEAD_BYTES: Final = 64
_SLOT: Final = struct.Struct(">QII")
"""A slot of the ``unsaved`` file: the object id, and the writer's uid and gid."""
_FREE: Final = bytes(_SLOT.size)
_RESERVED: Final = 1024
"""Number of slots to preallocate in the ``unsaved`` file, so that they remain usable if the disk fills up."""


class LocalLoss(Enum):
    """A kind of loss that cannot be described as a byte range."""

    UNCOMMITTED = auto()
    """The data is in the contents folder, but stays uncommitted until the next open."""
    ON_DISK = auto()
    """The contents folder's disk has lost writes.  The kernel reports that once, then treats the pages as clean."""
    SUPERSEDED = auto()
    """Another client has emptied or removed the file.  The writers must learn of that, but the file lacks nothing."""


@dataclass(slots=True)
class _LostWrites:
    """The lost writes of one file, and how far the loss has been reported."""

    reason: OSError
    """The error with which renames and links of the file fail."""
    status: nfsstat3
    """The status with which fsync, close and unlock fail."""
    ranges: list[Range]
    gaps: set[LocalLoss]
    """The losses that are not byte ranges."""
    number: int = 0
    """Value of :attr:`WriteErrors.count` at the latest loss that had to be reported to writers."""
    is_reported: bool = True
    has_failed_a_directory: bool = False
    is_noted: bool = False
    """True if the loss is recorded in the file's attributes on the replicas."""


class WriteErrors:
    """The record of lost writes for one mount or NFS server.  An entry remains after its file is closed."""

    def __init__(self, failed_syncs: set[int]) -> None:
        """Create an empty record that drains ``failed_syncs``, where sync threads put objects whose fsync failed."""
        self._failed_syncs = failed_syncs
        self._losses: BoundedDict[int, _LostWrites] = BoundedDict(FILES_MAX)
        self._count = 0

    def _all(self) -> BoundedDict[int, _LostWrites]:
        """Return all losses by object id, after recording any new failures from the sync threads."""
        while self._failed_syncs:
            self._add(self._failed_syncs.pop(), OSError(errno.EIO, _DISK_FAILED), LocalLoss.ON_DISK, False)
        return self._losses

    # --- recording ----------------------------------------------------------------------------------------------------

    def add(
        self, obj: int, error: Exception, lost: Iterable[Range] | LocalLoss = ALL, *, is_reported: bool = False
    ) -> None:
        """Record a loss.  With ``is_reported`` it counts as already reported, and fails no fsync or close."""
        self._all()
        self._add(obj, error, lost, is_reported)

    def _add(self, obj: int, error: Exception, lost: Iterable[Range] | LocalLoss, is_reported: bool) -> None:
        status = nfsstat3.NFS3ERR_IO
        if isinstance(error, StatusError) and error.status in _REPORTED_UNCHANGED:
            status = error.status
        loss = self._losses.get(obj) or _LostWrites(_without_traceback(error), status, [], set())
        loss.reason = _without_traceback(error)
        loss.status = status
        loss.has_failed_a_directory = False
        if lost and _is_superseded(error):
            lost = LocalLoss.SUPERSEDED
        else:
            loss.is_noted = False
        if isinstance(lost, LocalLoss):
            loss.gaps.add(lost)
        else:
            loss.ranges = joined([*loss.ranges, *lost])
        if not is_reported:
            self._count += 1
            loss.number = self._count
            loss.is_reported = False
        if loss.ranges or loss.gaps:
            self._losses.put(obj, loss)

    def clear_part(self, obj: int, lost: Range | LocalLoss) -> None:
        """Clear part of a recorded loss: a range that was rewritten or truncated away, or a resolved ``LocalLoss``."""
        if loss := self._all().get(obj):
            if isinstance(lost, LocalLoss):
                loss.gaps.discard(lost)
            else:
                start, end = lost
                parts = [part for low, high in loss.ranges for part in ((low, min(high, start)), (max(low, end), high))]
                loss.ranges = joined(parts)
            if not (loss.ranges or loss.gaps):
                del self._losses[obj]

    def forget(self, obj: int) -> None:
        """Clear the file's recorded loss, because the file was truncated to zero or removed."""
        self._all().pop(obj, None)

    def noted(self, obj: int) -> None:
        """Record that the file's attributes on the replicas now show that it has lost writes."""
        if loss := self._all().get(obj):
            loss.is_noted = True

    def is_noted(self, obj: int) -> bool:
        return obj in self._all() and self._losses[obj].is_noted

    def has(self, obj: int) -> bool:
        """Return whether the file lacks bytes that were written to it."""
        loss = self._all().get(obj)
        return loss is not None and bool(loss.ranges or loss.gaps - {LocalLoss.SUPERSEDED})

    def is_on_disk(self, obj: int) -> bool:
        """Return whether the disk of the contents folder has lost writes to the file."""
        return obj in self._all() and LocalLoss.ON_DISK in self._losses[obj].gaps

    def on_disk(self) -> list[int]:
        """Return the ids of the files whose writes the disk of the contents folder has lost."""
        return [obj for obj, loss in self._all().items() if LocalLoss.ON_DISK in loss.gaps]

    # --- reporting ----------------------------------------------------------------------------------------------------

    @property
    def count(self) -> int:
        """Number of losses so far that must be reported to writers.  Each handle stores the value that it last saw."""
        self._all()
        return self._count

    def error_since(self, obj: int, seen: int | None = None) -> nfsstat3 | None:
        """Return the status of a file's loss if it is unreported or newer than the count ``seen``, or else None."""
        loss = self._all().get(obj)
        if loss is None or (loss.is_reported and (seen is None or loss.number <= seen)):
            return None
        return loss.status

    def mark_reported(self, obj: int, count: int) -> None:
        """Mark the file's loss as reported, unless it is newer than ``count``."""
        loss = self._all().get(obj)
        if loss and loss.number <= count:
            loss.is_reported = True

    def take_for_directory(self, covers: Callable[[int], bool]) -> nfsstat3 | None:
        """Return the error for a directory's fsync if a file that it ``covers`` has a loss, or else None.

        Each loss is returned only once, so the caller must report it.
        """
        losses = [loss for obj, loss in self._all().items() if not loss.has_failed_a_directory and covers(obj)]
        for loss in losses:
            loss.has_failed_a_directory = True
        return losses[0].status if losses else None

    def count_for_umount(self) -> int:
        """Return the number of files whose loss has not been reported to any program."""
        return sum(not (loss.is_reported or loss.has_failed_a_directory) for loss in self._all().values())

    def require_saved(self, obj: int) -> None:
        """Raise EIO if the disk has lost earlier writes to the file, even if syncs succeed now."""
        if self.is_on_disk(obj):
            raise OSError(errno.EIO, _DISK_FAILED)

    def require_whole(self, obj: int) -> None:
        """Raise the cause of the file's loss, if it has one.  Call this before a link or rename."""
        if self.has(obj):
            log_refusal(obj, self._losses[obj].reason)
            raise _without_traceback(self._losses[obj].reason)


def _is_superseded(error: Exception) -> bool:
    return isinstance(error, StatusError) and error.status in _SUPERSEDED


def log_refusal(obj: int, reason: object) -> None:
    """Log that a rename or link is refused because the file has lost writes."""
    log.warning("object %x has lost bytes (%s) and cannot be renamed or linked: rewrite it, or copy it", obj, reason)


def joined(ranges: Iterable[Range]) -> list[Range]:
    """Sort ranges, drop empty ones, and merge those that touch.  Too many are collapsed into a single range."""
    result: list[Range] = []
    for start, end in sorted(ranges):
        if result and start <= result[-1][1]:
            result[-1] = (result[-1][0], max(end, result[-1][1]))
        elif start < end:
            result.append((start, end))
    return result if len(result) <= _RANGES_MAX else [(result[0][0], result[-1][1])]


def errno_for(error: Exception) -> int:
    """Map an error to ENOSPC, EDQUOT or EIO.  Any other errno could make mv(1) fall back to copying."""
    number = error.errno if isinstance(error, OSError) else None
    if number is not None and number in (errno.ENOSPC, errno.EDQUOT):
        return number
    return errno.EIO


def _without_traceback(error: Exception) -> OSError:
    """Return the error as a new OSError without a traceback, which would keep the lost data in memory."""
    return OSError(errno_for(error), str(error))


def leave_refused(folder: Path, count: int) -> None:
    """Add to the count of lost updates that ``qunfs umount`` reads from the empty file ``FOLDER/refused.N``.

    The number is in the file's name because an empty file can be created even on a full disk.
    """
    if count:
        with suppress(OSError), OwnerRights(folder):  # Each loss is also in the log.
            (folder / f"refused.{count + take_refused(folder)}").touch()


def take_refused(folder: Path) -> int:
    """Return the count saved by :func:`leave_refused` and delete it, so that it is reported only once."""
    count = 0
    with suppress(OSError):
        for path in lookups.glob(folder, "refused.*"):
            if path.suffix[1:].isdecimal():
                count += int(path.suffix[1:])
                path.unlink()
    return count


class LossNotes:
    """A front end's loss notes: flags in a file's attributes that show all clients that the file has lost writes."""

    def __init__(
        self,
        service: MetadataService,
        errors: WriteErrors,
        inodes: Inodes,
        cache: Callable[[fattr3 | None, float], None],
        nursery: trio.Nursery | None,
        unsaved: UnsavedFileList | None,
    ) -> None:
        """Start with no files marked.  ``cache`` gets the attributes of each reply, and ``nursery`` runs retries."""
        self._service = service
        self._errors = errors
        self._inodes = inodes
        self._cache = cache
        self._nursery = nursery
        self._unsaved = unsaved
        self.own: Final[BoundedDict[int, Credentials]] = BoundedDict(FILES_MAX)
        """Map from each file that this front end has marked as having lost writes to the credentials that it used."""
        self._author = 1 + secrets.randbelow((1 << AUTHOR_BITS) - 1)
        """This front end's random id in its notes, so that :meth:`take_back` clears no note that another has set."""
        self._waiting: set[int] = set()
        self._in_order = CheapLock()

    async def leave(self, obj: int, who: Credentials, error: Exception) -> None:
        """Mark a file on the replicas as having lost writes, retrying in the background if necessary."""
        if isinstance(error, LockLost) or _is_superseded(error):
            return
        loss = _STATUS_OF[errno_for(error)]
        # If the replicas do not answer, another attempt now would only block the caller again.
        are_replicas_unreachable = isinstance(error, QunfsError)
        if not are_replicas_unreachable and await self._set(obj, who, loss, self._author):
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
        """Mark the files whose writes the previous mount never stored as having lost writes.

        Where that fails, this mount itself refuses to link or rename the file.  Another client may have rewritten such
        a file since, but that cannot be distinguished from an append to the incomplete data.
        """
        left = {} if self._unsaved is None else self._unsaved.left
        with trio.move_on_after(RECOVER_S):
            for obj, writer in list(left.items()):
                log.warning("object %x: the last mount ended before it had stored the file's last writes", obj)
                await self._set(obj, writer, CUT_SHORT, 0)
        for obj in left:  # Files that were marked on the replicas have been removed from the list by now.
            self._errors.add(obj, StatusError(nfsstat3.NFS3ERR_IO), is_reported=True)

    async def take_back(self, obj: int) -> None:
        """Clear the loss note that this front end set on a clean file, if its writes were stored after all."""
        if obj in self.own and not self._errors.has(obj):
            await self._set(obj, self.own[obj], 0, self._author)

    async def emptied(self, obj: int, who: Credentials) -> None:
        """Clear the loss note, whichever client set it, from a file that was truncated to zero."""
        await self._set(obj, who, 0, 0)

    async def _set(self, obj: int, who: Credentials, loss: int, author: int) -> bool:
        """Set the loss note, or clear it if ``loss`` is 0.  Return False if the caller should retry."""
        try:
            async with self._in_order:
                asked = self._inodes.now()
                status, attributes = await self._service.note(who, obj, loss=loss, author=author)
                # Retry as the owner, because an open descriptor stays valid after a chmod.
                if status is nfsstat3.NFS3ERR_ACCES and attributes is not None:
                    who = self._service.ids.owner(attributes.uid, attributes.gid)
                    status, attributes = await self._service.note(who, obj, loss=loss, author=author)
        except (OperationRefused, LockLost) as error:
            log.warning("object %x: cannot record on the replicas whether it has lost bytes: %s", obj, error)
            return True
        except QunfsError:
            return False
        self._cache(attributes, asked)
        if not loss:
            self.own.pop(obj, None)
        elif author and status is nfsstat3.NFS3_OK:
            self._errors.noted(obj)
            self.own.put(obj, who)
        if loss and self._unsaved is not None and (status is nfsstat3.NFS3_OK or status in GONE):
            self._unsaved.drop(obj)
        return status is not nfsstat3.NFS3ERR_NOSPC

    async def require_whole(self, obj: int, who: Credentials, replaces: bool) -> None:
        """Raise if this client knows that the file lost writes.  The replicas enforce the notes of other clients."""
        errors = self._errors
        if errors.is_noted(obj):
            attributes = (await self._service.getattr(who, obj)).obj_attributes
            # Another mount has truncated the file to zero and cleared its loss note.
            if attributes is not None and not attributes.loss and errors.is_noted(obj):
                errors.forget(obj)
        errors.require_whole(obj)
        cached = self._inodes.fresh(obj)
        status = None if cached is None else refusal_for(cached[0].loss, replaces)
        if status:
            log_refusal(obj, status.name)  # The replicas will refuse, and only this log line explains why.


class UnsavedFileList:
    """The file ``FOLDER/unsaved``, which lists the replicated files whose writes are only in a mount's memory.

    ::

        qunfs unsaved 1 BOOT        header line, padded to 64 bytes: the format and the machine's boot id
        object, user, group         one slot per file; object 0 marks a free slot

    If the mount is killed, a shell that ignored the failed close(2) may continue on the next mount, which reads here
    what was lost.  The file is never synced, because no such shell survives a restart of the machine.
    """

    def __init__(self, folder: Path) -> None:
        self._path = folder / UNSAVED
        self._fd = -1
        self._slots: dict[int, int] = {}
        self._free: list[int] = []
        self._has_failed = False
        self.left: Final[dict[int, Credentials]] = {}
        """Map from each file that the previous mount left unsaved to its writer.  :meth:`drop` removes entries."""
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
        for slot in reversed(range((len(old) - _HEAD_BYTES) // _SLOT.size)):
            obj, uid, gid = _SLOT.unpack_from(old, _offset(slot))
            if obj and obj not in self._slots:
                self._slots[obj] = slot
                self.left[obj] = Credentials(uid, gid)
            else:
                self._free.append(slot)

    def add(self, obj: int, writer: Credentials) -> None:
        """Add a file to the list.  Call this before its write is acknowledged."""
        if obj not in self._slots:
            if len(self._slots) >= FILES_MAX:
                self.drop(next(iter(self._slots)))
            self._slots[obj] = self._free.pop() if self._free else len(self._slots)
            self._write(self._slots[obj], _SLOT.pack(obj, writer.uid, writer.gid))

    def drop(self, obj: int) -> None:
        """Remove a file from the list, once it is committed, removed, or flagged on the replicas as incomplete."""
        if (slot := self._slots.pop(obj, None)) is not None:
            self.left.pop(obj, None)
            self._free.append(slot)
            self._write(slot, _FREE)

    def _write(self, slot: int, record: bytes) -> None:
        try:
            os.pwrite(self._fd, record, _offset(slot))
        except OSError as error:
            self._warn(error)

    def _warn(self, error: OSError) -> None:
        """Log the first disk error instead of raising, since replicated files must stay writable without this disk."""
        if not self._has_failed:
            path = os.path.realpath(self._path)
            log.warning("%s: %s; after a kill, the next mount will not know what was lost", path, error.strerror)
        self._has_failed = True

    def close(self) -> None:
        """Close the file, and delete it if it lists no unsaved files."""
        if self._fd >= 0:
            os.close(self._fd)
            if not self._slots:
                with contextlib.suppress(OSError):
                    self._path.unlink()


def _offset(slot: int) -> int:
    return _HEAD_BYTES + slot * _SLOT.size
