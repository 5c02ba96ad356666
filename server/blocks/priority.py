"""Lower a block server's CPU priority, so that metadata requests do not wait behind file contents.

Where Linux groups processes by session (autogroup, sched(7)), niceness applies only within a session, and the replica
would be charged for its block server's CPU time.  So the block server is started in its own session, and lowers the
priority of both its process and its session.
"""

import os
from pathlib import Path
from typing import Final

NICENESS: Final = 10
_NICENESS_MAX: Final = 19


def lower_process() -> None:
    """Lower this process's priority.  Call this once, after startup."""
    os.nice(NICENESS)


def lower_session() -> bool:
    """Lower the priority of this session's autogroup, and return False if the caller should retry.

    The kernel allows unprivileged users only ten such changes a second, system-wide.
    """
    try:
        if os.getsid(0) == os.getpid():
            # The parent process is the replica, and its session's niceness is the last word of that file.
            replicas = int(Path(f"/proc/{os.getppid()}/autogroup").read_text().rpartition(" ")[2] or 0)
            Path("/proc/self/autogroup").write_text(str(min(_NICENESS_MAX, max(0, replicas) + NICENESS)))
    except OSError as error:
        return not isinstance(error, BlockingIOError)
    return True
