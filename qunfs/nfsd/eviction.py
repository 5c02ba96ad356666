"""Choose which connection to evict when there are too many.  Every operation takes constant time.

The victim is the connection that has been idle longest, among those of the address that has the most.
"""

from collections import OrderedDict


class EvictionOrder[G, M]:
    """Members (connections) in groups (addresses), with both kept in least-recently-used order."""

    def __init__(self) -> None:
        self.groups: dict[G, OrderedDict[M, None]] = {}
        """Map from a group to its members, least recently used first."""
        self._groups_by_size: list[OrderedDict[G, None]] = []
        """Groups by size: item ``i`` has the groups with ``i + 1`` members, up to the largest size."""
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
        self._groups_by_size[len(self.groups[group]) - 1].move_to_end(group)

    def idlest(self) -> M:
        """Return the least recently used member of the largest group.  Ties go to the least recently used group."""
        return next(iter(self.groups[next(iter(self._groups_by_size[-1]))]))

    def _resized(self, group: G, before: int, after: int) -> None:
        self._count += after - before
        if before:
            del self._groups_by_size[before - 1][group]
        if after > len(self._groups_by_size):
            self._groups_by_size.append(OrderedDict())
        if after:
            self._groups_by_size[after - 1][group] = None
        if not self._groups_by_size[-1]:
            self._groups_by_size.pop()
