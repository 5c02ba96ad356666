"""The schedule on which a client tries to reconnect to servers, with exponential backoff."""

import math
from collections.abc import Container, Iterable


class RedialSchedule:
    """The time of the next connection attempt for each server that has been lost.

    The delay starts at ``first_s`` and doubles with each failure, up to ``max_s``.  A successful connection does not
    reset it, or a server that accepts and hangs up at once would be dialled at the highest rate.
    """

    def __init__(self, first_s: float, max_s: float) -> None:
        self._initial_s = first_s / 2  # Even the first failure doubles the delay.
        self._max_s = max_s
        self._due: dict[int, float] = {}
        """Map from server to the time of its next attempt, which is infinite once that attempt has begun."""
        self._delays_s: dict[int, float] = {}

    def failed(self, server: int, now: float, connected_s: float) -> float:
        """Schedule an attempt and return its time.  ``connected_s`` is how long the lost connection lasted, or 0."""
        if connected_s > self._max_s:
            self._delays_s.pop(server, None)
        delay_s = min(self._max_s, 2 * self._delays_s.get(server, self._initial_s))
        self._delays_s[server] = delay_s
        self._due[server] = now + delay_s
        return now + delay_s

    def hurry(self, now: float) -> None:
        """Make all scheduled attempts due now, and reset their delays."""
        for server, due in self._due.items():
            if due != math.inf:
                self._due[server] = now
                self._delays_s.pop(server, None)

    def restart(self, servers: Iterable[int]) -> None:
        """Forget all servers, and make an attempt due at once for each of these."""
        self._due = dict.fromkeys(servers, 0.0)
        self._delays_s = {}

    def next_due(self) -> float:
        """Return the time of the earliest attempt, or infinity if none is scheduled."""
        return min(self._due.values(), default=math.inf)

    def take_due(self, now: float, connected: Container[int]) -> list[int]:
        """Return the servers to dial now, and record that their attempts have begun."""
        servers = [server for server, due in self._due.items() if due <= now and server not in connected]
        for server in servers:
            self._due[server] = math.inf
        return servers
