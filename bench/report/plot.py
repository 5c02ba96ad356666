"""Plot the values of lines, with a panel for each case, as PNG or SVG.

The x axis has the levels, or else whatever varies most: the clients, the variants or the parts.  Error bars show the
spread.  A point is hollow if it was disturbed, and has a question mark if its share is uncertain.
"""

import io
import sys
import textwrap
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from importlib.util import find_spec
from itertools import cycle
from typing import Any, Final, NamedTuple

lazy import matplotlib
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure

from qunfs.base.formatting import plain
from qunfs.bench.measure.summary import Line, grouped
from qunfs.bench.report import labels
from qunfs.bench.report.tables import ordered
from qunfs.bench.rows import COMMAND, Kind

COLORS: Final = ("#0072b2", "#e69f00", "#b5367f", "#009e73", "#56b4e9", "#d55e00", "black")
"""Okabe and Ito's palette for colour-blind readers.  Curves also differ in their markers."""
STYLE: Final[dict[Any, Any]] = {
    "svg.hashsalt": "qunfs",
    "font.size": 9.0,
    "axes.grid": True,
    "grid.color": "0.88",
    "axes.axisbelow": True,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "text.parse_math": False,  # A user's "$" is no formula.
}
_OFFSET: Final = 0.04
"""The distance between the points of two curves, which keeps their error bars apart."""
_AXES: Final[Mapping[str, Callable[[Line], object]]] = {
    "level": lambda line: (line.cell.b or 0, line.cell.t or 0, line.cell.cluster or ""),
    "clients": lambda line: line.case.clients,
    "variant": lambda line: line.case.variant,
    "part": lambda line: line.part,
}


class Panel(NamedTuple):
    """One plot."""

    title: str
    axis: str
    ticks: Sequence[str]
    curves: Mapping[str, Sequence[tuple[int, Line]]]
    """The points of each label: the index of a tick, and a line."""


def why_no_plots() -> str | None:
    """Return how to install matplotlib, or None if it is there."""
    return None if find_spec("matplotlib") else f"plots need matplotlib; install it into the environment {sys.prefix}"


def panels(lines: Sequence[Line]) -> list[Panel]:
    """Return the panels of all workloads."""
    workloads = grouped((line for line in ordered(lines) if line.value), lambda line: line.case.workload)
    return [panel for some in workloads.values() for panel in _panels(some)]


def _panels(lines: Sequence[Line]) -> list[Panel]:
    ours = [line for line in lines if line.cell.b is not None] or lines
    counts = {axis: len({*map(place, ours)}) for axis, place in _AXES.items()}
    axis = max(("level", "clients") if counts["level"] > 1 else counts, key=counts.__getitem__)
    blank: Any = {"clients": {"clients": 1}, "variant": {"variant": "normal"}}.get(axis, {})
    shown = [line for line in lines if bool(line.part) == (axis == "part")]
    # The attack runs several kinds of work with the same operation.
    cases = grouped(shown, lambda one: (replace(one.case, **blank).title, one.case.settings.get("work"), one.unit))
    return [_panel(_title(title, work, own[0]), axis, own) for (title, work, _), own in cases.items()]


def _title(case: str, work: object, line: Line) -> str:
    unit = line.figures.metric and line.figures.metric.unit
    return plain(case + f", {work}" * bool(work) + f', as "{unit}"' * bool(unit))


def _panel(title: str, axis: str, lines: Sequence[Line]) -> Panel:
    def tick(line: Line) -> str:
        return labels.level(line, lines).removeprefix("PBFT, ") if axis == "level" else plain(str(_AXES[axis](line)))

    by_tick = grouped(lines, tick)
    ticks = [*by_tick]
    if axis in ("level", "clients"):
        order: Any = _AXES[axis]
        ticks.sort(key=lambda name: (axis == "level" and by_tick[name][0].cell.b is None, order(by_tick[name][0])))
    names = labels.varying(lines)
    if axis != "level":  # What changes along with the axis, as connections do with clients, must not break a curve.
        names = {name for same in by_tick.values() for name in labels.varying(same)} | (names & {"origin.file"})

    def curve(line: Line) -> str:
        is_named = axis != "level" or line.cell.kind is not Kind.QUNFS
        where = labels.level(line, lines) if axis != "level" or line.cell.b is None else "PBFT"
        state = "" if line.cell.b is None else line.cell.fault
        return ", ".join(filter(None, (where * is_named, state, labels.label(line, names))))

    curves = {
        name: sorted(((ticks.index(tick(line)), line) for line in own), key=lambda point: point[0])
        for name, own in grouped(lines, curve).items()
    }
    return Panel(title, axis, ticks, curves)


def image(some: Sequence[Panel], kind: str) -> bytes:
    """Draw panels, two side by side, and return them as "png" or "svg"."""
    columns = min(2, len(some))
    rows = -(-len(some) // columns)
    legend_inches = 0.2 * max(len(panel.curves) for panel in some)
    with matplotlib.rc_context(STYLE), warnings.catch_warnings(action="ignore"):  # The font may lack a user's letters.
        figure = Figure(figsize=(4.8 * columns, (3.2 + legend_inches) * rows), layout="constrained")
        for index, panel in enumerate(some, 1):
            _draw(figure.add_subplot(rows, columns, index), panel)
        return rendered(figure, kind)


def rendered(figure: Figure, kind: str) -> bytes:
    """Return a figure as "png" or "svg", without a date."""
    file = io.BytesIO()
    figure.savefig(file, format=kind, dpi=160, metadata={"Date": None} if kind == "svg" else None)
    return file.getvalue()


def _draw(axes: Axes, panel: Panel) -> None:
    is_scale = panel.axis in ("level", "clients")
    styles = zip(panel.curves.items(), cycle(COLORS), cycle("os^Dv"))
    for index, ((name, points), color, marker) in enumerate(styles):
        shift = _OFFSET * (index - (len(panel.curves) - 1) / 2)
        known = [(x + shift, line.value, line) for x, line in points if line.value]
        style: Any = {"color": color, "marker": marker, "clip_on": False}
        xs, ys = [x for x, _, _ in known], [value.value for _, value, _ in known]
        axes.plot(xs, ys, label=textwrap.fill(name, 60), linestyle="-" if is_scale else "", **style)
        for x, value, line in known:
            axes.vlines(x, value.low, value.high, color=color)
            if line.is_disturbed:
                axes.plot(x, value.value, markerfacecolor="white", **style)
            if line.is_uncertain:
                axes.annotate("?", (x, value.value), (5, 4), textcoords="offset points", color=color)
    metric = line.figures.metric
    is_time = metric.less_is_better if metric else line.case.workload == COMMAND
    axes.set_title(textwrap.fill(panel.title, 55), fontsize=10)
    ticks = [textwrap.fill(tick, 14) for tick in panel.ticks]
    axes.set_xticks(range(len(ticks)), ticks, rotation=0 if is_scale else 60)
    axes.set(xlabel=panel.axis, ylabel=f"{labels.unit(line)}\n({'lower' if is_time else 'higher'} is better)")
    axes.set(xlim=(-0.4, len(panel.ticks) - 0.6), ylim=(0, 1.1 * axes.dataLim.y1 or 1))
    axes.legend(loc="upper center", bbox_to_anchor=(0.5, -0.2 if is_scale else -0.55), frameon=False, fontsize=8)
