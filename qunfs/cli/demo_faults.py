"""Fault injection for ``qunfs demo``: crash replicas halfway through PostMark, then make others lie."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from qunfs.bench.system import System
from qunfs.bench.workloads.postmark.postmark import Phase, Progress
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

CRASH_TENTH: Final = 6
"""The tenth of PostMark's transactions in which replicas are killed.  The sixth begins halfway."""

RETURN_TENTH: Final = 7
LIE_TENTH: Final = 8

LIAR_MODULE: Final = "qunfs.adversary.malevolent"
LIE: Final = "wrong-answers"


@dataclass(frozen=True, slots=True)
class FaultEvent:
    """A fault or a recovery, which happened ``seconds`` after PostMark started."""

    seconds: float
    text: str


class FaultInjector:
    """The demo's sequence of crashes and lies.

    It advances by one short step at each progress report from PostMark, so that it never blocks the caller for long.
    At most ``b`` replicas are faulty at a time: the lying starts only after the crashed replicas are back.
    """

    def __init__(self, system: System, on_event: Callable[[FaultEvent], None]) -> None:
        b = system.cluster.b
        self._system, self._on_event = system, on_event
        self._steps = self._play() if b else iter(())
        self._start = time.monotonic()
        self._tenths = 0
        self.crashing = list(range(1, 1 + b))
        self.lying = list(range(1 + b, 1 + 2 * b))
        self.doing = dict.fromkeys(range(system.cluster.n), "correct")
        """Map from replica number to its current state: "correct", "killed", "starting" or "lying"."""
        self.roles = dict(self.doing)
        """Map from replica number to its role during the whole run, for the final table."""
        self.finished = b == 0

    def advance(self, progress: Progress) -> None:
        """Record PostMark's progress, and perform the next step of fault injection if it is due."""
        self._tenths = progress.tenths if progress.phase is Phase.TRANSACTIONS else self._tenths
        next(self._steps, None)

    def complete(self) -> None:
        """Run the remaining steps after PostMark has ended, so that every replica is up and can report its counters."""
        self._tenths = LIE_TENTH
        while not self.finished:
            next(self._steps, None)
            time.sleep(processes.POLL_SECONDS)

    def _play(self) -> Iterator[None]:
        """Kill replicas, restart them, then restart others as liars.  Yield wherever a wait is needed."""
        cluster = self._system.cluster
        while self._tenths < CRASH_TENTH:
            yield
        for server in self.crashing:
            processes.kill(cluster, server)
            self._set_state(server, "killed")
        self._emit_event(f"{_name(self.crashing)} killed with SIGKILL; PostMark continues")
        while self._tenths < RETURN_TENTH:
            yield
        began = time.monotonic()
        yield from self._await_listening(self.crashing, {s: self._system.launch(s) for s in self.crashing})
        for server in self.crashing:
            self._set_state(server, "correct", "killed, then back")
        self._emit_event(f"{_name(self.crashing)} back after {time.monotonic() - began:.1f} s")
        while self._tenths < LIE_TENTH:
            yield
        for server in self.lying:
            processes.request_stop(cluster, server)
        while any(processes.replica_pid(cluster, server) is not None for server in self.lying):
            yield
        launched = {s: self._system.launch(s, module=LIAR_MODULE, arguments=("--kind", LIE)) for s in self.lying}
        yield from self._await_listening(self.lying, launched)
        for server in self.lying:
            self._set_state(server, "lying", f"lied ({LIE})")
        self._emit_event(f"{_name(self.lying)} lying from now on ({LIE}); PostMark continues")
        self.finished = True

    def _await_listening(self, servers: list[int], pids: dict[int, int]) -> Iterator[None]:
        """Yield until the given replicas listen.  Raise LocalError if one of them exits instead."""
        cluster = self._system.cluster
        for server in servers:
            self._set_state(server, "starting")
            while not processes.listens(pids[server], cluster.servers[server].port):
                if not processes.arguments_of(pids[server]):
                    reason = processes.tail_of(processes.server_log(cluster, server))
                    raise LocalError(f"server {server} did not start: {reason}")
                yield

    def _set_state(self, server: int, doing: str, role: str | None = None) -> None:
        self.doing[server] = doing
        if role is not None:
            self.roles[server] = role

    def _emit_event(self, text: str) -> None:
        self._on_event(FaultEvent(time.monotonic() - self._start, text))


def _name(servers: list[int]) -> str:
    return ("replica " if len(servers) == 1 else "replicas ") + " and ".join(map(str, servers))
