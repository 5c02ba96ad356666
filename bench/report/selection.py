"""Sort result records into tables of fault levels, so that ratios compare only runs under like conditions.

A report may be given any mix of result files.  A ratio between two machines, builds or workload sizes would pass for
the cost of a fault level, so the records go through three steps:

1. They are grouped by their conditions: machine, settings, job and build (:func:`_conditions`).
2. If two documents of a group have measured the same cell, each gets a table of its own (:func:`_without_clashes`).
3. Each column takes only the records of one workload size (:func:`_comparable`).  The legend lists the others.
"""

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from operator import truediv
from pathlib import PurePath
from typing import Any, Final, NamedTuple

from qunfs.base.formatting import plain
from qunfs.bench.harness.result_format import HEALTHY, fault_of
from qunfs.bench.report.command_table import CommandTable
from qunfs.bench.report.levels import (
    COMMAND,
    MEASURES,
    POSTMARK,
    SHOWN_FAULTS,
    THROUGHPUT,
    FaultLevelTable,
    Figures,
    Level,
    Metric,
    servers_struck,
)
from qunfs.bench.workloads.counters.counter import is_bundled

SIZE: Final = ("clients", "variant", "files", "transactions", "kernel_timeout_s")
"""The fields in which the records of one column must agree."""


class _Entry(NamedTuple):
    """A result record, and the document that it is in."""

    document: Figures
    record: Figures


def tables(documents: Sequence[Figures]) -> list[FaultLevelTable]:
    """Return one fault-level table per build and set of measurement conditions, largest first."""
    groups: dict[tuple[str, ...], list[_Entry]] = {}
    for document, record in _candidates(documents):
        # A user's clusters share a table whatever their settings, which then go into the names of the rows.
        key = _conditions(document, record, () if record.get("cluster") else _settings(record))
        groups.setdefault(key, []).append(_Entry(document, record))
    all_tables = []
    for group in groups.values():
        parts = _without_clashes(group)
        for part in parts:
            table = _table(part)
            if len(parts) > 1:
                sources = dict.fromkeys(_source(entry.document) for entry in part)
                table.settings = (*table.settings, f"from {' and '.join(sources)}")
            all_tables.append(table)
    return sorted((table for table in all_tables if table.records), key=lambda table: -len(table.records))


def _source(document: Figures) -> str:
    return plain(str(document.get("file") or document["finished"]))


def _without_clashes(group: Sequence[_Entry]) -> list[list[_Entry]]:
    """Split a group, so that a document which measures a cell again has a table of its own.  Drop mere copies."""
    documents: dict[int, list[_Entry]] = {}
    for index, entry in enumerate(group):
        if all(entry.record != earlier.record for earlier in group[:index]):
            documents.setdefault(id(entry.document), []).append(entry)
    parts: list[list[_Entry]] = []
    for entries in documents.values():
        cells = {_cell(record) for _, record in entries}
        for part in parts:
            if cells.isdisjoint(_cell(record) for _, record in part):
                part.extend(entries)
                break
        else:
            parts.append(entries)
    return parts


def _cell(record: Figures) -> tuple[Any, ...]:
    """Return a key that is equal for two records if they compete for the same cell of a table."""
    return (
        record["workload"],
        _level(record),
        _settings(record),
        fault_of(record),
        servers_struck(record),
        _size(record),
    )


def _table(group: Sequence[_Entry]) -> FaultLevelTable:
    """Return the table of records that have the same conditions."""
    records = [record for _, record in group]
    alike = set.intersection(*(set(_settings(record)) for record in records))
    kind = CommandTable if COMMAND.takes(records[0]) else FaultLevelTable
    table = kind(_conditions(*group[0], alike), group[0].document.get("versions", {}))
    table.without_postmark = group[-1].document.get("without_postmark") or ""
    table.missed = list(dict.fromkeys(turn for document, _ in group for turn in document.get("missed", ())))
    table.plain_seconds = group[-1].document.get("plain_seconds")
    planned = {clients for document, _ in group for clients in document.get("loads", ())}
    short = _short_names(set(map(_level, records)))
    names = {}
    for measure in table.measures:
        for record in _comparable([*filter(measure.takes, records)], measure, planned):
            level = short[_level(record)]
            label = ", ".join([plain(level.cluster), *_peculiarities(record, records, alike)])
            names[_level(record)] = level._replace(cluster=label)
            table.records[names[_level(record)], fault_of(record), measure] = record
    shown = {id(record) for record in table.records.values()}
    table.left_out = [*dict.fromkeys(_described(record) for record in records if id(record) not in shown)]
    # Time slices are filed as healthy, which would be wrong for a user's cluster that has problems.
    if all(fault == HEALTHY or not level.cluster for level, fault, _ in table.records):
        _add_turns(table, [document.get("turns") for document, record in group if id(record) in shown], names)
    table.projected = _projections(table.of(THROUGHPUT))
    return table


