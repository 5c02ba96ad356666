"""Plot the table of fault levels, with a panel per metric, a line per fault, and a panel for projected throughput."""

import textwrap
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Final

from qunfs.bench.harness.drawing import Line, Panel, paper_line, require_matplotlib, save, shares_plot
from qunfs.bench.harness.result_format import HEALTHY
from qunfs.bench.report import overview, projection, published_results
from qunfs.bench.report.levels import POSTMARK, SHOWN_FAULTS, THROUGHPUT, FaultLevelTable, Figures, Level, Metric
from qunfs.bench.report.selection import tables

_STATES: Final = ("healthy", "with dead servers", "with liars", "lying and dead", "degraded")
_LABELS: Final = dict(zip(SHOWN_FAULTS, _STATES, strict=True))
_PAPER: Final = "paper, a machine each (scaled)"
_OFFSET: Final = 0.06
"""Horizontal distance between the points of two lines, which keeps their error bars from overlapping."""
_LABEL_WIDTH: Final = 44


def draw(documents: Sequence[Figures], stem: Path) -> list[Path]:
    """Save a plot of the fault levels as PNG and SVG, and return the paths.

    Write nothing if there is nothing to compare.
    """
    all_tables = tables(documents)
    if not all_tables:
        return []
    shown = side_by_side(overview.variants(all_tables)) or panels(all_tables[0])
    if not shown:
        return []
    require_matplotlib()
    return save(shares_plot(shown), stem)


def panels(table: FaultLevelTable) -> list[Panel]:
    """Return the panels of the measured metrics, followed by the panel of projected throughput."""
    return [*measured(table), *projected(table)]


def measured(table: FaultLevelTable) -> list[Panel]:
    """Return a panel in absolute units for each metric that has several results to compare."""
    plots = []
    for measure in table.measures:
        if len(table.of(measure)) > 1 and not table.why_no_speed:
            rows = [(_LABELS[fault], table, fault) for fault in SHOWN_FAULTS]
            lines = _lines(rows, measure, table.levels) + _expected(table, measure)
            plots.append(Panel(_title(table, measure), lines, _names(table.levels), _axis(table, measure)))
    return plots


def side_by_side(variants: overview.Variants) -> list[Panel]:
    """Return a panel for each state of the servers, with a line for each build or setting."""
    shown = {label: table for label, table in variants.items() if not table.why_no_speed}
    if not shown:
        return []
    first = next(iter(shown.values()))
    levels = sorted({level for table in shown.values() for level in table.levels})
    plots = []
    for fault, state in _LABELS.items():
        lines = _lines([(label, table, fault) for label, table in shown.items()], first.lead, levels)
        if any(line.x for line in lines):
            plots.append(
                Panel(f"{_title(first, first.lead)}, {state}", lines, _names(levels), _axis(first, first.lead))
            )
    return plots


def projected(table: FaultLevelTable) -> list[Panel]:
    """Return a list with the panel of estimated throughput with one machine per server, or [] if there is none."""
    if not table.projected:
        return []
    shares = projection.shares(table)
    # Keep unmeasured values of b on the x axis, because omitting them would distort the slope.
    levels = sorted({*shares, *(Level(b, b, 5 * b + 1, "") for b in range(min(shares).b, max(shares).b))})
    line = Line("projected, a machine each", projected=True)
    scale = median(table.projected[min(shares)])
    for level, share in shares.items():
        spread = (scale * share.low, scale * share.high)
        line.add(levels.index(level), scale * share.value, spread, uncertain=bool(line.x) and not share.is_conclusive)
    paper_shares = projection.of_the_paper(table)
    paper = {levels.index(level): scale * share for level, share in paper_shares.items() if level in levels}
    theirs = paper_line(_PAPER, paper if len(paper) > 1 else {})
    # The empty lines use up the colours of the measured lines, so this line gets a colour of its own.
    lines = [*(Line("") for _ in SHOWN_FAULTS), line, theirs]
    title = "Projection: throughput with\na machine for each server"
    if projection.is_disturbed(table):
        title += " (disturbed)"
    return [Panel(title, lines, _names(levels), _axis(table, THROUGHPUT))]


def _title(table: FaultLevelTable, measure: Metric) -> str:
    return f"{'Your clusters' if table.levels[0].cluster else 'One machine'}: {measure.name}"


def _axis(table: FaultLevelTable, measure: Metric) -> str:
    return f"{_literal(table.unit(measure))}\n({'lower' if table.is_less_better(measure) else 'higher'} is better)"


def _names(levels: Sequence[Level]) -> list[str]:
    return [_literal(level.name.replace(", ", "\n").replace(" (", "\n(")) for level in levels]


def _literal(text: str) -> str:
    """Keep matplotlib from reading a user's text as a formula."""
    return text.replace("$", r"\$")


def _lines(rows: Sequence[tuple[str, FaultLevelTable, str]], measure: Metric, levels: Sequence[Level]) -> list[Line]:
    """Return a line over the levels for each label, table and fault."""
    lines = []
    for label, table, fault in rows:
        line = Line(_literal(textwrap.fill(label, _LABEL_WIDTH)))
        for x, level in enumerate(levels):
            if figure := table.absolute(level, fault, measure):
                # Omit error bars for a single run.  They would show only the variation of the fault-free measurements,
                # and look too precise.
                spread = (figure.low, figure.high) if figure.rounds > 1 else ()
                is_uncertain = table.is_uncertain(level, fault, measure)
                line.add(
                    x, figure.value, spread, disturbed=table.is_disturbed(level, fault, measure), uncertain=is_uncertain
                )
        lines.append(line)
    drawn = [line for line in lines if line.x]
    for index, line in enumerate(drawn):
        line.x = [x + _OFFSET * (index - (len(drawn) - 1) / 2) for x in line.x]
    return lines


def _expected(table: FaultLevelTable, measure: Metric) -> list[Line]:
    """Return the lines for a machine per server: the prediction, and the Q/U paper's PostMark.

    Both are shares, since their machines are not this one, and so they start at the first level's measured figure.
    """
    first = table.absolute(table.levels[0], HEALTHY, measure)
    if first is None or measure is not table.measures[0]:
        return []
    power = -1 if table.is_less_better(measure) else 1
    line = Line("predicted, a machine each (scaled)", projected=True)
    for x, level in enumerate(table.levels):
        if prediction := table.predicted(level, HEALTHY):
            share, error = prediction
            middle, *ends = (first.value * value**power for value in (share, share - error, share + error))
            line.add(x, middle, ends)
    paper_per_s = published_results.POSTMARK_PER_S
    rates = {x: paper_per_s.get(level.b) for x, level in enumerate(table.levels) if level.b == level.t}
    theirs = rates.get(0) if measure is POSTMARK else None
    scaled = {x: first.value * rate / theirs for x, rate in rates.items() if rate and theirs}
    return [line, paper_line(_PAPER, scaled if len(scaled) > 1 else {})]
