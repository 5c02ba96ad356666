"""A variant of ``qunfs bench`` whose runs last a fixed number of operations, however slow the machine is.

The clients' clock advances by a millisecond for each operation.  The benchmark and its clients both run this module.
"""

import os
import runpy
import sys
import time
from itertools import count
from types import SimpleNamespace
from typing import Any

from qunfs.base.own_code import daemon_environment
from qunfs.bench.harness import clients, closed_loop
from qunfs.bench.harness.closed_loop import Schedule

_CLIENT_MODULE = "TEST_CLIENT_MODULE"


def count_operations() -> None:
    """Give this client process a clock that starts with each schedule and advances when a loop reads it."""

    def start(**fields: float) -> Schedule:
        schedule = Schedule(**fields)
        closed_loop.time = SimpleNamespace(
            monotonic=lambda: schedule.begin,
            monotonic_ns=count(int(schedule.begin * 1e9), 1_000_000).__next__,
            process_time=time.process_time,
        )
        return schedule

    closed_loop.Schedule = start


class _Member(clients._ClientProcess):
    def __init__(self, module: str, task: Any, log: Any) -> None:
        variables = {**daemon_environment(), _CLIENT_MODULE: module, "PYTHONPATH": os.pathsep.join(sys.path)}
        clients.daemon_environment = variables.copy
        super().__init__(__spec__.name, task, log)


class _Clients(clients.ClientProcessGroup):
    """Clients that start only after the benchmark has read the servers' counters, so that it cannot miss the run."""

    def begin(self, warm_up_s: float, seconds: float) -> Schedule:
        self._timing = warm_up_s, seconds
        return Schedule(0.0, 0.0, 0.0)

    def reports(self, *arguments: float) -> list[closed_loop.ClientRunReport]:
        schedule = super().begin(*self._timing)
        self.follow(schedule.until, schedule.begin)
        return super().reports(*arguments)


if __name__ == "__main__":
    count_operations()
    clients._ClientProcess = _Member
    clients.ClientProcessGroup = _Clients
    runpy.run_module(os.environ.get(_CLIENT_MODULE, "qunfs.cli.main"), run_name="__main__")
