"""Files that have lost bytes whose writers were told success.

Shells do not hear what close(2) says, and go on to put such a file in the place of a good one.  So it gets no new name.
"""

import errno
import logging
import math
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final, NamedTuple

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


class _Loss(NamedTuple):
    error: OSError
    ranges: list[Range]


class Losses:
    """Of one mount or NFS server."""

    def __init__(self) -> None:
        self._lost: OrderedDict[int, _Loss] = OrderedDict()

    def note(self, obj: int, error: Exception, ranges: Iterable[Range] = ALL) -> None:
        """Bytes of a file are lost, for a reason that its renames are going to give."""
        before = self._lost.get(obj)
        if ranges := joined([*ranges, *(before.ranges if before else ())]):
            remember(self._lost, obj, _Loss(_bare(error), ranges), FILES_MAX)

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
            log.warning(
                "object %x has lost bytes (%s) and gets no new name: write it anew, or copy it", obj, loss.error
            )
            raise _bare(loss.error)


def joined(ranges: Iterable[Range]) -> list[Range]:
    """In order, none empty, and none that touch."""
    result: list[Range] = []
    for start, end in sorted(ranges):
        if result and start <= result[-1][1]:
            result[-1] = (result[-1][0], max(end, result[-1][1]))
        elif start < end:
            result.append((start, end))
    return result if len(result) <= _RANGES_MAX else [(result[0][0], result[-1][1])]


def _bare(error: Exception) -> OSError:
    """Without its traceback, which holds the lost bytes; and no error after which mv(1) or a client would try on."""
    number = error.errno if isinstance(error, OSError) else None
    return OSError(number if number in (errno.ENOSPC, errno.EDQUOT) else errno.EIO, str(error))
