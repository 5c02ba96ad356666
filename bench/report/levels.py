"""Build the table that compares fault levels: select its result records, and format its cells and legend.

A *share* is a result relative to that of the first level with healthy servers.  *Short turns* are the brief,
alternating time slices in which the speeds are measured (:mod:`qunfs.bench.levels.interleaved_comparison`).
"""

import math
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import cycle, islice
from operator import truediv
from pathlib import PurePath
from statistics import median
from typing import Any, ClassVar, Final, NamedTuple, TypeVar

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import DEAD, HEALTHY, LYING, fault_of
from qunfs.bench.harness.rounds import ROUNDS_MIN, SPREAD_MAX, Ratio, ratio_of
from qunfs.bench.workloads.counters.counter import is_bundled

Figures = Mapping[str, Any]
T = TypeVar("T")

SHOWN_FAULTS: Final = (HEALTHY, DEAD, LYING)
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
        return {HEALTHY: HEALTHY, DEAD: f"{self.t} dead", LYING: f"{self.b} lying"}[fault]


RowKey = tuple[Level, str]
"""A table row's key: a fault level and the name of the injected fault."""


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric that forms one column of the table.  ``takes`` selects the result records that belong to it."""

    name: str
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


def _struck(one: Figures) -> int:
    return len(one.get("struck", ()))


def _ms(one: Figures, name: str) -> float | None:
    us = (one["latency_us"] or {}).get(name)
    return us / 1000 if us else None


POSTMARK: Final = Metric("PostMark", _is_postmark, lambda one: one["ops_per_s"])
LATENCY: Final = Metric("latency", _is_increment, lambda one: _ms(one, "p50"), is_time=True)
THROUGHPUT: Final = Metric("throughput", _is_increment, lambda one: one["ops_per_s"])
COMMAND: Final = Metric("command", lambda one: one["workload"] == "command", lambda one: 1 / one["seconds"])
MEASURES: Final = (POSTMARK, LATENCY, THROUGHPUT)
HEAD: Final = (*(measure.name for measure in MEASURES), "p99", "stall")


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
    head: ClassVar[Sequence[str]] = HEAD
    _predicted_at: ClassVar[int] = 1

    conditions: str
    without_postmark: str = ""
    """The reason why PostMark was not run, if known."""
    records: dict[tuple[Level, str, Metric], Figures] = field(default_factory=dict)
    missed: Sequence[str] = ()
    """Names of the runs that were skipped because the injected fault did not affect them."""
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
        return max(filter(None, found), key=_struck)

    def state(self, level: Level, fault: str) -> str:
        """Return a row's label.  A user's cluster may have fewer dead servers than it tolerates."""
        one = self.worst(level, fault)
        if not (level.cluster and one.get("struck")):
            return level.state(fault)
        is_steady = len({len(run.get("silent", ())) for run in one["runs"]}) == 1
        return f"{_struck(one)} {fault}" + " at times" * (not is_steady)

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
        shares, their_shares = self._shares(*ours, measure), self._shares(*theirs, measure)
        if shares and their_shares:  # Each fault has its own number of rounds.
            return ratio_of(shares, list(islice(cycle(their_shares), len(shares))))
        if (*ours, measure) not in self.records or (*theirs, measure) not in self.records:
            return None
        value, yardstick = (measure.value(self.records[*place, measure]) for place in (ours, theirs))
        if value is None or not yardstick:
            return None
        one, other = self.runs(*ours, measure) or [value], self.runs(*theirs, measure) or [yardstick]
        rounds = min(len(one), len(other))
        if len(one) != len(other):  # The runs cannot be paired by round, so assume the widest possible spread.
            one, other = [min(one), max(one)], [max(other), min(other)]
        ratios = [value / yardstick, *(mine / its for mine, its in zip(one, other, strict=True))]
        return Ratio(ratios[0], min(ratios), max(ratios), rounds)

    def estimate(self, level: Level, fault: str, measure: Metric) -> Ratio | None:
        """Return the ratio of a cell to the lowest fault level's healthy result, or None if data is missing.

        In older results only the healthy clusters took time slices.  A longer run with a fault is then compared with a
        healthy run of its own level, and scaled by that level's ratio.
        """
        first = self.levels[0], HEALTHY
        if fault == HEALTHY or not self.turns or self.fault_turns:
            return self.ratio(measure, (level, fault), first)
        kept, share = self.ratio(measure, (level, fault), (level, HEALTHY)), self.estimate(level, HEALTHY, measure)
        if kept is None or share is None:
            return None
        return Ratio(kept.value * share.value, kept.low * share.low, kept.high * share.high, kept.rounds)

    def share(self, level: Level, fault: str, measure: Metric) -> float | None:
        """Return a cell's value divided by the lowest fault level's healthy value, or None if data is missing."""
        found = self.estimate(level, fault, measure)
        return None if found is None else found.value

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
        return self._with_prediction(list(self.head), "predicted")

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
        """Return a row's cells, one for each column in ``HEAD``."""
        waits = (self.p99_ms(level, fault), self.stall_ms(level, fault))
        return [*(self._cell(level, fault, one) for one in MEASURES), *(Cell("", milliseconds(ms)) for ms in waits)]

    def _cell(self, level: Level, fault: str, measure: Metric) -> Cell:
        value, share = self.value(level, fault, measure), self.estimate(level, fault, measure)
        if value is None:
            return Cell()
        figure = milliseconds(value) if measure.is_time else f"{rounded(value)}/s"
        mark = "*" * self.is_disturbed(level, fault, measure)
        if share is None:
            return Cell("", figure + mark)
        text = (f"{share.value:.1f}x" if measure.is_time else f"{share.value:.0%}") + "?" * self._is_uncertain(share)
        return Cell(text, mark if self.turns and fault != HEALTHY else figure + mark)

    def _is_uncertain(self, share: Ratio) -> bool:
        """Return whether a ratio gets a question mark, because it varies too much or has too few rounds.

        The number of rounds matters only if the healthy clusters were measured in brief alternating bursts (``turns``).
        In other tables, the legend already notes if all values come from a single run.
        """
        return not share.is_steady or (bool(self.turns) and share.rounds < ROUNDS_MIN)

    def legend(self) -> list[str]:
        """Return the lines that explain the columns and how reliable their values are."""
        first = self.levels[0]
        baseline = f"Percentages are relative to {first.name}, healthy. " if HEALTHY in self.faults(first) else ""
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
        if any(self._is_uncertain(share) for key in self.records if (share := self.estimate(*key))):
            lines.append(f"? Uncertain: there were too few runs, or this share varied by over {SPREAD_MAX:.0%}.")
        if any(self.is_disturbed(*key) for key in self.records):
            lines.append(DISTURBED)
        if gaps := self._gaps():
            lines.append(f"Dashes stand for runs that were left out or not made: {'; '.join(gaps)}.")
        if self.missed:
            lines.append(f"Runs left out, being too short for their fault to show: {'; '.join(self.missed)}.")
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


