"""A clock that the correct replicas of a cluster have in common, whatever their wall clocks say.

This is approximate agreement, after Welch and Lynch (A New Fault-Tolerant Algorithm for Clock Synchronization).  Each
replica reads the clocks of the others, leaves out the lowest and the highest as far as faulty ones may be among them,
and moves to the middle of the rest.
"""

from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem

_LATE_S: Final = 1.0
"""A clock whose reading took longer says too little."""
_AGREED_S: Final = 0.002
_CHECKED_EVERY_S: Final = 1.0
"""How often the other clocks are read while they agree; otherwise as soon as they have replied."""
_AGAIN_S: Final = 10.0
"""How long an unreachable server is left alone."""
_NUMBERS: Final = 1 << 32


class CommonClock:
    """One replica's.  It runs as fast as the monotonic clock; its first time is that of the wall clock."""

    def __init__(self, server: int, quorums: QuorumSystem) -> None:
        self._server, self._quorums = server, quorums
        self._ahead: float | None = None
        """Seconds ahead of the monotonic clock; the other servers' clocks are kept in the same way."""
        self._others: dict[int, float] = {}
        """By server, since the last move."""
        self._unreachable: dict[int, float] = {}
        self._next_round = 0.0

    def read(self, now: float, wall_ns: int) -> float:
        """The time in seconds; ``now`` is the monotonic clock."""
        if self._ahead is None:
            self._ahead = wall_ns / 1e9 - now
        return now + self._ahead

    def round(self, now: float, wall_ns: int) -> list[int]:
        """Move to where the others are, as far as they have replied, and name the servers to ask now.

        To be called every 50 ms or so while the time matters to anybody.
        """
        mine = self.read(now, wall_ns) - now
        moved = self._middle(mine)
        if moved is not None:
            self._ahead = moved
            self._others.clear()
            if abs(moved - mine) > _AGREED_S:
                self._next_round = now
        if now < self._next_round:
            return []
        self._next_round = now + _CHECKED_EVERY_S
        return [s for s in range(self._quorums.n) if s != self._server and self._unreachable.get(s, now) <= now]

    def number(self, now: float) -> int:
        """The number for a question asked now: the reply repeats it, which shows how long it took."""
        return int(now * 1e6) % _NUMBERS

    def told(self, server: int, number: int, time_us: int, now: float) -> None:
        """What another server's clock showed when it was asked."""
        took = (self.number(now) - number) % _NUMBERS / 1e6
        if took <= _LATE_S:
            self._others[server] = time_us / 1e6 + took / 2 - now

    def unreachable(self, server: int, now: float) -> None:
        """A server is not to be called again and again."""
        self._unreachable[server] = now + _AGAIN_S

    def _middle(self, mine: float) -> float | None:
        """The middle of what is left without the earliest and the latest clocks, as many as are no repairable set.

        That lies within the clocks of correct replicas, as a repairable set has one.  A quorum is no union of two sets
        that are not repairable: so some correct clock lies within what everybody has left, and what correct ones are
        apart is halved at least.
        """
        clocks = sorted([(ahead, server) for server, ahead in self._others.items()] + [(mine, self._server)])
        heard = 0
        for _, server in clocks:
            heard |= 1 << server
        if not self._quorums.contains_quorum(heard):
            return None
        return (self._reached(clocks) + self._reached(clocks[::-1])) / 2

    def _reached(self, clocks: list[tuple[float, int]]) -> float:
        """The first clock that is not dropped."""
        before = 0
        for ahead, server in clocks:
            before |= 1 << server
            if self._quorums.contains_repairable(before):
                return ahead
        raise AssertionError("a quorum without a repairable set")
