"""Throttle scans of the whole file system, so that the replicas have time to serve the mounts."""

from typing import Final

import trio

_SLICE_S: Final = 0.1
"""Minimum working time between two pauses."""


class Throttle:
    """A throttle that pauses for ``share`` times the time spent working.  A share of 0 disables it."""

    def __init__(self, share: float = 0.0) -> None:
        self._share = share
        self._since: float | None = None

    async def step(self) -> None:
        """Sleep if a pause is due.  Call this between units of work."""
        if not self._share:
            return
        now = trio.current_time()
        if self._since is None:
            self._since = now
        elif now - self._since >= _SLICE_S:
            await trio.sleep((now - self._since) * self._share)
            self._since = trio.current_time()
