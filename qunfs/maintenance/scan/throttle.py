"""Throttle scans of the whole file system, so that the replicas have time to serve the mounts."""

from collections.abc import Callable
from typing import Final

import trio

_SLICE_S: Final = 0.1
"""Minimum working time between two pauses."""

type PauseRatio = Callable[[], float]
"""Function that returns the ratio of pause time to working time, which may change during a scan."""


def no_pauses() -> float:
    """Return the ratio that disables a throttle."""
    return 0.0


class Throttle:
    """A throttle that pauses for ``ratio()`` times the time spent working."""

    def __init__(self, ratio: PauseRatio) -> None:
        self._ratio = ratio
        self._since: float | None = None

    async def step(self) -> None:
        """Sleep if a pause is due.  Call this between units of work."""
        if not (ratio := self._ratio()):
            return
        now = trio.current_time()
        if self._since is None:
            self._since = now
        elif now - self._since >= _SLICE_S:
            await trio.sleep((now - self._since) * ratio)
            self._since = trio.current_time()
