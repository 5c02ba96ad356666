"""Cheap access to the number of runnable trio tasks, which a task must check each time before it blocks trio."""

from collections.abc import Sized
from contextvars import ContextVar
from typing import Final

from trio._core._run import GLOBAL_RUN_CONTEXT

runs_concurrently: Final = ContextVar("runs_concurrently", default=False)
"""True in a task that must not block trio's loop while it waits for servers, because other tasks work beside it.

The run queue does not show tasks that trio has already taken for its current batch, or that wait for another client's
connections.
"""


def run_queue() -> Sized:
    """Return the current trio run's queue of runnable tasks, to take its ``len()``.  Call this inside a trio task.

    The queue is private to trio.  The public ``trio.lowlevel.current_statistics()`` has the same number, but builds a
    whole report each time.  A mount needs the number several times for each file that it creates, and that would add
    some per cent to its processor time.
    """
    return GLOBAL_RUN_CONTEXT.runner.runq
