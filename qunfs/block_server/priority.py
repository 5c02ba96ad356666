"""Names must not wait behind contents, so a block server gives way to its replica and to everybody else.

Where Linux groups processes by session (autogroup, sched(7)), a niceness counts only within the session, and the
replica would be charged for what its block server uses.  So that is started in a session of its own, and lowers both.
"""

import os
from pathlib import Path
from typing import Final

NICENESS: Final = 10
_NICENESS_MAX: Final = 19


def lower_process() -> None:
    """Once, when the start is over."""
    os.nice(NICENESS)


def lower_session() -> bool:
    """False if it is to be tried again: the kernel lets ordinary users do it ten times a second, all together."""
    try:
        if os.getsid(0) == os.getpid():
            replicas = int(Path(f"/proc/{os.getppid()}/autogroup").read_text().rpartition(" ")[2] or 0)
            Path("/proc/self/autogroup").write_text(str(min(_NICENESS_MAX, max(0, replicas) + NICENESS)))
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    return True
