"""Inject faults into a temporary cluster: kill servers or make them lie, and restore them when a run needs that.

To *strike* is to inject the fault, and the *victims* are the servers that it affects.  Striking during a run shows the
stall until the clients have found other servers.  Striking beforehand shows the speed under a lasting fault.

A server cannot be replaced by a liar in mid-run, since the restart would be measured too.  So the liars are started
beforehand, and are honest until they are triggered.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Final

from qunfs.bench.cells.launcher import Launcher
from qunfs.bench.cells.monitor import ReplicaMonitor
from qunfs.bench.cells.target import FaultHadNoEffect, Strike
from qunfs.bench.rows import Fault
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

_SERVED: Final = ("method", "queries")
"""Names of the replica counters for client updates and client queries."""
_POLL_S: Final = 0.005


class FaultInjector:
    """A fault injector for one cluster.  It handles one run at a time."""

    def __init__(self, servers: ReplicaMonitor, launcher: Launcher) -> None:
        self._servers = servers
        self._launcher = launcher
        self._cluster = servers.system.cluster
        self._liars: set[int] = set()
        """The servers that run the Byzantine code."""

    def victims(self, fault: Fault) -> range:
        """Return the servers that a fault affects, the liars first.

        A lying server must be started before the run, so it cannot be chosen by its load.  Numbering starts at server
        1, because clients contact those servers first for the root directory and for the first counter.
        """
        return range(1, 1 + fault.victims(self._cluster.b, self._cluster.t))

    @contextmanager
    def faulted(self, fault: Fault, *, strikes_during: bool) -> Iterator[Strike]:
        """Do what :meth:`Target.faulted` says."""
        victims = self.victims(fault)
        lying = victims[: 0 if fault is Fault.DEAD else self._cluster.b]
        dying = victims[len(lying) :]
        # If nobody is to lie and some are to die, the liars may keep their code, which saves a restart.
        self._restore(self._liars - self._servers.dead if fault is Fault.DEAD else set(lying))
        lies_before = sum(self._counts("lies")) if lying else 0
        strike = Strike()
        has_struck = False

        def inject() -> None:
            nonlocal has_struck
            if lying:
                self._launcher.begin_lies()
            has_struck = True
            self._servers.dead.update(dying)
            self._launcher.kill(dying)

        if victims and strikes_during:
            strike.during = partial(self._striking, strike, victims, inject)
        else:
            inject()
        try:
            yield strike
        finally:
            if lying and has_struck:
                block_lies = self._launcher.end_lies()
                strike.block_lies = block_lies if self._cluster.replicates_contents else None
        if lying:
            strike.lies = sum(self._counts("lies")) - lies_before
        if strikes_during and (not has_struck or strike.lies == 0):
            raise FaultHadNoEffect(f"the run is too short for a fault of the servers {[*victims]} to show")

    @contextmanager
    def _striking(self, strike: Strike, victims: Sequence[int], inject: Callable[[], None]) -> Iterator[None]:
        """Strike during the block, as soon as every victim has handled a request, unless an earlier block has."""
        if strike.struck_after_s is not None:
            yield
            return
        is_over = threading.Event()
        began = time.monotonic()
        before = self._counts(*_SERVED)

        def watch() -> None:
            while not is_over.wait(_POLL_S):
                served = self._counts(*_SERVED)
                if all(served[server] > before[server] for server in victims) and not is_over.is_set():
                    inject()
                    strike.struck_after_s = round(time.monotonic() - began, 6)
                    return

        with ThreadPoolExecutor(1, "fault") as thread:
            watched = thread.submit(watch)
            try:
                yield
            finally:
                is_over.set()
        watched.result()

    def _restore(self, liars: set[int]) -> None:
        """Restart servers as needed, so that all reply and exactly ``liars`` run the Byzantine code."""
        changing = self._servers.dead | (liars ^ self._liars)
        if not changing:
            return
        self._launcher.stop(sorted(changing))
        self._launcher.start(sorted(changing - liars))
        self._launcher.start(sorted(changing & liars), as_liars=True)
        self._liars = liars
        self._servers.dead.clear()
        end = time.monotonic() + processes.START_SECONDS_MAX
        while None in (statuses := self._servers.ask()):
            if time.monotonic() > end:
                raise LocalError(f"server {statuses.index(None)} does not reply after a restart; measure again")
            time.sleep(_POLL_S)

    def _counts(self, *names: str) -> list[int]:
        """Return the sum of the named counters for each server."""
        return [sum(int((status or {}).get(name, 0)) for name in names) for status in self._servers.ask()]
