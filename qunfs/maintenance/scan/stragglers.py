"""Decide how long to wait for the last servers, by comparison with those that have finished the same work."""

from typing import Final

import trio

_SLOWER_MAX: Final = 3
"""The last servers get this many times as long as the others have taken."""


def deadline_for_rest(began: float, seconds: float) -> float:
    """Return the deadline for the last servers, now that the others have finished.  It is at least ``seconds`` away."""
    now = trio.current_time()
    return max(now + seconds, began + _SLOWER_MAX * (now - began))
