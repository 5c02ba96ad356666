"""Delays that make it safe for mounts to cache name lookups briefly.

For ``NAME_CACHE_TIMEOUT_S`` after a lookup, a mount assumes that a directory still has its name, and that a name still
has its file type.  A procedure that invalidates either assumption returns only after that timeout.  The delays are part
of the procedures, so no mount, NFS server or program can skip them.
"""

from collections import OrderedDict
from typing import Final

import trio

from qunfs.nfs.types import fattr3, ftype3

NAME_CACHE_TIMEOUT_S: Final = 0.05
"""Timeout of a mount's name cache.

It spans several file creations.  With a shorter one, a busy mount would send about one lookup for each operation.
"""

WAIT_S: Final = NAME_CACHE_TIMEOUT_S * 1.1
"""Time to wait until cached names have expired.  Clock rates may differ by a tenth, as leases also assume."""

CACHED_FILE_TYPES: Final = (ftype3.NF3REG, ftype3.NF3DIR)
"""File types whose names mounts cache.  Names of all other types are looked up at each use."""


class NameCacheWaits:
    """Tracker of the names that this client has recently removed, and that mounts may still have cached.

    The simulator runs procedures without trio and has no mounts, so there nothing is recorded and nothing waits.
    """

    def __init__(self) -> None:
        self._taken: OrderedDict[tuple[int, bytes], tuple[ftype3, float]] = OrderedDict()

    def name_taken(self, directory: int, name: bytes, loser: fattr3 | None) -> None:
        """Record that a name was removed from an object.  ``loser`` has that object's attributes."""
        if loser is None or loser.type not in CACHED_FILE_TYPES or not trio.lowlevel.in_trio_task():
            return
        taken, now = self._taken, trio.current_time()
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
        if trio.lowlevel.in_trio_task():
            await trio.sleep(WAIT_S)
