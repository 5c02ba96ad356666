"""Latency statistics.  Every sample is kept, in nanoseconds, so percentiles are exact."""

import base64
import math
from array import array
from collections.abc import Iterable, Sequence
from typing import Final

PERCENTILES: Final = (("p50", 50.0), ("p90", 90.0), ("p99", 99.0), ("p99.9", 99.9))


def percentile(ordered: Sequence[int], percent: float) -> float:
    """Return the nearest-rank percentile of sorted latencies, or 0 if there are none."""
    if not ordered:
        return 0.0
    return float(ordered[max(0, math.ceil(len(ordered) * percent / 100) - 1)])


def summary(latencies_ns: Iterable[int]) -> dict[str, float]:
    """Return the mean, standard deviation, percentiles and maximum of the latencies, in microseconds."""
    ordered = sorted(latencies_ns)
    count = max(1, len(ordered))
    mean = sum(ordered) / count
    deviation = math.sqrt(sum((latency - mean) ** 2 for latency in ordered) / count)
    statistics = {name: percentile(ordered, percent) for name, percent in PERCENTILES}
    statistics |= {"mean": mean, "deviation": deviation, "max": float(ordered[-1] if ordered else 0)}
    return {name: round(value / 1000, 1) for name, value in statistics.items()}


def packed(latencies_ns: array[int]) -> str:
    """Encode latencies as base64 text.  The byte order is native, so only the same machine should decode it."""
    return base64.b64encode(latencies_ns.tobytes()).decode("ascii")


def unpacked(text: str) -> array[int]:
    """Decode latencies that :func:`packed` encoded."""
    latencies: array[int] = array("Q")
    latencies.frombytes(base64.b64decode(text))
    return latencies
