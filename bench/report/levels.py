"""The table that compares fault levels: its figures, and the text of its cells and legend.

A *share* is a result relative to that of the first level with healthy servers.  *Short turns* are the brief,
alternating time slices in which the speeds are measured (:mod:`qunfs.bench.levels.interleaved_comparison`).
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import cycle, islice
from operator import truediv
from statistics import median
from typing import Any, ClassVar, Final, NamedTuple, TypeVar

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import DEAD, DEGRADED, HEALTHY, LYING, LYING_AND_DEAD, state_of
from qunfs.bench.harness.rounds import SPREAD_MAX, Ratio, ratio_of, ratio_of_runs

Figures = Mapping[str, Any]
T = TypeVar("T")

SHOWN_FAULTS: Final = (HEALTHY, DEAD, LYING, LYING_AND_DEAD, DEGRADED)
UNCERTAIN: Final = f"? Uncertain: there were too few runs, or this share varied by over {SPREAD_MAX:.0%}."
DISTURBED: Final = "* Disturbed: other programs or virtual machines used more than 5% of the processors."


class Level(NamedTuple):
    """A fault level: a cluster of ``n`` servers that tolerates ``t`` faulty ones, of which ``b`` may be Byzantine."""

    b: int
    t: int
    n: int
    cluster: str
    """Path or short name of a user's cluster.  Empty for a temporary cluster."""

    @property
    def name(self) -> str:
        """A short label such as "b=1", which includes ``t`` and the cluster only where needed."""
        name = f"b={self.b}" if self.t == self.b else f"b={self.b}, t={self.t}"
        return f"{name} ({self.cluster})" if self.cluster else name

    @property
    def servers(self) -> str:
        """The number of servers as text, such as "6 servers"."""
        return counted(self.n, "server")

    @property
    def survives(self) -> str:
        """A description of the server failures that this level tolerates, such as "1 dead or lying"."""
        if self.t == self.b:
            return f"{self.b} dead or lying" if self.b else "nothing"
        return f"{self.t} dead, or {self.b} lying and {self.t - self.b} dead" if self.b else f"{self.t} dead"

    def state(self, fault: str) -> str:
        """Return a label for the servers' state under a fault, such as "2 dead"."""
        both = f"{self.b} lying, {self.t - self.b} dead"
        return {DEAD: f"{self.t} dead", LYING: f"{self.b} lying", LYING_AND_DEAD: both}.get(fault, fault)


RowKey = tuple[Level, str]
"""A table row's key: a fault level and the name of the injected fault."""


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric that forms one column of the table.  ``takes`` selects the result records that belong to it."""

    name: str
    unit: str
    takes: Callable[[Figures], bool]
    value: Callable[[Figures], float | None]
    """A function that extracts the metric from a result record or from one of its runs."""
    is_time: bool = False
    """True for a latency, where lower is better and the result with the fewest clients is shown, not the most."""


def _is_postmark(one: Figures) -> bool:
    """Return whether a record comes from the real PostMark program on a mount, rather than from direct calls."""
    return bool(one["workload"] == "postmark" and one["variant"] != "direct")


def _is_increment(one: Figures) -> bool:
    return (one["workload"], one["operation"], one["variant"]) == ("counter", "increment", "normal")


def servers_struck(one: Figures) -> int:
    """Return the number of servers that a record's fault has struck."""
    return len(one.get("struck", ()))


def _ms(one: Figures, name: str) -> float | None:
    us = (one["latency_us"] or {}).get(name)
    return us / 1000 if us else None


def figure_of(one: Figures) -> float:
    """Return the figure that a command has printed, or else its seconds, from its record or one of its runs."""
    return float(one["metric"]["value"] if one.get("metric") else one["seconds"])


def _speed_of(one: Figures) -> float:
    figure = figure_of(one)
    is_rate = one.get("metric") and not one["metric"]["less_is_better"]
    return figure if is_rate or not figure else 1 / figure


POSTMARK: Final = Metric("PostMark", "transactions/s", _is_postmark, lambda one: one["ops_per_s"])
LATENCY: Final = Metric("latency", "ms", _is_increment, lambda one: _ms(one, "p50"), is_time=True)
THROUGHPUT: Final = Metric("throughput", "updates/s", _is_increment, lambda one: one["ops_per_s"])
COMMAND: Final = Metric("command", "seconds", lambda one: one["workload"] == "command", _speed_of)
MEASURES: Final = (POSTMARK, LATENCY, THROUGHPUT)


