"""When a call arrived, and so whether its client may have gone on at another server (docs/internals/nfs-server.md)."""

import math
import socket
import struct
import time
from typing import Final, NamedTuple

import trio

RECENT_S: Final = 5.0
"""For so long after its arrival a call may choose what it changes.  A failover has to wait as long."""

_LAST_DATA_RECV_MS: Final = struct.Struct("=52xI")
"""In Linux's struct tcp_info."""


class Late(Exception):
    """A call is not run.  Its connection is closed, so that a client which still waits sends it again."""


class Arrival(NamedTuple):
    """A moment at which a client had not yet left this server."""

    at: float
    wall_ahead_s: float
    """Of the monotonic clock, which stops during a suspend."""
    connected_at: float = -math.inf

    @classmethod
    def now(cls) -> "Arrival":
        return cls(trio.current_time(), _wall_ahead_s())

    @property
    def is_recent(self) -> bool:
        return trio.current_time() - self.at + max(_wall_ahead_s() - self.wall_ahead_s, 0.0) <= RECENT_S

    def require_recent(self) -> None:
        """Raises Late."""
        if not self.is_recent:
            raise Late(f"a change has waited for over {RECENT_S:g} s; a client that still wants it sends it again")


NEVER_LATE: Final = Arrival(math.inf, math.inf)


class Arrivals:
    """Those on one connection.  The kernel knows them even if this process has stood still."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self.last = Arrival.now()._replace(connected_at=trio.current_time())
        self._is_behind = False
        """Once bytes have lain unread, those that follow may have waited as long at the sender."""

    def receive(self, most: int) -> bytes:
        """As ``recv``."""
        info = self._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECV_MS.size)
        arrival = self.last._replace(at=trio.current_time() - _LAST_DATA_RECV_MS.unpack(info)[0] / 1000)
        data = self._socket.recv(most)
        if data and not self._is_behind:
            self._is_behind = not arrival.is_recent
            self.last = arrival
        return data


def _wall_ahead_s() -> float:
    return time.time() - time.monotonic()
