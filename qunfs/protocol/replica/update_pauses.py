"""Limits on *pauses*, in which a replica delays updates so that a mirror catches up.

A mirror is a point-in-time copy only after a pass that finds no change, and a busy file system may never allow one.
During a pause, the replica defers new updates, as if the network had delayed them.  Queries and repairs continue.

Only admin clients can request a pause, and they must not be able to stop the cluster with it.  So a pause ends within a
second, cannot be extended, and does not survive a restart.  The gap before the next is at least as long as the last,
and all clients share one budget.
"""

from math import inf
from typing import Final

from qunfs.protocol.model.change_feed_pages import PAUSE_S

SHARE: Final = 0.02
"""Long-term fraction of the time during which updates may be paused for mirrors, for all clients together."""
BURST_S: Final = 5.0
"""Maximum time for pausing updates, in seconds, that the budget can accumulate."""


class UpdatePauses:
    """The current pause of updates and the time budget for further pauses.  Times are monotonic seconds."""

    def __init__(self) -> None:
        self.link: int | None = None
        """The connection that asked for the current pause, or None if there is no pause."""
        self._began = self._next = -inf
        """``_began`` is the start of the last pause, and ``_next`` is the earliest time for another."""
        self._budget_s = BURST_S
        """Budget in seconds when the last pause began.  The pause's duration is subtracted when it ends."""

    def begin(self, link: int, now: float) -> None:
        """Pause updates for the connection ``link``, if the limits allow it.  A pause is never extended."""
        budget_s = min(BURST_S, self._budget_s + (now - self._began) * SHARE)
        if self.link is None and now >= self._next and budget_s > 0:
            self.link = link
            self._began = now
            self._budget_s = budget_s

    def is_overdue(self, now: float) -> bool:
        """Return whether a pause has reached its time limit."""
        return self.link is not None and now >= self._began + PAUSE_S

    def end(self, now: float) -> None:
        """End the pause.  Updates then run for at least as long as it has lasted."""
        # The cap keeps a suspended process from using up hours of budget.
        paused_s = min(now - self._began, 2 * PAUSE_S)
        self.link = None
        self._next = now + paused_s
        self._budget_s -= paused_s
