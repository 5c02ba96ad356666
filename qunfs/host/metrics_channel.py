"""How the thread that serves /metrics asks an event loop, in this process or a child, for its metrics.

The loop is asked only when the page is.  It needs no locks, and a loop that hangs shows no metrics instead of old ones.
"""

import contextlib
import json
import socket
from collections.abc import Callable, Mapping
from typing import Any, Final

Figures = Mapping[str, Any]

ANSWER_S: Final = 4.0
"""Twice this is within the ten seconds that Prometheus waits by default."""
_BYTES_MAX: Final = 128 * 1024


class Line:
    """For one asker at a time; the loop calls :func:`answer` when ``far_end`` is readable."""

    def __init__(self) -> None:
        self._near_end, self.far_end = socket.socketpair(type=socket.SOCK_DGRAM)
        self.far_end.setblocking(False)

    def ask(self) -> Figures | None:
        """None when the loop does not answer in time."""
        self._near_end.setblocking(False)
        _drain(self._near_end)  # answers that came too late
        with contextlib.suppress(BlockingIOError):  # enough questions wait already
            self._near_end.send(b"?")
        self._near_end.settimeout(ANSWER_S)
        try:
            return dict(json.loads(self._near_end.recv(_BYTES_MAX)))
        except TimeoutError:
            return None


def answer(far_end: socket.socket, figures: Callable[[], Figures]) -> None:
    """Answer all questions that wait, once."""
    _drain(far_end)
    with contextlib.suppress(OSError):
        far_end.send(json.dumps(figures(), default=str).encode())


def _drain(end: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while end.recv(1):
            pass
