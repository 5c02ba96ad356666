"""Inject faults into a temporary cluster: kill servers or make them lie during a run, and restore them afterwards.

A server cannot be replaced by a liar in mid-run, since the restart would be measured too.  So the liars are started
beforehand, and behave honestly until a trigger file appears.  The cluster is restored only when the next run needs it.

:meth:`FaultInjector.trial` strikes during a run, which shows the stall until the clients have found other servers.
:meth:`FaultInjector.sustained` strikes beforehand, which shows the speed under a lasting fault.

To *strike* is to inject the fault, and the *victims* are the servers that it affects.  A *stall* is the longest time
that a single operation takes.
"""

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Final

from qunfs.base.own_code import python_command
from qunfs.base.paths import open_log
from qunfs.bench.harness.replicas import ReplicaMonitor, observed
from qunfs.bench.harness.result_format import DEAD, HEALTHY, LYING, LYING_AND_DEAD, Figures, significant
from qunfs.bench.harness.runs import FaultScope, OnProgress
from qunfs.bench.system import System, temporary_replicas
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from qunfs.server.blocks.supervisor import block_pid, require_running

LIAR: Final = "fickle"
"""The kind of Byzantine replica to run, as a ``--kind`` of :mod:`qunfs.bench.adversary.malevolent`.

It changes its lie every round and leaves little evidence.  A liar that is detected at once would cost no more than a
crashed server.
"""
BLOCK_LIAR: Final = "none"
"""The kind of Byzantine block server to run.

This kind also lies about writes.  Lying only about reads would have little effect, because the mount's cache serves
most of them.
"""
_SERVED: Final = ("method", "queries")
"""Names of the replica counters for client updates and client queries."""
_POLL_S: Final = 0.005
_TRIES: Final = 3
"""Maximum attempts at a run with a fault.  On a busy machine, a short run may end before the fault is injected."""


class FaultHadNoEffect(LocalError):
    """Raised when an injected fault came too late to affect the run, or the lying servers never got to lie."""


def victim_count(fault: str, b: int, t: int) -> int:
    """Return how many servers a fault affects at a level, which is 0 if the level does not tolerate it."""
    return {HEALTHY: 0, DEAD: t, LYING: b, LYING_AND_DEAD: t if 0 < b < t else 0}[fault]


