"""Compute the servers' resource usage between two samples, from kernel accounting and the servers' own counters."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any, Final

from qunfs.bench.harness.cpu_usage import cpu_s, rss_bytes
from qunfs.bench.harness.result_format import Figures, per, significant
from qunfs.host.processes import children_of

Counters = Mapping[str, Any]

FEW: Final = 0.02
"""Fraction of the busiest server's requests below which a server counts as idle, having served only status requests."""


@dataclass(frozen=True, slots=True)
class ServerSample:
    """A sample of one server's CPU time, memory and status counters.  Missing counters are treated as zero."""

    cpu_s: float
    rss_bytes: int
    counters: Counters


def sample_servers(pids: Sequence[int], counters: Sequence[Counters | None]) -> list[ServerSample]:
    """Sample all servers, including the CPU time of each one's block server.

    For a server on another machine, only its self-reported values are available.
    """
    samples = []
    for pid, reply in zip(pids, counters, strict=True):
        status = reply or {}
        used_s = sum(map(cpu_s, [pid, *children_of(pid)])) if pid else _figure(status, "cpu_s")
        samples.append(ServerSample(used_s, rss_bytes(pid), status))
    return samples


class ServerUsage:
    """Each server's resource usage between two samples.  Request counts exclude the sampling's own status request."""

    def __init__(self, before: Sequence[ServerSample], after: Sequence[ServerSample]) -> None:
        pairs = list(zip(before, after, strict=True))
        self.cpu_s = [
            max(0.0, late.cpu_s - early.cpu_s) if early.cpu_s or early.counters else 0.0 for early, late in pairs
        ]
        self.exited_cpu_s = sum(early.cpu_s for early, late in pairs if early.rss_bytes and not late.rss_bytes)
        """CPU time that local servers which died during the interval had used before it.

        The kernel no longer reports this time, so the second sample lacks it.
        """
        self.requests = [max(0.0, grown(early, late, "frames") - 1) for early, late in pairs]
        # Under load, the kernel's figure is read well after the counters, and misses some of the counted requests.  A
        # server's own figure covers exactly those, but omits its block server.  So use the larger.
        self._requests_cpu_s = [max(cpu, grown(*pair, "cpu_s")) for cpu, pair in zip(self.cpu_s, pairs, strict=True)]
        self.wire_bytes = sum(grown(early, late, "wire_bytes") for early, late in pairs)
        self.fsyncs = sum(grown(early, late, "fsyncs") for early, late in pairs)
        self.connections = sum(_figure(late.counters, "connections") for late in after)
        self.local_connections = sum(_figure(late.counters, "local_connections") for late in after)
        self.silent = [server for server, pair in enumerate(pairs) if not all(sample.counters for sample in pair)]
        """The servers that did not report their status for one of the two samples, or for both."""
        self.rss_mb = [late.rss_bytes / 1e6 for late in after]

    def cpu_us_per_request(self) -> dict[str, float]:
        """Return the median and maximum CPU microseconds per request among the servers that were not idle."""
        busy = FEW * max(self.requests, default=0.0)
        each = [cpu * 1e6 / n for cpu, n in zip(self._requests_cpu_s, self.requests, strict=True) if n > busy]
        if not each:
            return {"median": 0.0, "max": 0.0}
        return {"median": significant(median(each)), "max": significant(max(each))}

    def figures(self, operations: float) -> Figures:
        """Return the server-side result fields for a run with the given number of operations."""
        return {
            "server_cpu_us_per_request": self.cpu_us_per_request(),
            "server_cpu_us_per_op": per(sum(self.cpu_s) * 1e6, operations),
            "fsyncs_per_op": per(self.fsyncs, operations),
        }


def projected_ops_per_s(n: int, q: int, busiest_us: float, round_trips: float) -> float | None:
    """Estimate the throughput if each server had its own machine, from the busiest server's CPU time per request.

    Each round trip of an operation sends a request to q of the n servers.
    """
    time_s = busiest_us * 1e-6 * round_trips
    return significant(n / q / time_s) if time_s > 0 else None


def grown(early: ServerSample, late: ServerSample, name: str) -> float:
    """Return the increase of a server's counter, or 0 if the server did not reply or a restart lowered the counter."""
    if not early.counters:
        return 0.0
    return max(0.0, _figure(late.counters, name) - _figure(early.counters, name))


def _figure(status: Counters, name: str) -> float:
    value = status.get(name)
    return float(value) if isinstance(value, int | float) else 0.0
