"""Sample what the machine, the benchmark's processes and the servers have used."""

import os
import resource
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

lazy import psutil

from qunfs.host.processes import children_of

_KTHREADD: Final = 2
"""The parent of all kernel threads.  They work for the benchmark's processes, and so count as its own."""
_COUNTERS: Final = ("frames", "wire_bytes", "fsyncs", "cpu_s")


def cpu_s(pid: int) -> float:
    """Return the processor time that a process has used, or 0 if it is gone."""
    with suppress(OSError):
        return time.clock_gettime(~pid << 3 | 2)  # This is clock_getcpuclockid(3), which Python lacks.
    return 0.0


def rss_mb(pid: int) -> float:
    """Return a process's resident memory, or 0 if it is gone."""
    with suppress(psutil.Error):
        return float(psutil.Process(pid).memory_info().rss) / 1e6
    return 0.0


def with_descendants(pids: Iterable[int]) -> list[int]:
    """Return these processes and all their descendants."""
    found = [pid for pid in set(pids) if pid]
    for pid in found:  # The list grows, so the children are visited too.
        found += [child for child in children_of(pid) if child not in found]
    return found


class Processes:
    """The processor time of some processes and their descendants, at one moment."""

    def __init__(self, pids: Iterable[int]) -> None:
        self.cpu_s = {pid: cpu_s(pid) for pid in with_descendants(pids)}

    def since(self, earlier: Processes) -> float:
        """Return what the processes that are still there have used since another sample."""
        return sum(max(0.0, used - earlier.cpu_s.get(pid, 0.0)) for pid, used in self.cpu_s.items())


class Machine:
    """The processor time of the whole machine and of the benchmark, at one moment."""

    def __init__(self, pids: Iterable[int]) -> None:
        """Take the sample.  ``pids`` are the benchmark's processes that do not descend from this one."""
        times = psutil.cpu_times()
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        self.at = time.monotonic()
        self.children_s = children.ru_utime + children.ru_stime
        self._busy_s = times.user + times.nice + times.system + times.irq + times.softirq
        self._stolen_s = times.steal
        self._ours = Processes([os.getpid(), _KTHREADD, *pids])
        self._children = set(children_of(os.getpid()))

    def lost_since(self, earlier: Machine) -> tuple[float, float]:
        """Return the shares of the processor time that other programs and the hypervisor have taken since a sample."""
        capacity_s = (self.at - earlier.at) * (os.cpu_count() or 1)
        # A child that has ended, such as a killed server, adds the time of its whole life to that of the children.
        before_s = sum(earlier._ours.cpu_s.get(pid, 0.0) for pid in earlier._children - self._children)
        ours_s = self._ours.since(earlier._ours) + max(0.0, self.children_s - earlier.children_s - before_s)
        others_s = max(0.0, self._busy_s - earlier._busy_s - ours_s)
        return others_s / capacity_s, (self._stolen_s - earlier._stolen_s) / capacity_s


@dataclass(frozen=True, slots=True)
class Server:
    """One server at one moment."""

    processes: Processes
    """The replica and its block server, if they run on this machine."""
    status: Mapping[str, Any]

    def figure(self, name: str) -> float:
        """Return a number of the status, or 0 if the server gave none or something else."""
        value = self.status.get(name)
        return float(value) if isinstance(value, int | float) else 0.0

    def since(self, earlier: Server) -> dict[str, float]:
        """Return the growth of the counters, without the request for the earlier status."""
        grown = {name: self.figure(name) - earlier.figure(name) if earlier.status else 0.0 for name in _COUNTERS}
        grown["frames"] -= 1
        # A server's own figure omits its block server, and the kernel's is known only on this machine.
        grown["cpu_s"] = max(grown["cpu_s"], self.processes.since(earlier.processes))
        return {name: growth for name, growth in grown.items() if growth > 0}


def servers(pids: Sequence[int], statuses: Sequence[Mapping[str, Any] | None]) -> list[Server]:
    """Sample all servers, given the statuses that they have just sent."""
    return [Server(Processes([pid]), status or {}) for pid, status in zip(pids, statuses, strict=True)]
