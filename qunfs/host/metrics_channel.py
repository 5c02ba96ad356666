"""A socket pair over which the /metrics thread queries an event loop, in this process or a child, for metrics.

The loop is queried only when the page is requested.  It needs no locks, and a hung loop gives no metrics instead of
stale ones.
"""

import contextlib
import json
import socket
from collections.abc import Callable, Mapping
from typing import Any, Final

from qunfs.base import records

Figures = Mapping[str, Any]

ANSWER_S: Final = 4.0
"""Timeout for the loop's reply.  Two of these fit in Prometheus's default scrape timeout of ten seconds."""
_BYTES_MAX: Final = 128 * 1024


class MetricsChannel:
    """A channel for requesting metrics from an event loop, for one requester at a time.

    The loop must call :func:`answer` when ``far_end`` is readable.
    """

    def __init__(self) -> None:
        self._near_end, self.far_end = socket.socketpair(type=socket.SOCK_DGRAM)
        self.far_end.setblocking(False)

    def ask(self) -> Figures | None:
        """Request the loop's metrics and return them, or None on a timeout."""
        self._near_end.setblocking(False)
        _drain(self._near_end)  # Discard late replies to earlier requests.
        with contextlib.suppress(BlockingIOError):  # If the buffer is full, enough requests are already pending.
            self._near_end.send(b"?")
        self._near_end.settimeout(ANSWER_S)
        try:
            return records.load(dict[str, Any], self._near_end.recv(_BYTES_MAX))
        except TimeoutError:
            return None


def answer(far_end: socket.socket, figures: Callable[[], Figures]) -> None:
    """Send one reply with the current metrics for all pending requests."""
    _drain(far_end)
    with contextlib.suppress(OSError):
        far_end.send(json.dumps(figures(), default=str).encode())


def _drain(end: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while end.recv(1):
            pass
