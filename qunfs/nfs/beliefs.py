"""The waits that let mounts go by cached names for a moment.

For BELIEF_S after it has asked, a mount believes that a directory still has its name, and that a name still has its
type.  A procedure that makes either untrue returns only when that time is over.  The waits are part of the procedures,
so no mount, NFS server or program can leave them out.
"""

from collections import OrderedDict
from typing import Final

import trio

from qunfs.nfs.types import fattr3, ftype3

BELIEF_S: Final = 0.05
"""This spans several creations.  With less, a busy mount would ask about as often as it works."""

WAIT_S: Final = BELIEF_S * 1.1
"""The rates of clocks agree within a tenth, as they must for leases."""

BELIEVED_TYPES: Final = (ftype3.NF3REG, ftype3.NF3DIR)
"""Mounts ask for the names of all other types at each use."""


class Beliefs:
    """What mounts may still believe of the names that one client has taken from their objects.

    A simulator runs procedures without trio.  It has no mounts, so nothing is noted or waited for there.
    """

    def __init__(self) -> None:
        self._taken: OrderedDict[tuple[int, bytes], tuple[ftype3, float]] = OrderedDict()

    def name_taken(self, directory: int, name: bytes, loser: fattr3 | None) -> None:
        """Note that an object has lost a name."""
        if loser is None or loser.type not in BELIEVED_TYPES or not trio.lowlevel.in_trio_task():
            return
        taken, now = self._taken, trio.current_time()
        while taken and next(iter(taken.values()))[1] <= now:
            taken.popitem(last=False)
        taken[directory, name] = loser.type, now + WAIT_S
        taken.move_to_end((directory, name))

    async def outlast_type(self, directory: int, name: bytes, holder: fattr3 | None) -> None:
        """Return when no mount takes a name for another type than that of the object which has just got it."""
        former = self._taken.get((directory, name))
        if former is not None and holder is not None and former[0] is not holder.type:
            # An earlier run of trio may have noted the time, by a clock of its own.
            await trio.sleep_until(min(former[1], trio.current_time() + WAIT_S))

    async def outlast_path(self) -> None:
        """Return when no mount goes by the name that a directory had until now."""
        if trio.lowlevel.in_trio_task():
            await trio.sleep(WAIT_S)
