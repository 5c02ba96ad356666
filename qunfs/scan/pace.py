"""Work that reads a whole file system rests in between, so that the replicas have time for the mounts."""

from typing import Final

import trio

_SLICE_S: Final = 0.1
"""Work that is shorter than this never rests."""


class Pace:
    """A pace lets work rest for a share of the time that it has taken.  A share of 0 never rests."""

    def __init__(self, share: float = 0.0) -> None:
        self._share = share
        self._since: float | None = None

    async def step(self) -> None:
        """Call this between two pieces of work."""
        if not self._share:
            return
        now = trio.current_time()
        if self._since is None:
            self._since = now
        elif now - self._since >= _SLICE_S:
            await trio.sleep((now - self._since) * self._share)
            self._since = trio.current_time()
