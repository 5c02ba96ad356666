"""Compare clusters of different fault levels in alternating time slices, so that all see the same noise.

Each slice (*turn*) lasts some tens of milliseconds.

A server cannot die and return within a turn.  So each fault has its own series of rounds, in which all levels have that
fault and alternate with a healthy cluster of the lowest level.  Every share is thus a ratio between neighbouring turns.

A *share* is a cluster's figure divided by that of the healthy cluster of the lowest level.

The PostMark program cannot run in slices, so its transactions are replayed.  Different settings, such as two delays,
are measured one after the other.  So drift cancels between levels, but not between settings.
"""

import contextlib
import random
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from statistics import median
from typing import Final

from qunfs.bench.harness.clients import ClientProcessGroup, client_processes
from qunfs.bench.harness.cpu_usage import foreign, sample_cpu
from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.replicas import configuration
from qunfs.bench.harness.result_format import FOREIGN_MAX, HEALTHY, Figures, significant
from qunfs.bench.harness.rounds import PARTS, blamed_on, ratio_of
from qunfs.bench.harness.runs import OnProgress
from qunfs.bench.harness.servers import projected_ops_per_s
from qunfs.bench.levels.faults import FaultInjector, copy_of
from qunfs.bench.report.published_results import COMPARED_LEVELS
from qunfs.bench.system import processes_of
from qunfs.bench.workloads.counters import counter
from qunfs.bench.workloads.counters.counter_client import increment_of
from qunfs.bench.workloads.micro.in_process import InProcessClient, measure
from qunfs.host.processes import children_of
from qunfs.objects.ids import FIRST_COUNTER
from qunfs.protocol.model.quorum import threshold

_MODULE: Final = "qunfs.bench.levels.turn_client"
_TRANSACTIONS: Final = 6
"""PostMark transactions in each brief measurement of a cluster.  A fixed count gives all clusters the same work."""
_LATENCY_S: Final = 0.015
"""Length of a turn that measures latency.  ``_THROUGHPUT_S`` is the same for throughput."""
_THROUGHPUT_S: Final = 0.05
_INCREMENTS: Final = 8
"""Number of increments in a turn of the projection (see :func:`_projections`)."""
_PASSES: Final = {"PostMark": 1, "latency": 3, "throughput": 1, "projection": 1}
"""Turns per cluster and round, by metric.  Latency gets more, because its short turns vary most and cost least."""
_WARM_UP_ROUNDS: Final = 2


@dataclass(slots=True)
class _Series:
    """The samples of one metric at one fault level, and the function that takes the next sample."""

    level: Figures
    take_turn: Callable[[], float]
    values: list[float] = field(default_factory=list)


def compare_under(
    faults: Sequence[str],
    levels: Sequence[FaultInjector],
    loads: Sequence[int],
    files: int | None,
    seconds: float,
    step: OnProgress,
) -> Figures:
    """Call :func:`compare` for the healthy levels and for each fault, in about ``seconds`` altogether.

    The result is the ``turns`` object of levels.json.
    """
    end = time.monotonic() + seconds
    first = min(levels, key=_rank)
    others = [fault for fault in faults if fault != HEALTHY and any(level.among([fault]) for level in levels)]
    turns: Figures = compare(levels, loads, files, seconds / (1 + len(others)), step) | {"faults": {}}
    with contextlib.ExitStack() as stack:
        baseline = first
        if first.among(others):  # The lowest level has faults of its own, so a second cluster must stay healthy.
            baseline = stack.enter_context(copy_of(first.system, step))
        for done, fault in enumerate(others):
            group = [baseline, *(level for level in levels if level.among([fault]))]
            share_s = (end - time.monotonic()) / (len(others) - done)
            turns["faults"][fault] = compare(group, loads, files, share_s, step, fault)
    return turns


def _rank(level: FaultInjector) -> tuple[int, int]:
    return level.system.cluster.b, level.system.cluster.n


def compare(
    levels: Sequence[FaultInjector],
    loads: Sequence[int],
    files: int | None,
    seconds: float,
    step: OnProgress,
    fault: str = HEALTHY,
) -> Figures:
    """Measure clusters of several fault levels alternately for about ``seconds``, and return the samples as JSON.

    The lowest level stays healthy, and all others have ``fault``.  ``loads`` lists any numbers of clients.  The
    smallest is used for latency, and the largest for throughput.  ``files`` is the number of PostMark files, or None to
    skip PostMark.  Raises LocalError.
    """
    end = time.monotonic() + seconds
    with contextlib.ExitStack() as stack:
        measures: dict[str, list[_Series]] = {}
        pids: list[int] = []
        for index, level in enumerate(sorted(levels, key=_rank)):
            step(f"{level.name}: starting the clients")
            about = stack.enter_context(level.sustained(fault if index else HEALTHY))
            if files:
                pids += stack.enter_context(mounted_with(level.system, ""))
            client = stack.enter_context(_client(level, max(loads, default=1), files))
            replicas = level.servers.pids()
            pids += [*client.pids, *replicas, *(child for pid in replicas for child in children_of(pid))]
            pids += processes_of(level.system.directory)  # A lying block server is no child of its replica.
            config = configuration(level.system, "")
            about |= {name: config[name] for name in ("b", "t", "n", "cluster")}
            turns = {"PostMark": partial(_postmark, client)} if files else {}
            if loads:
                turns["latency"] = partial(_latency_ms, client, min(loads))
                turns["throughput"] = partial(_throughput, client, max(loads))
            for name, turn in turns.items():
                measures.setdefault(name, []).append(_Series(about, turn))
        if loads and fault == HEALTHY and levels[0].system.is_temporary:
            measures["projection"] = list(_projections(levels, stack))
        before = sample_cpu(set(pids))
        rounds = _take_turns(measures, end - time.monotonic(), lambda text: step(f"{fault}: {text}"))
        others = foreign(before, sample_cpu(set(pids))).share
    series = [entry for name, same in measures.items() for entry in _described(name, same)]
    return {"rounds": rounds, "foreign_cpu": significant(others), "disturbed": others > FOREIGN_MAX, "series": series}


