"""Which connection has to go when there are too many.  No step takes longer for there being many."""

from collections import OrderedDict
from typing import Generic, TypeVar

G = TypeVar("G")
M = TypeVar("M")


class Crowd(Generic[G, M]):
    """Members in groups."""

    def __init__(self) -> None:
        self.groups: dict[G, OrderedDict[M, None]] = {}
        """The least recently used member first."""
        self._of_size: list[OrderedDict[G, None]] = []
        """The groups of one member, of two, and so on up to the largest."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def add(self, group: G, member: M) -> None:
        members = self.groups.setdefault(group, OrderedDict())
        members[member] = None
        self._resized(group, len(members) - 1, len(members))

    def remove(self, group: G, member: M) -> None:
        members = self.groups[group]
        del members[member]
        if not members:
            del self.groups[group]
        self._resized(group, len(members) + 1, len(members))

    def use(self, group: G, member: M) -> None:
        self.groups[group].move_to_end(member)
        self._of_size[len(self.groups[group]) - 1].move_to_end(group)

    def idlest(self) -> M:
        """Of the largest group; of equal ones, of the least recently used."""
        return next(iter(self.groups[next(iter(self._of_size[-1]))]))

    def _resized(self, group: G, before: int, after: int) -> None:
        self._count += after - before
        if before:
            del self._of_size[before - 1][group]
        if after > len(self._of_size):
            self._of_size.append(OrderedDict())
        if after:
            self._of_size[after - 1][group] = None
        if not self._of_size[-1]:
            self._of_size.pop()
