"""Measure correct clients under attack by Byzantine clients or servers, relative to runs without attackers.

Every run uses a new target counter and new correct clients, because an attack may freeze the counter permanently and
the old clients may remember it.  The correct clients warm up before the attack begins.

An attacker starts with some time at the front of the queue, and with a full budget for delaying writers.  Only a run
that outlasts both shows the lasting loss.  Read the attacked counter's throughput together with the longest wait: a
server that keeps clients from taking turns saves them round trips, but makes some wait far longer.
"""

import contextlib
import select
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Final

import trio

from qunfs.base.own_code import daemon_environment, python_command
from qunfs.bench.adversary import adaptive_liars, attacks, malevolent
from qunfs.bench.adversary.malevolent_client import may_be_attacked
from qunfs.bench.harness.clients import ClientProcessGroup, client_processes
from qunfs.bench.harness.latencies import summary
from qunfs.bench.harness.replicas import configuration, observed
from qunfs.bench.harness.result_format import Figures, record, significant
from qunfs.bench.harness.runs import OnProgress, Servers, Timing, loops, progress_of
from qunfs.bench.system import System, temporary_replicas
from qunfs.bench.workloads.attack.attacked_client import CorrectClientWorkload, Task, make_quiet_directories
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.cluster.file import text_of
from qunfs.host import processes
from qunfs.host.processes import tail_of
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.errors import LocalError

MODULE: Final = "qunfs.bench.workloads.attack.attacked_client"
NONE: Final = "none"
"""Variant name of the baseline runs, which have no attackers."""
OF_READERS: Final = "reader-"
"""Name prefix of the attacks that are made by read-only, root-squashed clients."""
READERS_ROUNDS_PER_S: Final = 45.0
"""Rounds of attack per second by a read-only client.

This is just below the rate at which replicas let such a client repair one object's incomplete updates.
"""
READY_S: Final = 20.0
END_S: Final = 5.0
ANSWER_S: Final = 2.0
"""Timeout for status requests to replicas.  Some Byzantine replicas never reply, and flooded ones reply late."""
RUNS_WITHOUT: Final = 3
"""Minimum number of baseline runs without attackers.  All attacks are compared with their median."""
_BASELINE: Final = Timing(4.0, 1.0)
"""The longest baseline run.  Only attacks need longer ones, to outlast the attacker's initial budgets."""
SLACK_S: Final = 60.0
"""Time allowed in each run for starting processes and polling the servers."""


@dataclass(frozen=True, slots=True)
class Attack:
    """An attack that can be selected by ``name`` on the command line."""

    name: str
    kind: str
    """The key in one of the ``KINDS`` tables of :mod:`qunfs.bench.adversary`."""
    by_servers: bool
    by_readers: bool = False
    """Whether the attackers are read-only clients."""

    @property
    def description(self) -> str:
        """A one-line description of the attack, for ``--list``."""
        if self.by_readers:
            return f"The same as {self.kind}, by clients that may change nothing."
        kinds: Mapping[str, object] = attacks.KINDS
        if self.by_servers:
            kinds = {**malevolent.KINDS, **adaptive_liars.KINDS}
        return str(kinds[self.kind].__doc__).split("\n")[0]


ATTACKS: Final[Mapping[str, Attack]] = {
    attack.name: attack
    for attack in (
        *(Attack(kind, kind, by_servers=False) for kind in attacks.KINDS),
        *(Attack(f"{OF_READERS}{kind}", kind, by_servers=False, by_readers=True) for kind in attacks.OF_READERS),
        *(Attack(kind, kind, by_servers=True) for kind in adaptive_liars.KINDS),
        *(Attack(kind, kind, by_servers=True) for kind in malevolent.KINDS),
    )
}
USUAL: Final = tuple(name for name in ATTACKS if name not in malevolent.KINDS)
"""Names of the default attacks: those that misbehave continuously."""


def plan(b: int, chosen: Sequence[Attack], attackers: Sequence[int]) -> list[tuple[Attack | None, int]]:
    """Return the (attack, number of attackers) pairs to measure at fault level ``b``.

    The baseline without attackers comes first, then the attacks by clients, then the attacks by ``b`` servers.
    """
    by_clients = [(attack, count) for attack in chosen if not attack.by_servers for count in attackers]
    return [(None, 0), *by_clients, *((attack, b) for attack in chosen if attack.by_servers)]


