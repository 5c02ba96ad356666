"""A client process of :mod:`many_mounts`.  Before each run, the parent names an operation and a path on each mount."""

import fcntl
import itertools
import os
import sys
import time
from functools import partial
from typing import Any, Final

from qunfs.bench.harness import closed_loop
from qunfs.protocol.model.errors import LocalError

_HOLD_S: Final = 0.001
"""Time for which the operations "lock" and "lock-pause" hold the lock."""
_PAUSE_S: Final = 0.02
"""Time for which "lock-pause" waits after it has released the lock."""


async def run(task: dict[str, Any]) -> None:
    """Report readiness, and then perform each run that the parent process schedules."""
    path = ""
    lock: int | None = None
    numbers = itertools.count()
    operation = ""

    async def operate() -> None:  # Blocking is harmless, because this process runs only one loop.
        if lock is None:
            os.close(os.open(f"{path}/{os.getpid()}-{next(numbers)}", os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))
        else:
            fcntl.flock(lock, fcntl.LOCK_EX)
            time.sleep(_HOLD_S)  # noqa: ASYNC251
            fcntl.flock(lock, fcntl.LOCK_UN)
            if operation == "lock-pause":
                time.sleep(_PAUSE_S)  # noqa: ASYNC251

    closed_loop.send_message({"ready": True})
    async for message in closed_loop.messages():
        try:
            if "paths" in message:
                if lock is not None:
                    os.close(lock)
                path = message["paths"][task["mount"]]
                operation = message["operation"]
                lock = None if operation == "create" else os.open(path, os.O_RDWR)
                closed_loop.send_message({"result": True})
            else:
                recorder = partial(closed_loop.LatencyRecorder, counts_first=True)
                await closed_loop.run_schedule(message, [operate], recorder_of=recorder)
        except* OSError as errors:
            raise LocalError(f"{path}: {errors.exceptions[0]}") from None


if __name__ == "__main__":
    sys.exit(closed_loop.main(run))
