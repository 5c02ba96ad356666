"""Memory that is asked for before it is used, so that those for whom there is none wait."""

from collections import OrderedDict

import trio


class Room:
    """Bytes, handed out in the order of asking.  Who has them here has them in the room around it too.

    A room takes no more of that one than it leaves over, so a few cannot fill it.
    """

    __slots__ = ("_around", "_claimed", "_size", "_waiting", "held")

    def __init__(self, size: int, around: "Room | None" = None) -> None:
        self._size, self._around = size, around
        self._waiting: OrderedDict[trio.Event, int] = OrderedDict()
        self._claimed = 0
        """Held by the rooms in this one, some of which may still wait for it here."""
        self.held = 0

    @property
    def is_wanted_around(self) -> bool:
        """Whether others wait for what is held here."""
        around = self._around
        return bool(self.held) and around is not None and (bool(around._waiting) or around.is_wanted_around)

    async def take(self, count: int) -> None:
        """More than there is can be had alone."""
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
        """Some of what has been taken."""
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
