"""A lock that costs nothing while nobody waits for it: trio's own goes round its loop whenever it is taken."""

from types import TracebackType
from typing import Final

import trio

from qunfs.protocol.model.errors import OperationGivenUp

_waits: Final[dict[trio.lowlevel.Task, trio.CancelScope]] = {}


def give_up(task: trio.lowlevel.Task) -> bool:
    """Have a task that waits for a lock get OperationGivenUp instead; whether it does wait."""
    if task in _waits:
        _waits[task].cancel()
    return task in _waits


class CheapLock:
    """A lock for ``async with``; whoever leaves hands it to the first who waits."""

    __slots__ = ("_held", "_waiting")

    def __init__(self) -> None:
        self._held = False
        self._waiting: trio.lowlevel.ParkingLot | None = None

    async def __aenter__(self) -> None:
        if not self._held:
            self._held = True
            return
        if self._waiting is None:
            self._waiting = trio.lowlevel.ParkingLot()
        task = trio.lowlevel.current_task()
        wait = _waits[task] = trio.CancelScope()
        try:
            with wait:
                await self._waiting.park()
        finally:
            del _waits[task]
        if wait.cancelled_caught:
            raise OperationGivenUp

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._waiting:
            self._waiting.unpark()
        else:
            self._held = False