@contextlib.contextmanager
def attackable_cluster(
    b: int, correct: int, attackers: int, durability: str, place: Path | None, on_step: OnProgress
) -> Iterator[tuple[System, Servers]]:
    """Start a temporary cluster that permits attacks, and yield it with its servers.

    It has keys for ``correct`` correct clients, ``attackers`` read-write attackers and ``attackers`` read-only ones.
    """

    def amend(cluster: Cluster) -> Cluster:
        first_reader = correct + attackers
        readers = [
            replace(client, rights="ro", squash="root", uids=(1000, 1000), gids=(1000, 1000))
            for client in cluster.clients[first_reader:]
        ]
        changed = replace(cluster, clients=(*cluster.clients[:first_reader], *readers))
        (cluster.directory / FILE_NAME).write_text(text_of(changed))
        may_be_attacked(changed)
        return changed

    clients = correct + 2 * attackers
    with (
        temporary_replicas(b, durability, place, on_step, clients=clients, amend=amend) as system,
        observed(system) as servers,
    ):
        servers.answer_seconds_max = ANSWER_S
        yield system, servers


class AttackBenchmark:
    """A benchmark that measures the correct clients of one cluster under one attack after another."""

    def __init__(self, system: System, servers: Servers, correct: int, timing: Timing, on_progress: OnProgress) -> None:
        self._system = system
        self._servers = servers
        self._timing = timing
        self._on_progress = on_progress
        self._correct = correct
        self._runs = 0
        self._quiet = trio.run(make_quiet_directories, str(system.cluster.directory), system.cluster.clients[0].name)
        self._lying = False
        """True while the lowest-numbered replicas run Byzantine code instead of the normal server."""
        self._baselines: dict[CorrectClientWorkload, Figures] = {}

    def measure(self, attack: Attack | None, attackers: int) -> list[Figures]:
        """Measure each workload under an attack, and return one record per workload.

        Call this first with ``(None, 0)`` to measure the baseline.  The baseline gets more runs, and its first run is
        discarded, because newly started replicas are slower.
        """
        timing = self._timing
        repeat = timing.repeat
        discarded = 0
        if attack is None:
            repeat = max(RUNS_WITHOUT, repeat)
            discarded = 1
            if timing.seconds > _BASELINE.seconds:
                timing = _BASELINE
        runs: dict[CorrectClientWorkload, list[Figures]] = {work: [] for work in CorrectClientWorkload}
        name = NONE if attack is None else attack.name
        for _ in range(discarded + repeat):
            with self._under_attack(attack, attackers) as (clients, pids):
                for work in CorrectClientWorkload:
                    clients.send({"work": work})
                    runs[work].append(self._run(clients, pids, timing, f"b={self._system.cluster.b}, {name}, {work}"))
        return [self._record(name, attackers, work, same[discarded:]) for work, same in runs.items()]

    def _run(self, clients: ClientProcessGroup, attackers: Sequence[int], timing: Timing, what: str) -> Figures:
        on_progress = progress_of(what, timing, self._on_progress)
        figures, together = loops(self._servers, clients, timing, on_progress, attackers)
        waits = [*together.latencies_ns, *(late for each in together.overdue_ns for late in each)]
        return {**figures, "latency_us": summary(waits)}

    def _record(self, name: str, attackers: int, work: CorrectClientWorkload, runs: list[Figures]) -> Figures:
        has_one_client = work in (CorrectClientWorkload.FILES, CorrectClientWorkload.QUIET)
        count = 1 if has_one_client else self._correct
        operation = "transaction" if work is CorrectClientWorkload.FILES else "increment"
        config = configuration(
            self._system, "attack", operation=operation, variant=name, clients=count, processes=count
        )  # fmt: skip
        result = record(config, runs, work=str(work), attackers=attackers)
        return {**result, **shares(result, self._baselines.setdefault(work, result))}

    # ---- Starting the correct clients and the attackers

    @contextlib.contextmanager
    def _under_attack(
        self, attack: Attack | None, attackers: int
    ) -> Iterator[tuple[ClientProcessGroup, Sequence[int]]]:
        """Warm up new correct clients, then start the attack.  Yield the clients and the attacker processes' pids."""
        self._runs += 1
        if attack is not None and attack.by_servers:
            begun = self._system.scratch / f"begun-{self._runs}"
            self._start_byzantine_servers(attack, begun, attackers)
            with self._correct_clients() as clients:
                begun.touch()
                yield clients, ()
            return
        if self._lying:
            self._restart(range(self._system.cluster.b), [], processes.SERVE)
            self._lying = False
        with self._correct_clients() as clients:
            if attack is None:
                yield clients, ()
                return
            names = self._attacker_names(attack, attackers)
            with malevolent_clients(
                self._system, attack, names, self._target_counter, self._seconds_max, self._quiet
            ) as pids:
                yield clients, pids

    def _attacker_names(self, attack: Attack, attackers: int) -> list[str]:
        """Return the names of the clients whose keys the attackers use."""
        names = [client.name for client in self._system.cluster.clients[self._correct :]]
        if attack.by_readers:  # The second half are the read-only clients.
            names = names[len(names) // 2 :]
        return names[:attackers]

    @property
    def _target_counter(self) -> int:
        """The id of the counter that is attacked in the current run.

        As for every object that the correct clients use, the id makes them contact the lowest-numbered servers first,
        which are the ones that turn Byzantine.
        """
        n = self._system.cluster.n
        return (FIRST_COUNTER // n + 1 + self._runs * (1 + self._correct)) * n

    @property
    def _seconds_max(self) -> float:
        """Time after which attackers exit on their own, in case the benchmark fails to stop them."""
        return len(CorrectClientWorkload) * (self._timing.warm_up_s + self._timing.seconds) + SLACK_S

    def _correct_clients(self) -> contextlib.AbstractContextManager[ClientProcessGroup]:
        cluster = self._system.cluster
        first = self._target_counter
        tasks = [
            Task(
                str(cluster.directory), cluster.clients[i].name, first, first + (1 + i) * cluster.n, i == 0, self._quiet
            )
            for i in range(self._correct)
        ]
        return client_processes(MODULE, [asdict(task) for task in tasks], self._system.scratch)

    def _start_byzantine_servers(self, attack: Attack, begun: Path, count: int) -> None:
        """Restart the first ``count`` servers as Byzantine replicas.

        The kinds that support a delayed start behave correctly until the file ``begun`` exists.
        """
        arguments = ["--kind", attack.kind]
        if attack.kind in adaptive_liars.KINDS:
            arguments += ["--once", str(begun)]
        self._restart(range(count), arguments, "qunfs.bench.adversary.malevolent")
        self._lying = True

    def _restart(self, servers: range, arguments: Sequence[str], module: str) -> None:
        cluster = self._system.cluster
        processes.stop(cluster, servers)
        processes.start_and_wait(cluster, servers, [*arguments, *self._system.arguments], module=module)
        self._servers.ask()  # The status request waits until the restarted servers are reachable.


def shares(result: Figures, without: Figures) -> Figures:
    """Return a record's goodput and latencies divided by the baseline's, or None where the baseline is 0."""

    def share(value: float, of: float) -> float | None:
        return significant(value / of) if of else None

    latency = result["latency_us"]
    usual = without["latency_us"]
    return {
        "goodput_share": share(result["ops_per_s"], without["ops_per_s"]),
        "p99_share": share(latency["p99"], usual["p99"]),
        "longest_wait_share": share(latency["max"], usual["max"]),
    }


def joined(rounds: Sequence[Sequence[Figures]]) -> list[Figures]:
    """Merge repetitions of the benchmark whose results are in the same order, taking the median of each ratio."""
    records = []
    for same in zip(*rounds, strict=True):
        of_rounds = [{name: result[name] for name in shares(result, result)} for result in same]
        runs = [run | ratios for result, ratios in zip(same, of_rounds, strict=True) for run in result["runs"]]
        records.append(record(same[0], runs))
    return records


# ---- Byzantine client processes


@contextlib.contextmanager
def malevolent_clients(
    system: System, attack: Attack, names: Sequence[str], target: int, seconds_max: float, files: Sequence[int] = ()
) -> Iterator[list[int]]:
    """Run one attacker process per name against the counter ``target`` during the block, and yield their pids.

    Raises LocalError if an attacker fails to start or exits early.
    """
    started: list[subprocess.Popen[bytes]] = []
    log = system.scratch / "attackers.log"
    try:
        for name in names:
            command = python_command("qunfs.bench.adversary.malevolent_client", str(system.cluster.directory))
            command += ["--client", name, "--kind", attack.kind, "--target", str(target)]
            command += ["--seconds", str(seconds_max)]
            if files:
                command += ["--files", *map(str, files)]
            if attack.by_readers:
                command += ["--rate", str(READERS_ROUNDS_PER_S)]
            with log.open("ab") as errors:
                started.append(
                    subprocess.Popen(
                        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors,
                        start_new_session=True, cwd="/", env=daemon_environment(),
                    )
                )  # fmt: skip
        for process in started:
            if _first_line(process, READY_S) is None:
                raise LocalError(f"an attacker failed to start: {tail_of(log)}; try fewer --attackers")
        yield [process.pid for process in started]
        if any(process.poll() is not None for process in started):
            raise LocalError(f"an attacker exited early: {tail_of(log)}; try shorter --seconds")
    finally:
        for process in started:
            process.terminate()
        for process in started:
            try:
                process.communicate(timeout=END_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.communicate()


def _first_line(process: subprocess.Popen[bytes], seconds_max: float) -> bytes | None:
    """Return a process's first line of output, or None if it prints nothing within the timeout."""
    assert process.stdout is not None
    ready, _, _ = select.select([process.stdout], [], [], seconds_max)
    return (process.stdout.readline() or None) if ready else None
