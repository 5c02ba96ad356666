"""An async lock that, unlike ``trio.Lock``, does not yield to the event loop when it is uncontended.

The module also lets a task that waits for another task be aborted, for example because its program is being killed.
The wait goes inside :func:`may_give_up`, and :func:`give_up` ends it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Final

import trio

from qunfs.protocol.model.errors import OperationGivenUp

_waits: Final[dict[trio.lowlevel.Task, trio.CancelScope]] = {}


def give_up(task: trio.lowlevel.Task) -> bool:
    """Make a task that waits inside :func:`may_give_up` raise OperationGivenUp.  Return whether it was waiting."""
    if task in _waits:
        _waits[task].cancel()
    return task in _waits


@contextmanager
def may_give_up() -> Iterator[None]:
    """Make a wait for another task abortable by :func:`give_up`, since that task may be blocked on the servers."""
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
    """A FIFO lock for ``async with``.  Releasing it hands it directly to the longest-waiting task."""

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
        """Add a second holder, so that one more :meth:`release` is needed.  Only a current holder may call this."""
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
