"""Run ``qunfs`` with a wall clock that is ahead by $TEST_CLOCK_AHEAD_S seconds.

If that is a path, a symbolic link there has the seconds as its target, and may be replaced at any time.
"""

import os
import time
from pathlib import Path

AHEAD_S = "TEST_CLOCK_AHEAD_S"
HOOK = Path(__file__).with_name("other_clock_hook")
"""As PYTHONPATH, this folder shifts the clock of every Python program."""


def shift() -> None:
    """Patch the ``time`` module so that this process sees the shifted wall clock."""
    time_ns = time.time_ns
    clock_gettime_ns = time.clock_gettime_ns

    def ahead_ns() -> int:
        given = os.environ.get(AHEAD_S, "0")  # A forked process gets its environment after this patch.
        return int(os.readlink(given) if given.startswith("/") else given) * 1_000_000_000

    time.time_ns = lambda: time_ns() + ahead_ns()
    time.time = lambda: time.time_ns() / 1e9
    time.clock_gettime_ns = lambda clock: clock_gettime_ns(clock) + ahead_ns() * (clock != time.CLOCK_BOOTTIME)


if __name__ == "__main__":
    shift()
    from qunfs.cli.main import main

    main()
