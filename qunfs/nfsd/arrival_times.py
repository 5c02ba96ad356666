"""Track when calls arrived, to reject old ones whose client may have failed over to another server.

See docs/internals/nfs-server.md.

Such a call must not run.  For example, a WRITE stalls at this server, and its client resends it to another server and
then overwrites the same bytes there.  If this server now ran the WRITE, it would undo the newer one.
"""

import math
import socket
import struct
import time
from typing import Final, NamedTuple

import trio

RECENT_S: Final = 5.0
"""Maximum time since its arrival within which a call may still start a change.  A failover must wait this long."""

_LAST_DATA_RECV_MS: Final = struct.Struct("=52xI")
"""Location of ``tcpi_last_data_recv`` in Linux's ``struct tcp_info``."""


class CallExpired(Exception):
    """The call must not run now.  It gets no reply, and a TCP connection is closed, so a waiting client resends it."""


class ArrivalTime(NamedTuple):
    """The arrival time of a call, at which its client was still using this server."""

    at: float
    """The time of arrival, by trio's clock."""
    wall_ahead_s: float
    """Wall clock minus monotonic clock, measured when the TCP connection opened, or by `now`.

    A later increase reveals a suspend, which stops the monotonic clock, and is added to the call's age.
    """
    connected_at: float = -math.inf
    """The time at which the call's TCP connection was accepted, or minus infinity if there is none."""

    @classmethod
    def now(cls) -> ArrivalTime:
        return cls(trio.current_time(), _wall_ahead_s())

    @property
    def is_recent(self) -> bool:
        return trio.current_time() - self.at + max(_wall_ahead_s() - self.wall_ahead_s, 0.0) <= RECENT_S

    def require_recent(self) -> None:
        """Raise `CallExpired` if the call's age, including any increase over ``wall_ahead_s``, exceeds RECENT_S."""
        if not self.is_recent:
            raise CallExpired(
                f"a change has waited for over {RECENT_S:g} s; a client that still wants it sends it again"
            )


NEVER_LATE: Final = ArrivalTime(math.inf, math.inf)
"""An arrival time that stays recent for ever."""


class TimestampingReader:
    """A reader of one TCP connection that records when the data arrived.

    The times come from the kernel, so they are correct even if this process was stalled.
    """

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self.last = ArrivalTime.now()._replace(connected_at=trio.current_time())
        """The arrival time of the latest data.  It stops advancing once reading has fallen behind."""
        self._is_behind = False
        """True once data has waited unread for too long.  Later data may have waited as long at the sender."""

    def receive(self, most: int) -> bytes:
        """Receive up to ``most`` bytes like ``recv``, and update ``last`` unless reading had already fallen behind."""
        info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECV_MS.size)
        arrival = self.last._replace(at=trio.current_time() - _LAST_DATA_RECV_MS.unpack(info)[0] / 1000)
        data = self._socket.recv(most)
        if data and not self._is_behind:
            self._is_behind = not arrival.is_recent
            self.last = arrival
        return data


def _wall_ahead_s() -> float:
    return time.time() - time.monotonic()
