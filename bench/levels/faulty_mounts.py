"""Mounts with injected server faults, as targets for the ``work`` and ``postmark`` benchmarks."""

import contextlib
import http.client
import math
import re
import socket
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from qunfs.bench.harness.mounting import mounted_with
from qunfs.bench.harness.result_format import Figures
from qunfs.bench.harness.runs import FaultScope
from qunfs.bench.harness.targets import BenchmarkTarget, mounts_of
from qunfs.bench.levels.faults import FaultInjector
from qunfs.bench.system import System
from qunfs.net.host_port import format_address
from qunfs.protocol.model.errors import LocalError


def under(
    faults: FaultInjector, names: Sequence[str], variants: Mapping[str, str], *, with_waits: bool
) -> list[BenchmarkTarget]:
    """Return a benchmark target for each combination of mount options and server fault that the cluster tolerates.

    Set ``with_waits`` for workloads that report no latencies, to read them from the mount's metrics instead.
    Without ``names``, the targets are healthy and name no fault.
    """
    if not names:
        return mounts_of(faults.system, faults.servers, variants)
    targets = []
    for name in faults.among(names):
        for target, options in zip(mounts_of(faults.system, faults.servers, variants), variants.values(), strict=True):
            config = target.configuration | faults.described(name)
            if with_waits:
                waits = MountLatencies(faults.system, options)
                trial = partial(waits.trial, partial(faults.trial, name))
                targets.append(replace(target, configuration=config, mounted=waits.mounted, trial=trial))
            else:
                targets.append(replace(target, configuration=config, trial=partial(faults.trial, name)))
    return targets


class MountLatencies:
    """A collector of the time that a mount waits for replicas, read from its metrics histogram.

    Histogram buckets give only upper bounds.
    """

    def __init__(self, system: System, options: str) -> None:
        self._system = system
        self._options = options
        self._buckets: Counter[float] = Counter()

    @contextlib.contextmanager
    def mounted(self) -> Iterator[Sequence[int]]:
        """Mount with metrics enabled, yield the mount's PIDs, and collect the latency histogram before unmounting."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            host, port = free.getsockname()
        with mounted_with(self._system, f"{self._options},metrics={format_address(host, port)}".strip(",")) as serving:
            yield serving
            self._buckets += buckets_of(_metrics(host, port))

    def trial(self, inner: Callable[..., Figures], measure: Callable[[FaultScope], Figures]) -> Figures:
        """Measure one run through ``inner``, and take its p99 and maximum latency from its mounts' histograms."""

        def timed(strike: FaultScope) -> Figures:
            self._buckets.clear()
            record = measure(strike)
            bounds = {"p99": bound_us(self._buckets, 0.99), "max": bound_us(self._buckets, 1.0)}
            latency = {"latency_us": record["latency_us"] | bounds, "latency_is_bound": True}
            return {**record, **latency, "runs": [record["runs"][0] | latency]}

        return inner(timed)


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
