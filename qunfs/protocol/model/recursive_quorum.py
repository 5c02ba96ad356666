"""Recursive threshold quorums, whose members are themselves quorum systems (paper section 3.3, after [27] and [28]).

Servers are divided into groups, such as sites.  A quorum consists of a quorum of groups, with a quorum of servers in
each of them.  Repairable sets are built in the same way.  Faults have the same structure: up to t whole groups fail,
and up to t' servers are faulty in each other group.  Up to b of the failed groups are entirely malevolent, and up to b'
servers are malevolent in each other group.  Groups may differ, and may be nested to any depth.

If the groups and the outer threshold satisfy the constraints of section 3.3, so does the whole system, and by induction
a system of any depth.  To see this, apply each constraint first to the outer threshold and then within the groups:

* (2) At most t groups fail, so q other groups each have a quorum of servers that are not faulty.
* (3) Two quorums have at least 2q - n groups in common.  At most b of these are entirely malevolent.  In each of the
  others, of which there are at least r, the two quorums share a repairable set of benign servers.
* (4) A quorum and a repairable set have q + r - n > b groups in common.  In each of these they share more servers than
  can be malevolent there.

A system of n1 n2... servers has quorums of q1 q2... servers.  It tolerates any b = (b1 + 1)(b2 + 1)... - 1 malevolent
servers, and likewise for t.  A flat threshold needs fewer servers for the same b and t, but cannot lose a whole group.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import QuorumSystem, ThresholdQuorums, mask_of, servers_of, threshold


class RecursiveThresholdQuorums(QuorumSystem):
    """A threshold quorum system over groups of servers.  Servers are numbered from 0, group after group."""

    def __init__(self, outer: ThresholdQuorums, groups: Sequence[QuorumSystem]) -> None:
        """Combine ``groups``, which are thresholds of servers or of further groups, under the threshold ``outer``.

        Raises LocalError unless there are ``outer.n`` groups.  The constraints of ``outer`` and of each group were
        checked when these were created, and no others are needed.
        """
        if len(groups) != outer.n:
            raise LocalError(f"{len(groups)} groups of servers given where the threshold {outer!r} takes {outer.n}")
        self.outer: Final = outer
        self.groups: Final = tuple(groups)
        self.n = sum([group.n for group in groups])
        self.q = _sum_of_smallest([group.q for group in groups], outer.q)
        self.r = _sum_of_smallest([group.r for group in groups], outer.r)
        self.b = _sum_of_smallest([group.b + 1 for group in groups], outer.b + 1) - 1
        self.t = _sum_of_smallest([group.t + 1 for group in groups], outer.t + 1) - 1
        parts: list[tuple[int, int, int, QuorumSystem]] = []
        first = 0
        for index, group in enumerate(groups):
            parts.append((1 << index, first, (1 << group.n) - 1, group))
            first += group.n
        self._parts: Final = tuple(parts)
        """For each group: (its bit in a bitmap of groups, its first server, a mask of its size, the group)."""

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, RecursiveThresholdQuorums):
            return False
        return self.outer == other.outer and self.groups == other.groups

    def __hash__(self) -> int:
        return hash((self.outer, self.groups))

    def __repr__(self) -> str:
        return f"<{self.outer!r} of {', '.join([repr(group) for group in self.groups])}>"

    def contains_quorum(self, mask: int) -> bool:
        groups = 0
        for bit, first, group_mask, group in self._parts:
            if group.contains_quorum(mask >> first & group_mask):
                groups |= bit
        return self.outer.contains_quorum(groups)

    def contains_repairable(self, mask: int) -> bool:
        groups = 0
        for bit, first, group_mask, group in self._parts:
            if group.contains_repairable(mask >> first & group_mask):
                groups |= bit
        return self.outer.contains_repairable(groups)

    def exceeds_malevolent(self, mask: int) -> bool:
        groups = 0
        for bit, first, group_mask, group in self._parts:
            if group.exceeds_malevolent(mask >> first & group_mask):
                groups |= bit
        return self.outer.exceeds_malevolent(groups)

    def exceeds_faulty(self, mask: int) -> bool:
        groups = 0
        for bit, first, group_mask, group in self._parts:
            if group.exceeds_faulty(mask >> first & group_mask):
                groups |= bit
        return self.outer.exceeds_faulty(groups)

    def is_view(self, mask: int) -> bool:
        groups = 0
        for bit, first, group_mask, group in self._parts:
            part = mask >> first & group_mask
            if part:
                if not group.is_view(part):
                    return False
                groups |= bit
        return mask >> self.n == 0 and self.outer.is_view(groups)

    def views_within(self, order: Sequence[int], limit: int) -> Iterator[int]:
        """Yield the minimal quorums that use the preferred servers in every group, then in all but one, and so on.

        This order soon reaches a quorum that avoids any given server.  Groups are ranked by how early in ``order``
        their servers form a quorum.
        """
        groups, within = self._in_order(order, limit)
        chosen = [
            [within[group] for group in groups if view >> group & 1] for view in self.outer.views_within(groups, limit)
        ]
        count = 0
        for differences in range(self.outer.q + 1):
            for options in chosen:
                for view in _choices(options, differences):
                    if count >= limit:
                        return
                    count += 1
                    yield view

    def _in_order(self, order: Sequence[int], limit: int) -> tuple[list[int], dict[int, list[int]]]:
        """Return the groups that have a quorum among ``order``, earliest first, and the minimal quorums within each."""
        ready: list[int] = []
        servers: list[list[int]] = [[] for _ in self.groups]
        masks = [0] * len(self.groups)
        for server in order:
            for index, (_, first, _, group) in enumerate(self._parts):
                if first <= server < first + group.n:
                    servers[index].append(server - first)
                    masks[index] |= 1 << (server - first)
                    if index not in ready and group.contains_quorum(masks[index]):
                        ready.append(index)
        within = {
            index: [view << self._parts[index][1] for view in self.groups[index].views_within(servers[index], limit)]
            for index in ready
        }
        return ready, within

    def rotated(self, turn: int) -> list[int]:
        """Return all servers, group by group.

        Each turn starts with another group, and each full cycle of the groups also rotates the servers within them.
        """
        count = len(self._parts)
        servers: list[int] = []
        for place in range(count):
            _, first, _, group = self._parts[(turn + place) % count]
            servers += [first + server for server in group.rotated(turn // count)]
        return servers

    def to_ask(self, held: int, order: Sequence[int], count: int) -> Sequence[int]:
        """Choose servers, preferring groups that are already in ``held``: a group counts only with a full quorum."""
        near = sorted(order, key=lambda s: self.apart(held, s)) if held else order
        first = near[:count] if count > 0 else ()
        if self.contains_quorum(held | mask_of(first)):
            return first
        view = next(self.views_within([*servers_of(held), *near], 1), 0)
        missing = [s for s in near if view >> s & 1]
        others = [s for s in near if not view >> s & 1]
        return missing + others[: max(0, count - len(missing))]

    def apart(self, held: int, server: int) -> int:
        """Return how many of the nested groups that contain ``server`` have no server in ``held``."""
        for _, first, group_mask, group in self._parts:
            if first <= server < first + group.n:
                part = held >> first & group_mask
                count = 1 if part == 0 else 0
                if isinstance(group, RecursiveThresholdQuorums):
                    count += group.apart(part, server - first)
                return count
        return 0

    def lacking(self, mask: int) -> int:
        return _sum_of_smallest(
            [group.lacking(mask >> first & group_mask) for _, first, group_mask, group in self._parts], self.outer.q
        )


def recursive_threshold(levels: Sequence[tuple[int, int]], n: int | None = None) -> QuorumSystem:
    """Return the smallest system that tolerates the faults in ``levels``, which has (b, t) per level, outermost first.

    If ``n`` is given, the outermost level has as many groups as n servers fill.  Raises LocalError if n is too small,
    or is not a whole number of groups.
    """
    if not levels:
        raise LocalError("a recursive quorum system needs at least one level [b, t]")
    (b, t) = levels[0]
    inner = levels[1:]
    if not inner:
        return threshold(b, t, n)
    group = recursive_threshold(inner)
    if n is None:
        outer = threshold(b, t)
    elif n % group.n:
        raise LocalError(f"{n} servers cannot be divided into groups of {group.n}: give a multiple of {group.n}")
    else:
        least = threshold(b, t).n
        if n < least * group.n:
            raise LocalError(
                f"{n} servers make too few groups of {group.n} for b={b}, t={t}: give at least {least * group.n}"
            )
        outer = threshold(b, t, n // group.n)
    return RecursiveThresholdQuorums(outer, [group] * outer.n)


def _sum_of_smallest(sizes: Sequence[int], count: int) -> int:
    """Return the sum of the ``count`` smallest sizes."""
    return sum(sorted(sizes)[:count])


def _choices(options: Sequence[Sequence[int]], others: int) -> Iterator[int]:
    """Yield each union of one bitmap per sequence that uses a non-first bitmap of exactly ``others`` sequences."""
    if not options:
        if others == 0:
            yield 0
    elif 0 <= others <= len(options):
        for place, chosen in enumerate(options[0]):
            for union in _choices(options[1:], others - (place > 0)):
                yield chosen | union
