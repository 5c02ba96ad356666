"""Free space on the replicas' disks, and when clients stop adding data.

A client starts no update that needs space while more replicas than can lie are short of it and the others form no
quorum.  Updates that are under way or that free space continue; replicas keep a reserve for them.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem, mask_of


class Room(IntEnum):
    """What a replica's disk has room for."""

    ENOUGH = 0
    SHORT = 1
    """All updates for now, but clients are told to start none that need space."""
    LOW = 2
    """Only updates that need no more space."""
    NONE = 3
    """No update."""


class Shortage:
    """Which replicas have told a client that they are short of space."""

    __slots__ = ("_quorums", "_short")

    def __init__(self, quorums: QuorumSystem) -> None:
        self._quorums: Final = quorums
        self._short = 0

    def told(self, server: int, is_short: bool) -> None:
        """Note a server's latest report."""
        self._short = self._short & ~(1 << server) | int(is_short) << server

    def prevents_growth(self, connected: Collection[int]) -> bool:
        """Whether to refuse updates that need space, given the servers that are connected."""
        if self._short == 0 or not self._quorums.exceeds_malevolent(self._short):
            return False
        here, quorums = mask_of([*connected]), self._quorums
        return quorums.contains_quorum(here) and not quorums.contains_quorum(here & ~self._short)
