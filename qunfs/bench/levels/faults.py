"""Servers of a temporary system that die or begin to lie during a run, and are whole again before the next."""

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

from qunfs.base.paths import open_log
from qunfs.bench.harness.document import DEAD, HEALTHY, LYING, Figures, significant
from qunfs.bench.harness.replicas import Replicas
from qunfs.bench.harness.runs import Strike
from qunfs.bench.system import System
from qunfs.block_server.supervisor import block_pid, require_running
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

LIAR: Final = "fickle"
"""It changes its lie in each round and leaves little proof.  One that is found out at once costs as much as a death."""
BLOCK_LIAR: Final = "none"
"""It lies about puts too.  Most reads are answered from the mount's cache and would give a liar no chance."""
_SERVED: Final = ("method", "queries")
"""A replica's counts of the updates and the queries of clients."""
_LOOK_S: Final = 0.005
_TRIES: Final = 3
"""On a busy machine a short run may be over before the fault has struck."""


class Missed(LocalError):
    """A fault has not met the workload."""


class Faults:
    """The faults of one system, one run at a time."""

    def __init__(self, system: System, servers: Replicas) -> None:
        self.system, self.servers = system, servers
        self._cue = system.scratch / "lying"
        """Liars are honest while this file is missing.  Block servers add a byte to it for each lie."""
        self._liars: set[int] = set()

    @property
    def name(self) -> str:
        """The system's level."""
        quorums = self.system.cluster.quorums
        if not self.system.is_temporary:
            return str(self.system.cluster.directory)
        return f"b={quorums.b}" + (f", t={quorums.t}" if quorums.t != quorums.b else "")

    def victims(self, fault: str) -> list[int]:
        """Whom a fault strikes.

        A liar must run before it is needed, so it cannot be chosen by its load.  From server 1 on they are in the
        preferred quorums of the root directory and of the first counter.
        """
        quorums = self.system.cluster.quorums
        return list(range(1, 1 + {HEALTHY: 0, DEAD: quorums.t, LYING: quorums.b}[fault]))

    def among(self, faults: Sequence[str]) -> list[str]:
        """Those that this system can have: it must tolerate them, and be the benchmark's own."""
        return [fault for fault in faults if fault == HEALTHY or (self.system.is_temporary and self.victims(fault))]

    def described(self, fault: str) -> Figures:
        """What the record of a fault says of it."""
        return {"fault": fault, "struck": self.victims(fault)}

    def trial(self, fault: str, measure: Callable[[Strike], Figures]) -> Figures:
        """The record of one run, and what the fault did in it.  Raises Missed unless it has met the workload."""
        assert self.among([fault]), "somebody's cluster must never be struck"
        if fault == HEALTHY:
            self._prepare(fault)
            return measure(contextlib.nullcontext) | self.described(fault)
        for _ in range(_TRIES):
            if (one := self._struck(fault, measure)) is not None:
                return one | self.described(fault)
        raise Missed(f"the run is too short for a fault of the servers {self.victims(fault)} to show; make it longer")

    def _struck(self, fault: str, measure: Callable[[Strike], Figures]) -> Figures | None:
        """None if most of the run was healthy, or the liars had no chance."""
        self._prepare(fault)
        told: Figures = {}
        lies_before = sum(self._counted("lies"))
        one = measure(partial(self._striking, fault, told))
        (run,) = one["runs"]
        if not told:
            return None
        longest_us = run["latency_us"]["max"]
        told["stall_ms"] = run.get("stall_ms") or (longest_us and significant(longest_us / 1000))
        if fault == LYING:
            told["lies"] = sum(self._counted("lies")) - lies_before
            if self.system.cluster.replicates_contents:
                told["block_lies"] = self._cue.stat().st_size
            self._cue.unlink()
        if told["struck_after_s"] > run["seconds"] / 2 or told.get("lies") == 0:
            return None
        return {**one, **told, "runs": [run | told]}

    @contextlib.contextmanager
    def _striking(self, fault: str, told: Figures) -> Iterator[None]:
        """In the block the fault strikes, as soon as each victim has served the workload.  ``told`` gets the time.

        In a run with several such blocks it strikes in the first where it can, and lasts.
        """
        if told:
            yield
            return
        victims, is_over, began = self.victims(fault), threading.Event(), time.monotonic()
        before = self._counted(*_SERVED)

        def strike() -> None:
            while not is_over.wait(_LOOK_S):
                served = self._counted(*_SERVED)
                if all(served[server] > before[server] for server in victims) and not is_over.is_set():
                    if fault == LYING:
                        self._cue.touch()
                    else:
                        self.servers.dead.update(victims)
                        self._signal(victims, signal.SIGKILL)
                    told["struck_after_s"] = significant(time.monotonic() - began)
                    return

        with ThreadPoolExecutor(1, "fault") as thread:
            struck = thread.submit(strike)
            try:
                yield
            finally:
                is_over.set()
        struck.result()

    def _prepare(self, fault: str) -> None:
        """Have all servers run, and liars wait for their cue.  Who is about to die may be a liar still."""
        liars = {HEALTHY: set(), LYING: set(self.victims(LYING)), DEAD: self._liars - self.servers.dead}[fault]
        changing = sorted(self.servers.dead | (liars ^ self._liars))
        self._liars = liars
        if changing:
            self._restart(changing)

    def _restart(self, servers: Sequence[int]) -> None:
        made = self.system.cluster
        if processes.wait_gone(self._signal(servers, signal.SIGTERM), processes.STOP_SECONDS_MAX):
            raise LocalError(f"one of the servers {list(servers)} does not stop")
        for server in servers:
            if server in self._liars:
                self._launch_liar(server)
            else:
                self.system.launch(server)
        self.servers.dead.clear()
        end = time.monotonic() + processes.START_SECONDS_MAX
        while None in (told := self.servers.ask()):
            server = told.index(None)
            if processes.replica_pid(made, server) is None or time.monotonic() > end:
                said = processes.tail_of(processes.server_log(made, server))
                raise LocalError(f"server {server} has not started again: {said}")
        if made.replicates_contents:
            require_running(made, servers)

    def _launch_liar(self, server: int) -> None:
        made, cue = self.system.cluster, ("--while", str(self._cue))
        self.system.launch(server, module="qunfs.adversary.malevolent", arguments=("--kind", LIAR, *cue))
        if made.replicates_contents:
            words = [str(made.directory), "--server", str(server), "--kind", BLOCK_LIAR, *cue]
            module = self.system.as_server("qunfs.adversary.lying_blocks").split()
            with open_log(processes.server_log(made, server)) as log:
                processes.detached([sys.executable, "-m", *module, *words], log)

    def _signal(self, servers: Sequence[int], number: signal.Signals) -> list[int]:
        """Replicas and their block servers; those that ran."""
        made = self.system.cluster
        finders = [processes.replica_pid, *([block_pid] if made.replicates_contents else [])]
        pids = [pid for find in finders for server in servers if (pid := find(made, server)) is not None]
        for pid in pids:
            processes.send_signal(pid, number)
        return pids

    def _counted(self, *names: str) -> list[int]:
        """By each server."""
        return [sum(int((told or {}).get(name, 0)) for name in names) for told in self.servers.ask()]