class _CommandTable(FaultLevelTable):
    """A comparison of fault levels by the time that a user's command takes."""

    measures, head = (COMMAND,), ("seconds", "spread", "speed", "lies", "round trips", "mount s", "servers s")
    _predicted_at = 3
    _COSTS: Final = "Mount s, servers s: processor seconds of the mount, and of all servers together."

    def cells(self, level: Level, fault: str) -> list[Cell]:
        one = self.records[level, fault, COMMAND]
        each = sorted(run["seconds"] for run in one["runs"])
        middle, low, high = (f"{its:,.{3 if its < 1 else 2}f}" for its in (one["seconds"], each[0], each[-1]))
        spread, share = f"{low}-{high}" * (len(each) > 1), self._cell(level, fault, COMMAND).share
        lies = f"{sum(run['lies'] for run in one['runs']):,}" * (fault == LYING)
        marks = "*" * one["disturbed"] + "!" * bool(one.get("left_running"))
        trips, *times = costs_of(one).values()
        costs = ("" if trips is None else f"{trips:,.0f}", *("" if its is None else f"{its:,.2f}" for its in times))
        return [Cell("", text or "-") for text in (middle + marks, spread, share, lies, *costs)]

    def brief_legend(self) -> list[str]:
        return [f"{self.conditions}.", *self._plain(), "", self._COSTS, *self._marks()]

    def _plain(self) -> list[str]:
        if (seconds := self.plain_seconds) is None:
            return []
        return [f"In a plain directory, the command takes {seconds:,.{3 if seconds < 1 else 2}f} seconds."]

    def _meanings(self) -> list[str]:
        return [
            "Spread: the fastest and the slowest run. A speed of 50% means twice the time.",
            "A fault lasts throughout a run. Lies: the replicas' false replies in all runs, and while setting them up.",
            self._COSTS,
            "Round trips: the requests that the replicas got in a run, divided by the size of a quorum.",
            *self._plain(),
        ]


def prediction_legend(records: Sequence[Figures]) -> list[str]:
    """Return the lines that explain the predicted shares, and why any are missing."""
    lines = ["Predicted: not measured. The speed with a machine for each server, +- its error."]
    reasons = dict.fromkeys(filter(None, (one.get("not_predicted") for one in records)))
    lines += [f"A prediction is missing because {plain(reason)}." for reason in reasons]
    return lines if any("predicted_share" in one for one in records) else []


