"""Stopping a user's method that takes too long.  Replicas may differ on whether it does."""

import signal
import time
from collections.abc import Callable
from types import FrameType
from typing import Final, TypeVar

T = TypeVar("T")

SECONDS_MAX: Final = 1.0
"""A replica serves nobody else while a method runs."""
_AGAIN_S: Final = 0.001
_STORE: Final = ("qunfs.protocol.", "qunfs.server.")


class TooSlow(BaseException):
    """Not an Exception, which the method might catch."""


def limited(work: Callable[[], T]) -> T:
    """Raises TooSlow if the time runs out, whatever ``work`` makes of being interrupted."""
    if signal.getsignal(signal.SIGALRM) is not _interrupt:
        signal.signal(signal.SIGALRM, _interrupt)
    end = time.monotonic() + SECONDS_MAX
    signal.setitimer(signal.ITIMER_REAL, SECONDS_MAX, _AGAIN_S)
    try:
        return _interruptible(work)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        if time.monotonic() >= end:
            raise TooSlow(f"it ran for more than {SECONDS_MAX:g} s")


def _interruptible(work: Callable[[], T]) -> T:
    return work()


def _interrupt(_number: int, frame: FrameType | None) -> None:
    """Not in the store, nor in what that has called: its caches must stay whole."""
    while frame is not None and not frame.f_globals.get("__name__", "").startswith(_STORE):
        if frame.f_code is _interruptible.__code__:
            raise TooSlow
        frame = frame.f_back