class FaultInjector:
    """A fault injector for one cluster.  It handles one run at a time."""

    def __init__(self, system: System, servers: ReplicaMonitor) -> None:
        self.system = system
        self.servers = servers
        self._trigger = system.scratch / "lying"
        """Trigger file.  Lying servers are honest until it exists, and block servers append a byte to it per lie."""
        self._liars: set[int] = set()

    @property
    def name(self) -> str:
        """A label for the cluster: its fault level, such as "b=1", or its directory if it is a user's cluster."""
        quorums = self.system.cluster.quorums
        if not self.system.is_temporary:
            return str(self.system.cluster.directory)
        return f"b={quorums.b}" + (f", t={quorums.t}" if quorums.t != quorums.b else "")

    def victims(self, fault: str) -> list[int]:
        """Return the indexes of the servers that a fault affects.

        A lying server must be started before the run, so it cannot be chosen by its load.  Numbering starts at server
        1, because clients contact those servers first for the root directory and for the first counter.
        """
        quorums = self.system.cluster.quorums
        return list(range(1, 1 + victim_count(fault, quorums.b, quorums.t)))

    def _lying(self, fault: str) -> list[int]:
        """Return those of a fault's victims that lie.  The others die."""
        return [] if fault == DEAD else self.victims(fault)[: self.system.cluster.quorums.b]

    def among(self, faults: Sequence[str]) -> list[str]:
        """Return the faults that can be injected here.

        A fault other than "healthy" needs a temporary cluster that tolerates it.
        """
        return [fault for fault in faults if fault == HEALTHY or (self.system.is_temporary and self.victims(fault))]

    def described(self, fault: str) -> Figures:
        """Return the result fields that name a fault and the servers that it affects."""
        return {"fault": fault, "struck": self.victims(fault)}

    def trial(self, fault: str, measure: Callable[[FaultScope], Figures]) -> Figures:
        """Measure one run with a fault injected, and return its record, including the fault's effects.

        Raises FaultHadNoEffect if the fault affected the workload in none of the attempts.
        """
        assert self.among([fault]), "faults must never be injected into a user's cluster"
        if fault == HEALTHY:
            self._prepare(fault)
            return self.described(fault) | measure(contextlib.nullcontext)
        for _ in range(_TRIES):
            if (record := self._try_fault(fault, measure)) is not None:
                return record | self.described(fault)
        raise FaultHadNoEffect(
            f"the run is too short for a fault of the servers {self.victims(fault)} to show; make it longer"
        )

    @contextlib.contextmanager
    def sustained(self, fault: str) -> Iterator[Figures]:
        """Keep a fault active for the ``with`` block.  Yield the fields that describe it, and add ``lies`` on exit."""
        assert self.among([fault]), "faults must never be injected into a user's cluster"
        self._prepare(fault)
        fields = self.described(fault)
        lies_before = sum(self._counts("lies"))
        self._strike(fault)
        yield fields
        if self._lying(fault):
            fields["lies"] = sum(self._counts("lies")) - lies_before
            self._trigger.unlink()

    def _try_fault(self, fault: str, measure: Callable[[FaultScope], Figures]) -> Figures | None:
        """Try one run with a fault.  Return None if it was not injected in the run's first half, or no server lied."""
        self._prepare(fault)
        effects: Figures = {}
        lies_before = sum(self._counts("lies"))
        record = measure(partial(self._injecting, fault, effects))
        (run,) = record["runs"]
        if not effects:
            return None
        longest_us = run["latency_us"]["max"]
        effects["stall_ms"] = run.get("stall_ms") or (longest_us and significant(longest_us / 1000))
        if self._lying(fault):
            effects["lies"] = sum(self._counts("lies")) - lies_before
            if self.system.cluster.replicates_contents:
                effects["block_lies"] = self._trigger.stat().st_size
            self._trigger.unlink()
        if effects["struck_after_s"] > run["seconds"] / 2 or effects.get("lies") == 0:
            return None
        return {**record, **effects, "runs": [run | effects]}

    @contextlib.contextmanager
    def _injecting(self, fault: str, effects: Figures) -> Iterator[None]:
        """Inject the fault during the ``with`` block, as soon as every target server has handled a request.

        Store the time of injection in ``effects``.  If a run has several such blocks, inject the fault in the first one
        possible, and leave it active.
        """
        if effects:
            yield
            return
        victims = self.victims(fault)
        is_over = threading.Event()
        began = self.system.clocks.now()
        before = self._counts(*_SERVED)

        def strike() -> None:
            while not is_over.wait(_POLL_S):
                served = self._counts(*_SERVED)
                if all(served[server] > before[server] for server in victims) and not is_over.is_set():
                    self._strike(fault)
                    effects["struck_after_s"] = significant(self.system.clocks.now() - began)
                    return

        with ThreadPoolExecutor(1, "fault") as thread:
            struck = thread.submit(strike)
            try:
                yield
            finally:
                is_over.set()
        struck.result()

    def _strike(self, fault: str) -> None:
        """Trigger the liars among the victims, and kill the others."""
        if lying := self._lying(fault):
            self._trigger.touch()
        dying = self.victims(fault)[len(lying) :]
        self.servers.dead.update(dying)
        self._signal(dying, signal.SIGKILL)

    def _prepare(self, fault: str) -> None:
        """Restart servers as needed so that all are running, and those that will lie are honest until triggered.

        A server that is about to be killed may keep running the Byzantine code, which saves a restart.
        """
        liars = self._liars - self.servers.dead if fault == DEAD else set(self._lying(fault))
        switching_code = liars ^ self._liars
        changing = sorted(self.servers.dead | switching_code)
        self._liars = liars
        if changing:
            self._restart(changing)

    def _restart(self, servers: Sequence[int]) -> None:
        """Stop servers, start each as a liar or an honest server, and wait until all reply.  Raises LocalError."""
        cluster = self.system.cluster
        if processes.wait_gone(self._signal(servers, signal.SIGTERM), processes.STOP_SECONDS_MAX):
            raise LocalError(f"one of the servers {list(servers)} does not stop")
        for server in servers:
            if server in self._liars:
                self._launch_liar(server)
            else:
                self.system.launch(server)
        self.servers.dead.clear()
        end = time.monotonic() + processes.START_SECONDS_MAX
        while True:
            statuses = self.servers.ask()
            if None not in statuses:
                break
            server = statuses.index(None)
            if processes.replica_pid(cluster, server) is None or time.monotonic() > end:
                log_tail = processes.tail_of(processes.server_log(cluster, server))
                raise LocalError(f"server {server} failed to restart: {log_tail}")
        if cluster.replicates_contents:
            require_running(cluster, servers)

    def _launch_liar(self, server: int) -> None:
        cluster = self.system.cluster
        trigger = ("--while", str(self._trigger))
        self.system.launch(server, module="qunfs.bench.adversary.malevolent", arguments=("--kind", LIAR, *trigger))
        if cluster.replicates_contents:
            arguments = [str(cluster.directory), "--server", str(server), "--kind", BLOCK_LIAR, *trigger]
            module = self.system.as_server("qunfs.bench.adversary.lying_blocks").split()
            with open_log(processes.server_log(cluster, server)) as log:
                processes.detached(python_command(*module, *arguments), log)

    def _signal(self, servers: Sequence[int], number: signal.Signals) -> list[int]:
        """Signal the given replicas and their block servers, and return the PIDs of those that were running."""
        cluster = self.system.cluster
        finders = [processes.replica_pid]
        if cluster.replicates_contents:
            finders.append(block_pid)
        pids = [pid for find in finders for server in servers if (pid := find(cluster, server)) is not None]
        for pid in pids:
            processes.send_signal(pid, number)
        return pids

    def _counts(self, *names: str) -> list[int]:
        """Return the sum of the named counters for each server."""
        return [sum(int((status or {}).get(name, 0)) for name in names) for status in self.servers.ask()]


@contextlib.contextmanager
def copy_of(system: System, step: OnProgress) -> Iterator[FaultInjector]:
    """Run another temporary cluster with the same settings and clocks."""
    cluster = system.cluster
    place = system.directory.parent
    contents = "replicated" if cluster.replicates_contents else "local"
    settings: Figures = {"contents": contents, "t": cluster.t, "delay_ms": system.delay_ms, "clocks": system.clocks}
    with temporary_replicas(cluster.b, system.durability, place, step, **settings) as copy, observed(copy) as servers:
        yield FaultInjector(replace(copy, mount_options=system.mount_options), servers)
