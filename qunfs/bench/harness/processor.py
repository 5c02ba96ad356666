"""Processor time and memory, as the kernel accounts for them: of processes, and of the machine as a whole."""

import contextlib
import os
import subprocess
import time
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, NamedTuple

TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")
KTHREADD: Final = 2
"""The parent of all kernel threads."""
PROCESSORS: Final = os.cpu_count() or 1


class Spent(NamedTuple):
    """A process has used so much processor time, and so much memory at most."""

    processor_s: float
    memory_mib: float


def wait_for(child: subprocess.Popen[Any]) -> Spent:
    """Wait until a child has ended, set its ``returncode``, and return what it has used."""
    _, status, usage = os.wait4(child.pid, 0)
    child.returncode = os.waitstatus_to_exitcode(status)
    return Spent(usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def cpu_s(pid: int) -> float:
    """Seconds of processor time that a process has used; 0 when it is gone.

    The scheduler counts nanoseconds per thread and forgets those of threads that have ended; the process's own count is
    in ticks.  Neither is ever too high.
    """
    ticks, fine_ns = 0, 0
    with contextlib.suppress(OSError, ValueError, IndexError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ticks = int(fields[11]) + int(fields[12])
    with contextlib.suppress(OSError, ValueError, IndexError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            fine_ns += int(Path(f"/proc/{pid}/task/{thread}/schedstat").read_text().split()[0])
    return max(ticks / TICKS_PER_S, fine_ns / 1e9)


def children_cpu_s(pid: int) -> float:
    """Seconds of processor time of the children that a process has waited for; 0 when it is gone."""
    with contextlib.suppress(OSError, ValueError, IndexError):
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[13]) + int(fields[14])) / TICKS_PER_S
    return 0.0


def children(pid: int) -> list[int]:
    """The processes that a process has started; none when it is gone."""
    found: list[int] = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            found += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split())
    return found


def rss_bytes(pid: int) -> int:
    """Resident memory of a process; 0 when it is gone."""
    with contextlib.suppress(OSError, ValueError, IndexError):
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * PAGE_BYTES
    return 0


def kernel_threads() -> list[int]:
    """The kernel's own threads: they work for whoever uses disk and network, and are no users themselves."""
    found = []
    for name in os.listdir("/proc"):
        with contextlib.suppress(OSError, ValueError, IndexError):
            if name.isdigit() and int(Path(f"/proc/{name}/stat").read_text().rpartition(")")[2].split()[1]) == KTHREADD:
                found.append(int(name))
    return found


@dataclass(frozen=True, slots=True)
class Moment:
    """The machine at one moment: the clock, seconds of all its processors that were busy or stolen, and our part."""

    at: float
    busy_s: float
    stolen_s: float
    ours_s: float
    """Of our processes and of the kernel's threads."""


def moment(pids: Iterable[int]) -> Moment:
    """Now; ``pids`` are the processes that belong to the measurement, beside this one."""
    fields = [int(field) for field in Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:9]]
    at, ours = time.monotonic(), time.process_time() + sum(map(cpu_s, pids))
    user, nice, system, _idle, _waiting, interrupts, soft_interrupts, stolen = fields
    busy = user + nice + system + interrupts + soft_interrupts
    return Moment(at, busy / TICKS_PER_S, stolen / TICKS_PER_S, ours + sum(map(cpu_s, kernel_threads())))


@dataclass(frozen=True, slots=True)
class Foreign:
    """Shares of the machine's processor time, from 0 to 1, that a measurement did without."""

    share: float
    """Used by others, on this machine or (stolen) on the one beneath it."""
    stolen: float


def foreign(before: Moment, after: Moment, ours_s: float = 0.0) -> Foreign:
    """What others took between two moments; ``ours_s``: of processes of ours that the moments do not know."""
    capacity = max(1e-9, (after.at - before.at) * PROCESSORS)
    stolen = after.stolen_s - before.stolen_s
    others = after.busy_s - before.busy_s - (after.ours_s - before.ours_s) - ours_s
    return Foreign(min(1.0, max(0.0, (others + stolen) / capacity)), min(1.0, stolen / capacity))
