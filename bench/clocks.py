"""The clocks by which one machine predicts a job's time with a machine for each server.

The job and its mount share one core, and run in real time.  The servers use the other cores, one at a time: whenever
the mount sends something, its clock stops until they have handled that.  A server's clock advances by its processor
time and its disk syncs.  Each message carries its sender's clock, and the mount gets a reply only when its own clock
has reached that.  So the servers seem to work in parallel.  :mod:`qunfs.bench.clocked` runs a process in this way.
"""

import contextlib
import mmap
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from functools import cache
from statistics import median
from typing import Final

PAUSED_S, STOPPED_AT, HOP_S, DELAY_S, SLOWDOWN, IS_PACED, CLIENT_CORE, FIRST_STAMP = range(8)
"""The indexes of :attr:`SharedClocks.values`."""
STAMPS: Final = 1 << 20
"""Number of values.  Each direction of a connection has one, found by a hash, so there must be many."""
FLAGS: Final = 4096
_PINGS: Final = 300


class Clocks:
    """The real time, for measured runs."""

    path = ""
    """The file through which other processes share these clocks, if any."""

    def now(self) -> float:
        """Return the client's time, in seconds."""
        return time.monotonic()

    def on_client_core(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which to start the job's processes."""
        return contextlib.nullcontext()

    def wrapping(self, module: str) -> str:
        """Return the arguments to ``python -m`` that run a server's or mount's module with these clocks."""
        return f"qunfs.bench.clocked {self.path} {module}" if self.path else module


REAL_TIME: Final = Clocks()


class SharedClocks(Clocks):
    """Clocks in memory that the processes of a prediction share."""

    def __init__(self, path: str = "") -> None:
        """Open the clocks at ``path``, or create new ones that last as long as this object."""
        fd = os.open(path, os.O_RDWR) if path else os.memfd_create("clocks")
        os.ftruncate(fd, FLAGS + 8 * STAMPS)
        self.flags: Final = mmap.mmap(fd, 0)
        """The first ``FLAGS`` bytes are 1 for each connection whose input a server has yet to handle."""
        self.values: Final = memoryview(self.flags)[FLAGS:].cast("d")
        self.path = path or f"/proc/{os.getpid()}/fd/{fd}"
        self._fd = fd

    def __del__(self) -> None:
        with contextlib.suppress(AttributeError):
            os.close(self._fd)

    def now(self) -> float:
        return self.values[STOPPED_AT] or time.monotonic() - self.values[PAUSED_S]

    def on_client_core(self) -> contextlib.AbstractContextManager[None]:
        return on_cores({int(self.values[CLIENT_CORE])})


class Machines:
    """The cores of a prediction.  Raises ValueError if this process may use only one."""

    def __init__(self) -> None:
        self.client, first, *others = sorted(os.sched_getaffinity(0))
        self.servers: Final = {first, *others}
        self._made: dict[tuple[float, float, bool], SharedClocks] = {}

    def clocks(self, delay_ms: float = 0, slowdown: float = 1, *, is_paced: bool = False) -> SharedClocks:
        """Return the clocks for a cluster, which must not be started on the client's core alone.

        Its servers seem ``slowdown`` times slower.  If they are *paced*, they really are, and no clock stops.
        Clusters share their clocks, so that an idle mount does not hold up another's job while it waits for servers.
        """
        if (key := (delay_ms, slowdown, is_paced)) in self._made:
            return self._made[key]
        made = self._made[key] = SharedClocks()
        settings = {CLIENT_CORE: self.client, DELAY_S: delay_ms / 1000, SLOWDOWN: slowdown, IS_PACED: is_paced}
        for index, value in (settings | {HOP_S: _hop_s(self.client, min(self.servers))}).items():
            made.values[index] = float(value)
        return made


@contextlib.contextmanager
def on_cores(cores: set[int]) -> Iterator[None]:
    """Confine this thread to some cores, and with it the threads and processes that it starts meanwhile."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


@cache
def _hop_s(here: int, there: int) -> float:
    """Return the time for which a message between two idle cores is under way, apart from their processor time."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as ours:
        with listener.accept()[0] as theirs, on_cores({there}):
            echo = subprocess.Popen(["cat"], stdin=theirs.fileno(), stdout=theirs.fileno())
        each_s = []
        with on_cores({here}):
            for _ in range(_PINGS):
                began = time.monotonic()
                used = time.thread_time()
                ours.send(b".")
                ours.recv(1)
                each_s.append((time.monotonic() - began) / 2 - (time.thread_time() - used))
    echo.wait()
    return max(0.0, median(each_s))
