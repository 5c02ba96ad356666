"""A synchronized clock on which the correct replicas agree even if their wall clocks differ.

It uses approximate agreement, after Welch and Lynch (A New Fault-Tolerant Algorithm for Clock Synchronization).  Each
replica reads its peers' clocks, discards the lowest and highest readings, which may be faulty, and moves to the
midpoint of the rest.

The clock times the turns on contended objects (:mod:`time_slicing`).  By their wall clocks, replicas would give the
same slot to different clients.
"""

from typing import Final

from qunfs.protocol.model.quorum import QuorumSystem

_ROUND_TRIP_S_MAX: Final = 1.0
"""Maximum round-trip time of a usable clock reading."""
_AGREED_S: Final = 0.002
"""Largest adjustment at which the clocks still count as agreeing."""
_CHECKED_EVERY_S: Final = 1.0
"""Interval between readings of the peers' clocks while they agree.  Otherwise they are reread after each adjustment."""
_RETRY_AFTER_S: Final = 10.0
"""Delay before an unreachable server is queried again."""
_NUMBERS: Final = 1 << 32
"""Modulus of request numbers, which are times in microseconds."""


class CommonClock:
    """One replica's synchronized clock.  It starts at the wall clock's time and runs at the monotonic clock's rate."""

    def __init__(self, server: int, quorums: QuorumSystem) -> None:
        self._server = server
        self._quorums = quorums
        self._ahead: float | None = None
        """Offset of this clock from the monotonic clock, in seconds."""
        self._others: dict[int, float] = {}
        """Map from server to its clock's offset from the local monotonic clock, as read since the last adjustment."""
        self._unreachable: dict[int, float] = {}
        self._next_round = 0.0

    def read(self, now: float, wall_ns: int) -> float:
        """Return the synchronized time in seconds.  ``now`` is the monotonic time."""
        if self._ahead is None:
            self._ahead = wall_ns / 1e9 - now
        return now + self._ahead

    def round(self, now: float, wall_ns: int) -> list[int]:
        """Adjust the clock from the readings received so far, and return the servers to query now.

        Call this about every 50 ms while the synchronized time is in use.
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
        """Return the number for a request sent now.  It encodes the time, so the reply reveals the round-trip time."""
        return int(now * 1e6) % _NUMBERS

    def on_reply(self, server: int, number: int, time_us: int, now: float) -> None:
        """Record a peer's clock reading, corrected by half the round-trip time, unless the reply took too long."""
        took = (self.number(now) - number) % _NUMBERS / 1e6
        if took <= _ROUND_TRIP_S_MAX:
            self._others[server] = time_us / 1e6 + took / 2 - now

    def unreachable(self, server: int, now: float) -> None:
        """Stop querying an unreachable server for a while."""
        self._unreachable[server] = now + _RETRY_AFTER_S

    def _middle(self, mine: float) -> float | None:
        """Return the midpoint of the clock offsets after discarding outliers, or None without a quorum of readings.

        At each end, as many readings are discarded as possible without forming a repairable set.  A repairable set
        includes a correct replica, so the result lies within the range of the correct clocks.  A quorum cannot be split
        into two sets that are not repairable, so some correct clock lies within the range that every replica keeps.
        Each round therefore at least halves the spread of the correct clocks.

        Discarding only b readings would let a liar pull everyone towards a replica that has just started.
        """
        clocks = sorted([(ahead, server) for server, ahead in self._others.items()] + [(mine, self._server)])
        heard = 0
        for _, server in clocks:
            heard |= 1 << server
        if not self._quorums.contains_quorum(heard):
            return None
        return (self._reached(clocks) + self._reached(clocks[::-1])) / 2

    def _reached(self, clocks: list[tuple[float, int]]) -> float:
        """Return the first offset that is not discarded: the one at which the servers so far form a repairable set."""
        before = 0
        for ahead, server in clocks:
            before |= 1 << server
            if self._quorums.contains_repairable(before):
                return ahead
        raise AssertionError("a quorum without a repairable set")
