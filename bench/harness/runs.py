"""Measure one run of clients against servers, and retry runs that other programs disturbed."""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from qunfs.bench.harness.clients import ClientProcessGroup, MergedReports, Progress
from qunfs.bench.harness.cpu_usage import TICKS_PER_S, CpuSample, foreign, sample_cpu
from qunfs.bench.harness.latencies import summary
from qunfs.bench.harness.result_format import FOREIGN_MAX, Figures, per, significant, silent_in
from qunfs.bench.harness.servers import Counters, ServerSample, ServerUsage, projected_ops_per_s, sample_servers
from qunfs.host.processes import children_of

ATTEMPTS: Final = 3
"""Maximum number of attempts at a run during which unrelated programs keep using too much CPU time."""

SHORTEST_S: Final = 0.001
"""Lower bound for a measured duration.

A tiny PostMark run prints all its output at once, so its phases would otherwise appear to take no time.
"""

COUNTABLE_S: Final = 10 / TICKS_PER_S
"""Minimum run length for estimating throughput from the servers' CPU time, which may be counted only in ticks."""

REPAIRS: Final = ("barrier", "copy", "inline_repair")
"""The client's counters whose sum is the number of repairs of unfinished updates."""

OnProgress = Callable[[str], object]
"""A callback that receives a one-line progress message."""
FaultScope = Callable[[], contextlib.AbstractContextManager[object]]
"""A context manager factory that wraps the measured part of a run, and may inject a fault during it."""


class Servers(Protocol):
    """The interface through which a benchmark monitors its servers."""

    @property
    def n(self) -> int:
        """Number of servers."""

    @property
    def q(self) -> int:
        """Number of servers that each operation is sent to."""

    def pids(self) -> Sequence[int]:
        """Return each server's PID in server order, or 0 for a server that is not running."""

    def ask(self) -> Sequence[Counters | None]:
        """Return each server's status counters, or None for a server that does not reply."""


@dataclass(frozen=True, slots=True)
class Timing:
    """The duration and warm-up of a run, the number of runs, and the maximum attempts at a disturbed run."""

    seconds: float
    warm_up_s: float = 1.0
    repeat: int = 1
    attempts: int = ATTEMPTS


@dataclass(frozen=True, slots=True)
class ResourceSample:
    """A sample of the machine's CPU usage and of each server's resource usage and counters."""

    at: CpuSample
    servers: list[ServerSample]


def sample_resources(
    pids: Sequence[int], statuses: Sequence[Counters | None], others: Sequence[int] = ()
) -> ResourceSample:
    """Sample the machine and the servers now.  ``statuses`` holds the counters that the servers have just reported.

    ``others`` lists the PIDs of the benchmark's processes other than the servers and this process.
    """
    block_servers = [child for pid in pids for child in children_of(pid)]
    return ResourceSample(sample_cpu({*pids, *block_servers, *others}), sample_servers(pids, statuses))


class MeasurementInterval:
    """A measurement interval that starts at one resource sample and computes the results from a second."""

    def __init__(self, n: int, q: int, before: ResourceSample) -> None:
        self._n = n
        self._q = q
        self._before = before

    def figures(
        self,
        after: ResourceSample,
        latencies_ns: Sequence[int],
        seconds: float | None,
        client_cpu_s: float,
        client_mb: float,
        counters: Mapping[str, float],
        unknown_cpu_s: float = 0.0,
    ) -> Figures:
        """Return the results of a run, given the sample ``after`` that ends the interval.

        ``seconds`` is the time that the operations took, or None to use the interval's length.  ``unknown_cpu_s`` is
        CPU time of the benchmark's own processes that the samples do not include.
        """
        began = self._before.at
        ended = after.at
        work = ServerUsage(self._before.servers, after.servers)
        done = len(latencies_ns)
        length = max(SHORTEST_S, ended.at - began.at)
        seconds = length if seconds is None else max(SHORTEST_S, seconds)
        # Server counters are sampled after the run ends, many milliseconds later at full load, so correct for that.
        scale = length / seconds
        others = foreign(began, ended, unknown_cpu_s + work.exited_cpu_s)
        rounds = per(counters.get("round_trips", 0), done)
        busiest = work.cpu_us_per_request()["max"]
        is_countable = _is_countable(min(length, seconds), sum(work.cpu_s))
        # Whatever traffic the servers count beyond the clients' is between servers.  Both ends count it, so it is
        # halved.
        clients_bytes = counters.get("wire_bytes", 0)
        return {
            "seconds": round(seconds, 3),
            "operations": done,
            "ops_per_s": per(done, seconds),
            "latency_us": summary(latencies_ns),
            **work.figures(done * scale),
            "client_cpu_us_per_op": per(client_cpu_s * 1e6, done),
            "wire_bytes_per_op": per(clients_bytes, done),
            "peer_bytes_per_op": per(max(0.0, work.wire_bytes / scale - clients_bytes) / 2, done),
            "round_trips_per_op": rounds,
            "requests_per_op": per(counters.get("requests", 0), done),
            "repairs_per_op": per(sum(counters.get(name, 0) for name in REPAIRS), done),
            "retries_per_op": per(counters.get("retries", 0), done),
            "unix_connections": per(work.local_connections, work.connections) if work.connections else None,
            "memory_mb": _memory(work, client_mb),
            "projected_ops_per_s": projected_ops_per_s(self._n, self._q, busiest, rounds) if is_countable else None,
            "foreign_cpu": significant(others.share),
            "stolen_cpu": significant(others.stolen),
            "disturbed": others.share > FOREIGN_MAX,
            **({"silent": work.silent} if work.silent else {}),
        }


