"""The figures of the table that compares fault levels.

The table has a row for each fault level and state of the servers (healthy, dead, lying), and a column for each
*metric*, such as PostMark's rate.  :mod:`selection` fills it with result records, and :mod:`level_cells` and
:mod:`level_legend` turn it into text.  A cell's *share* is its value divided by that of the first level with healthy
servers.

A cell can have figures from two sources:

* *Records* come from runs that last seconds.  A machine's speed drifts over that time, so a ratio between two runs is
  noisy.  But only these runs show the stall at the instant when a fault strikes.
* *Turns* are time slices of tens of milliseconds, in which the levels alternate
  (:mod:`qunfs.bench.levels.interleaved_comparison`).  Neighbouring turns see the same machine, so their ratio is far
  more precise.

Speeds therefore come from turns wherever there are any, and p99 and stall always come from records.  The turns of each
fault are taken at another time than the healthy ones, so the table keeps only their shares.  An absolute figure for
such a cell is its share times the first level's healthy figure.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import cycle, islice
from operator import truediv
from statistics import median
from typing import Any, ClassVar, Final, NamedTuple

from qunfs.bench.harness.result_format import DEAD, DEGRADED, HEALTHY, LYING, LYING_AND_DEAD, state_of
from qunfs.bench.harness.rounds import Ratio, ratio_of, ratio_of_runs
from qunfs.bench.report.number_format import counted

Figures = Mapping[str, Any]

SHOWN_FAULTS: Final = (HEALTHY, DEAD, LYING, LYING_AND_DEAD, DEGRADED)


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
        name = f"b={self.b}"
        if self.t != self.b:
            name += f", t={self.t}"
        if self.cluster:
            name += f" ({self.cluster})"
        return name

    @property
    def servers(self) -> str:
        """The number of servers as text, such as "6 servers"."""
        return counted(self.n, "server")

    @property
    def survives(self) -> str:
        """A description of the server failures that this level tolerates, such as "1 dead or lying"."""
        if self.t == self.b:
            return f"{self.b} dead or lying" if self.b else "nothing"
        if not self.b:
            return f"{self.t} dead"
        return f"{self.t} dead, or {self.b} lying and {self.t - self.b} dead"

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


def _is_postmark(record: Figures) -> bool:
    """Return whether a record comes from the real PostMark program on a mount, rather than from direct calls."""
    return bool(record["workload"] == "postmark" and record["variant"] != "direct")


def _is_increment(record: Figures) -> bool:
    return (record["workload"], record["operation"], record["variant"]) == ("counter", "increment", "normal")


def servers_struck(record: Figures) -> int:
    """Return the number of servers that a record's fault has struck."""
    return len(record.get("struck", ()))


def _ms(record: Figures, name: str) -> float | None:
    """Return one of the latency statistics of a record or run, such as "p99", in milliseconds."""
    us = (record["latency_us"] or {}).get(name)
    return us / 1000 if us else None


def figure_of(record: Figures) -> float:
    """Return the figure that a command has printed, or else its seconds, from its record or one of its runs."""
    return float(record["metric"]["value"] if record.get("metric") else record["seconds"])


def _speed_of(record: Figures) -> float:
    """Return a command's figure as a speed, of which more is better.  A time is inverted."""
    figure = figure_of(record)
    is_rate = record.get("metric") and not record["metric"]["less_is_better"]
    return figure if is_rate or not figure else 1 / figure


POSTMARK: Final = Metric("PostMark", "transactions/s", _is_postmark, lambda record: record["ops_per_s"])
LATENCY: Final = Metric("latency", "ms", _is_increment, lambda record: _ms(record, "p50"), is_time=True)
THROUGHPUT: Final = Metric("throughput", "updates/s", _is_increment, lambda record: record["ops_per_s"])
COMMAND: Final = Metric("command", "seconds", lambda record: record["workload"] == "command", _speed_of)
MEASURES: Final = (POSTMARK, LATENCY, THROUGHPUT)


