"""Time the parts of a run, and turn what they have used into figures.  The costs are the same for every job."""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from statistics import fmean, median, pstdev
from typing import Final, Literal

from qunfs.bench.cells.target import OnStep, Strike, Target
from qunfs.bench.measure import usage
from qunfs.bench.rows import FOREIGN_MAX, Case, Figures, Latency, Memory, Metric, OverServers, Scalar, significant

_SHORTEST_S: Final = 0.001
"""Lower bound for a time.  A tiny PostMark prints all its output at once."""
_COUNTABLE_S: Final = 0.1
"""Shortest run from which the servers' capacity is projected."""
_IDLE_SHARE: Final = 0.02
"""Share of the busiest server's requests below which a server has served only status requests."""
_REPAIRS: Final = ("barrier", "copy", "inline_repair")


@dataclass(slots=True)
class Timed:
    """One timed part of a run.  The job sets these fields, inside its ``with`` block or afterwards."""

    operations: int = 1
    seconds: float = 0.0
    """The time of the operations.  It is the length of the block, unless the job sets it."""
    ops_per_s: float | None = None
    """The speed, if it is not the quotient of the two."""
    latencies_ns: Sequence[int] = ()
    latency_us: Latency | None = None
    """The distribution, if the single latencies are not known."""
    client_cpu_s: float = 0.0
    """The processor time of the job's clients.  The meter adds that of the mounts."""
    client_mb: float = 0.0
    counters: Mapping[str, float] | None = None
    """The clients' own counts of round trips and bytes.  Without them, the servers' counts stand in."""
    metric: Metric | None = None
    system_calls: int | None = None
    extra: dict[str, Scalar] = field(default_factory=dict)
    projected_from: Literal["busiest", "all"] | None = "busiest"
    """Whose processor time gives the projection.  That of all servers includes what they do for each other."""
    is_in_whole: bool = True
    """False for a part that does not count towards the whole run."""


@dataclass(slots=True)
class _Used:
    """What a timed part has used."""

    timed: Timed
    length_s: float
    mount_cpu_s: float
    others: float
    stolen: float
    by_server: list[dict[str, float]]