def _take_turns(measures: dict[str, list[_Series]], seconds: float, step: OnProgress) -> int:
    """Sample each metric on each cluster in rounds for ``seconds``, and return the round count (at least ``PARTS``)."""
    rng = random.Random(0)  # noqa: S311 - only shuffles the measurement order
    began = time.monotonic()
    rounds = -_WARM_UP_ROUNDS
    step(f"measuring the levels alternately, for {PARTS} rounds and {max(seconds, 0):.0f} s at least")
    while rounds < PARTS or time.monotonic() - began < seconds:
        for name, same in measures.items():
            # A cluster's servers do background cleanup after being measured, which slows the next cluster.  Shuffle, or
            # the same cluster would always pay for it.
            for series in (entry for _ in range(_PASSES[name]) for entry in rng.sample(same, len(same))):
                with blamed_on(f"time slices, {name}, b={series.level['b']}"):
                    value = series.take_turn()
                if rounds >= 0:
                    series.values.append(significant(value))
        rounds += 1
    return rounds


def _described(name: str, same: Sequence[_Series]) -> Iterator[Figures]:
    """Yield each cluster's samples of one metric as a JSON object, with their ratio to the first cluster's."""
    for series in same:
        share = ratio_of(series.values, same[0].values)
        shares = {"share": significant(share.value), "spread": [significant(share.low), significant(share.high)]}
        yield {"measure": name, **series.level, **shares, "values": series.values}


@contextlib.contextmanager
def _client(level: FaultInjector, loops: int, files: int | None) -> Iterator[ClientProcessGroup]:
    system = level.system
    with counter.placed(system, level.servers, counter.Load(loops)) as load:
        task = {
            "cluster": str(system.cluster.directory),
            "client": system.clients[-1],  # The mount uses the first client.
            "counters": counter.counters_of(load, system.cluster.n),
            "directory": str(system.mountpoint),
            "files": files,
            "clocks": system.clocks.path,
        }
        with client_processes(_MODULE, [task], system.scratch) as client:
            yield client
            client.ask({"end": True})


def _postmark(client: ClientProcessGroup) -> float:
    return float(client.ask({"transactions": _TRANSACTIONS})[0])


def _latency_ms(client: ClientProcessGroup, loops: int) -> float:
    ((latencies, _),) = client.ask({"loops": loops, "seconds": _LATENCY_S})
    return float(median(latencies)) * 1000


def _throughput(client: ClientProcessGroup, loops: int) -> float:
    ((latencies, seconds),) = client.ask({"loops": loops, "seconds": _THROUGHPUT_S})
    return len(latencies) / float(seconds)


def _projections(levels: Sequence[FaultInjector], stack: contextlib.ExitStack) -> Iterator[_Series]:
    """Yield a series that estimates throughput with one machine per server, for each fault tolerance (b, t).

    Include the measured clusters' settings, and b=1 and b=5, which the Q/U paper compares.  The replicas run in this
    process, which makes them seem faster than they are.  So these series appear only in the JSON, not in the tables.
    """
    # Skip single-server clusters.  Replicas in one process warm the caches for each other, so a lone one would seem too
    # slow.
    measured = [
        (level.system.cluster.b, level.system.cluster.quorums.t) for level in levels if level.system.cluster.n > 1
    ]
    for b, t in dict.fromkeys([*((b, b) for b in COMPARED_LEVELS), *measured]):
        quorums = threshold(b, t)
        directory = levels[0].system.scratch / f"projection-{b}-{t}"
        directory.mkdir()
        turn = partial(_projected, InProcessClient(directory, b, stack, t), quorums.n, quorums.q)
        yield _Series({"b": b, "t": t, "n": quorums.n, "cluster": None}, turn)


def _projected(core: InProcessClient, n: int, q: int) -> float:
    replica_us, _ = measure(core, increment_of(FIRST_COUNTER), _INCREMENTS)
    return projected_ops_per_s(n, q, replica_us, round_trips=1) or 0.0
