"""The one record of bytes that were lost after their writers had been told success.

Every observer hears of a loss once:

==========================  =====================================================================================
a handle, at close or sync  if it was open at the time, or if no handle has heard of the loss yet
a directory's sync          if the file is below that directory
an unlock                   until a handle has heard of it
an NFS client               by the write verifier, which follows :attr:`WriteErrors.count`
``qunfs umount``            if neither a handle nor a directory's sync has heard of it
==========================  =====================================================================================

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
UNCOMMITTED: Final = ((-1, 0),)
"""The bytes are in the contents folder, but the replicas do not know of them."""
ON_DISK: Final = ((-3, -2),)
"""The folder's disk has lost writes.  Its kernel says so once, and then takes them for written."""

_OVERTAKEN: Final = (nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_STALE)
_DISK_FAILED: Final = "the disk has lost earlier writes; write the file anew"


@dataclass(slots=True)
class _Loss:
    """What one file has lost."""

    reason: OSError
    """Renames and links fail with this."""
    status: nfsstat3
    """Observers get this."""
    ranges: list[Range]
    number: int
    """Handles that were opened at a lower count have to hear of it."""
    is_heard: bool
    """Whether a call on a handle has failed for it."""
    is_synced: bool = False
    """Whether a directory's sync has failed for it."""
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
        while self._failed_syncs:
            self._add(self._failed_syncs.pop(), OSError(errno.EIO, _DISK_FAILED), ON_DISK, False)
        return self._losses

    # --- recording ----------------------------------------------------------------------------------------------------

    def add(self, obj: int, error: Exception, ranges: Iterable[Range] = ALL, *, is_heard: bool = False) -> None:
        """Record a loss.  ``is_heard`` says that the writer is told in another way."""
        self._all()
        self._add(obj, error, ranges, is_heard)

    def _add(self, obj: int, error: Exception, ranges: Iterable[Range], is_heard: bool) -> None:
        self._count += not is_heard
        status = error.status if isinstance(error, StatusError) and error.status in _OVERTAKEN else nfsstat3.NFS3ERR_IO
        loss = _Loss(_bare(error), status, joined(ranges), 0 if is_heard else self._count, is_heard)
        if before := self._losses.get(obj):
            loss.ranges, loss.number = joined([*loss.ranges, *before.ranges]), max(loss.number, before.number)
            loss.is_heard = is_heard and before.is_heard
        if loss.ranges:
            remember(self._losses, obj, loss, FILES_MAX)

    def make_up(self, obj: int, ranges: Iterable[Range]) -> None:
        """These ranges were written again or cut off, so they are lost no more."""
        if loss := self._all().get(obj):
            for start, end in ranges:
                parts = [part for low, high in loss.ranges for part in ((low, min(high, start)), (max(low, end), high))]
                loss.ranges = joined(parts)
            if not loss.ranges:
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

    def on_disk(self) -> list[int]:
        """Return the files of which the folder's disk has lost writes."""
        return [obj for obj, loss in self._all().items() if _is_on_disk(loss)]

    # --- observing ----------------------------------------------------------------------------------------------------

    @property
    def count(self) -> int:
        """This grows with each loss that writers have to hear of.  A handle remembers the count that it last saw."""
        self._all()
        return self._count

    def hear(self, obj: int, seen: int) -> nfsstat3 | None:
        """Return the error for a handle that last saw this count.  The caller has to pass it on."""
        loss = self._all().get(obj)
        if loss is None or (loss.is_heard and loss.number <= seen):
            return None
        loss.is_heard = True
        return loss.status

    def hear_below(self, covers: Callable[[int], bool]) -> nfsstat3 | None:
        """Return the error for the sync of a directory that ``covers`` some files.  The caller has to pass it on."""
        losses = [loss for obj, loss in self._all().items() if not loss.is_synced and covers(obj)]
        for loss in losses:
            loss.is_synced = True
        return losses[0].status if losses else None

    def unheard(self, obj: int) -> nfsstat3 | None:
        """Return the error of a loss that no handle has heard of, and leave it for them."""
        loss = self._all().get(obj)
        return None if loss is None or loss.is_heard else loss.status

    def unknown(self) -> list[int]:
        """Return the files for whose loss no call has failed."""
        return [obj for obj, loss in self._all().items() if not (loss.is_heard or loss.is_synced)]

    def require_saved(self, obj: int) -> None:
        """Raise EIO if the folder's disk has lost writes of a file, however well it syncs now."""
        if (loss := self._all().get(obj)) and _is_on_disk(loss):
            raise OSError(errno.EIO, _DISK_FAILED)

    def require_whole(self, obj: int) -> None:
        """Raise the reason of a file's loss before it gets a new name."""
        if loss := self._all().get(obj):
            tell_refusal(obj, loss.reason)
            raise _bare(loss.reason)


def _is_on_disk(loss: _Loss) -> bool:
    return loss.ranges[0][0] == ON_DISK[0][0]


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