def _peculiarities(record: Figures, records: Sequence[Figures], shared: Container[str]) -> list[str]:
    """Return phrases for the name of a record's row: whatever sets it apart from the table's other ``records``."""
    phrases = [setting for setting in _settings(record) if setting not in shared]
    level = _level(record)
    most_struck = max(servers_struck(other) for other in records if _level(other) == level)
    if level.cluster and 0 < servers_struck(record) < most_struck:  # A level has only one row for dead servers.
        phrases.append(f"{servers_struck(record)} down")
    return phrases


def _size(record: Figures) -> tuple[Any, ...]:
    return (*map(record.get, SIZE), is_bundled(record))


def _described(record: Figures) -> str:
    """Name a record by its workload and size, for the list of those that a table leaves out."""
    size = ", ".join(f"{name} {record[name]}" for name in SIZE if record.get(name) not in (None, "normal", "fuse"))
    return plain(f"{record['workload']} ({size})")


def _projections(records: Sequence[Figures]) -> dict[Level, Sequence[float]]:
    """Return each run's projected throughput by level, for the healthy temporary clusters with the most clients.

    Single servers are left out, since the clients limit them.  Return nothing unless there are levels to compare.
    """
    ours = [record for record in records if fault_of(record) == HEALTHY and not record.get("cluster")]
    most = max([2, *(record["clients"] for record in ours)])
    projected = {}
    for record in ours:
        if record["clients"] == most and _level(record).n > 1:
            rates = [run.get("projected_ops_per_s") for run in record["runs"]]
            if all(rates):
                projected[_level(record)] = rates
    if len(projected) < 2:
        return {}
    rounds = min(map(len, projected.values()))
    return {level: rates[:rounds] for level, rates in projected.items()}


def _short_names(levels: set[Level]) -> dict[Level, Level]:
    """Map each level to a copy whose cluster path is cut to its last component, unless that would be ambiguous."""
    paths = {level.cluster for level in levels}
    if len({PurePath(path).name for path in paths}) < len(paths):
        return {level: level for level in levels}
    return {level: level._replace(cluster=PurePath(level.cluster).name) for level in levels}


def _add_turns(table: FaultLevelTable, of_records: Sequence[Figures | None], names: Mapping[Level, Level]) -> None:
    """Add the samples from time slices to a table, if all its results come from the same comparison.

    ``of_records`` has the ``turns`` object of each record's document.  ``names`` maps the levels to the table's rows.
    """
    turns = next(filter(None, reversed(of_records)), None)
    if turns is None:
        return
    is_one_comparison = all(other == turns for other in of_records)
    table.are_turns_disturbed = turns["disturbed"]
    columns = {measure.name for measure in MEASURES if table.of(measure)}
    for series in turns["series"]:
        if _level(series) not in names:
            continue
        if is_one_comparison and series["measure"] in columns:
            table.turns[names[_level(series)], series["measure"]] = series["values"]
    for fault, comparison in turns.get("faults", {}).items():
        healthy = {series["measure"]: series["values"] for series in comparison["series"] if series["fault"] == HEALTHY}
        for series in comparison["series"]:
            level = _level(series)
            name = series["measure"]
            if series["fault"] == fault and (level, name) in table.turns:
                table.fault_turns[level, fault, name] = list(
                    map(truediv, series["values"], healthy[name], strict=False)
                )
        if comparison["disturbed"]:
            table.disturbed_faults.add(fault)


