"""Bound the latencies of a job that reports none, by the histogram in its mount's metrics."""

import contextlib
import http.client
import math
import re
import socket
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path

from qunfs.bench.cells.target import Target
from qunfs.bench.rows import Kind, Latency
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError


class MountLatencies:
    """The times for which the mounts of one run have waited for the replicas."""

    def __init__(self) -> None:
        self._buckets: Counter[float] = Counter()

    @contextlib.contextmanager
    def mounted(self, target: Target) -> Iterator[Path]:
        """Mount a target once, and collect the histogram before unmounting, if the mount has one within reach."""
        has_metrics = target.cell.kind is Kind.QUNFS and not target.cell.delay_line
        with socket.create_server(("127.0.0.1", 0)) as free:
            host, port = free.getsockname()
        with target.mounted(1, f"metrics={format_address(host, port)}" if has_metrics else "") as (top,):
            yield top
            if has_metrics:
                self._buckets += buckets_of(_metrics(host, port))

    def bounds(self) -> Latency | None:
        """Return upper bounds on the 99th percentile and the maximum, or None if nothing was collected."""
        return Latency(p99=bound_us(self._buckets, 0.99), max=bound_us(self._buckets, 1.0)) if self._buckets else None


def _metrics(host: str, port: int) -> str:
    try:
        with contextlib.closing(http.client.HTTPConnection(host, port, timeout=30)) as connection:
            connection.request("GET", "/metrics")
            return connection.getresponse().read().decode()
    except (OSError, http.client.HTTPException) as error:
        raise LocalError(f"the mount's metrics on port {port} cannot be read ({error}); measure again") from error


def buckets_of(page: str) -> Counter[float]:
    """Parse a metrics page into a map from each latency bucket's upper bound, in seconds, to its cumulative count."""
    buckets: Counter[float] = Counter()
    for seconds, count in re.findall(r'^qunfs_client_operation_seconds_bucket\{.*le="([^"]+)".*\} (\S+)$', page, re.M):
        buckets[float(seconds)] += int(float(count))
    return buckets


def bound_us(within: Mapping[float, int], share: float) -> float | None:
    """Return an upper bound, in microseconds, on the latency quantile ``share``, or None if no finite bucket has it."""
    enough = [seconds for seconds, count in within.items() if count and count >= share * within[math.inf]]
    return min((seconds * 1e6 for seconds in enough if math.isfinite(seconds)), default=None)
