"""Memory budgets: a task reserves bytes before it uses them, and waits while too few are free.

``connections`` nests them: a connection's budget is a child of its address's budget, which is a child of the server's.
"""

from collections import OrderedDict

import trio


class MemoryBudget:
    """A FIFO semaphore of bytes.  Each reservation also counts against the parent budget.

    A budget that holds bytes may grow only to the amount that is still free in its parent.  So a few children cannot
    exhaust the parent with small requests.
    """

    __slots__ = ("_parent", "held", "held_by_children", "size", "waiting")

    def __init__(self, size: int, parent: MemoryBudget | None = None) -> None:
        self.size = size
        self._parent = parent
        self.waiting: OrderedDict[trio.Event, int] = OrderedDict()
        """Map from each waiting task's event to the bytes that it wants, oldest first."""
        self.held_by_children = 0
        """Bytes held by child budgets, including those that are still waiting to be granted here."""
        self.held = 0

    @property
    def blocks_others(self) -> bool:
        """True if this budget holds bytes while tasks are waiting on one of its ancestors."""
        parent = self._parent
        return bool(self.held) and parent is not None and (bool(parent.waiting) or parent.blocks_others)

    async def acquire(self, count: int) -> None:
        """Reserve ``count`` bytes, waiting if necessary.  An oversized request is granted when nothing is held."""
        if not self.waiting and self._fits(count):
            self._hold(count)
        else:
            await self._wait(count)
        if self._parent is not None:
            try:
                await self._parent.acquire(count)
            except BaseException:
                self._free(count)
                raise

    def release(self, count: int) -> None:
        """Release ``count`` reserved bytes, which may be part of a reservation."""
        self._free(count)
        if self._parent is not None:
            self._parent.release(count)

    def _fits(self, count: int) -> bool:
        parent = self._parent
        most = self.size
        if parent is not None:
            most = min(most, parent.size - parent.held_by_children)
        return not self.held or self.held + count <= most

    def _hold(self, change: int) -> None:
        self.held += change
        if self._parent is not None:
            self._parent.held_by_children += change

    async def _wait(self, count: int) -> None:
        granted = trio.Event()
        self.waiting[granted] = count
        try:
            await granted.wait()
        except BaseException:
            self.waiting.pop(granted, None)
            self._free(count if granted.is_set() else 0)
            raise

    def _free(self, count: int) -> None:
        self._hold(-count)
        while self.waiting and self._fits(next(iter(self.waiting.values()))):
            granted, wanted = self.waiting.popitem(last=False)
            self._hold(wanted)
            granted.set()
