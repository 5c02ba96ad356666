"""Format lines and runs as CSV.  The headings are the names of the JSON fields, which include their units."""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Final

from qunfs.bench.measure.summary import FIRST_LEVEL, Line
from qunfs.bench.report import labels
from qunfs.bench.report.json_format import Json, configuration, medians, records_of
from qunfs.bench.report.tables import ordered
from qunfs.bench.rows import COMMAND, significant

_NOT_TEXT: Final = re.compile(r"[\s=+@-]|[\d.,:/e%-]+$|(true|false)$", re.IGNORECASE)
"""Matches text that a spreadsheet would take for a formula, a number, a date or a truth value."""


def of_lines(lines: Sequence[Line]) -> str:
    """Return a row for each line, with its medians and shares."""
    rows = []
    for line in ordered(lines):
        row = {"level": labels.level(line, lines), "part": line.part or None} | _flattened(configuration(line))
        row |= _flattened(medians(line)) | {"operation": line.case.operation}
        row |= {"share_of_first": row.get(FIRST_LEVEL), "stall_ms": line.stall_ms, "disturbed": line.is_disturbed}
        if line.value:
            name = "seconds" if line.case.workload == COMMAND else "sliced_" * line.is_sliced + "ops_per_s"
            name = "metric_value" if line.figures.metric else name
            row |= {f"min_{name}": line.value.low, f"max_{name}": line.value.high}
        row |= {"left_running": bool(row.get("left_running")), "hardly_used": line.is_hardly_used}
        rows.append(row | _surroundings(line))
    return _text(rows)


def of_runs(lines: Sequence[Line]) -> str:
    """Return a row for each longer run, with the times of its parts."""
    rows = []
    for line, record in records_of(lines):
        for run in record["runs"]:
            row = {"workload": record["workload"], "round": run["round"]} | _flattened(record | run)
            for part in run.get("parts", ()):
                row |= _flattened({name: part[name] for name in ("seconds", "latency_us")}, f"{part['operation']}_")
            rows.append(row | _surroundings(line))
    return _text(rows)


def _surroundings(line: Line) -> Json:
    lying, dead = labels.faulty(line)
    codes = " ".join(dict.fromkeys(str(problem.get("code")) for problem in line.facts.problems))
    origin = line.origin
    return {
        "servers_down": dead,
        "servers_lying": lying,
        "problems": codes or None,
        "finished": origin.finished,
        "command": origin.command,
        "version": origin.versions.get("qunfs"),
        "commit": origin.versions.get("commit"),
        "compiled": origin.versions.get("compiled"),
    }


def _flattened(fields: Json, prefix: str = "") -> Json:
    """Return the scalar fields.  The names of nested ones are joined with "_"."""
    flat: Json = {}
    for name, value in fields.items():
        if isinstance(value, Mapping):
            flat |= _flattened({**value}, f"{prefix}{name}_")
        elif not isinstance(value, list | tuple):
            flat[prefix + name] = value
    return flat


def _text(rows: Sequence[Json]) -> str:
    """Join the rows.  The csv module cannot both quote all text and write small numbers without an exponent."""
    names = [*dict.fromkeys(name for row in rows for name, value in row.items() if value is not None)]
    text = "".join(",".join(map(_cell, cells)) + "\n" for cells in (names, *(map(row.get, names) for row in rows)))
    return text if text.isascii() else "\ufeff" + text  # Excel needs this mark to recognize UTF-8.


def _cell(value: float | str | None) -> str:
    if isinstance(value, str):
        text = f"'{value}" if _NOT_TEXT.match(value) else value
        return '"' + text.replace('"', '""') + '"'
    return "" if value is None else f"{Decimal(str(significant(value))):f}"
