"""On SIGUSR1, write the stacks of all threads and trio tasks to standard error, and keep running.

This shows where a process that seems to hang is waiting.  Commands and daemons call :func:`dump_on_signal` when they
start.
"""

import contextlib
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterable, Iterator
from itertools import islice
from types import FrameType
from typing import TYPE_CHECKING, Final

from qunfs.host import log_file

if TYPE_CHECKING:
    from trio.lowlevel import Task

LINES_MAX: Final = 5000
"""Maximum length of one dump.  The rest is left out."""


def dump_on_signal() -> None:
    """Install the SIGUSR1 handler.  Outside the main thread, do nothing."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGUSR1, _dump)


def _dump(_number: int, interrupted: FrameType | None) -> None:
    with contextlib.suppress(Exception):  # An exception here would be raised in the code that the signal interrupted.
        lines = list(islice(_lines(interrupted), LINES_MAX))
        lines.append(f"end of process {os.getpid()}{', cut short' if len(lines) == LINES_MAX else ''}\n")
        # Standard error may be a log file.  Rotate it if it is full, or reopen it if it was renamed.
        log_file.tend()
        # Bypass sys.stderr, which the signal may have interrupted in the middle of a write.
        with open(2, "wb", closefd=False) as errors:
            errors.write("\n".join(lines).encode(errors="replace"))


def _lines(interrupted: FrameType | None) -> Iterator[str]:
    """Yield the lines of the dump.  ``interrupted`` is the frame that was running when the signal arrived."""
    yield f"{time.strftime('%Y-%m-%d %H:%M:%S')} SIGUSR1: threads and tasks of process {os.getpid()}"
    # This thread's current frame is the signal handler's own, so show the interrupted frame in its place.
    frames = {**sys._current_frames(), threading.get_ident(): interrupted}  # noqa: SLF001 - a public function of sys
    for thread in threading.enumerate():
        yield f"thread {thread.name}"
        if frame := frames.get(thread.ident or 0):
            yield from _frame_lines(reversed(list(traceback.walk_stack(frame))), "  ")
    with contextlib.suppress(KeyError, AttributeError, RuntimeError):  # trio may not be imported or running.
        yield from _task_lines(sys.modules["trio"].lowlevel.current_root_task(), "")


def _task_lines(task: Task, indent: str) -> Iterator[str]:
    yield f"{indent}task {task.name}"
    yield from _frame_lines(task.iter_await_frames(), indent + "  ")
    for nursery in task.child_nurseries:
        for child in sorted(nursery.child_tasks, key=lambda one: one.name):
            yield from _task_lines(child, indent + "  ")


def _frame_lines(frames: Iterable[tuple[FrameType, int]], indent: str) -> Iterator[str]:
    """Yield one line per stack frame.  Variable values are omitted, because they may be keys or file contents."""
    for frame, line in frames:
        if frame is not None:  # A coroutine that has just finished has no frame.
            yield f"{indent}{frame.f_globals.get('__name__')}:{line} in {frame.f_code.co_qualname}"
