"""Delays for the sake of mounts of protocol 17.  This module goes when that protocol does.

For 50 ms after a lookup, such a mount assumes that a directory still has its name, and that a name still has its file
type.  While one may be running, a procedure that invalidates either assumption returns only after that time.
"""

from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import trio

from qunfs.nfs.types import fattr3, ftype3

WAIT_S: Final = 0.055
"""Time to wait until cached names have expired.  Clock rates may differ by a tenth, as leases also assume."""

_CACHED_FILE_TYPES: Final = (ftype3.NF3REG, ftype3.NF3DIR)


class NameCacheWaits:
    """Tracker of the names that this client has recently removed, and that old mounts may still have cached."""

    def __init__(self, has_old_mounts: Callable[[], bool]) -> None:
        self._has_old_mounts = has_old_mounts
        self._taken: OrderedDict[tuple[int, bytes], tuple[ftype3, float]] = OrderedDict()
        """Map from a removed (directory, name) to its former file type and the time until which it may be cached."""

    def name_taken(self, directory: int, name: bytes, loser: fattr3 | None) -> None:
        """Record that a name was removed from an object.  ``loser`` has that object's attributes."""
        if loser is None or loser.type not in _CACHED_FILE_TYPES or not self._has_old_mounts():
            return
        taken = self._taken
        now = trio.current_time()
        while taken and next(iter(taken.values()))[1] <= now:
            taken.popitem(last=False)
        taken[directory, name] = loser.type, now + WAIT_S
        taken.move_to_end((directory, name))

    async def wait_out_cached_type(self, directory: int, name: bytes, holder: fattr3 | None) -> None:
        """Wait until no mount has a name cached with a file type other than that of its new object, ``holder``."""
        former = self._taken.get((directory, name))
        if former is not None and holder is not None and former[0] is not holder.type:
            # Cap the wait, because the deadline may come from an earlier trio run with a different clock.
            await trio.sleep_until(min(former[1], trio.current_time() + WAIT_S))

    async def wait_out_cached_path(self) -> None:
        """Wait until no mount can still have the old name of a renamed directory cached."""
        if self._has_old_mounts():
            await trio.sleep(WAIT_S)
