"""Rounds in which each contestant is started anew and does every operation with every number of clients."""

import contextlib
import itertools
import os
import secrets
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Final

from qunfs.bench.counter import Tell, configuration
from qunfs.bench.measuring.clients import Clients, client_processes
from qunfs.bench.measuring.document import Figures, per, record
from qunfs.bench.measuring.processor import cpu_s
from qunfs.bench.measuring.rounds import over_rounds, set_ratio
from qunfs.bench.measuring.runs import Servers, Timing, look, loops, undisturbed
from qunfs.bench.mounted import NOT_COUNTED, NoServers, mounted_with, traffic
from qunfs.bench.nfs_server import contestants
from qunfs.bench.nfs_server.client import Job, opened
from qunfs.bench.nfs_server.contestants import Serving
from qunfs.bench.nfs_server.workloads import Directory, check
from qunfs.bench.system import System
from qunfs.protocol.model.errors import LocalError

MODULE: Final = "qunfs.bench.nfs_server.client"
GANESHA: Final = "ganesha"
VARIANTS: Final = {"nfs": contestants.nfs, GANESHA: contestants.ganesha, "fuse": contestants.fuse}
OPERATIONS: Final = ("getattr", "create", "transaction")
SETTLING_UPDATES: Final = 32
"""More than it takes for qunfs to open a lease, so that the first run has delegations like the others."""
PREPARE_SECONDS_MAX: Final = 600.0

Runs = dict[tuple[str, int], Figures]
"""Those of one turn, by operation and number of clients."""


class Comparison:
    """The benchmark on a system that is not mounted; ``files`` are PostMark's, of all clients together."""

    def __init__(self, system: System, servers: Servers, timing: Timing, files: int, step: Tell, tell: Tell) -> None:
        self._system, self._servers, self._timing, self._files = system, servers, timing, files
        self._step, self._tell = step, tell
        self._expected: dict[Path, dict[str, int]] = {}
        """The files that each run's directory must have, with their sizes."""

    def in_turns(self, variants: Sequence[str], counts: Sequence[int]) -> list[Figures]:
        """A record for each operation, number of clients and variant.  Raises LocalError."""
        self._step("starting the clients")
        tasks = [{"number": number} for number in range(max(counts))]
        with client_processes(MODULE, tasks, self._system.scratch) as clients:
            groups = {count: clients.first(count) for count in counts}
            rounds = [
                self._records({variant: self._turn(variant, groups, number) for variant in variants}, min(counts))
                for number in range(1, self._timing.repeat + 1)
            ]
        self._check()
        return over_rounds(rounds)

    def _turn(self, variant: str, groups: Mapping[int, Clients], number: int) -> Runs:
        runs: Runs = {}
        home = f"{variant}-{number}"
        with (
            _blamed_on(variant),
            VARIANTS[variant](self._system) as serving,
            opened(serving.address, serving.top) as at,
        ):
            at.mkdir(home)
            at.enter(home)
            for name in range(SETTLING_UPDATES):
                at.create(str(name), b"")
            for operation, count in itertools.product(OPERATIONS, groups):
                self._step(f"{variant}, {operation} by {count}, round {number} of {self._timing.repeat}")
                once = partial(self._run, variant, serving, at, home, operation, groups[count])
                runs[operation, count] = undisturbed(once, self._timing.attempts, self._tell)
        return runs

    def _run(
        self, variant: str, serving: Serving, at: Directory, home: str, operation: str, clients: Clients
    ) -> Figures:
        """One run in a new directory.  The clients know nothing of requests: those are taken with the warm-up."""
        is_ours, name = variant != GANESHA, secrets.token_hex(8)
        servers = self._servers if is_ours else NoServers()
        job = Job(serving.address, serving.top, f"{home}/{name}", operation, max(1, self._files // len(clients.pids)))
        at.mkdir(name)
        clients.ask(asdict(job), PREPARE_SECONDS_MAX)
        if operation == "transaction":
            os.sync()  # or its stable writes would wait for what others wrote before

        before, before_s = look(servers.pids(), servers.ask()), sum(map(cpu_s, serving.pids))
        figures, ended = loops(servers, clients, self._timing, self._on_progress, serving.pids)
        totals = traffic(before, look(servers.pids(), servers.ask()), servers.q)
        totals["serving_cpu_us"] = (sum(map(cpu_s, serving.pids)) - before_s) * 1e6

        left = clients.ask({})
        top = self._system.mountpoint if is_ours else contestants.beneath_ganesha(self._system)
        self._expected[top / job.directory] = {file: size for one in left for file, size in one["sizes"].items()}
        costs = {f"{what}_per_op": per(total, ended.done) for what, total in totals.items()}
        grouped = per(sum(one["updates"] for one in left), totals["round_trips"]) or None
        return {**figures, **costs, **NOT_COUNTED, "updates_per_round_trip": grouped}

    def _on_progress(self, done: int, at: float) -> None:
        self._tell(f"{at:.1f} s, {done} done")

    def _records(self, turns: Mapping[str, Runs], fewest: int) -> list[Figures]:
        """Those of one round, with the ratios within it."""
        records = []
        for (operation, count), variant in itertools.product(turns["nfs"], turns):
            run = turns[variant][operation, count]
            set_ratio("speedup", run, turns[variant][operation, fewest])
            if variant == "nfs":
                for other in sorted(turns.keys() - {variant}):
                    set_ratio(f"share_of_{other}", run, turns[other][operation, count])
            load = {"clients": count, "processes": count, "files": self._files if operation == "transaction" else None}
            made = configuration(self._system, "nfs-server", operation=operation, variant=variant, **load)
            if variant == GANESHA:
                made |= dict.fromkeys(("b", "t", "n", "q", "durability"))
            records.append(record(made, [run]))
        return records

    def _check(self) -> None:
        self._step("checking names and contents")
        with _blamed_on("the final check"), mounted_with(self._system, ""):
            for directory, sizes in self._expected.items():
                check(directory, sizes)


@contextlib.contextmanager
def _blamed_on(what: str) -> Iterator[None]:
    try:
        yield
    except (LocalError, OSError) as error:
        raise LocalError(f"{what}: {error}") from error
