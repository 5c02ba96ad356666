"""On SIGUSR1 a process writes to standard error what each of its threads and tasks is at, and goes on."""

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


def dump_on_signal() -> None:
    """From now on."""
    if threading.current_thread() is threading.main_thread():
        signal.signal(signal.SIGUSR1, _dump)


def _dump(_number: int, interrupted: FrameType | None) -> None:
    with contextlib.suppress(Exception):  # it would be raised in whatever the signal has interrupted
        lines = list(islice(_lines(interrupted), LINES_MAX))
        lines.append(f"end of process {os.getpid()}{', cut short' if len(lines) == LINES_MAX else ''}\n")
        log_file.tend()
        with open(2, "wb", closefd=False) as errors:  # sys.stderr may be in the middle of a line
            errors.write("\n".join(lines).encode(errors="replace"))


def _lines(interrupted: FrameType | None) -> Iterator[str]:
    yield f"{time.strftime('%Y-%m-%d %H:%M:%S')} SIGUSR1: threads and tasks of process {os.getpid()}"
    frames = {**sys._current_frames(), threading.get_ident(): interrupted}
    for thread in threading.enumerate():
        yield f"thread {thread.name}"
        if frame := frames.get(thread.ident or 0):
            yield from _places(reversed(list(traceback.walk_stack(frame))), "  ")
    with contextlib.suppress(KeyError, AttributeError, RuntimeError):  # trio is not loaded, or does not run
        yield from _task_lines(sys.modules["trio"].lowlevel.current_root_task(), "")


def _task_lines(task: "Task", indent: str) -> Iterator[str]:
    yield f"{indent}task {task.name}"
    yield from _places(task.iter_await_frames(), indent + "  ")
    for nursery in task.child_nurseries:
        for child in sorted(nursery.child_tasks, key=lambda one: one.name):
            yield from _task_lines(child, indent + "  ")


def _places(frames: Iterable[tuple[FrameType, int]], indent: str) -> Iterator[str]:
    """No values of variables: they may be keys or contents."""
    for frame, line in frames:
        if frame is not None:  # a coroutine that has just ended
            yield f"{indent}{frame.f_globals.get('__name__')}:{line} in {frame.f_code.co_qualname}"
