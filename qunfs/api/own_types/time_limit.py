"""A time limit for user-defined methods.  The same call may time out at one replica and finish at another."""

import signal
import time
from collections.abc import Callable
from types import FrameType
from typing import Final

SECONDS_MAX: Final = 1.0
"""Maximum run time of a method.  A replica serves no other request while a method runs."""
_REPEAT_S: Final = 0.001
"""Interval at which the timer fires again after the limit, in case an interruption was skipped or caught."""
_STORE: Final = ("qunfs.protocol.", "qunfs.server.")
"""Prefixes of the names of the storage modules, whose code must not be interrupted."""


class TooSlow(BaseException):
    """Raised when a method exceeds its time limit.  It is a BaseException so that ``except Exception`` misses it."""


def limited[T](work: Callable[[], T]) -> T:
    """Run ``work`` and return its result.  Raise TooSlow on timeout, even if ``work`` catches the interruption."""
    if signal.getsignal(signal.SIGALRM) is not _interrupt:
        signal.signal(signal.SIGALRM, _interrupt)
    end = time.monotonic() + SECONDS_MAX
    signal.setitimer(signal.ITIMER_REAL, SECONDS_MAX, _REPEAT_S)
    try:
        return _interruptible(work)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        if time.monotonic() >= end:
            raise TooSlow(f"it ran for more than {SECONDS_MAX:g} s")


def _interruptible[T](work: Callable[[], T]) -> T:
    """Call ``work``.  This function's frame marks the part of the stack in which :func:`_interrupt` may raise."""
    return work()


def _interrupt(_number: int, frame: FrameType | None) -> None:
    """Handle SIGALRM by raising TooSlow inside the user's method.

    Do nothing while storage code is on the stack above the method, because its caches must stay consistent.  The timer
    fires again shortly.
    """
    while frame is not None and not frame.f_globals.get("__name__", "").startswith(_STORE):
        if frame.f_code is _interruptible.__code__:
            raise TooSlow
        frame = frame.f_back