@dataclass(slots=True)
class FaultLevelTable:
    """A comparison of fault levels that were measured under the same conditions."""

    measures: ClassVar[Sequence[Metric]] = MEASURES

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
    """The faults whose time slices other programs disturbed.  ``are_turns_disturbed`` covers the healthy ones."""
    plain_seconds: float | None = None
    """The time of a user's command in a plain directory."""

    @property
    def conditions(self) -> str:
        """The settings in one line."""
        return ", ".join(self.settings)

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
        levels = {level for level, _, _ in self.records}
        # A user's cluster that had dead servers cannot be the baseline, so it comes last.
        return sorted(levels, key=lambda level: (bool(level.cluster) and HEALTHY not in self.faults(level), level))

    def of(self, measure: Metric) -> list[Figures]:
        """Return the result records in a metric's column."""
        return [record for (_, _, column), record in self.records.items() if column is measure]

    def faults(self, level: Level) -> list[str]:
        """Return the faults, including "healthy", under which a level was measured."""
        measured = {fault for row_level, fault, _ in self.records if row_level == level}
        return [fault for fault in SHOWN_FAULTS if fault in measured]

    def worst(self, level: Level, fault: str) -> Figures:
        """Return the record of a row in which the most servers were faulty."""
        records = (self.records.get((level, fault, measure)) for measure in self.measures)
        return max(filter(None, records), key=servers_struck)

    def state(self, level: Level, fault: str) -> str:
        """Return a row's label.  A user's cluster may have fewer dead servers than it tolerates."""
        record = self.worst(level, fault)
        if not level.cluster:
            return level.state(fault)
        is_steady = len({len(run.get("silent", ())) for run in record["runs"]}) == 1
        return state_of(record) if is_steady else f"{state_of(record)} at times"

    def unit(self, measure: Metric) -> str:
        """Return the unit of a column's :meth:`absolute` figures."""
        return measure.unit

    def is_less_better(self, measure: Metric) -> bool:
        """Return whether a lower :meth:`absolute` figure is the better one."""
        return measure.is_time

    def absolute(self, level: Level, fault: str, measure: Metric) -> Ratio | None:
        """Return a cell's figure in its unit, with its spread, or None if it was not measured."""
        samples = self.turns.get((level, measure.name))
        if fault == HEALTHY and samples:
            return ratio_of(samples, [1] * len(samples))
        first_samples = self.turns.get((self.levels[0], measure.name))
        if first_samples:
            share = self.estimate(level, fault, measure)
            if share is not None:
                scale = median(first_samples)
                return Ratio(scale * share.value, scale * share.low, scale * share.high, share.rounds)
        value = self.value(level, fault, measure)
        if value is None:
            return None
        values = self.runs(level, fault, measure) or [value]
        return Ratio(value, min(values), max(values), len(values))

    def value(self, level: Level, fault: str, measure: Metric) -> float | None:
        """Return a cell's absolute value, or None if it was not measured."""
        if fault == HEALTHY and (level, measure.name) in self.turns:
            return median(self.turns[level, measure.name])
        if shares := self.fault_turns.get((level, fault, measure.name)):
            return median(shares) * median(self.turns[self.levels[0], measure.name])
        record = self.records.get((level, fault, measure))
        return None if record is None else measure.value(record)

    def runs(self, level: Level, fault: str, measure: Metric) -> list[float]:
        """Return a cell's value in each individual run, omitting missing and zero values."""
        return [value for run in self.records[level, fault, measure]["runs"] if (value := measure.value(run))]

    def shares_by_round(self, level: Level, fault: str, measure: Metric) -> Sequence[float]:
        """Return a cell's share in each round of time slices, or nothing if it was not measured in them."""
        if fault != HEALTHY or (level, measure.name) not in self.turns:
            return self.fault_turns.get((level, fault, measure.name), ())
        return list(
            map(truediv, self.turns[level, measure.name], self.turns[self.levels[0], measure.name], strict=False)
        )

    def ratio(self, measure: Metric, ours: RowKey, theirs: RowKey) -> Ratio | None:
        """Return the ratio of two cells in a column, or None if either is missing.

        Use the time slices if both cells have them.
        """
        shares = self.shares_by_round(*ours, measure)
        their_shares = self.shares_by_round(*theirs, measure)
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
        ratio = self.estimate(level, fault, measure)
        return None if ratio is None else ratio.value

    def is_uncertain(self, level: Level, fault: str, measure: Metric) -> bool:
        """Return whether a cell's share rests on too few rounds or varies too much.  The first row's never does."""
        share = self.estimate(level, fault, measure)
        return share is not None and not share.is_conclusive and (level, fault) != (self.levels[0], HEALTHY)

    def is_disturbed(self, level: Level, fault: str, measure: Metric) -> bool:
        """Return whether unrelated programs used too much CPU time in any measurement behind a cell."""
        if not self.turns:
            return bool(self.records[level, fault, measure]["disturbed"])
        if self.fault_turns and fault != HEALTHY:
            return fault in self.disturbed_faults
        if self.are_turns_disturbed:
            return True
        if fault == HEALTHY:
            return False
        # Without turns for the faults, the share also rests on two longer runs: see estimate().
        return any(self.records.get((level, state, measure), {}).get("disturbed") for state in (fault, HEALTHY))

    @property
    def waits(self) -> Metric:
        """The metric that supplies the p99 and longest-stall columns: PostMark if it has latencies, else updates."""
        return POSTMARK if any(_ms(record, "p99") for record in self.of(POSTMARK)) else LATENCY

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
        record = self.records.get((level, fault, self.measures[0]), {})
        first = self.records.get((self.levels[0], HEALTHY, self.measures[0]), {})
        if record.get("predicted_share") is None or not first.get("predicted_ops_per_s"):
            return None
        # The record may come from another comparison, whose prediction began at another level than this table does.
        expected_per_s = record["predicted_share"] * first["predicted_ops_per_s"]
        if not math.isclose(record["predicted_ops_per_s"], expected_per_s, rel_tol=1e-3):
            return None
        return record["predicted_share"], record["predicted_error"]
