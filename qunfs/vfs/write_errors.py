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
name until the lost ranges are written again or cut off.  loss_notes.py tells the replicas, for the other clients.
"""

import errno
import logging
import math
from collections import OrderedDict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from qunfs.base.recent import remember
from qunfs.nfs.types import nfsstat3
from qunfs.vfs.errors import StatusError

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


class Gap(Enum):
    """A loss of local contents that has no place in the file."""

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
    """Whether the replicas know of it."""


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

    def add(self, obj: int, error: Exception, lost: Iterable[Range] | Gap = ALL, *, is_heard: bool = False) -> None:
        """Record a loss.  ``is_heard`` says that the writer gets an error in another way, so no handle has to."""
        self._all()
        self._add(obj, error, lost, is_heard)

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
        """Whether the folder's disk has lost writes of a file."""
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
