"""Room on the replicas' disks: how much one has, and what clients therefore do not begin.

Nothing that grows is begun while more replicas than can lie are short of room and the others have no quorum.  What has
begun still goes on, and so does what frees; replicas keep a reserve for that.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem, mask_of


class Room(IntEnum):
    """What a replica's disk has room for."""

    ENOUGH = 0
    SHORT = 1
    """Everything for now; clients are told to begin nothing that grows."""
    LOW = 2
    """What does not grow."""
    NONE = 3
    """No update."""


class Shortage:
    """What a client knows of it."""

    __slots__ = ("_quorums", "_short")

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums: Final = quorums
        self._short = 0

    def told(self, server: int, is_short: bool) -> None:
        """What a server has last said of itself."""
        self._short = self._short & ~(1 << server) | int(is_short) << server

    def prevents_growth(self, connected: Collection[int]) -> bool:
        """Whether nothing that grows is to begin, as far as the servers go that one is connected to."""
        if self._short == 0 or not self._quorums.exceeds_malevolent(self._short):
            return False
        here, quorums = mask_of([*connected]), self._quorums
        return quorums.contains_quorum(here) and not quorums.contains_quorum(here & ~self._short)