class Meter:
    """The instruments for one run."""

    def __init__(
        self, case: Case, target: Target, strike: Strike, pids: Callable[[], Iterable[int]], on_progress: OnStep
    ) -> None:
        self.progress = on_progress
        """Shows a line about the progress of the run."""
        self.silent: set[int] = set()
        """The servers that gave no status at the start or the end of a part."""
        self.own_pids: set[int] = set()
        """Daemons that the job has started, which would otherwise count as other programs."""
        self.sliced = Figures()
        """The speed of a sliced job's run."""
        self._case = case
        self._target = target
        self._strike = strike
        self._pids: Callable[[], list[int]] = lambda: [*pids(), *self.own_pids]
        self._parts: dict[Case, dict[str, _Used]] = defaultdict(dict)
        self._wholes: dict[Case, Timed] = {}
        self._servers: list[usage.Server] = []
        self._server_mb: list[float] = []
        self._mount_mb = 0.0

    @contextmanager
    def timed(self, part: str = "", case: Case | None = None) -> Iterator[Timed]:
        """Time the block as the whole run, or as one ``part`` of it.  A run may measure several cases."""
        target = self._target
        timed = Timed()
        before = usage.servers(target.server_pids(), target.statuses())
        mounts = usage.Processes(target.mount_pids())
        machine = usage.Machine(self._pids())
        with self._strike.during():
            began = time.monotonic()
            yield timed
            length_s = max(_SHORTEST_S, time.monotonic() - began)
        others, stolen = usage.Machine(self._pids()).lost_since(machine)
        mount_cpu_s = usage.Processes(target.mount_pids()).since(mounts)
        self._servers = usage.servers(target.server_pids(), target.statuses())
        pairs = list(zip(before, self._servers, strict=False))  # A resize changes their number.
        timed.seconds = timed.seconds or length_s
        grown = [late.since(early) for early, late in pairs]
        used = _Used(timed, length_s, mount_cpu_s, others * target.knows_processes, stolen, grown)
        self._parts[case or self._case][part] = used
        self.silent |= {server for server, pair in enumerate(pairs) if not all(one.status for one in pair)}
        self._server_mb = [usage.rss_mb(pid) for pid in target.server_pids() if pid]
        self._mount_mb = max(map(usage.rss_mb, target.mount_pids()), default=0.0)

    def whole(self, case: Case | None = None) -> Timed:
        """Return the figures of a run with parts, to set ``ops_per_s`` or ``extra``.  Others are the parts' sums."""
        return self._wholes.setdefault(case or self._case, Timed())

    def slice(self, operations: float, seconds: float) -> None:
        """Record the speed of a sliced job's run.  Sampling the costs would take longer than the run."""
        self.sliced = Figures(operations=operations, seconds=seconds, ops_per_s=per(operations, seconds))

    def results(self) -> Iterator[tuple[Case, str, Figures]]:
        """Yield the figures of each case and part, those of a whole run before its parts."""
        if self.sliced.seconds is not None:
            yield self._case, "", self.sliced
        for case, parts in self._parts.items():
            if "" not in parts:
                counted = [used for used in parts.values() if used.timed.is_in_whole] or [*parts.values()]
                yield case, "", self._figures(counted, self.whole(case))
            yield from ((case, part, self._figures([used], used.timed)) for part, used in parts.items())

    def _figures(self, parts: Sequence[_Used], own: Timed) -> Figures:
        """Return the figures of some parts together.  ``own`` has those that are no sums."""
        done = sum(used.timed.operations for used in parts)
        seconds = max(_SHORTEST_S, sum(used.timed.seconds for used in parts))
        latencies_ns = [ns for used in parts for ns in used.timed.latencies_ns]
        latency = own.latency_us or latency_of(latencies_ns)
        mount_cpu_s = sum(used.mount_cpu_s for used in parts)
        client_mb = max(self._mount_mb, *[used.timed.client_mb for used in parts])
        lengths = [used.length_s for used in parts]
        stolen = fmean([used.stolen for used in parts], lengths)
        foreign = min(1.0, fmean([used.others for used in parts], lengths) + stolen)

        cpu_s = _by_server(parts, "cpu_s")
        requests = _by_server(parts, "frames")
        busy = _IDLE_SHARE * max(requests, default=0.0)
        each_us = [cpu * 1e6 / count for cpu, count in zip(cpu_s, requests, strict=True) if count > busy]
        servers_bytes = sum(_by_server(parts, "wire_bytes"))
        has_servers = bool(self._servers)
        n, q = (self._target.servers.n, self._target.servers.q) if has_servers else (1, 1)
        is_counted = all(used.timed.counters is not None for used in parts)
        counts = {"wire_bytes": servers_bytes, "requests": sum(requests), "round_trips": sum(requests) / q}

        def per_op(total: float, *, is_known: bool = True) -> float | None:
            return per(total, done) if done and is_known else None

        def counted(*names: str) -> float | None:
            if not is_counted:
                return per_op(counts.get(names[0], 0), is_known=has_servers and names[0] in counts)
            return per_op(sum((used.timed.counters or {}).get(name, 0) for used in parts for name in names))

        busiest_s = max(each_us, default=0.0) * 1e-6 * (counted("round_trips") or 0)
        capacities = {"busiest": per(n / q, busiest_s), "all": per(n * done, sum(cpu_s)), None: 0.0}
        # Both ends count the bytes between servers.
        peer_bytes = max(0.0, servers_bytes - done * (counted("wire_bytes") or 0)) / 2
        connections = sum(server.figure("connections") for server in self._servers)
        local_connections = sum(server.figure("local_connections") for server in self._servers)
        return Figures(
            seconds=significant(seconds),
            operations=done,
            ops_per_s=significant(own.ops_per_s or done / seconds),
            latency_us=latency,
            metric=own.metric,
            server_cpu_us_per_request=OverServers(*_median_and_max(each_us)),
            server_cpu_us_per_op=per_op(sum(cpu_s) * 1e6, is_known=has_servers),
            busiest_server_cpu_us_per_op=per_op(max(cpu_s, default=0.0) * 1e6, is_known=has_servers),
            client_cpu_us_per_op=per_op((mount_cpu_s + sum(used.timed.client_cpu_s for used in parts)) * 1e6),
            mount_cpu_us_per_op=per_op(mount_cpu_s * 1e6) or None,
            wire_bytes_per_op=counted("wire_bytes"),
            peer_bytes_per_op=per_op(peer_bytes, is_known=is_counted and has_servers),
            round_trips_per_op=counted("round_trips"),
            requests_per_op=counted("requests"),
            repairs_per_op=counted(*_REPAIRS),
            retries_per_op=counted("retries"),
            fsyncs_per_op=per_op(sum(_by_server(parts, "fsyncs")), is_known=has_servers),
            unix_connections=per(local_connections, connections) if connections else None,
            memory_mb=Memory(*_median_and_max(self._server_mb), client_max=significant(client_mb) or None),
            projected_ops_per_s=(capacities[own.projected_from] or None) if seconds >= _COUNTABLE_S else None,
            foreign_cpu=significant(foreign),
            stolen_cpu=significant(stolen),
            disturbed=foreign > FOREIGN_MAX,
            struck_after_s=self._strike.struck_after_s,
            stall_ms=None if self._strike.struck_after_s is None else per(latency.max or 0, 1000) or None,
            lies=self._strike.lies,
            block_lies=self._strike.block_lies,
            system_calls=own.system_calls,
            extra=frozendict(own.extra),
        )


def _median_and_max(values: Sequence[float]) -> tuple[float | None, float | None]:
    return (significant(median(values)), significant(max(values))) if values else (None, None)


def _by_server(parts: Sequence[_Used], name: str) -> list[float]:
    """Return the growth of a counter at each server, over some parts."""
    each = [[grown.get(name, 0.0) for grown in used.by_server] for used in parts]
    return [*map(sum, zip(*each, strict=False))]


def latency_of(latencies_ns: Iterable[int]) -> Latency:
    """Return the distribution of some latencies.  The percentiles are those of the nearest rank."""
    ordered = sorted(ns / 1000 for ns in latencies_ns)
    if not ordered:
        return Latency()
    percentiles = [ordered[math.ceil(len(ordered) * share) - 1] for share in (0.5, 0.9, 0.99, 0.999)]
    return Latency(*[round(us, 1) for us in (*percentiles, fmean(ordered), pstdev(ordered), ordered[-1])])


def per(total: float, operations: float) -> float:
    """Return a rounded quotient, or 0 if there were no operations."""
    return significant(total / operations) if operations else 0.0
