"""Format the headings and cells of the table of fault levels, for the terminal, Markdown and HTML alike.

A share is followed by "?" if it is uncertain.  A figure is followed by "*" if other programs disturbed its runs, and by
"!" if a user's command left processes running.

A *share* is a value relative to the first row, and a *figure* is an absolute value (see :mod:`levels`).
"""

from typing import Final, NamedTuple

from qunfs.bench.harness.result_format import HEALTHY, LYING, LYING_AND_DEAD
from qunfs.bench.report.command_table import CommandTable, costs_of
from qunfs.bench.report.levels import COMMAND, MEASURES, FaultLevelTable, Level, Metric
from qunfs.bench.report.number_format import milliseconds, precise, rounded

_COMMAND_SHARE_COLUMN: Final = 2
"""The index of "speed" among the columns of a user's command."""


class Cell(NamedTuple):
    """The text of a table cell: the value relative to the first row, if available, and the absolute value."""

    share: str = ""
    figure: str = "-"

    def __str__(self) -> str:
        has_number = bool(self.figure.strip("*"))
        if self.share and has_number:
            return f"{self.share} ({self.figure})"
        return self.share + self.figure


def rows(table: FaultLevelTable) -> list[list[str]]:
    """Return the table as rows of plain-text cells, starting with the header row."""
    lines = [["level", "servers", "survives", "state", *headings(table)]]
    for level in table.levels:
        about = [level.name, str(level.n), level.survives]
        for fault in table.faults(level):
            lines.append([*about, table.state(level, fault), *map(str, row(table, level, fault))])
            about = ["", "", ""]  # Only a level's first row describes it.
    return lines


def headings(table: FaultLevelTable) -> list[str]:
    """Return the headings of the columns that hold figures."""
    if isinstance(table, CommandTable):
        seconds = ["seconds"] if table.metric else []
        names = [table.unit(COMMAND), "spread", "speed", *seconds, "lies", "round trips", "mount s", "servers s"]
    else:
        names = [*(measure.name for measure in MEASURES), "p99", "stall"]
    if (column := _prediction_column(table)) is not None:
        names.insert(column, "predicted")
    return names


def row(table: FaultLevelTable, level: Level, fault: str) -> list[Cell]:
    """Return a row's cells, one for each of the :func:`headings`."""
    if isinstance(table, CommandTable):
        cells = _command_cells(table, level, fault)
    else:
        cells = [metric_cell(table, level, fault, measure) for measure in MEASURES]
        cells.append(Cell("", milliseconds(table.p99_ms(level, fault))))
        cells.append(Cell("", milliseconds(table.stall_ms(level, fault))))
    if (column := _prediction_column(table)) is not None:
        cells.insert(column, Cell("", predicted_text(table, level, fault)))
    return cells


def _prediction_column(table: FaultLevelTable) -> int | None:
    """Return the index of the predicted share, which follows the measured one, or None if none was attempted."""
    if not any("predicted_share" in record for record in table.records.values()):
        return None
    return _COMMAND_SHARE_COLUMN + 1 if isinstance(table, CommandTable) else 1


def metric_cell(table: FaultLevelTable, level: Level, fault: str, measure: Metric) -> Cell:
    """Format a metric's share and its absolute figure."""
    value = table.value(level, fault, measure)
    share = table.estimate(level, fault, measure)
    if value is None:
        return Cell()
    figure = milliseconds(value) if measure.is_time else f"{rounded(value)}/s"
    mark = "*" if table.is_disturbed(level, fault, measure) else ""
    if share is None:
        return Cell("", figure + mark)
    text = f"{share.value:.1f}x" if measure.is_time else f"{share.value:.0%}"
    if table.is_uncertain(level, fault, measure):
        text += "?"
    if table.turns and fault != HEALTHY:  # This figure was measured at another time than the healthy ones.
        return Cell(text, mark)
    return Cell(text, figure + mark)


def _command_cells(table: CommandTable, level: Level, fault: str) -> list[Cell]:
    """Format a row of a user's command, apart from the prediction."""
    record = table.records[level, fault, COMMAND]
    figure, spread = absolute_texts(table, level, fault, COMMAND)
    if record.get("left_running"):
        figure += "!"
    texts = [figure, spread, metric_cell(table, level, fault, COMMAND).share]
    if table.metric:
        texts.append(precise(record["seconds"]))
    lies = sum(run["lies"] for run in record["runs"])
    has_liars = fault in (LYING, LYING_AND_DEAD) and not level.cluster
    texts.append(f"{lies:,}" if lies or has_liars else "")
    trips, *cpu_times = costs_of(record).values()
    texts.append("" if trips is None else f"{trips:,.0f}")
    texts += ["" if seconds is None else f"{seconds:,.2f}" for seconds in cpu_times]
    return [Cell("", text or "-") for text in texts]


def absolute_texts(table: FaultLevelTable, level: Level, fault: str, measure: Metric) -> tuple[str, str]:
    """Format a cell's figure and its spread."""
    figure = table.absolute(level, fault, measure)
    if figure is None:
        return "-", "-"
    mark = "*" if table.is_disturbed(level, fault, measure) else ""
    spread = f"{precise(figure.low)}-{precise(figure.high)}" if figure.rounds > 1 else "-"
    return precise(figure.value) + mark, spread


def predicted_text(table: FaultLevelTable, level: Level, fault: str) -> str:
    """Format a row's predicted share with its error."""
    prediction = table.predicted(level, fault)
    if prediction is None:
        return "-"
    share, error = prediction
    return f"{share:.0%} +-{100 * error:.0f}" if error else f"{share:.0%}"