def costs_of(one: Figures) -> dict[str, float | None]:
    """Return the round trips and the processor seconds of a command's run."""
    times = {"mount_cpu_s": one["client_cpu_us_per_op"], "servers_cpu_s": one["server_cpu_us_per_op"]}
    return {"round_trips": one["round_trips_per_op"]} | {name: us and us / 1e6 for name, us in times.items()}


def counted(number: int, thing: str) -> str:
    """Format a count with its noun, such as "1 server" or "6 servers"."""
    return f"{number:,} {thing}{'s' * (number != 1)}"


def rounded(value: float) -> str:
    """Format a number with no decimals from 10 upward, one decimal from 1 upward, and two below that."""
    return f"{value:,.{0 if value >= 10 else 1 if value >= 1 else 2}f}"


def milliseconds(value: float | None) -> str:
    """Format a time in milliseconds, or a dash for None."""
    return "-" if value is None else f"{rounded(value)} ms"


def percent_range(low: float, high: float) -> str:
    """Format two fractions as a range such as "80% to 95%", or as one percentage if they round to the same."""
    return " to ".join(dict.fromkeys((f"{low:.0%}", f"{high:.0%}")))


def tables(documents: Sequence[Figures]) -> list[FaultLevelTable]:
    """Return one fault-level table per set of measurement conditions, largest first.

    If two records belong in the same cell, the later one wins.
    """
    groups: dict[str, list[tuple[Figures, Figures]]] = {}
    for document, one in _candidates(documents):
        # A user's clusters share a table whatever their settings, which then go into the names of the rows.
        groups.setdefault(_conditions(document, one, () if one.get("cluster") else _settings(one)), []).append(
            (document, one)
        )
    found = []
    for group in groups.values():
        alike = set.intersection(*(set(_settings(one)) for _, one in group))
        kind = _CommandTable if COMMAND.takes(group[0][1]) else FaultLevelTable
        table = kind(_conditions(*group[0], alike), group[-1][0].get("without_postmark") or "")
        table.missed = list(dict.fromkeys(turn for document, _ in group for turn in document.get("missed", ())))
        table.plain_seconds = group[-1][0].get("plain_seconds")
        planned = {clients for document, _ in group for clients in document.get("loads", ())}
        short, names = _short_names({_level(one) for _, one in group}), {}
        for measure in table.measures:
            for one in _comparable([one for _, one in group if measure.takes(one)], measure, planned):
                level, own = short[_level(one)], [each for each in _settings(one) if each not in alike]
                if 0 < _struck(one) < max(_struck(other) for _, other in group if _level(other) == _level(one)):
                    own += [f"{_struck(one)} down"] * bool(level.cluster)  # A level has only one row for dead servers.
                names[_level(one)] = level._replace(cluster=", ".join([plain(level.cluster), *own]))
                table.records[names[_level(one)], fault_of(one), measure] = one
        shown = {id(one) for one in table.records.values()}
        _add_turns(table, [document.get("turns") for document, one in group if id(one) in shown], names)
        table.projected = _projections(table.of(THROUGHPUT))
        found.append(table)
    return sorted((table for table in found if table.records), key=lambda table: -len(table.records))


def _projections(records: Sequence[Figures]) -> dict[Level, Sequence[float]]:
    """Return each run's projected throughput by level, for the healthy temporary clusters with the most clients.

    Single servers are left out, since the clients limit them.  Return nothing unless there are levels to compare.
    """
    ours = [one for one in records if _is_increment(one) and fault_of(one) == HEALTHY and not one.get("cluster")]
    most = max([2, *(one["clients"] for one in ours)])
    found = {
        _level(one): rates
        for one in ours
        if one["clients"] == most and _level(one).n > 1
        if all(rates := [run.get("projected_ops_per_s") for run in one["runs"]])
    }
    rounds = min(map(len, found.values()), default=0)
    return {level: rates[:rounds] for level, rates in found.items()} if len(found) > 1 else {}


def _short_names(levels: set[Level]) -> dict[Level, Level]:
    """Map each level to a copy whose cluster path is cut to its last component, unless that would be ambiguous."""
    paths = {level.cluster for level in levels}
    are_unlike = len({PurePath(path).name for path in paths}) == len(paths)
    return {level: level._replace(cluster=PurePath(level.cluster).name) if are_unlike else level for level in levels}


