"""A table of levels as a plot: a panel for each measure, a line for each fault."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from qunfs.bench.harness.document import HEALTHY
from qunfs.bench.harness.drawing import Line, paper_line, require_matplotlib, save, shares_plot
from qunfs.bench.report import paper
from qunfs.bench.report.levels import (
    LATENCY,
    MEASURES,
    POSTMARK,
    SHOWN_FAULTS,
    THROUGHPUT,
    Figures,
    Measure,
    Table,
    tables,
)

if TYPE_CHECKING:
    from matplotlib.figure import Figure

_LABELS: Final = dict(zip(SHOWN_FAULTS, ("healthy", "with dead servers", "with liars"), strict=True))
_TITLES: Final = {
    POSTMARK: "PostMark (higher is better)",
    LATENCY: "Latency (lower is better)",
    THROUGHPUT: "Throughput (higher is better)",
}


def draw(documents: Sequence[Figures], stem: Path) -> list[Path]:
    """The plot of the first table as PNG and SVG; no files where there is nothing to compare."""
    for table in tables(documents)[:1]:
        if measures := plotted(table):
            return save(plot_of(table, measures), stem)
    return []


def plotted(table: Table) -> list[Measure]:
    """The measures that have a yardstick, and something to hold against it."""
    first = table.levels[0]
    return [one for one in MEASURES if table.value(first, HEALTHY, one) and len(table.of(one)) > 1]


def plot_of(table: Table, measures: Sequence[Measure]) -> "Figure":
    """Some of those that can be :func:`plotted`, one below the other."""
    require_matplotlib()
    panels = {_TITLES[measure]: _lines(table, measure) for measure in measures}
    names = [level.name.replace(", ", "\n").replace(" (", "\n(").replace("$", r"\$") for level in table.levels]
    return shares_plot(panels, names, f"where {table.levels[0].name}, healthy, is 1")


def _lines(table: Table, measure: Measure) -> list[Line]:
    yardstick = table.value(table.levels[0], HEALTHY, measure) or 1.0
    lines = [Line(_LABELS[fault]) for fault in SHOWN_FAULTS]
    for line, fault in zip(lines, SHOWN_FAULTS, strict=True):
        for x, level in enumerate(table.levels):
            if one := table.records.get((level, fault, measure)):
                spread = [value / yardstick for value in table.runs(level, fault, measure)]
                line.add(x, table.share(level, fault, measure), spread, disturbed=one["disturbed"])
    if measure is POSTMARK:
        lines.append(_of_the_paper(table))
    if measure is THROUGHPUT:
        lines.append(_projected(table))
    return lines


def _of_the_paper(table: Table) -> Line:
    rates = {x: paper.POSTMARK_PER_S.get(one.b) for x, one in enumerate(table.levels) if one.b == one.t}
    first = rates.get(0)
    shares = {x: rate / first for x, rate in rates.items() if rate and first}
    return paper_line("the Q/U paper, 2005", shares if len(shares) > 1 else {})


def _projected(table: Table) -> Line:
    """Where servers have machines of their own there is nothing to project."""
    line = Line("projected: a machine each", projected=True)
    records = [table.records.get((level, HEALTHY, THROUGHPUT), {}) for level in table.levels]
    first = records[0].get("projected_ops_per_s")
    if first and len(records) > 1 and not table.levels[0].cluster:
        for x, one in enumerate(records):
            if rate := one.get("projected_ops_per_s"):
                line.add(x, rate / first)
    return line
