"""The clocks by which one machine predicts a job's time with a machine for each server.

On one machine, the servers of a large cluster queue for a few cores, and a request takes about the sum of their times.
On separate machines it would take only as long as the slowest of them.  A formula cannot make up the difference,
because it depends on how the job's requests overlap.  So the real programs run, and only time is simulated.

The job and its mount share one core, and run in real time.  The servers use the other cores.  Whenever the mount sends
something, its clock stops until they have handled that.  A server's clock advances by its processor time and its disk
syncs.  Each message carries its sender's clock, and the mount gets a reply only when its own clock has reached that.
So the servers seem to work in parallel.

This module holds the memory that the processes share.  :mod:`qunfs.bench.prediction.clocked` makes a process obey it.
"""

import contextlib
import mmap
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from statistics import median
from typing import Final

from qunfs.base import libc
from qunfs.bench.rows import Cell

# The indexes of SharedClocks.values.
PAUSED_S: Final = 0
"""The total time for which the client's clock has stood still."""
STOPPED_AT: Final = 1
"""The client's time while its clock stands still, and otherwise 0."""
HOP_S: Final = 2
"""The time for which each message is under way."""
DELAY_S: Final = 3
"""The further delay of each message to a client, from ``--delay``."""
SLOWDOWN: Final = 4
"""The factor on the servers' processor time."""
IS_PACED: Final = 5
"""1 if the servers sleep until their clocks' time has really passed, so that the client's clock never stops."""
CLIENT_CORE: Final = 6
"""The number of the core that the job and its mount share."""
FIRST_STAMP: Final = 7
"""The remaining values are *stamps*: the time at which the last data sent on a connection arrives."""

STAMPS: Final = 1 << 20
"""Number of values.  Each direction of a connection has one, found by a hash, so there must be many."""
FLAGS: Final = 4096
"""Number of flags.  A connection to a server uses the one at its stamp's index, modulo this."""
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
        return f"qunfs.bench.prediction.clocked {self.path} {module}" if self.path else module


REAL_TIME: Final = Clocks()


class SharedClocks(Clocks):
    """Clocks in memory that the processes of a prediction share."""

    def __init__(self, path: str = "") -> None:
        """Open the clocks at ``path``, or create new ones that last as long as this object."""
        fd = os.open(path, os.O_RDWR) if path else libc.memfd_create("clocks")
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
    """The cores of a prediction.  Raises ValueError if this process may use only one.

    ``client`` is the core of the job and its mount, and ``servers`` holds all the other cores.
    """

    def __init__(self) -> None:
        self.client, first, *others = sorted(os.sched_getaffinity(0))
        self.servers: Final = {first, *others}
        self._clocks: dict[tuple[float, float, bool], SharedClocks] = {}

    def clocks_of(self, cell: Cell) -> SharedClocks:
        """Return the clocks for a cell's cluster."""
        return self.clocks(cell.delay_ms)

    def clocks(self, delay_ms: float = 0, slowdown: float = 1, *, is_paced: bool = False) -> SharedClocks:
        """Return the clocks for a cluster, which must not be started on the client's core alone.

        Its servers seem ``slowdown`` times slower.  If they are *paced*, they really are, and no clock stops.
        Clusters share their clocks, so that an idle mount does not hold up another's job while it waits for servers.
        """
        key = (delay_ms, slowdown, is_paced)
        if key in self._clocks:
            return self._clocks[key]
        shared = self._clocks[key] = SharedClocks()
        settings = {CLIENT_CORE: self.client, DELAY_S: delay_ms / 1000, SLOWDOWN: slowdown, IS_PACED: is_paced}
        settings[HOP_S] = _hop_s(self.client, min(self.servers))
        for index, value in settings.items():
            shared.values[index] = float(value)
        return shared


@contextlib.contextmanager
def on_cores(cores: set[int]) -> Iterator[None]:
    """Confine this thread to some cores, and with it the threads and processes that it starts meanwhile."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, cores)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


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
