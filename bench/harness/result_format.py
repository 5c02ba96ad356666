"""Untyped figures, for the modules that do not yield rows.  The JSON format is in ``report/json_format.py``."""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Any, Final

from qunfs.bench.rows import FOREIGN_MAX, significant

__all__ = ["FOREIGN_MAX", "WITHOUT_SERVERS", "Figures", "per", "record", "significant", "silent_in"]

Figures = dict[str, Any]
WITHOUT_SERVERS: Final = dict.fromkeys(("b", "t", "n", "q", "durability"))
"""Configuration fields for a baseline that has no servers, such as a local directory."""


def record(configuration: Figures, runs: Sequence[Figures], **more: Any) -> Figures:
    """Return a result record that holds the configuration, the medians over the runs, and the runs themselves."""
    return {**configuration, **medians(runs), **more, "repeat": len(runs), "runs": list(runs)}


def silent_in(runs: Iterable[Figures]) -> list[int]:
    """Return the servers that did not report their status at the start or the end of any of these runs."""
    return sorted({server for run in runs for server in run.get("silent", ())})


def medians(runs: Sequence[Figures]) -> Figures:
    """Return the median of each numeric field over the runs, recursing into nested objects.

    A boolean field, such as ``disturbed``, is true if it is true in any run.
    """
    middle: Figures = {}
    for name in runs[0]:
        values = [run[name] for run in runs if run.get(name) is not None]
        if not values:
            middle[name] = None
        elif isinstance(values[0], bool):
            middle[name] = any(values)
        elif isinstance(values[0], Mapping):
            middle[name] = medians_of_parts([[value] for value in values])[0]
        elif isinstance(values[0], int | float):
            middle[name] = significant(median(values))
    return middle


def medians_of_parts(runs: Sequence[Sequence[Figures]]) -> list[Figures]:
    """Return the medians over the runs separately for each part of a run, such as a phase or an NFS procedure.

    Each part keeps its text fields.
    """
    parts = []
    for same in zip(*runs, strict=True):
        names = {name: value for name, value in same[0].items() if isinstance(value, str)}
        parts.append({**names, **medians(same)})
    return parts


def per(total: float, operations: float) -> float:
    """Return ``total / operations``, rounded, or 0 if there were no operations."""
    return significant(total / operations) if operations else 0.0
