"""Format the state of replicas for ``qunfs status``, ``top`` and ``compact``."""

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from qunfs.admin.health.codes import Problem
from qunfs.admin.health.replicas import ClusterStatus, Suspect, what_is_missing
from qunfs.base.formatting import counted, named, size
from qunfs.cli.text_layout import wrapped
from qunfs.maintenance.scan.replica_status import HELD, UPDATES

FIGURES: Final = {
    "updates": UPDATES,
    "queries": ("queries",),
    "repairs": ("barrier", "copy", "adopted"),
    "object syncs": ("syncs",),
}
"""Map from column heading to the replica counters that are summed for that column."""

SPACE: Final = dict(zip(("live objects", "removed", "tombstones", "in use", "on disk"), HELD, strict=True))
"""Map from the heading of each storage column to its key in a replica's status."""


def headline(status: ClusterStatus) -> str:
    """Return a line that says how many replicas respond, and whether operations can proceed."""
    n = status.cluster.n
    waiting = what_is_missing(status)
    answer = f"{len(status.replicas)} of {counted(n, 'replica')} answer{'s' if n == 1 else ''}"
    return f"{answer}; operations " + (f"wait: {waiting}" if waiting else "run")


def space_cells(row: Mapping[str, Any]) -> list[str]:
    """Return a replica's object counts and disk usage as table cells, with a dash for each missing value."""
    cells = []
    for key in SPACE.values():
        if key not in row:
            cells.append("-")
        elif key.startswith("bytes"):
            cells.append(size(int(row[key])))
        else:
            cells.append(f"{int(row[key]):,}")
    return cells


def figures(row: Mapping[str, Any]) -> dict[str, str]:
    """Return a replica's formatted operation counts since its start, by column, or dashes if it is not running."""
    if row["state"] != "running":
        return dict.fromkeys(FIGURES, "-")
    return {name: f"{sum(row.get(key, 0) for key in keys):,}" for name, keys in FIGURES.items()}


def problem_lines(found: Sequence[Problem]) -> Iterator[tuple[Problem, str]]:
    """Yield a line with the code and remedy of each problem.

    Servers with the same problem and remedy share one line, which is yielded with the first server's problem.
    """
    alike: dict[tuple[str, str, str], list[Problem]] = {}
    for one in found:
        noun, text = one.clause or ("", str(one))
        alike.setdefault((one.code.name, noun, f"{text}; {one.remedy}"), []).append(one)
    for (code, noun, text), group in alike.items():
        subject = noun and f"{named(noun, [one.server or 0 for one in group])}: "
        yield group[0], f"{code}: {subject}{text}"


def accusations(found: Sequence[Suspect]) -> Iterator[str]:
    """Yield the evidence against suspected replicas, as lines that fit the screen."""
    for suspect in found:
        verdict = "proof of a lie" if suspect["proof"] else "under suspicion"
        first = _clock(suspect["first"])
        last = _clock(suspect["last"])
        yield f"replica {suspect['server']}: {verdict}, since {first}, last {last}"
        yield from wrapped(suspect["text"], "  ")
        yield from wrapped(f"reported by {suspect['told_by']}", "  ")


def _clock(seconds: float) -> str:
    """Format a timestamp as the time of day, with the date if it is not today."""
    then = time.localtime(seconds)
    now = time.localtime()
    return time.strftime("%H:%M:%S" if then[:3] == now[:3] else "%Y-%m-%d %H:%M", then)