def _is_countable(seconds: float, servers_cpu_s: float) -> bool:
    """Return whether a run was long enough, and used enough server CPU time, to project throughput from it.

    Both checks are needed, because a measurement that started late can be long enough but see only idle servers.
    """
    return seconds >= COUNTABLE_S and servers_cpu_s >= 1 / TICKS_PER_S


def _memory(work: ServerUsage, client_mb: float) -> dict[str, float | None]:
    """Return the field ``memory_mb``.  The memory of servers on other machines is unknown, and becomes None."""
    ordered = sorted(work.rss_mb)
    if not ordered:
        return {"server_median": 0, "server_max": 0, "client_max": significant(client_mb)}
    return {
        "server_median": significant(ordered[len(ordered) // 2]) or None,
        "server_max": significant(ordered[-1]) or None,
        "client_max": significant(client_mb),
    }


def loops(
    servers: Servers,
    clients: ClientProcessGroup,
    timing: Timing,
    on_progress: Progress | None = None,
    others: Sequence[int] = (),
    strike: FaultScope = contextlib.nullcontext,
) -> tuple[Figures, MergedReports]:
    """Have the started client processes perform one run, and return its results and their merged reports.

    The results exclude the warm-up.  ``others`` lists the PIDs of any further processes that belong to the benchmark.
    """
    ours = [*clients.pids, *others]
    schedule = clients.begin(timing.warm_up_s, timing.seconds)
    clients.follow(schedule.measured_from, schedule.begin, on_progress)
    window = MeasurementInterval(servers.n, servers.q, sample_resources(servers.pids(), servers.ask(), ours))
    with strike():
        clients.follow(schedule.until, schedule.begin, on_progress)
    ended = MergedReports(clients.reports())
    after = sample_resources(servers.pids(), servers.ask(), ours)
    figures = window.figures(after, ended.latencies_ns, timing.seconds, ended.cpu_s, ended.rss_mb, ended.counters)
    return figures, ended


def progress_of(what: str, timing: Timing, on_progress: OnProgress) -> Progress:
    """Return a progress callback for :func:`loops` that formats a status line and passes it to ``on_progress``."""
    whole = timing.warm_up_s + timing.seconds
    return lambda done, at: on_progress(f"{what}: {min(at, whole):.1f} of {whole:.1f} s, {done} done")


def undisturbed(once: Callable[[], Figures], attempts: int, on_progress: OnProgress) -> Figures:
    """Call ``once`` up to ``attempts`` times, until unrelated programs use little CPU time, and return the best run.

    The best run is the one in which they used the least.
    """
    best: Figures | None = None
    for attempt in range(attempts):
        run = once()
        if best is None or run["foreign_cpu"] < best["foreign_cpu"]:
            best = run
        if not run["disturbed"]:
            break
        if attempt + 1 < attempts:
            on_progress(f"other programs used {run['foreign_cpu']:.0%} of the CPU time; repeating the run")
    assert best is not None
    return best


def repeated(once: Callable[[int], Figures], repeat: int, attempts: int, on_progress: OnProgress) -> list[Figures]:
    """Return ``repeat`` runs, each retried by :func:`undisturbed`.  ``once`` receives the run's number, from 1."""
    return [undisturbed(partial(once, number), attempts, on_progress) for number in range(1, repeat + 1)]


def combined(parts: Sequence[Figures], latencies_ns: Sequence[int], n: int, q: int) -> Figures:
    """Merge the separately measured phases of a run, weighting per-operation values by each phase's operation count."""
    done = sum(part["operations"] for part in parts)
    seconds = sum(part["seconds"] for part in parts)

    def mean(*path: str) -> float:
        total = 0.0
        for part in parts:
            value = part
            for name in path:
                value = value[name]
            total += float(value) * part["operations"]  # type: ignore[arg-type]  # The path ends at a number.
        return per(total, done)

    silent = silent_in(parts)
    rounds = mean("round_trips_per_op")
    busiest = mean("server_cpu_us_per_request", "max")
    per_op: Figures = {name: mean(name) for name in parts[0] if name.endswith("_per_op")}
    is_countable = _is_countable(seconds, per_op["server_cpu_us_per_op"] * 1e-6 * done)
    return {
        "seconds": round(seconds, 3),
        "operations": done,
        "ops_per_s": per(done, seconds),
        "latency_us": summary(latencies_ns),
        "server_cpu_us_per_request": {"median": mean("server_cpu_us_per_request", "median"), "max": busiest},
        **per_op,
        "unix_connections": parts[-1]["unix_connections"],
        "memory_mb": parts[-1]["memory_mb"],
        "projected_ops_per_s": projected_ops_per_s(n, q, busiest, rounds) if is_countable else None,
        "foreign_cpu": mean("foreign_cpu"),
        "stolen_cpu": mean("stolen_cpu"),
        "disturbed": mean("foreign_cpu") > FOREIGN_MAX,
        **({"silent": silent} if silent else {}),
    }
