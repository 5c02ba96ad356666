"""Free space on the replicas' disks, and the rule by which clients stop adding data.

A client starts no update that needs space while more replicas than can be Byzantine are low on space and the other
connected replicas do not form a quorum.  Updates that are in progress or that free space continue; replicas keep a
reserve for them.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem, mask_of


class SpaceLevel(IntEnum):
    """The level of free space on a replica's disk, which decides the updates that it accepts."""

    ENOUGH = 0
    SHORT = 1
    """The replica still accepts all updates, but tells clients not to start any that need space."""
    LOW = 2
    """The replica accepts only updates that need no additional space."""
    NONE = 3
    """The replica accepts no updates."""


class Shortage:
    """A client's record of which replicas have reported low disk space."""

    __slots__ = ("_quorums", "_short")

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums: Final = quorums
        self._short = 0

    def told(self, server: int, is_short: bool) -> None:
        """Record whether a server is low on disk space, according to its latest report."""
        if is_short:
            self._short |= 1 << server
        else:
            self._short &= ~(1 << server)

    def prevents_growth(self, connected: Collection[int]) -> bool:
        """Return whether the client should refuse updates that need space, given the connected servers."""
        if self._short == 0 or not self._quorums.exceeds_malevolent(self._short):
            return False
        here = mask_of([*connected])
        quorums = self._quorums
        return quorums.contains_quorum(here) and not quorums.contains_quorum(here & ~self._short)
