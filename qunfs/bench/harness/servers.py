"""What servers did between two moments, from the kernel's accounts and from their own counters."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any, Final

from qunfs.bench.harness.document import Figures, per, significant
from qunfs.bench.harness.processor import children, cpu_s, rss_bytes

Counters = Mapping[str, Any]

FEW: Final = 0.02
"""A server with less than this share of the busiest one's requests was only asked how it is."""


@dataclass(frozen=True, slots=True)
class ServerMoment:
    """One server at one moment; of its counters those that :class:`Work` names are looked at, if it has them."""

    cpu_s: float
    rss_bytes: int
    counters: Counters


def look_at(pids: Sequence[int], counters: Sequence[Counters | None]) -> list[ServerMoment]:
    """All servers now, each with its block server.  Of one on another machine there is only what it says."""
    return [
        ServerMoment(sum(map(cpu_s, [pid, *children(pid)])) if pid else _figure(told, "cpu_s"), rss_bytes(pid), told)
        for pid, told in zip(pids, (one or {} for one in counters), strict=True)
    ]


class Work:
    """What each server did between two moments, the two questions how it is left out of the count."""

    def __init__(self, before: Sequence[ServerMoment], after: Sequence[ServerMoment]) -> None:
        pairs = list(zip(before, after, strict=True))
        self.cpu_s = [
            max(0.0, late.cpu_s - early.cpu_s) if early.cpu_s or early.counters else 0.0 for early, late in pairs
        ]
        self.buried_cpu_s = sum(early.cpu_s for early, late in pairs if early.rss_bytes and not late.rss_bytes)
        """What servers that died here meanwhile had used before.  The kernel's accounts of them are gone."""
        self.requests = [max(0.0, grown(early, late, "frames") - 1) for early, late in pairs]
        self.wire_bytes = sum(grown(early, late, "wire_bytes") for early, late in pairs)
        self.fsyncs = sum(grown(early, late, "fsyncs") for early, late in pairs)
        self.connections = sum(_figure(late.counters, "connections") for late in after)
        self.local_connections = sum(_figure(late.counters, "local_connections") for late in after)
        self.rss_mb = [late.rss_bytes / 1e6 for late in after]

    def cpu_us_per_request(self) -> dict[str, float]:
        """Over the servers that had requests, in microseconds."""
        busy = FEW * max(self.requests, default=0.0)
        each = [cpu * 1e6 / n for cpu, n in zip(self.cpu_s, self.requests, strict=True) if n > busy]
        if not each:
            return {"median": 0.0, "max": 0.0}
        return {"median": significant(median(each)), "max": significant(max(each))}

    def figures(self, operations: float) -> Figures:
        """Those of a run that servers have a part in."""
        return {
            "server_cpu_us_per_request": self.cpu_us_per_request(),
            "server_cpu_us_per_op": per(sum(self.cpu_s) * 1e6, operations),
            "fsyncs_per_op": per(self.fsyncs, operations),
        }


def projected_ops_per_s(n: int, q: int, busiest_us: float, round_trips: float) -> float | None:
    """What n servers with a machine each would do, going by the busiest one's time per request: a projection.

    Each round trip of an operation is a request to q of the n servers.
    """
    time_s = busiest_us * 1e-6 * round_trips
    return significant(n / q / time_s) if time_s > 0 else None


def grown(early: ServerMoment, late: ServerMoment, name: str) -> float:
    """By how much a counter grew; by nothing if the server did not answer, or has started anew."""
    return max(0.0, _figure(late.counters, name) - _figure(early.counters, name)) if early.counters else 0.0


def _figure(told: Counters, name: str) -> float:
    value = told.get(name)
    return float(value) if isinstance(value, int | float) else 0.0
