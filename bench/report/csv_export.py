"""Format results as CSV.  The headings are the names of the JSON fields, which include their units."""

import re
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final

from qunfs.bench.harness.result_format import DEAD, HEALTHY, LYING, LYING_AND_DEAD, fault_of, liars_in, significant
from qunfs.bench.report import added_time, levels, selection
from qunfs.bench.report.command_table import costs_of
from qunfs.bench.report.conclusions import is_nearly_idle
from qunfs.bench.report.levels import Figures

_HEADINGS: Final = {
    levels.POSTMARK: "postmark_transactions_per_s",
    levels.LATENCY: "latency_ms",
    levels.THROUGHPUT: "updates_per_s",
}
_NOT_TEXT: Final = re.compile(r"[\s=+@-]|[\d.,:/e%-]+$|(true|false)$", re.IGNORECASE)
"""Matches text that a spreadsheet would take for a formula, a number, a date or a truth value."""


def of_runs(documents: Sequence[Figures]) -> str:
    """Return a row for each run.  A record that is in several documents counts once."""
    records = {
        repr(record): (document, record)
        for document in documents
        for record in (*document.get("levels", ()), *document["results"])
    }
    rows = []
    for document, record in records.values():
        for number, run in enumerate(record["runs"], 1):
            row = {"workload": record["workload"], "round": number}
            row |= _flattened({**record, **run})
            state = dict(record)
            if record.get("cluster"):  # The servers of a user's cluster may have come and gone between the runs.
                silent = run.get("silent", ())
                state |= {"fault": DEAD if silent else HEALTHY, "struck": silent}
            row |= _state(state)
            for index, part in enumerate(run.get("parts", ()), 1):
                figures = {name: part.get(name) for name in ("seconds", "latency_us")}
                row |= _flattened(figures, f"{part.get('operation') or f'part{index}'}_")
            rows.append(
                row | {name: document[name] for name in ("finished", "command")} | _build(document.get("versions", {}))
            )
    return _text(rows)


def of_levels(documents: Sequence[Figures]) -> str:
    """Return the table of fault levels, with a row for each level and state."""
    tables = selection.tables(documents)
    return _text(
        [_row(table, level, fault) for table in tables for level in table.levels for fault in table.faults(level)]
    )


def _row(table: levels.FaultLevelTable, level: levels.Level, fault: str) -> Figures:
    """Return one row of a table of fault levels, keyed by heading."""
    record = table.worst(level, fault)
    row = {"level": level.name, "b": level.b, "t": level.t, "n": level.n, **_state(record)}
    row |= {
        name: record.get(name) for name in ("durability", "contents", "delay_ms", "mount_options", "mounts", "cold")
    }
    measures = [measure for measure in table.measures if table.value(level, fault, measure) is not None]
    for measure in measures:
        if measure is levels.COMMAND:
            each = [run["seconds"] for run in record["runs"]]
            row |= {"seconds": record["seconds"], "min_seconds": min(each), "max_seconds": max(each)}
            row |= {"share_of_first": table.share(level, fault, measure), "run": record["run"]}
            row["uncertain"] = table.is_uncertain(level, fault, measure)
            if record.get("metric"):
                each = [*map(levels.figure_of, record["runs"])]
                row |= _flattened(record["metric"], "metric_")
                row |= {"min_metric_value": min(each), "max_metric_value": max(each)}
        else:
            row[_HEADINGS[measure]] = table.value(level, fault, measure)
            row[f"{measure.name.lower()}_share_of_first"] = table.share(level, fault, measure)
            row[f"{measure.name.lower()}_uncertain"] = table.is_uncertain(level, fault, measure)
    waits = {"p99_ms": table.p99_ms(level, fault), "stall_ms": table.stall_ms(level, fault)}
    row |= waits | {"disturbed": any(table.is_disturbed(level, fault, measure) for measure in measures)}
    if levels.COMMAND in measures:
        row |= costs_of(record) | {"left_running": record.get("left_running"), "hardly_used": is_nearly_idle(record)}
    row |= {name: record.get(name) for name in ("file_system", "in_memory")}
    row["predicted_share"], row["predicted_error"] = table.predicted(level, fault) or (None, None)
    row["not_predicted"] = table.records.get((level, fault, table.measures[0]), {}).get("not_predicted")
    return row | added_time.of_row(table, level, fault) | _build(table.versions) | {"conditions": table.conditions}


def _build(versions: Figures) -> dict[str, Any]:
    return {"version": versions.get("qunfs"), "commit": versions.get("commit"), "compiled": versions.get("compiled")}


def _state(record: Figures) -> dict[str, Any]:
    """Return the columns that count a record's dead and lying servers."""
    fault = fault_of(record)
    count = len(record.get("struck", ()))
    if record.get("cluster"):
        codes = " ".join(dict.fromkeys(problem["code"] for problem in record.get("problems", ())))
        return {
            "fault": fault,
            "servers_down": count,
            "servers_lying": len(liars_in(record)),
            "problems": codes or None,
        }
    lying = {LYING: count, LYING_AND_DEAD: record["b"]}.get(fault, 0)
    return {"fault": fault, "servers_down": count - lying, "servers_lying": lying}


def _flattened(figures: Figures, prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the names and values of all scalar fields.  The names of nested ones are joined with "_"."""
    for name, value in figures.items():
        if isinstance(value, Mapping):
            yield from _flattened(value, f"{prefix}{name}_")
        elif not isinstance(value, list | tuple):
            yield prefix + name, value


def _text(rows: Sequence[Figures]) -> str:
    """Join the rows.  The csv module cannot both quote all text and write small numbers without an exponent."""
    names = [*dict.fromkeys(name for row in rows for name, value in row.items() if value is not None)]
    text = "".join(",".join(map(_cell, cells)) + "\n" for cells in (names, *(map(row.get, names) for row in rows)))
    return text if text.isascii() else "\ufeff" + text  # Excel needs this mark to recognize UTF-8.


def _cell(value: Any) -> str:
    if isinstance(value, str):
        text = f"'{value}" if _NOT_TEXT.match(value) else value
        return '"' + text.replace('"', '""') + '"'
    if value is None:
        return ""
    number = value + 0  # This turns a boolean into 0 or 1.
    return f"{Decimal(str(significant(number))):f}"
