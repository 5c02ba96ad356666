"""Run the programs that jobs time, so that none outlives its run, and find what they have used."""

import os
import re
import resource
import signal
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

from qunfs.bench.measure.usage import with_descendants

END_SECONDS_MAX: Final = 1.0
"""Time to wait for a killed process.  If it is blocked in FUSE, it survives until the reply or the unmount."""
_REAPING: Final = threading.Lock()

type Child = subprocess.Popen[bytes]


@contextmanager
def running(command: Sequence[str], **options: Any) -> Iterator[Child]:
    """Start a program in a new session, with the ``options`` of Popen.  Kill what is left of it after the block."""
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True, **options)
    try:
        yield child
    finally:
        kill_group(child)
        with suppress(subprocess.TimeoutExpired):
            child.wait(END_SECONDS_MAX)
        for pipe in filter(None, (child.stdout, child.stderr)):
            pipe.close()


def kill_group(child: Child) -> bool:
    """Kill a program and its process group, and return whether anything was left there."""
    # fio's jobs, for example, leave the process group.
    for pid in with_descendants([child.pid]) if child.returncode is None else ():
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
    with suppress(OSError):
        os.killpg(child.pid, signal.SIGKILL)
        return True
    return False


def wait_for_end(child: Child) -> None:
    """Wait until a program has ended, but leave it for :func:`reap`."""
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)


def reap(child: Child) -> Counter[str]:
    """Reap a program that has ended, and return its counts of /proc/PID/io, or none if the kernel has none.

    Only root may read the counts of a process that has ended.  But reaping adds them to those of its parent.
    """
    with _REAPING, suppress(OSError), open("/proc/self/io", "rb") as file:
        before = os.pread(file.fileno(), 4096, 0)
        child.wait()
        after = os.pread(file.fileno(), 4096, 0)
        return _counts(after) - _counts(before) - Counter(syscr=1, rchar=len(before))  # The first read counts too.
    child.wait()
    return Counter()


def _counts(text: bytes) -> Counter[str]:
    return Counter({name: int(count) for name, count in re.findall(r"(\w+): (\d+)", text.decode())})


def cpu_s() -> float:
    """Return the processor time of all children that have been reaped."""
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
