"""Files that have lost bytes whose writers were told success.

Shells do not hear what close(2) says, and go on to put such a file in the place of a good one.  So it gets no new name.
"""

import errno
import logging
import math
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from qunfs.base.recent import remember

log = logging.getLogger(__name__)

FILES_MAX: Final = 65_536
_RANGES_MAX: Final = 256
"""Of a file.  More count as one, from the first to the last."""

Range = tuple[float, float]
ALL: Final = ((0, math.inf),)
"""No write makes up for these."""
UNTOLD: Final = ((-1, 0),)
"""The bytes are in the contents folder, but the replicas do not know of them."""


@dataclass(slots=True)
class _Loss:
    error: OSError
    ranges: list[Range]
    is_unheard: bool
    """Whether no call has failed for it, as with the pages of a mapping."""
    is_noted: bool = False
    """Whether the replicas have heard of it (loss_notes.py)."""


class Losses:
    """Of one mount or NFS server."""

    def __init__(self) -> None:
        self._lost: OrderedDict[int, _Loss] = OrderedDict()

    def note(self, obj: int, error: Exception, ranges: Iterable[Range] = ALL, *, unheard: bool = False) -> None:
        """Bytes of a file are lost, for a reason that its renames are going to give."""
        before = self._lost.get(obj)
        if ranges := joined([*ranges, *(before.ranges if before else ())]):
            unheard = unheard or (before is not None and before.is_unheard)
            remember(self._lost, obj, _Loss(_bare(error), ranges, unheard), FILES_MAX)

    def noted(self, obj: int) -> None:
        if loss := self._lost.get(obj):
            loss.is_noted = True

    def is_noted(self, obj: int) -> bool:
        return obj in self._lost and self._lost[obj].is_noted

    def hear(self, covers: Callable[[int], bool]) -> bool:
        """Whether files that it ``covers`` have losses for which no call has failed.  The caller's is going to."""
        unheard = [loss for obj, loss in self._lost.items() if loss.is_unheard and covers(obj)]
        for loss in unheard:
            loss.is_unheard = False
        return bool(unheard)

    def replaced(self, obj: int, start: int, end: float) -> None:
        """A range was written again, or cut off."""
        if loss := self._lost.get(obj):
            parts = [part for low, high in loss.ranges for part in ((low, min(high, start)), (max(low, end), high))]
            loss.ranges[:] = joined(parts)
            if not loss.ranges:
                del self._lost[obj]

    def told(self, obj: int) -> None:
        """The replicas know the contents as they are here."""
        self.replaced(obj, *UNTOLD[0])

    def forget(self, obj: int) -> None:
        """The file is no more."""
        self._lost.pop(obj, None)

    def has(self, obj: int) -> bool:
        """Whether a file has lost bytes."""
        return obj in self._lost

    def require_whole(self, obj: int) -> None:
        """Raise the reason of a file's loss, if it has had one."""
        if loss := self._lost.get(obj):
            tell_refusal(obj, loss.error)
            raise _bare(loss.error)


def tell_refusal(obj: int, reason: object) -> None:
    """Log why a rename or link of such a file fails."""
    log.warning("object %x has lost bytes (%s) and cannot get that name: write it anew, or copy it", obj, reason)


def joined(ranges: Iterable[Range]) -> list[Range]:
    """In order, none empty, and none that touch."""
    result: list[Range] = []
    for start, end in sorted(ranges):
        if result and start <= result[-1][1]:
            result[-1] = (result[-1][0], max(end, result[-1][1]))
        elif start < end:
            result.append((start, end))
    return result if len(result) <= _RANGES_MAX else [(result[0][0], result[-1][1])]


def errno_for(error: Exception) -> int:
    """None after which mv(1) or a client would try on."""
    number = error.errno if isinstance(error, OSError) else None
    return number if number is not None and number in (errno.ENOSPC, errno.EDQUOT) else errno.EIO


def _bare(error: Exception) -> OSError:
    """Without its traceback, which holds the lost bytes."""
    return OSError(errno_for(error), str(error))
