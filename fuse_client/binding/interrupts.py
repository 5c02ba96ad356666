"""Abort waiting requests: with EINTR if the calling program is killed, and with EIO after a timeout.

As with NFS, only fatal signals count, since programs do not expect other signals to interrupt file I/O.  The kernel
interrupts a request once, at the first signal, without saying which signal it is, so the mount checks /proc.  If /proc
does not show the thread, any signal starts a timeout, so a program that survives gets its result or EIO.

The kernel does not interrupt background requests, such as the write-back of mmap pages.  For those kinds of request,
the mount polls /proc without waiting for an interrupt.

Each handler runs inside :class:`interruptible`, which registers its request.  The task :func:`watch` checks those.
"""

import errno
import logging
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Final

import trio

from qunfs.base.concurrency import tick
from qunfs.bounded_dict import BoundedDict
from qunfs.client.vfs import cheap_lock
from qunfs.host.proc_files import is_shown, read_within
from qunfs.host.thread_status import is_dying
from qunfs.protocol.model.errors import OperationGivenUp

log = logging.getLogger(__name__)

LOOK_S: Final = 0.5
"""Interval for checking waiting requests. /proc is read only for those that are still waiting at a second check."""

SIGNALLED_S: Final = 3.0
"""Time that a request keeps waiting after a signal to a thread that /proc does not show.

This is long enough for a request that only waits for another mount to give up a lease.
"""

NO_THREAD: Final = 0
"""The thread id for a request that no program is waiting for."""

_requests: Final[dict[trio.lowlevel.Task, interruptible]] = {}
"""The requests in progress, by the task that handles each."""

_signalled: Final[BoundedDict[int, float]] = BoundedDict()
"""Map from a thread to the time at which the kernel last interrupted one of its requests."""

_listening: Final[dict[int, trio.Event]] = {}
"""Map from a request's serial number to the event to set when its thread gets a signal."""


def interrupted(serial: int, thread: int) -> None:
    """Record that the thread of a request has received a signal. hooks.c calls this on a FUSE interrupt."""
    _signalled.put(thread, trio.current_time())
    if serial in _listening:
        _listening[serial].set()


@contextmanager
def any_signal_sets(serial: int, event: trio.Event) -> Iterator[None]:
    """Set an event if the request's thread gets any signal. Programs expect any signal to end a wait for a lock."""
    _listening[serial] = event
    try:
        yield
    finally:
        del _listening[serial]


def requester() -> int:
    """Return the id of the thread whose request the current task serves.  It is negative if the kernel gave no id."""
    request = _requests.get(trio.lowlevel.current_task())
    return NO_THREAD if request is None else request.thread


class interruptible:
    """A context in which a task serves a thread's request.  Its waits are aborted on a fatal signal or a timeout.

    Contexts may be nested.  An inner one without a thread id takes that of the outer one.
    """

    __slots__ = ("_outer", "_task", "is_interrupt_sure", "overdue", "thread")

    def __init__(self, thread: int, is_interrupt_sure: bool = False) -> None:
        """Create the context.  ``is_interrupt_sure`` is true if the kernel is sure to send an interrupt on a signal."""
        self.thread = thread
        self.is_interrupt_sure = is_interrupt_sure
        self.overdue = ""
        """A description of the timeout that has expired, or empty if none has."""
        self._task = trio.lowlevel.current_task()

    def __enter__(self) -> None:
        self._outer = outer = _requests.get(self._task)
        if outer is not None and self.thread <= NO_THREAD:
            self.thread = outer.thread
        _requests[self._task] = self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._outer is None:
            del _requests[self._task]
        else:
            _requests[self._task] = self._outer
        # Report EIO, because after EINTR a program would repeat an operation that may still take effect.
        if self.overdue and isinstance(error, OperationGivenUp):
            raise OSError(errno.EIO, f"no answer from the servers in time ({self.overdue})") from error


async def watch(
    give_up: Callable[[trio.lowlevel.Task], bool],
    soft_timeout_s: float = math.inf,
    waits_for_lost_data: Callable[[trio.lowlevel.Task], bool] = lambda _: False,
) -> None:
    """Until cancelled, abort requests whose thread is being killed or that have waited ``soft_timeout_s`` seconds.

    ``give_up`` aborts a task's wait for the servers, and returns whether the task was waiting.  ``waits_for_lost_data``
    returns whether a task needs data that the cluster's only replica has lost.  Such a request is aborted too, since no
    wait would be long enough.
    """
    # The earliest and latest time at which each request can have begun.  Requests do not record when they begin, so
    # these are the times of the check before the one that first saw the request, and of that check itself.
    seen: dict[interruptible, tuple[float, float]] = {}
    now = trio.current_time()
    while True:
        await tick(min(LOOK_S, soft_timeout_s / 4))
        dying = await _dying_threads([request for request in _requests.values() if request in seen])
        last = now
        now = trio.current_time()
        for task, request in _requests.items():
            if request not in seen:
                continue
            earliest, latest = seen[request]
            thread = request.thread
            signalled = _signalled.get(request.thread, -math.inf)
            if now - latest >= soft_timeout_s:
                request.overdue = "-o soft"
            elif waits_for_lost_data(task):
                request.overdue = "the only replica has lost the data: see qunfs status"
            elif earliest <= signalled <= now - SIGNALLED_S and not is_shown(thread):
                request.overdue = "the caller has a signal pending, and /proc does not show whether it is fatal"
            if request.overdue or thread in dying:
                was_waiting = give_up(task) or cheap_lock.give_up(task)
                if was_waiting and not request.overdue:
                    log.info("aborted a request of thread %d, which is being killed by a signal", thread)
        seen = {request: seen.get(request, (last, now)) for request in _requests.values()}


async def _dying_threads(requests: list[interruptible]) -> set[int]:
    """Return which of these requests' threads are being killed, or none if /proc does not answer in time."""
    threads = {each.thread for each in requests if each.thread in _signalled or not each.is_interrupt_sure}
    threads = {thread for thread in threads if thread > NO_THREAD}
    if not threads:
        return threads
    return await read_within(LOOK_S, lambda: set(filter(is_dying, threads)), set())
