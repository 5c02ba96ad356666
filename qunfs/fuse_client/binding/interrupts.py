"""Requests that stop waiting: with EINTR when their program is killed, on a soft mount with EIO when time is up.

As with NFS, only what ends a program counts: programs do not expect that other signals interrupt calls on files.  The
kernel interrupts a request once, at the first signal, and does not say which it is.  So from then on the thread is
looked at in /proc.  Reads, writes and flushes are looked at in any case: the kernel interrupts none that it makes in
the background, and may not interrupt those of a program that is ending.
"""

import errno
import logging
import math
import os
import signal
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Final

import trio

from qunfs.base.recent import remember
from qunfs.fuse_client.binding.hooks import current
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.vfs import cheap_lock

log = logging.getLogger(__name__)

LOOK_S: Final = 0.5
"""How often to look at those that wait; only who still waits at a second look is looked at in /proc."""

NO_THREAD: Final = 0
"""Of a request that no program waits for."""

_PROC: Final = Path("/proc")

_KILL: Final = 1 << signal.SIGKILL - 1

_HARMLESS: Final = sum(
    1 << number - 1
    for number in (
        signal.SIGCHLD,
        signal.SIGCONT,
        signal.SIGURG,
        signal.SIGWINCH,
        signal.SIGSTOP,
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
    )
)
"""Signals that end no program by default."""

_EXITING: Final = 4
"""PF_EXITING, in the flags of /proc/PID/stat (field 9 of proc(5))."""

_FLAGS_AT: Final = 9 - 3
_EXIT_CODE_AT: Final = 52 - 3
"""Fields of /proc/PID/stat behind the program's name, which is the second."""

_GONE: Final = (b"Z", b"X")
"""States of threads that nobody has waited for yet."""

_requests: Final[dict[trio.lowlevel.Task, "interruptible"]] = {}
"""Those under way that are interruptible, by the task that handles each."""

_signalled: Final[OrderedDict[int, None]] = OrderedDict()
"""Threads of which a request has been interrupted."""

_listening: Final[dict[int, trio.Event]] = {}
"""By the serial numbers of their requests."""


def interrupted(serial: int, thread: int) -> None:
    """The kernel says that the thread of a request has a signal."""
    remember(_signalled, thread, None)
    if serial in _listening:
        _listening[serial].set()


@contextmanager
def any_signal_sets(event: trio.Event) -> Iterator[None]:
    """For the current request, if programs expect that any signal ends its wait."""
    serial = current.serial
    _listening[serial] = event
    try:
        yield
    finally:
        del _listening[serial]


def requester() -> int:
    """The thread that the current task works for; 0 if the kernel has named none."""
    request = _requests.get(trio.lowlevel.current_task())
    return 0 if request is None else request.thread


class interruptible:
    """For ``with``: what this task does now is for a thread, and may be given up when that is killed or time is up."""

    __slots__ = ("_outer", "_task", "is_overdue", "kernel_tells", "thread")

    def __init__(self, thread: int, kernel_tells: bool = False) -> None:
        """``kernel_tells``: whether the kernel is sure to interrupt the request at a signal."""
        self.thread = thread
        self.kernel_tells = kernel_tells
        self.is_overdue = False
        self._task = trio.lowlevel.current_task()

    def __enter__(self) -> None:
        self._outer = _requests.get(self._task)
        _requests[self._task] = self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if self._outer is None:
            del _requests[self._task]
        else:
            _requests[self._task] = self._outer
        if self.is_overdue and isinstance(error, OperationGivenUp):  # after EINTR programs would try again
            raise OSError(errno.EIO, "no answer from the servers in time (-o soft)") from error


def is_dying(thread: int, proc: Path = _PROC) -> bool:
    """Whether a thread is being ended by a signal; False for one that cannot be seen, as in another pid namespace."""
    try:
        status = (proc / str(thread) / "status").read_bytes()
        stat = (proc / str(thread) / "stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return False
    if stat[0] in _GONE:  # another thread waits, with what this one opened
        return False
    masks = {name: int(value, 16) for name, value in _signal_lines(status)}
    pending = masks.get(b"SigPnd", 0) | masks.get(b"ShdPnd", 0)
    spared = masks.get(b"SigBlk", 0) | masks.get(b"SigIgn", 0) | masks.get(b"SigCgt", 0) | _HARMLESS
    if pending & _KILL or pending & ~spared:
        return True
    # The signal is not pending any more when the kernel closes the files of a program that it ended.
    if not int(stat[_FLAGS_AT]) & _EXITING:
        return False
    return bool(int(stat[_EXIT_CODE_AT]) & 0x7F) or not _shows_exit_code(thread, proc)


def _shows_exit_code(thread: int, proc: Path) -> bool:
    """Whether /proc tells this process how that one ends: without the right to trace it, it says 0 of all.

    Then whoever ends counts as killed.  A program that ends by itself does not hear either what becomes of its files.
    """
    try:
        os.readlink(proc / str(thread) / "exe")
    except PermissionError:
        return False
    except OSError:  # it has let go of its program already
        return True
    return True


def _signal_lines(status: bytes) -> list[tuple[bytes, bytes]]:
    """Masks by their names.  Lines end with a newline and nothing else: a program's name may have all the others."""
    lines = [line.partition(b":") for line in status.split(b"\n")]
    return [(name, value) for name, _, value in lines if name.startswith((b"Sig", b"ShdPnd")) and name != b"SigQ"]


async def watch(give_up: Callable[[trio.lowlevel.Task], bool], patience: float = math.inf) -> None:
    """Give up requests whose thread is being killed, or that have waited ``patience`` seconds; until cancelled."""
    first_seen: dict[interruptible, float] = {}
    while True:
        await trio.sleep(min(LOOK_S, patience / 4))
        now = trio.current_time()
        for task, request in _requests.items():
            if request not in first_seen:
                continue
            request.is_overdue = now - first_seen[request] >= patience
            may_be_dying = request.thread in _signalled or not request.kernel_tells
            if request.is_overdue or (may_be_dying and is_dying(request.thread)):
                was_waiting = give_up(task) or cheap_lock.give_up(task)
                if was_waiting and not request.is_overdue:
                    log.info("a request of thread %d is given up: a signal ends it", request.thread)
        first_seen = {request: first_seen.get(request, now) for request in _requests.values()}
