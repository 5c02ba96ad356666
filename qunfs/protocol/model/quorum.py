"""Quorum systems as predicates over sets of servers (paper section 3.3).

A set of servers is an int used as a bitmap, in which bit s stands for server s.  The protocol never counts servers, and
uses only the predicates of :class:`QuorumSystem`.  In a threshold system these mean "at least q", "at least r" and "at
least b+1".  Nested thresholds are in :mod:`qunfs.protocol.model.recursive_quorum`.

A *malevolent* server is a Byzantine one.  A *repairable set* is large enough to share a correct server with every
quorum.  A *view* is a quorum with no server to spare.
"""

from abc import ABCMeta, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import combinations

from qunfs.protocol.model.errors import LocalError


def mask_of(servers: Sequence[int]) -> int:
    """Convert a sequence of server indexes to a bitmap."""
    mask = 0
    for server in servers:
        mask |= 1 << server
    return mask


def servers_of(mask: int) -> list[int]:
    """Convert a bitmap to an ascending list of server indexes."""
    servers = []
    while mask:
        low = mask & -mask
        servers.append(low.bit_length() - 1)
        mask ^= low
    return servers


def is_between_correct(quorums: QuorumSystem, values: Mapping[int, float], value: float) -> bool:
    """Return whether a value lies between those that two correct servers gave.  ``values`` is indexed by server."""
    below = mask_of([server for server in values if values[server] <= value])
    above = mask_of([server for server in values if values[server] >= value])
    return quorums.exceeds_faulty(below) and quorums.exceeds_faulty(above)


def completing(suffices: Callable[[int], bool], servers: Iterable[int]) -> int | None:
    """Add servers to a bitmap one by one, and return the server that first makes ``suffices`` true, or None."""
    reached = 0
    for server in servers:
        reached |= 1 << server
        if suffices(reached):
            return server
    return None


class QuorumSystem(metaclass=ABCMeta):
    """The interface through which the protocol tests sets of servers.

    A system consists of four families of sets: its quorums, their repairable sets, the sets of servers that may be
    malevolent together, and the sets that may be faulty together (the fail prone system of section 3.1, with two kinds
    of faults).  Every system that can be constructed satisfies these constraints of the paper for all its quorums:

    * (2) Whichever servers are faulty together, some quorum contains none of them.
    * (3) The intersection of two quorums contains a repairable set of either, even without its malevolent servers.
    * (4) The intersection of a quorum and a repairable set cannot consist of malevolent servers alone.
    """

    n: int
    """Number of servers."""
    b: int
    """Number of malevolent servers tolerated, whichever they are (B of section 3.1 has all sets of this size)."""
    t: int
    """Number of faulty servers tolerated, whichever they are.  It includes the malevolent ones."""
    q: int
    """Size of the smallest quorum."""
    r: int
    """Size of the smallest repairable set."""

    @abstractmethod
    def contains_quorum(self, mask: int) -> bool:
        """Return whether the set of servers contains a quorum ("order >= q")."""

    @abstractmethod
    def contains_repairable(self, mask: int) -> bool:
        """Return whether the set of servers contains a repairable set ("order >= r")."""

    @abstractmethod
    def exceeds_malevolent(self, mask: int) -> bool:
        """Return whether the set has more servers than can be malevolent together (">= b+1")."""

    @abstractmethod
    def exceeds_faulty(self, mask: int) -> bool:
        """Return whether the set has more servers than can be faulty together (">= t+1").

        Operations may have to wait for some server of such a set.
        """

    @abstractmethod
    def is_view(self, mask: int) -> bool:
        """Return whether the set is a quorum with no server to spare ("exactly q")."""

    @abstractmethod
    def views_within(self, order: Sequence[int], limit: int) -> Iterator[int]:
        """Yield up to ``limit`` minimal quorums made of the servers in ``order``, preferring the earlier servers."""

    @abstractmethod
    def rotated(self, turn: int) -> list[int]:
        """Return all servers in an order that depends on ``turn``, so that quorums rotate and share the load."""

    @abstractmethod
    def to_ask(self, held: int, order: Sequence[int], count: int) -> Sequence[int]:
        """Choose ``count`` servers to query in addition to those in ``held``, preferring the first in ``order``.

        In a system where not every set of q servers is a quorum, the choice completes a quorum with ``held`` if
        possible, even if that takes more than ``count`` servers.
        """

    @abstractmethod
    def lacking(self, mask: int) -> int:
        """Return the minimum number of servers that must be added to the set to get a quorum."""

    def blocks_quorums(self, mask: int) -> bool:
        """Return whether the other servers contain no quorum.  Such a set has more servers than can be faulty."""
        return not self.contains_quorum(((1 << self.n) - 1) & ~mask)

    def helping(self, mask: int) -> list[int]:
        """Return the servers that would each bring the set one server closer to a quorum."""
        lacking = self.lacking(mask)
        return [s for s in range(self.n) if not mask >> s & 1 and self.lacking(mask | 1 << s) < lacking]

    def completion(self, mask: int) -> list[int]:
        """Return a shortest list of additional servers that turns the set into a quorum."""
        servers: list[int] = []
        while self.lacking(mask):
            servers.append(self.helping(mask)[0])
            mask |= 1 << servers[-1]
        return servers


