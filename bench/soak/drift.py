"""Measure drift by comparing the last sixth of a soak run with the second.  The first sixth only warms up caches.

*Drift* is a change in speed or resource use over time under a constant load.  A *tombstone* is the id that a replica
keeps of a removed object.

Replicas keep removed files for a while, so a faster run also uses more memory and disk.  ``--rate`` holds it steady.
"""

from collections.abc import Callable, Sequence
from functools import partial
from statistics import fmean
from typing import Final

from qunfs.bench.harness.result_format import Figures, significant
from qunfs.bench.soak.sampling import BLOCK_SERVER, MOUNT, REPLICA

PARTS: Final = 6
TOMBSTONE_BYTES: Final = 24
"""Bytes subtracted from a replica's disk use per tombstone.  Any space they use beyond this counts as growth."""

_Figure = Callable[[Sequence[Figures]], float]


def _memory_mb(kind: str, sample: Figures) -> float:
    return float(sum(process["memory_mb"] for name, process in sample["processes"].items() if name.startswith(kind)))


def _tombstones(process: Figures) -> int:
    return process.get("tombstones") or 0


def _disk_mb(kind: str, sample: Figures) -> float:
    """Return the disk use of a kind of process, apart from tombstones, which are expected to accumulate."""
    processes = [process for name, process in sample["processes"].items() if name.startswith(kind)]
    return float(sum((each["disk_mb"] or 0) - _tombstones(each) * TOMBSTONE_BYTES / 1e6 for each in processes))


def _mean(get: Callable[[Figures], float]) -> _Figure:
    return lambda samples: fmean(map(get, samples))


def _rate(seconds_per_op: Callable[[Figures], float]) -> _Figure:
    """Return a function that gives the rate over several samples, weighting each by its number of operations."""
    return lambda samples: 1 / fmean(map(seconds_per_op, samples), [sample["operations"] for sample in samples])


_QUNFS_RATE: Final = _rate(lambda sample: 1 / sample["ops_per_s"])
_PASSTHROUGH_RATE: Final = _rate(lambda sample: 1 / sample["passthrough_ops_per_s"])
_PROCESS_GROUPS: Final = {"all": "", "replicas": REPLICA, "block servers": BLOCK_SERVER, "mount": MOUNT}
_FIGURES: Final[dict[str, _Figure]] = {
    "operations/s": _QUNFS_RATE,
    "operations/s of a passthrough": _PASSTHROUGH_RATE,
    "speed, % of the passthrough's": lambda samples: 100 * _QUNFS_RATE(samples) / _PASSTHROUGH_RATE(samples),
    "operations per CPU second": _rate(lambda sample: sample["cpu_us_per_op"] / 1e6),
    "p99, ms": _mean(lambda sample: sample["p99_us"] / 1000),
    "others' share of the CPUs": _mean(lambda sample: sample["foreign_cpu"]),
    **{f"memory of {group}, MB": _mean(partial(_memory_mb, kind)) for group, kind in _PROCESS_GROUPS.items()},
    **{f"disk of {group}, MB": _mean(partial(_disk_mb, kind)) for group, kind in _PROCESS_GROUPS.items()},
    "tombstones, left out of disks": _mean(lambda sample: sum(map(_tombstones, sample["processes"].values()))),
}


def drift(samples: Sequence[Figures]) -> list[Figures]:
    """Return a row per metric with its means in the second and last sixth and their ratio.

    The list is empty if there are fewer than six samples.
    """
    part = len(samples) // PARTS
    if not part:
        return []
    rows = []
    for what, get in _FIGURES.items():
        second = get(samples[part : 2 * part])
        last = get(samples[-part:])
        if second > 0:
            figures = {"second": second, "last": last, "ratio": last / second}
            rows.append({"what": what, **{name: significant(value) for name, value in figures.items()}})
    return rows
