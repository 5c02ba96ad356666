"""Plot a soak run's speed, latency, CPU, memory and disk use over time."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from qunfs.bench.harness.drawing import Line, time_series_plot

if TYPE_CHECKING:
    from matplotlib.figure import Figure

Figures = Mapping[str, Any]


def soak(records: Sequence[Figures]) -> "Figure | None":
    """Return a figure with a column of panels for each soak record, or None if there is no such record."""
    ours = [one for one in records if one["workload"] == "soak"]
    columns = [(f"b={one['b']}, {one['files']:,} files, {one['variant']}", _panels(one["samples"])) for one in ours]
    return time_series_plot(columns, "minutes") if ours else None


def _panels(samples: Sequence[Figures]) -> dict[str, list[Line]]:
    minutes = [one["at_s"] / 60 for one in samples]

    def whole(name: str, scale: float = 1.0) -> list[Line]:
        return [Line("", minutes, [one[name] * scale for one in samples])]

    def each(name: str) -> list[Line]:
        lines = {process: Line(process.rstrip(" 0123456789")) for process in samples[0]["processes"]}
        for one in samples:
            for process, line in lines.items():
                line.add(one["at_s"] / 60, one["processes"][process][name])
        return list(lines.values())

    return {
        "operations/s": whole("ops_per_s"),
        "% of a passthrough": [
            Line("", minutes, [100 * one["ops_per_s"] / one["passthrough_ops_per_s"] for one in samples])
        ],
        "p99, ms": whole("p99_us", 1e-3),
        "CPU per operation, ms": whole("cpu_us_per_op", 1e-3),
        "memory, MB": each("memory_mb"),
        "disk, MB": each("disk_mb"),
    }
