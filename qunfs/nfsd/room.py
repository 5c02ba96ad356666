"""Memory budgets: a task reserves bytes before it uses them, and waits while too few are free."""

from collections import OrderedDict

import trio


class Room:
    """A FIFO semaphore of bytes.  Each reservation also counts against the parent budget.

    A budget takes no more of its parent than it leaves free, so a few children cannot exhaust the parent.
    """

    __slots__ = ("_around", "_claimed", "_size", "_waiting", "held")

    def __init__(self, size: int, around: "Room | None" = None) -> None:
        self._size, self._around = size, around
        self._waiting: OrderedDict[trio.Event, int] = OrderedDict()
        self._claimed = 0
        """Bytes held by child budgets, including those that are still waiting to be granted here."""
        self.held = 0

    @property
    def is_wanted_around(self) -> bool:
        """True if this budget holds bytes while tasks are waiting on one of its ancestors."""
        around = self._around
        return bool(self.held) and around is not None and (bool(around._waiting) or around.is_wanted_around)

    async def take(self, count: int) -> None:
        """Reserve ``count`` bytes, waiting if necessary.  An oversized request is granted when nothing is held."""
        if not self._waiting and self._fits(count):
            self._hold(count)
        else:
            await self._wait(count)
        if self._around is not None:
            try:
                await self._around.take(count)
            except BaseException:
                self._free(count)
                raise

    def give(self, count: int) -> None:
        """Release ``count`` reserved bytes, which may be part of a reservation."""
        self._free(count)
        if self._around is not None:
            self._around.give(count)

    def _fits(self, count: int) -> bool:
        around = self._around
        most = self._size if around is None else min(self._size, around._size - around._claimed)
        return not self.held or self.held + count <= most

    def _hold(self, change: int) -> None:
        self.held += change
        if self._around is not None:
            self._around._claimed += change

    async def _wait(self, count: int) -> None:
        turn = trio.Event()
        self._waiting[turn] = count
        try:
            await turn.wait()
        except BaseException:
            self._waiting.pop(turn, None)
            self._free(count if turn.is_set() else 0)
            raise

    def _free(self, count: int) -> None:
        self._hold(-count)
        while self._waiting and self._fits(next(iter(self._waiting.values()))):
            turn, wanted = self._waiting.popitem(last=False)
            self._hold(wanted)
            turn.set()
