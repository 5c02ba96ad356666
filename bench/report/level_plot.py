"""Plot the table of fault levels, with a panel per metric, a line per fault, and a panel for projected throughput."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from qunfs.bench.harness.drawing import Line, Panel, paper_line, require_matplotlib, save, shares_plot
from qunfs.bench.harness.result_format import HEALTHY
from qunfs.bench.report import projection, published_results
from qunfs.bench.report.levels import (
    COMMAND,
    LATENCY,
    POSTMARK,
    SHOWN_FAULTS,
    THROUGHPUT,
    FaultLevelTable,
    Figures,
    Level,
    Metric,
    tables,
)

_LABELS: Final = dict(zip(SHOWN_FAULTS, ("healthy", "with dead servers", "with liars"), strict=True))
_TITLES: Final = {
    COMMAND: "the command's speed",
    POSTMARK: "PostMark",
    LATENCY: "latency (lower is better)",
    THROUGHPUT: "throughput",
}
_PAPER: Final = "paper, a machine each"
_OFFSETS: Final = (0.0, -0.08, 0.08)
"""Horizontal offsets for each fault's points, which keep their error bars from overlapping."""


def draw(documents: Sequence[Figures], stem: Path) -> list[Path]:
    """Save a plot of the first fault-level table as PNG and SVG, and return the paths.

    Write nothing if there is nothing to compare.
    """
    for table in tables(documents)[:1]:
        if shown := panels(table):
            require_matplotlib()
            return save(shares_plot(shown), stem)
    return []


def plotted(table: FaultLevelTable) -> list[Metric]:
    """Return the metrics with a fault-free result at the lowest fault level and at least one more to compare with."""
    first = table.levels[0]
    return [one for one in table.measures if table.value(first, HEALTHY, one) and len(table.of(one)) > 1]


def panels(table: FaultLevelTable) -> list[Panel]:
    """Return the panels of the measured metrics, followed by the panel of projected throughput."""
    return [*measured(table), *projected(table)]


def measured(table: FaultLevelTable) -> list[Panel]:
    """Return one panel for each measured metric that can be plotted."""
    first, names = table.levels[0], _names(table.levels)
    where = "Your clusters" if first.cluster else "One machine"
    return [
        Panel(
            f"{where}: {_TITLES[measure]}",
            _lines(table, measure),
            names,
            f"{'time' if measure.is_time else 'speed'} ({first.name} = 1)",
        )
        for measure in plotted(table)
    ]


def projected(table: FaultLevelTable) -> list[Panel]:
    """Return a list with the panel of estimated throughput with one machine per server, or [] if there is none."""
    if not table.projected:
        return []
    shares = projection.shares(table)
    # Keep unmeasured values of b on the x axis, because omitting them would distort the slope.
    levels = sorted({*shares, *(Level(b, b, 5 * b + 1, "") for b in range(min(shares).b, max(shares).b))})
    line = Line("projected, a machine each", projected=True)
    for level, share in shares.items():
        line.add(levels.index(level), share.value, (share.low, share.high))
    paper = {levels.index(level): share for level, share in projection.of_the_paper(table).items() if level in levels}
    theirs = paper_line(_PAPER, paper if len(paper) > 1 else {})
    # The empty lines use up the colours of the healthy, dead and lying lines, so this line gets a colour of its own.
    lines = [*(Line("") for _ in SHOWN_FAULTS), line, theirs]
    title = "Projection: throughput with\na machine for each server" + " (disturbed)" * projection.is_disturbed(table)
    return [Panel(title, lines, _names(levels), f"speed ({min(shares).name} = 1)")]


def _names(levels: Sequence[Level]) -> list[str]:
    return [level.name.replace(", ", "\n").replace(" (", "\n(").replace("$", r"\$") for level in levels]


def _lines(table: FaultLevelTable, measure: Metric) -> list[Line]:
    lines = [Line(_LABELS[fault]) for fault in SHOWN_FAULTS]
    for line, fault, offset in zip(lines, SHOWN_FAULTS, _OFFSETS, strict=True):
        for x, level in enumerate(table.levels):
            if share := table.estimate(level, fault, measure):
                # Omit error bars for a single run.  They would show only the variation of the fault-free measurements,
                # and look too precise.
                spread = (share.low, share.high) if share.rounds > 1 else ()
                line.add(x + offset, share.value, spread, disturbed=table.is_disturbed(level, fault, measure))
    if measure is table.measures[0]:
        lines += _predicted(table)
    if measure is POSTMARK:
        lines.append(_of_the_paper(table))
    return lines


def _predicted(table: FaultLevelTable) -> list[Line]:
    """Return the line of the healthy levels' predicted shares, if there are any."""
    line = Line("predicted, healthy, a machine each", projected=True)
    for x, level in enumerate(table.levels):
        if found := table.predicted(level, HEALTHY):
            line.add(x, found[0], (found[0] - found[1], found[0] + found[1]))
    return [line] if line.x else []


def _of_the_paper(table: FaultLevelTable) -> Line:
    """Return the Q/U paper's PostMark rates as a line, relative to its rate at the table's lowest fault level."""
    rates = {x: published_results.POSTMARK_PER_S.get(one.b) for x, one in enumerate(table.levels) if one.b == one.t}
    first = rates.get(0)
    shares = {x: rate / first for x, rate in rates.items() if rate and first}
    return paper_line(_PAPER, shares if len(shares) > 1 else {})