class Cell(NamedTuple):
    """The text of a table cell: the value relative to the first row, if available, and the absolute value."""

    share: str = ""
    figure: str = "-"

    def __str__(self) -> str:
        return f"{self.share} ({self.figure})" if self.share and self.figure.strip("*") else self.share + self.figure


@dataclass(slots=True)
class FaultLevelTable:
    """A comparison of fault levels that were measured under the same conditions."""

    measures: ClassVar[Sequence[Metric]] = MEASURES
    _predicted_at: ClassVar[int] = 1

    settings: tuple[str, ...]
    """Phrases for all that the records share: machine, settings, job and build."""
    versions: Figures
    without_postmark: str = ""
    """The reason why PostMark was not run, if known."""
    records: dict[tuple[Level, str, Metric], Figures] = field(default_factory=dict)
    missed: Sequence[str] = ()
    """Names of the runs that were skipped because the injected fault did not affect them."""
    left_out: Sequence[str] = ()
    """Descriptions of the records that have these settings, but another size than their column."""
    turns: dict[tuple[Level, str], Sequence[float]] = field(default_factory=dict)
    """Samples from measuring the healthy clusters in brief alternating bursts, by fault level and metric name.

    Empty unless all levels were measured in the same comparison.
    """
    are_turns_disturbed: bool = False
    projected: dict[Level, Sequence[float]] = field(default_factory=dict)
    """Projected throughput with one machine per server, by level, with one value per run."""
    fault_turns: dict[tuple[Level, str, str], Sequence[float]] = field(default_factory=dict)
    """Each round's share in the time slices with faults, by level, fault and metric name.  Empty for older results."""
    disturbed_faults: set[str] = field(default_factory=set)
    plain_seconds: float | None = None
    """The time of a user's command in a plain directory."""

    @property
    def conditions(self) -> str:
        """The settings in one line."""
        return ", ".join(self.settings)

    @property
    def head(self) -> list[str]:
        """The headings of the :meth:`cells`."""
        return [*(measure.name for measure in MEASURES), "p99", "stall"]

    @property
    def lead(self) -> Metric:
        """The metric that conclusions are drawn from."""
        return next(filter(self.of, (COMMAND, POSTMARK)), THROUGHPUT)

    @property
    def why_no_speed(self) -> str:
        """A sentence on why the rows must not be divided by each other, or "" if they may."""
        return ""

    @property
    def levels(self) -> list[Level]:
        """The table's fault levels in ascending order.  The first is the baseline for relative values."""
        found = {level for level, _, _ in self.records}
        # A user's cluster that had dead servers cannot be the baseline, so it comes last.
        return sorted(found, key=lambda one: (bool(one.cluster) and HEALTHY not in self.faults(one), one))

    def of(self, measure: Metric) -> list[Figures]:
        """Return the result records in a metric's column."""
        return [one for (_, _, its), one in self.records.items() if its is measure]

    def faults(self, level: Level) -> list[str]:
        """Return the faults, including "healthy", under which a level was measured."""
        return [fault for fault in SHOWN_FAULTS if any((level, fault, one) in self.records for one in self.measures)]

    def worst(self, level: Level, fault: str) -> Figures:
        """Return the record of a row in which the most servers were faulty."""
        found = (self.records.get((level, fault, one)) for one in self.measures)
        return max(filter(None, found), key=servers_struck)

    def state(self, level: Level, fault: str) -> str:
        """Return a row's label.  A user's cluster may have fewer dead servers than it tolerates."""
        one = self.worst(level, fault)
        if not level.cluster:
            return level.state(fault)
        is_steady = len({len(run.get("silent", ())) for run in one["runs"]}) == 1
        return state_of(one) + " at times" * (not is_steady)

    def unit(self, measure: Metric) -> str:
        """Return the unit of a column's :meth:`absolute` figures."""
        return measure.unit

    def is_less_better(self, measure: Metric) -> bool:
        """Return whether a lower :meth:`absolute` figure is the better one."""
        return measure.is_time

    def absolute(self, level: Level, fault: str, measure: Metric) -> Ratio | None:
        """Return a cell's figure in its unit, with its spread, or None if it was not measured."""
        if fault == HEALTHY and (values := self.turns.get((level, measure.name))):
            return ratio_of(values, [1] * len(values))
        if (first := self.turns.get((self.levels[0], measure.name))) and (
            share := self.estimate(level, fault, measure)
        ):
            scale = median(first)
            return Ratio(scale * share.value, scale * share.low, scale * share.high, share.rounds)
        if (value := self.value(level, fault, measure)) is None:
            return None
        each = self.runs(level, fault, measure) or [value]
        return Ratio(value, min(each), max(each), len(each))

    def absolute_texts(self, level: Level, fault: str, measure: Metric) -> tuple[str, str]:
        """Format a cell's figure and its spread."""
        if (found := self.absolute(level, fault, measure)) is None:
            return "-", "-"
        spread = f"{precise(found.low)}-{precise(found.high)}" if found.rounds > 1 else "-"
        return precise(found.value) + "*" * self.is_disturbed(level, fault, measure), spread

    def value(self, level: Level, fault: str, measure: Metric) -> float | None:
        """Return a cell's absolute value, or None if it was not measured."""
        if fault == HEALTHY and (level, measure.name) in self.turns:
            return median(self.turns[level, measure.name])
        if shares := self.fault_turns.get((level, fault, measure.name)):
            return median(shares) * median(self.turns[self.levels[0], measure.name])
        one = self.records.get((level, fault, measure))
        return None if one is None else measure.value(one)

    def runs(self, level: Level, fault: str, measure: Metric) -> list[float]:
        """Return a cell's value in each individual run, omitting missing and zero values."""
        return [value for run in self.records[level, fault, measure]["runs"] if (value := measure.value(run))]

    def _shares(self, level: Level, fault: str, measure: Metric) -> Sequence[float]:
        """Return a cell's share in each round of time slices, or nothing if it was not measured in them."""
        if fault != HEALTHY or (level, measure.name) not in self.turns:
            return self.fault_turns.get((level, fault, measure.name), ())
        return list(map(truediv, self.turns[level, measure.name], self.turns[self.levels[0], measure.name]))

    def ratio(self, measure: Metric, ours: RowKey, theirs: RowKey) -> Ratio | None:
        """Return the ratio of two cells in a column, or None if either is missing.

        Use the time slices if both cells have them.
        """
        shares = self._shares(*ours, measure)
        their_shares = self._shares(*theirs, measure)
        if shares and their_shares:  # Each fault has its own number of rounds.
            return ratio_of(shares, list(islice(cycle(their_shares), len(shares))))
        if (*ours, measure) not in self.records or (*theirs, measure) not in self.records:
            return None
        return ratio_of_runs(self.records[*ours, measure], self.records[*theirs, measure], measure.value)

    def estimate(self, level: Level, fault: str, measure: Metric) -> Ratio | None:
        """Return the ratio of a cell to the lowest fault level's healthy result, or None if data is missing.

        In older results only the healthy clusters took time slices.  A longer run with a fault is then compared with a
        healthy run of its own level, and scaled by that level's ratio.
        """
        first = self.levels[0], HEALTHY
        if fault == HEALTHY or not self.turns or self.fault_turns:
            return self.ratio(measure, (level, fault), first)
        kept = self.ratio(measure, (level, fault), (level, HEALTHY))
        share = self.estimate(level, HEALTHY, measure)
        if kept is None or share is None:
            return None
        return Ratio(kept.value * share.value, kept.low * share.low, kept.high * share.high, kept.rounds)

    def share(self, level: Level, fault: str, measure: Metric) -> float | None:
        """Return a cell's value divided by the lowest fault level's healthy value, or None if data is missing."""
        found = self.estimate(level, fault, measure)
        return None if found is None else found.value

    def is_uncertain(self, level: Level, fault: str, measure: Metric) -> bool:
        """Return whether a cell has a share from which nothing may be concluded.  The first is 1 by definition."""
        share = self.estimate(level, fault, measure)
        return share is not None and not share.is_conclusive and (level, fault) != (self.levels[0], HEALTHY)

    def is_disturbed(self, level: Level, fault: str, measure: Metric) -> bool:
        """Return whether unrelated programs used too much CPU time in any measurement behind a cell."""
        if not self.turns:
            return bool(self.records[level, fault, measure]["disturbed"])
        if self.fault_turns and fault != HEALTHY:
            return fault in self.disturbed_faults
        runs = [self.records.get((level, its, measure), {}) for its in (fault, HEALTHY) if fault != HEALTHY]
        return self.are_turns_disturbed or any(one.get("disturbed") for one in runs)

    @property
    def waits(self) -> Metric:
        """The metric that supplies the p99 and longest-stall columns: PostMark if it has latencies, else updates."""
        return POSTMARK if any(_ms(one, "p99") for one in self.of(POSTMARK)) else LATENCY

    def p99_ms(self, level: Level, fault: str) -> float | None:
        """Return the 99th percentile of a row's latencies, in milliseconds."""
        waited = self.records.get((level, fault, self.waits))
        return None if waited is None else _ms(waited, "p99")

    def stall_ms(self, level: Level, fault: str) -> float | None:
        """Return the duration of the slowest operation in any run of a level under a fault, in milliseconds."""
        runs = self.records.get((level, fault, self.waits), {}).get("runs", ())
        return max(filter(None, (run.get("stall_ms") or _ms(run, "max") for run in runs)), default=None)

    def predicted(self, level: Level, fault: str) -> tuple[float, float] | None:
        """Return a row's predicted share and its error, or None if there is none relative to this table's first row."""
        one = self.records.get((level, fault, self.measures[0]), {})
        first = self.records.get((self.levels[0], HEALTHY, self.measures[0]), {})
        if one.get("predicted_share") is None or not first.get("predicted_ops_per_s"):
            return None
        is_beside = math.isclose(
            one["predicted_ops_per_s"], one["predicted_share"] * first["predicted_ops_per_s"], rel_tol=1e-3
        )
        return (one["predicted_share"], one["predicted_error"]) if is_beside else None

    def headings(self) -> list[str]:
        """Return ``head``, with the prediction after the measured share if it was attempted."""
        return self._with_prediction(self.head, "predicted")

    def row(self, level: Level, fault: str) -> list[Cell]:
        """Return a row's cells, one for each of the :meth:`headings`."""
        return self._with_prediction(self.cells(level, fault), Cell("", self.predicted_text(level, fault)))

    def predicted_text(self, level: Level, fault: str) -> str:
        """Format a row's predicted share with its error."""
        share, error = self.predicted(level, fault) or (None, 0)
        return "-" if share is None else f"{share:.0%}" + f" +-{100 * error:.0f}" * bool(error)

    def _with_prediction(self, cells: list[T], cell: T) -> list[T]:
        if any("predicted_share" in one for one in self.records.values()):
            cells.insert(self._predicted_at, cell)
        return cells

    def cells(self, level: Level, fault: str) -> list[Cell]:
        """Return a row's cells, one for each column in :attr:`head`."""
        waits = (self.p99_ms(level, fault), self.stall_ms(level, fault))
        return [*(self._cell(level, fault, one) for one in MEASURES), *(Cell("", milliseconds(ms)) for ms in waits)]

    def _cell(self, level: Level, fault: str, measure: Metric) -> Cell:
        value = self.value(level, fault, measure)
        share = self.estimate(level, fault, measure)
        if value is None:
            return Cell()
        figure = milliseconds(value) if measure.is_time else f"{rounded(value)}/s"
        mark = "*" * self.is_disturbed(level, fault, measure)
        if share is None:
            return Cell("", figure + mark)
        text = f"{share.value:.1f}x" if measure.is_time else f"{share.value:.0%}"
        text += "?" * self.is_uncertain(level, fault, measure)
        return Cell(text, mark if self.turns and fault != HEALTHY else figure + mark)

    def legend(self) -> list[str]:
        """Return the lines that explain the columns and how reliable their values are."""
        first = self.levels[0]
        has_shares = HEALTHY in self.faults(first) and not self.why_no_speed
        baseline = f"Percentages are relative to {first.name}, healthy. " if has_shares else ""
        return [f"{baseline}{self.conditions}.", *self._meanings(), *self._reliability()]

    def brief_legend(self) -> list[str] | None:
        """Return the lines that replace the legend and the conclusions on a terminal, or None to show those."""
        return None

    def _meanings(self) -> list[str]:
        lines = []
        if postmarks := self.of(POSTMARK):
            one = postmarks[0]
            count = f"{one['transactions']:,} " if "transactions" in one and not self.turns else ""
            size = f" with {one['files']:,} files" if "files" in one else ""
            how = "" if one["variant"] == "fuse" else f" ({one['variant']})"
            caches = f" with caches of {kept:g} s" if (kept := one.get("kernel_timeout_s", 1)) != 1 else ""
            lines.append(f"PostMark: {count}transactions of a mail server{size}, on a mount{how}{caches}.")
        elif self.without_postmark or not self.missed:
            lines.append(f"PostMark was not run{': ' * bool(self.without_postmark)}{self.without_postmark}.")
        meanings = {LATENCY: "Latency: the median time of an update, with", THROUGHPUT: "Throughput: updates by"}
        if loads := [(text, self.of(one)[0]["clients"]) for one, text in meanings.items() if self.of(one)]:
            lines.append(" ".join(f"{text} {counted(clients, 'client')}." for text, clients in loads))
        what = "PostMark's transactions" if self.waits is POSTMARK else "those updates"
        lines.append(f"p99: 99% of {what} took no longer. Stall: the longest one.")
        if self.fault_turns:
            lines.append("Speeds are those under a lasting fault. p99 and stall are from runs during which it strikes.")
        elif any(fault != HEALTHY and not level.cluster for level, fault, _ in self.records):
            lines.append("Faults strike during the run. Speeds include the stall, so short runs overstate their cost.")
        return lines

    def _reliability(self) -> list[str]:
        return self._spread() + self._marks()

    def _marks(self) -> list[str]:
        lines = prediction_legend(list(self.records.values()))
        if any(self.is_uncertain(*key) for key in self.records):
            lines.append(UNCERTAIN)
        if any(self.is_disturbed(*key) for key in self.records):
            lines.append(DISTURBED)
        if gaps := self._gaps():
            lines.append(f"Dashes stand for runs that were left out or not made: {'; '.join(gaps)}.")
        if self.missed:
            lines.append(f"Runs left out, being too short for their fault to show: {'; '.join(self.missed)}.")
        if self.left_out:
            lines.append(f"Results left out, being unlike the others in their column: {'; '.join(self.left_out)}.")
        return lines

    def _gaps(self) -> list[str]:
        """Return the names of the empty cells in columns that have figures."""
        return [
            f"{measure.name} at {level.name}, {self.state(level, fault)}"
            for measure in MEASURES
            for level in self.levels
            for fault in self.faults(level)
            if self.of(measure)
            and (level, fault, measure) not in self.records
            and not self._shares(level, fault, measure)
        ]

    def _spread(self) -> list[str]:
        """Return legend lines on how the values were measured and how much they vary between runs."""
        if self.turns:
            return self._spread_of_turns()
        spreads = [max(runs) / min(runs) - 1 for key in self.records if len(runs := self.runs(*key)) > 1]
        if not spreads:
            return ["Each figure is from one run, so small differences may be chance."]
        middle = sorted(spreads)[len(spreads) // 2]
        return [f"Figures are medians. Their runs differ by {middle:.0%} as a rule, and by {max(spreads):.0%} at most."]

    def _spread_of_turns(self) -> list[str]:
        shares = [ratio_of(values, self.turns[self.levels[0], name]) for (_, name), values in self.turns.items()]
        shares += [ratio_of(values, [1] * len(values)) for values in self.fault_turns.values()]
        what = "Percentages are medians over at least" if self.fault_turns else "Healthy figures are medians over"
        lines = [f"{what} {min(one.rounds for one in shares)} rounds of time slices."]
        if len(self.levels) > 1 or self.fault_turns:
            lines[0] += f" They varied by up to {max(one.strays for one in shares):.0%} during the run."
        runs = [len(one["runs"]) for (_, fault, _), one in self.records.items() if fault != HEALTHY]
        if runs and not self.fault_turns:
            lines.append(
                f"Each fault has {counted(max(runs), 'longer run')}, compared with its own level when healthy."
            )
        return lines


def prediction_legend(records: Sequence[Figures]) -> list[str]:
    """Return the lines that explain the predicted shares, and why any are missing."""
    lines = []
    if any(one.get("predicted_share") for one in records):
        lines.append("Predicted: not measured. The speed with a machine for each server, +- its error.")
    reasons = dict.fromkeys(filter(None, (one.get("not_predicted") for one in records)))
    lines += [f"A prediction is missing because {plain(reason)}." for reason in reasons]
    return lines


def counted(number: int, thing: str) -> str:
    """Format a count with its noun, such as "1 server" or "6 servers"."""
    return f"{number:,} {thing}{'s' * (number != 1)}"


def rounded(value: float) -> str:
    """Format a number with no decimals from 10 upward, one decimal from 1 upward, and two below that."""
    return f"{value:,.{0 if value >= 10 else 1 if value >= 1 else 2}f}"


def precise(value: float) -> str:
    """Format a number with at least three significant digits."""
    return f"{value:,.{max(0, 2 - math.floor(math.log10(abs(value) or 1)))}f}"


def milliseconds(value: float | None) -> str:
    """Format a time in milliseconds, or a dash for None."""
    return "-" if value is None else f"{rounded(value)} ms"


def percent_range(low: float, high: float) -> str:
    """Format two fractions as a range such as "80% to 95%", or as one percentage if they round to the same."""
    return " to ".join(dict.fromkeys((f"{low:.0%}", f"{high:.0%}")))


def rows(table: FaultLevelTable) -> list[list[str]]:
    """Return the table as rows of plain-text cells, starting with the header row."""
    found = [["level", "servers", "survives", "state", *table.headings()]]
    for level in table.levels:
        for place, fault in enumerate(table.faults(level)):
            about = ["", "", ""] if place else [level.name, str(level.n), level.survives]
            found.append([*about, table.state(level, fault), *map(str, table.row(level, fault))])
    return found