def _add_turns(table: FaultLevelTable, of_records: Sequence[Figures | None], names: Mapping[Level, Level]) -> None:
    """Add the samples from time slices to a table, if all its results come from the same comparison."""
    turns = next(filter(None, reversed(of_records)), None)
    if turns is None:
        return
    is_one_comparison = all(other == turns for other in of_records)
    table.are_turns_disturbed = turns["disturbed"]
    for series in turns["series"]:
        if _level(series) not in names:
            continue
        if is_one_comparison and any(one.name == series["measure"] and table.of(one) for one in MEASURES):
            table.turns[names[_level(series)], series["measure"]] = series["values"]
    for fault, its in turns.get("faults", {}).items():
        healthy = {one["measure"]: one["values"] for one in its["series"] if one["fault"] == HEALTHY}
        for series in its["series"]:
            level, name = _level(series), series["measure"]
            if series["fault"] == fault and (level, name) in table.turns:
                table.fault_turns[level, fault, name] = list(map(truediv, series["values"], healthy[name]))
        if its["disturbed"]:
            table.disturbed_faults.add(fault)


def _candidates(documents: Sequence[Figures]) -> Iterable[tuple[Figures, Figures]]:
    """Yield the (result file, result record) pairs that may appear in the table of fault levels, oldest first.

    Use the results of the Q/U paper's benchmarks from ``qunfs bench compare`` only if no file has dedicated fault-level
    results, as with output from older releases.
    """
    has_levels = any(one["workload"] == "levels" or "levels" in one for one in documents)
    for document in sorted(documents, key=lambda one: str(one["finished"])):
        is_besides = has_levels and "quick" in document and document["workload"] != "levels"
        for one in document.get("levels", ()) if is_besides else document["results"]:
            if one["b"] is not None and one["ops_per_s"] is not None and fault_of(one) in SHOWN_FAULTS:
                yield document, one


def _level(one: Figures) -> Level:
    b, t = one["b"], one["b"] if one["t"] is None else one["t"]
    return Level(b, t, one["n"] or 3 * t + 2 * b + 1, one.get("cluster") or "")


def _settings(one: Figures) -> tuple[str, str]:
    durability = {"sync": "with fsync", "async": "without fsync"}.get(one["durability"], "durability unknown")
    if one.get("in_memory"):
        durability = "in memory"
    return durability, f"{one.get('contents') or 'local'} contents"


def _conditions(document: Figures, one: Figures, settings: Container[str]) -> str:
    """Describe the conditions that two records must share to be comparable: machine, fsync, contents and network."""
    machine = document.get("machine", {})
    where = f"{machine.get('processors', '?')} processors ({machine.get('processor') or 'unknown'})"
    parts = [
        "Your own clusters" if one.get("cluster") else f"All servers and clients share {where}",
        *(each for each in _settings(one) if each in settings),
    ]
    if one.get("delay_ms"):
        parts.append(f"{one['delay_ms']:g} ms of delay")
    if not one.get("cluster") and one.get("unix_connections") == 0:
        parts.append("over TCP")
    typed = {"mount_options": "mounted with", "config": "with PostMark's", "run": "running", "prepare": "after"}
    return ", ".join(parts + [f'{words} "{plain(one[name])}"' for name, words in typed.items() if one.get(name)])


def _comparable(records: Sequence[Figures], measure: Metric, planned: set[int]) -> list[Figures]:
    """Return the records of the workload size that fills the most cells of a metric's column.

    If several client counts were measured or ``planned``, never use the smallest for throughput or the largest for
    latency.  Otherwise one skipped run could fill a column with the other column's records.
    """
    loads = planned | {one["clients"] for one in records}
    if measure is not POSTMARK and len(loads) > 1:
        records = [one for one in records if one["clients"] != (max(loads) if measure.is_time else min(loads))]

    def size(one: Figures) -> tuple[Any, ...]:
        names = ("clients", "variant", "files", "transactions", "kernel_timeout_s")
        return (*map(one.get, names), is_bundled(one))

    cells = Counter(its for its, _, _ in dict.fromkeys((size(one), _level(one), fault_of(one)) for one in records))
    best = max(cells, key=lambda its: (cells[its], -its[0] if measure.is_time else its[0]), default=None)
    return [one for one in records if size(one) == best]


def rows(table: FaultLevelTable) -> list[list[str]]:
    """Return the table as rows of plain-text cells, starting with the header row."""
    found = [["level", "servers", "survives", "state", *table.headings()]]
    for level in table.levels:
        for place, fault in enumerate(table.faults(level)):
            about = ["", "", ""] if place else [level.name, str(level.n), level.survives]
            found.append([*about, table.state(level, fault), *map(str, table.row(level, fault))])
    return found
