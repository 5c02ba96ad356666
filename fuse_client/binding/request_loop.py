"""Wait for the kernel's next request, bypassing trio's event loop while trio has nothing else to do.

pyfuse3's worker tasks share a lock and wait in trio.  That costs two iterations of trio's loop per request, which is
more than most requests take to handle.  Usually one program makes one request after another, so the task that handled
one can just as well read the next.  :func:`enable` gives pyfuse3 a lock and a wait function that allow this, through
the same hook that its asyncio mode uses.

A task that keeps reading blocks trio's loop.  It yields as soon as another task can run, when replicas or block servers
have sent something that a task waits for, and after ``TURN_S`` at the latest.
"""

import atexit
import select
import signal
import time
from collections.abc import Callable, Mapping, Sized
from types import SimpleNamespace
from typing import Final

import pyfuse3
import trio

from qunfs.client.driver import busy_polling
from qunfs.client.driver.run_queue import run_queue

TURN_S: Final = 0.01
"""Maximum time for which trio's loop is blocked.  The mount's timers are several times as long."""

IDLE_S: Final = 0.001
"""Time to wait for the next request before yielding to trio.  Programs in a loop send theirs sooner."""

AWAKE_S: Final = 0.0001
"""Time for which the wait for a request busy-polls before it sleeps.  Most programs need no longer between two."""

TICK_S: Final = 0.05
"""Interval of the timer signal that interrupts a read of the FUSE device that finds no request."""

type Servers = Mapping[int, Callable[[], bool]]
"""The descriptors that are readable when replicas or block servers have replied, which has priority over requests.

Each has a function that handles the replies, and returns False if trio must run.
"""


class ReadLock:
    """An unfair lock: the task that releases it may reacquire it before the woken waiter runs."""

    def __init__(self) -> None:
        self._held = False
        self._waiting = trio.lowlevel.ParkingLot()
        self.woken = 0
        """Number of waiters that have been woken and have yet to run."""

    async def __aenter__(self) -> None:
        while self._held:
            await self._waiting.park()
            self.woken -= 1
        self._held = True

    async def __aexit__(self, *_: object) -> None:
        self._held = False
        if self._waiting:
            self.woken += len(self._waiting.unpark())


class ReadWatchdog:
    """A periodic SIGALRM that interrupts pyfuse3 if it blocks the process by reading a request that was withdrawn.

    The kernel withdraws a request when its program is killed, even between the poll and the read.  The timer runs only
    while there are requests, and for one or two ticks afterwards.
    """

    def __init__(self) -> None:
        """Install the signal handler.  Only the main thread may do this, since it receives the signals."""
        self._running = False
        self._needed = False
        signal.signal(signal.SIGALRM, self._tick)
        atexit.register(stop_ticks)  # Later in the shutdown, a SIGALRM would kill the process.

    def read_follows(self) -> None:
        """Keep the timer running, because pyfuse3 is about to read."""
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
    """A replacement for trio's ``wait_readable`` on the FUSE device, which also watches the servers' connections."""

    def __init__(
        self, servers: Servers, ticks: ReadWatchdog | None = None, on_checkpoint: Callable[[], object] = bool
    ) -> None:
        """Create the waiter.  ``on_checkpoint`` is called after each wait in trio."""
        self._servers = servers
        self._on_checkpoint = on_checkpoint
        self._ticks = ticks
        self.lock: Final = ReadLock()
        """The lock that pyfuse3's workers hold while they wait here."""
        self._runnable: Sized = ()
        """trio's queue of runnable tasks."""
        self._polls: dict[int, select.poll] = {}
        self._turn_ends = 0.0
        """Time until which waits may poll directly.  After that, the next wait goes through trio."""
        self._last: trio.lowlevel.Task | None = None
        """The task that waited last, or None if it waited in trio."""

    def _poll_of(self, fd: int) -> select.poll:
        ready = self._polls.get(fd)
        if ready is None:
            ready = self._polls[fd] = select.poll()
            for watched in (fd, *self._servers):
                ready.register(watched, select.POLLIN)
        return ready

    async def readable(self, fd: int) -> None:
        """Wait until the FUSE device has a request to read."""
        await self._wait(fd)
        if self._ticks is not None:
            self._ticks.read_follows()

    async def _wait(self, fd: int) -> None:
        """Poll directly while no other task needs to run, and otherwise wait in trio.

        There is one exception.  If the same task calls twice in a row, it has handled its request without blocking, or
        another of pyfuse3's workers would have called instead.  That task may poll although others are runnable, but
        only for ``AWAKE_S``.  So the other tasks are delayed by requests that follow at once, but never by a sleep.
        """
        task = trio.lowlevel.current_task()
        while time.monotonic() < self._turn_ends:
            # Workers that were only woken to compete for the lock do not count as other work.
            is_alone = len(self._runnable) <= self.lock.woken
            if not is_alone and task is not self._last:
                break
            self._last = task
            events = busy_polling.poll(self._poll_of(fd), IDLE_S if is_alone else AWAKE_S, AWAKE_S)
            if len(events) == 1 and events[0] == (fd, select.POLLIN):
                return
            served = [self._servers[other]() for other, _ in events if other != fd]
            if not served or not all(served):
                break
            # Serve the FUSE request now, because a faulty server could keep its connection readable forever.
            if (fd, select.POLLIN) in events:
                return
        self._last = None
        await trio.lowlevel.wait_readable(fd)
        self._turn_ends = time.monotonic() + TURN_S
        self._runnable = run_queue()
        self._on_checkpoint()


def stop_ticks() -> None:
    """Stop the SIGALRM timer.  A signal that arrives while trio closes its wakeup socket would print a traceback."""
    signal.setitimer(signal.ITIMER_REAL, 0)


def enable(servers: Servers, on_checkpoint: Callable[[], object]) -> None:
    """Make pyfuse3 use :class:`ReadLock` and :class:`RequestWait`.  Only the main thread may call this."""
    wait = RequestWait(servers, ReadWatchdog(), on_checkpoint)
    lowlevel = SimpleNamespace(
        current_trio_token=trio.lowlevel.current_trio_token,
        current_task=trio.lowlevel.current_task,
        notify_closing=trio.lowlevel.notify_closing,
        wait_readable=wait.readable,
    )
    pyfuse3.trio = SimpleNamespace(  # type: ignore[attr-defined]  # a global of its, not part of its interface
        Lock=lambda: wait.lock,
        ClosedResourceError=trio.ClosedResourceError,
        open_nursery=trio.open_nursery,
        lowlevel=lowlevel,
    )
