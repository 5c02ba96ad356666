"""The table that compares fault levels by the time that a user's command takes, or by a figure that it prints."""

from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import HEALTHY
from qunfs.bench.harness.rounds import Ratio
from qunfs.bench.report.levels import COMMAND, FaultLevelTable, Figures, Level, Metric, RowKey, figure_of

_SLOWDOWN_MIN: Final = 1.5
"""A command that no healthy level slows down by this factor, against a plain directory, may run for a fixed time."""
_DIFFERENCE_MIN: Final = 1.03
"""If the command fails in a plain directory: the factor by which its rows must differ to rule out a fixed time."""
_FIXED_SECONDS_MIN: Final = 0.1
"""A command that ends within this many seconds is never suspected of running for a fixed time."""


class CommandTable(FaultLevelTable):
    """A comparison of fault levels by a user's command."""

    measures = (COMMAND,)

    @property
    def metric(self) -> Figures | None:
        """The first record's ``metric``, whose name and direction all share, or None if the command is timed."""
        return self.of(COMMAND)[0].get("metric")

    @property
    def why_no_speed(self) -> str:
        if self.metric:
            is_positive = all(figure_of(run) > 0 for record in self.of(COMMAND) for run in record["runs"])
            if is_positive:
                return ""
            return "No speeds are given, because the command's figure is not always above 0."
        if not self._may_have_fixed_length():
            return ""
        return (
            "No speeds are given, because the file system hardly changes the command's time, which may be fixed. "
            "Compare a figure that it prints, with --metric."
        )

    def _may_have_fixed_length(self) -> bool:
        """Return whether the command seems to run for a set time, so that its seconds show nothing about its speed."""
        # A fault's stall can prolong even a command of fixed length.
        healthy = [record for (_, fault, _), record in self.records.items() if fault == HEALTHY]
        seconds = [float(record["seconds"]) for record in healthy or self.of(COMMAND)]
        if self.plain_seconds:
            return _FIXED_SECONDS_MIN < max(seconds) < _SLOWDOWN_MIN * self.plain_seconds
        return len(seconds) > 1 and _FIXED_SECONDS_MIN < max(seconds) < _DIFFERENCE_MIN * min(seconds)

    def unit(self, measure: Metric) -> str:
        return plain(self.metric["name"]) if self.metric else measure.unit

    def is_less_better(self, measure: Metric) -> bool:  # noqa: ARG002 - it has only one
        return self.metric is None or bool(self.metric["less_is_better"])

    def ratio(self, measure: Metric, ours: RowKey, theirs: RowKey) -> Ratio | None:
        return None if self.why_no_speed else super().ratio(measure, ours, theirs)

    def predicted(self, level: Level, fault: str) -> tuple[float, float] | None:
        """Return the predicted share, which is based on seconds, only if the measured speed is too."""
        return None if self.metric or self.why_no_speed else super().predicted(level, fault)

    def absolute(self, level: Level, fault: str, measure: Metric) -> Ratio | None:
        if (record := self.records.get((level, fault, measure))) is None:
            return None
        figures = [figure_of(run) for run in record["runs"]]
        return Ratio(figure_of(record), min(figures), max(figures), len(figures))


def costs_of(record: Figures) -> dict[str, float | None]:
    """Return the round trips and the processor seconds of a command's run."""
    times = {"mount_cpu_s": record["client_cpu_us_per_op"], "servers_cpu_s": record["server_cpu_us_per_op"]}
    return {"round_trips": record["round_trips_per_op"]} | {name: us and us / 1e6 for name, us in times.items()}