def _candidates(documents: Sequence[Figures]) -> Iterable[tuple[Figures, Figures]]:
    """Yield the (result file, result record) pairs that may appear in the table of fault levels, oldest first.

    Use the results of the Q/U paper's benchmarks from ``qunfs bench compare`` only if no file has dedicated fault-level
    results.
    """
    has_levels = any(document["workload"] == "levels" or "levels" in document for document in documents)
    for document in sorted(documents, key=lambda document: str(document["finished"])):
        is_paper_suite = has_levels and "quick" in document and document["workload"] != "levels"
        records = document.get("levels", ()) if is_paper_suite else document["results"]
        for record in records:
            has_column = any(measure.takes(record) for measure in (COMMAND, *MEASURES))
            if (
                has_column
                and record["b"] is not None
                and record["ops_per_s"] is not None
                and fault_of(record) in SHOWN_FAULTS
            ):
                yield document, record


def _level(record: Figures) -> Level:
    b = record["b"]
    t = record["b"] if record["t"] is None else record["t"]
    return Level(b, t, record["n"] or 3 * t + 2 * b + 1, record.get("cluster") or "")


def _settings(record: Figures) -> tuple[str, str]:
    """Return phrases for a record's durability and for where it kept the files' contents."""
    durability = {"sync": "with fsync", "async": "without fsync"}.get(record["durability"], "durability unknown")
    if record.get("in_memory"):
        durability = "in memory"
    return durability, f"{record.get('contents') or 'local'} contents"


def _conditions(document: Figures, record: Figures, settings: Container[str]) -> tuple[str, ...]:
    """Describe what two records must share to be comparable: machine, settings, job and build."""
    machine = document.get("machine", {})
    where = f"{machine.get('processors', '?')} processors ({machine.get('processor') or 'unknown'})"
    parts = [
        "Your own clusters" if record.get("cluster") else f"All servers and clients share {where}",
        *(setting for setting in _settings(record) if setting in settings),
    ]
    if not record.get("cluster") and record.get("file_system"):
        parts.append(f"on {record['file_system']}")
    if record.get("delay_ms"):
        parts.append(f"{record['delay_ms']:g} ms of delay")
    if not record.get("cluster") and record.get("unix_connections") == 0:
        parts.append("over TCP")
    if record.get("mounts", 1) > 1:
        parts.append(f"{record['mounts']} mounts")
    typed = {"mount_options": "mounted with", "config": "with PostMark's", "run": "running", "prepare": "after"}
    parts += [f'{words} "{record[name]}"' for name, words in typed.items() if record.get(name)]
    if record.get("prepare") and not record.get("cold"):
        parts.append("on a warm mount")
    if metric := record.get("metric"):
        better = "less" if metric["less_is_better"] else "more"
        parts.append(f'by "{metric["name"]}" ({better} is better)')
    versions = document.get("versions", {})
    parts += [f"{name} {versions[name]}" for name in ("qunfs", "commit") if versions.get(name)]
    if versions.get("compiled") is False:
        parts.append("uncompiled")
    return tuple(map(plain, parts))


def _comparable(records: Sequence[Figures], measure: Metric, planned: set[int]) -> list[Figures]:
    """Return the records of the workload size that fills the most cells of a metric's column.

    If several client counts were measured or ``planned``, never use the smallest for throughput or the largest for
    latency.  Otherwise one skipped run could fill a column with the other column's records.
    """
    loads = planned | {record["clients"] for record in records}
    if measure is not POSTMARK and len(loads) > 1:
        other_columns_load = max(loads) if measure.is_time else min(loads)
        records = [record for record in records if record["clients"] != other_columns_load]
    cells = dict.fromkeys((_size(record), _level(record), fault_of(record)) for record in records)
    cells_filled = Counter(size for size, _, _ in cells)

    def rank(size: tuple[Any, ...]) -> tuple[int, int]:
        clients = size[0]  # These break a tie: latency wants the fewest, and throughput the most.
        return cells_filled[size], -clients if measure.is_time else clients

    best = max(cells_filled, key=rank, default=None)
    return [record for record in records if _size(record) == best]
