"""Cheap access to the number of runnable trio tasks, which a task must check each time before it blocks trio."""

from collections.abc import Sized
from contextvars import ContextVar
from typing import Final

import trio

runs_concurrently: Final = ContextVar("runs_concurrently", default=False)
"""True in a task that must not block trio's loop while it waits for servers, because other tasks work beside it.

The run queue does not show tasks that trio has already taken for its current batch, or that wait for another client's
connections.
"""


class _RunQueueFromStatistics:
    """A fallback that gets the run queue's length from trio's statistics, which cost about a dozen calls."""

    def __len__(self) -> int:
        return trio.lowlevel.current_statistics().tasks_runnable


def run_queue() -> Sized:
    """Return an object whose ``len()`` is the number of runnable tasks in the current trio run.

    It is trio's private run queue if this version of trio has one, and a slower fallback otherwise.
    """
    try:
        from trio._core._run import GLOBAL_RUN_CONTEXT

        queue: object = GLOBAL_RUN_CONTEXT.runner.runq
    except (ImportError, AttributeError):
        return _RunQueueFromStatistics()
    return queue if isinstance(queue, Sized) else _RunQueueFromStatistics()
