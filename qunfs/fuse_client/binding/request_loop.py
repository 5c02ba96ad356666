"""How the mount waits for the kernel's next request: in trio only when trio has something else to do.

pyfuse3's tasks take turns with a lock and wait in trio, which costs two rounds of trio's loop for each request: more
than most requests take to answer.  Most of the time one program makes one request after the other, so the task that
has answered one can just as well read the next.  :func:`enable` gives pyfuse3 a lock and a wait that know this, by the
same seam that its asyncio mode uses.

A task that reads on keeps trio waiting.  It stops as soon as anything else can run, when replicas or block servers
have sent something that a task waits for, and at the latest after TURN_S.
"""

import atexit
import select
import signal
import time
from collections.abc import Callable
from types import SimpleNamespace, TracebackType
from typing import Final

import pyfuse3
import trio

from qunfs.driver import busy_polling
from qunfs.driver.run_queue import run_queue

TURN_S: Final = 0.01
"""This is how long trio may be kept waiting.  Its timers here are several times as long."""

IDLE_S: Final = 0.001
"""This is how long to wait for a next request before trio does it: programs in a loop make theirs sooner."""

AWAKE_S: Final = 0.0001
"""For so long that wait does not sleep.  Most programs need no more between two requests."""

TICK_S: Final = 0.05
"""This is how long a read may find nothing to read."""

_NEXT_READER: Final = 1
"""One runnable task does not count: pyfuse3's next reader, which was woken when this one gave up the lock."""


class ReadLock:
    """The task that gives this lock up may take it again before the task that was woken gets to it."""

    def __init__(self) -> None:
        self._held = False
        self._waiting = trio.lowlevel.ParkingLot()

    async def __aenter__(self) -> None:
        while self._held:
            await self._waiting.park()
        self._held = True

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._held = False
        if self._waiting:
            self._waiting.unpark()


class Ticks:
    """Ticks are signals that interrupt pyfuse3 if it reads a request that has gone, which would hold up the process.

    The kernel takes a request back when its program is killed, even between the wait and the read.
    A few signals a second come as long as there are requests, and one or two more.
    """

    def __init__(self) -> None:
        """Only the main thread may make this, since it gets the signals."""
        self._running = self._needed = False
        signal.signal(signal.SIGALRM, self._tick)
        atexit.register(stop_ticks)  # later a signal would end the process

    def read_follows(self) -> None:
        """Keep the signals coming, because pyfuse3 is about to read."""
        self._needed = True
        if not self._running:
            self._running = True
            signal.setitimer(signal.ITIMER_REAL, TICK_S, TICK_S)

    def _tick(self, *_: object) -> None:
        if not self._needed:
            self._running = False
            stop_ticks()
        self._needed = False


class RequestWait:
    """This class waits for requests.  The descriptor ``other``, if there is one, has precedence."""

    def __init__(
        self,
        other: int | None,
        ticks: Ticks | None = None,
        serve_other: Callable[[], bool] = bool,
        blocks: int | None = None,
        on_checkpoint: Callable[[], object] = bool,
    ) -> None:
        """``serve_other`` deals with that descriptor at once, and says False if that takes trio.

        ``blocks`` is the descriptor of the connections to the block servers, which always takes trio.
        ``on_checkpoint`` is called after each wait in trio.
        """
        self._serve_other, self._on_checkpoint = serve_other, on_checkpoint
        self._other = other
        self._blocks = blocks
        self._ticks = ticks
        self._polls: dict[int, select.poll] = {}
        self._turn_ends = 0.0
        self._last: trio.lowlevel.Task | None = None
        """This task has waited last, unless trio has run since."""

    def _poll_of(self, fd: int) -> select.poll:
        ready = self._polls.get(fd)
        if ready is None:
            ready = self._polls[fd] = select.poll()
            for watched in (fd, self._other, self._blocks):
                if watched is not None:
                    ready.register(watched, select.POLLIN)
        return ready

    async def readable(self, fd: int) -> None:
        """Return when the kernel's descriptor has a request."""
        await self._wait(fd)
        if self._ticks is not None:
            self._ticks.read_follows()

    async def _wait(self, fd: int) -> None:
        """Wait with or without trio.

        A task that comes twice in a row has answered its request without waiting for anything, or the next reader
        would have come: what was runnable still is, and trio need not be asked.
        """
        task = trio.lowlevel.current_task()
        while time.monotonic() < self._turn_ends and (task is self._last or _nothing_else_to_do()):
            self._last = task
            events = busy_polling.poll(self._poll_of(fd), IDLE_S, AWAKE_S)
            if len(events) == 1 and events[0] == (fd, select.POLLIN):
                return
            if (self._other, select.POLLIN) not in events or not self._serve_other():
                break
            if (fd, select.POLLIN) in events:  # a faulty server can keep the other one readable
                return
        self._last = None
        await trio.lowlevel.wait_readable(fd)
        self._turn_ends = time.monotonic() + TURN_S
        self._on_checkpoint()


def stop_ticks() -> None:
    """Stop the signals.  One that arrives while trio closes its wakeup socket would print a traceback."""
    signal.setitimer(signal.ITIMER_REAL, 0)


def _nothing_else_to_do() -> bool:
    return len(run_queue()) <= _NEXT_READER


def enable(
    other: int | None,
    serve_other: Callable[[], bool] = bool,
    blocks: int | None = None,
    on_checkpoint: Callable[[], object] = bool,
) -> None:
    """Have pyfuse3 wait in this way from now on.  Only the main thread may call this."""
    wait = RequestWait(other, Ticks(), serve_other, blocks, on_checkpoint)
    lowlevel = SimpleNamespace(
        current_trio_token=trio.lowlevel.current_trio_token,
        current_task=trio.lowlevel.current_task,
        notify_closing=trio.lowlevel.notify_closing,
        wait_readable=wait.readable,
    )
    pyfuse3.trio = SimpleNamespace(  # type: ignore[attr-defined]  # a global of its, not part of its interface
        Lock=ReadLock, ClosedResourceError=trio.ClosedResourceError, open_nursery=trio.open_nursery, lowlevel=lowlevel
    )