class ThresholdQuorums(QuorumSystem):
    """The threshold construction of section 3.3: any q servers are a quorum, and any r servers a repairable set.

    Any t servers may be faulty.  Up to b <= t of them may be malevolent, and the others only crash (section 3.1).
    """

    def __init__(self, n: int, b: int, t: int, q: int, r: int) -> None:
        """Create the system.  Raises LocalError if the sizes violate the paper's constraints."""
        self.n = n
        self.b = b
        self.t = t
        self.q = q
        self.r = r
        if not 0 <= self.b <= self.t:
            raise LocalError(f"b={self.b} malevolent servers cannot exceed t={self.t} faulty ones; need 0 <= b <= t")
        if not self._operations_can_complete():
            raise LocalError(f"n={self.n} servers are too few for t={self.t}, b={self.b}: q={self.q} and q+t > n (2)")
        if not self._established_is_repairable():
            raise LocalError(f"constraint (3) violated: 2q-b-n < r for n={self.n} q={self.q} r={self.r} b={self.b}")
        if not self._established_excludes_others():
            raise LocalError(f"constraint (4) violated: q+r-n <= b for n={self.n} q={self.q} r={self.r} b={self.b}")

    def _operations_can_complete(self) -> bool:
        """Check constraint (2): a quorum remains when t servers fail."""
        return self.q + self.t <= self.n

    def _established_is_repairable(self) -> bool:
        """Check constraint (3): an established record is repairable in every quorum, even if b servers hide it."""
        return 2 * self.q - self.b - self.n >= self.r

    def _established_excludes_others(self) -> bool:
        """Check constraint (4): no rival of an established record is repairable, even if b servers claim to hold it."""
        return self.q + self.r - self.n > self.b

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ThresholdQuorums) and self._sizes() == other._sizes()

    def __hash__(self) -> int:
        return hash(self._sizes())

    def __repr__(self) -> str:
        return f"<n={self.n} b={self.b} t={self.t} q={self.q} r={self.r}>"

    def _sizes(self) -> tuple[int, int, int, int, int]:
        return self.n, self.b, self.t, self.q, self.r

    def contains_quorum(self, mask: int) -> bool:
        return mask.bit_count() >= self.q

    def contains_repairable(self, mask: int) -> bool:
        return mask.bit_count() >= self.r

    def exceeds_malevolent(self, mask: int) -> bool:
        return mask.bit_count() > self.b

    def exceeds_faulty(self, mask: int) -> bool:
        return mask.bit_count() > self.t

    def is_view(self, mask: int) -> bool:
        return mask.bit_count() == self.q

    def views_within(self, order: Sequence[int], limit: int) -> Iterator[int]:
        for count, servers in enumerate(combinations(order, self.q)):
            if count >= limit:
                return
            yield mask_of(servers)

    def rotated(self, turn: int) -> list[int]:
        return [(turn + i) % self.n for i in range(self.n)]

    def to_ask(self, _held: int, order: Sequence[int], count: int) -> Sequence[int]:
        return order[:count] if count > 0 else ()

    def lacking(self, mask: int) -> int:
        return max(0, self.q - mask.bit_count())


def threshold(b: int, t: int | None = None, n: int | None = None) -> ThresholdQuorums:
    """Return a threshold quorum system for n servers that tolerates t faulty servers, b of them malevolent.

    ``t`` defaults to b, and ``n`` to the minimum, 3t+2b+1.  Raises LocalError if n is too small.
    """
    t = b if t is None else t
    least = 3 * t + 2 * b + 1
    n = least if n is None else n
    if n < least and 0 <= b <= t:
        raise LocalError(f"{n} servers are too few for b={b}, t={t}: give at least {least}, or choose smaller b and t")
    q = -((2 * n + 2 * b + 1) // -3)  # (2n + 2b + 1) / 3, rounded up.
    return ThresholdQuorums(n=n, b=b, t=t, q=q, r=n - q + b + 1)
