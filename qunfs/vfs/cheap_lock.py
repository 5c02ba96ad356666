"""A lock that costs nothing while nobody waits for it: trio's own goes round its loop whenever it is taken."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Final

import trio

from qunfs.protocol.model.errors import OperationGivenUp

_waits: Final[dict[trio.lowlevel.Task, trio.CancelScope]] = {}


def give_up(task: trio.lowlevel.Task) -> bool:
    """Have a task that waits in :func:`may_give_up` get OperationGivenUp instead.  Return whether it does wait."""
    if task in _waits:
        _waits[task].cancel()
    return task in _waits


@contextmanager
def may_give_up() -> Iterator[None]:
    """Let :func:`give_up` end a wait for another task, which in turn may wait for servers."""
    task = trio.lowlevel.current_task()
    wait = _waits[task] = trio.CancelScope()
    try:
        with wait:
            yield
    finally:
        del _waits[task]
    if wait.cancelled_caught:
        raise OperationGivenUp


class CheapLock:
    """A lock for ``async with``; whoever leaves hands it to the first who waits."""

    __slots__ = ("_holders", "_waiting")

    def __init__(self) -> None:
        self._holders = 0
        self._waiting: trio.lowlevel.ParkingLot | None = None

    async def __aenter__(self) -> None:
        if not self._holders:
            self._holders = 1
            return
        if self._waiting is None:
            self._waiting = trio.lowlevel.ParkingLot()
        with may_give_up():
            await self._waiting.park()

    def locked(self) -> bool:
        return self._holders > 0

    def share(self) -> None:
        """Keep the lock held until another task has called :meth:`release` too.  Only its holder may call this."""
        self._holders += 1

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.release()

    def release(self) -> None:
        if self._holders == 1 and self._waiting:
            self._waiting.unpark()
        else:
            self._holders -= 1
