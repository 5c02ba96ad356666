"""Requests that stop waiting: with EINTR when their program is killed, and with EIO when their time is up.

Only a signal that ends a program counts, as with NFS, since programs expect no other to interrupt a call on a file.
The kernel interrupts a request once, at the first signal, and does not say which it is.  /proc does.  If that does not
show the thread, any signal starts a time limit, so a program that lives on gets its result or EIO.

The kernel does not interrupt what it requests in the background, such as a mapping's writes.  For such kinds of request
the mount looks into /proc without being told.
"""

import errno
import logging
import math
import os
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import TracebackType
from typing import Final

import trio

from qunfs.base.recent import remember
from qunfs.host.threads import PROC, is_dying
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.vfs import cheap_lock

log = logging.getLogger(__name__)

LOOK_S: Final = 0.5
"""Waiting requests are looked at so often.  /proc is read only for those that still wait at a second look."""

SIGNALLED_S: Final = 3.0
"""This is how long a request waits on after a signal that /proc does not show.  The recall of a lease takes less."""

NO_THREAD: Final = 0
"""This stands for the thread of a request that no program waits for."""

_requests: Final[dict[trio.lowlevel.Task, "interruptible"]] = {}
"""These are the requests under way, by the task that handles each."""

_signalled: Final[OrderedDict[int, float]] = OrderedDict()
"""This is when the kernel has last interrupted a request of each thread."""

_listening: Final[dict[int, trio.Event]] = {}
"""These are the events that a signal sets, by the serial numbers of their requests."""


def interrupted(serial: int, thread: int) -> None:
    """Note that the thread of a request has a signal."""
    remember(_signalled, thread, trio.current_time())
    if serial in _listening:
        _listening[serial].set()


@contextmanager
def any_signal_sets(serial: int, event: trio.Event) -> Iterator[None]:
    """Have any signal to the thread of a request set an event.  Programs expect that to end a wait for a lock."""
    _listening[serial] = event
    try:
        yield
    finally:
        del _listening[serial]


def requester() -> int:
    """Return the thread that the current task works for.  A negative number stands for one that has no name here."""
    request = _requests.get(trio.lowlevel.current_task())
    return NO_THREAD if request is None else request.thread


class interruptible:
    """In this context a task works for a thread, and its waits are given up when that is killed or time is up."""

    __slots__ = ("_outer", "_task", "kernel_tells", "overdue", "thread")

    def __init__(self, thread: int, kernel_tells: bool = False) -> None:
        """``kernel_tells`` says whether the kernel is sure to interrupt the request at a signal."""
        self.thread = thread
        self.kernel_tells = kernel_tells
        self.overdue = ""
        """This is which time limit has run out, if any has."""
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
        if self.overdue and isinstance(error, OperationGivenUp):  # after EINTR programs would do it a second time
            raise OSError(errno.EIO, f"no answer from the servers in time ({self.overdue})") from error


async def watch(give_up: Callable[[trio.lowlevel.Task], bool], patience: float = math.inf) -> None:
    """Until cancelled, give up requests whose thread is being killed or that have waited ``patience`` seconds."""
    seen: dict[interruptible, tuple[float, float]] = {}  # each request began between these two times
    now = trio.current_time()
    while True:
        await trio.sleep(min(LOOK_S, patience / 4))
        last, now = now, trio.current_time()
        for task, request in _requests.items():
            if request not in seen:
                continue
            earliest, latest = seen[request]
            thread, signalled = request.thread, _signalled.get(request.thread, -math.inf)
            if now - latest >= patience:
                request.overdue = "-o soft"
            elif earliest <= signalled <= now - SIGNALLED_S and not os.access(f"{PROC}/{thread}/status", os.R_OK):
                request.overdue = "its program has a signal, and /proc does not show whether that ends it"
            may_be_dying = thread > NO_THREAD and (thread in _signalled or not request.kernel_tells)
            if request.overdue or (may_be_dying and is_dying(thread)):
                was_waiting = give_up(task) or cheap_lock.give_up(task)
                if was_waiting and not request.overdue:
                    log.info("a request of thread %d is given up: a signal ends it", thread)
        seen = {request: seen.get(request, (last, now)) for request in _requests.values()}
