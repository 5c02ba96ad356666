"""Sort result records into tables of fault levels, so that only records of like conditions are divided."""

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
    for document, one in _candidates(documents):
        # A user's clusters share a table whatever their settings, which then go into the names of the rows.
        key = _conditions(document, one, () if one.get("cluster") else _settings(one))
        groups.setdefault(key, []).append(_Entry(document, one))
    found = []
    for group in groups.values():
        parts = _without_clashes(group)
        for part in parts:
            table = _table(part)
            if len(parts) > 1:
                sources = dict.fromkeys(plain(str(made.get("file") or made["finished"])) for made, _ in part)
                table.settings = (*table.settings, f"from {' and '.join(sources)}")
            found.append(table)
    return sorted((table for table in found if table.records), key=lambda table: -len(table.records))


def _without_clashes(group: Sequence[_Entry]) -> list[list[_Entry]]:
    """Split a group, so that a document which measures a cell again has a table of its own.  Drop mere copies."""
    documents: dict[int, list[_Entry]] = {}
    for place, entry in enumerate(group):
        if all(entry.record != earlier.record for earlier in group[:place]):
            documents.setdefault(id(entry.document), []).append(entry)
    parts: list[list[_Entry]] = []
    for entries in documents.values():
        cells = {_cell(one) for _, one in entries}
        for part in parts:
            if cells.isdisjoint(_cell(one) for _, one in part):
                part.extend(entries)
                break
        else:
            parts.append(entries)
    return parts


def _cell(one: Figures) -> tuple[Any, ...]:
    return one["workload"], _level(one), _settings(one), fault_of(one), servers_struck(one), _size(one)


def _table(group: Sequence[_Entry]) -> FaultLevelTable:
    """Return the table of records that have the same conditions."""
    records = [one for _, one in group]
    alike = set.intersection(*(set(_settings(one)) for one in records))
    kind = CommandTable if COMMAND.takes(records[0]) else FaultLevelTable
    table = kind(_conditions(*group[0], alike), group[0].document.get("versions", {}))
    table.without_postmark = group[-1].document.get("without_postmark") or ""
    table.missed = list(dict.fromkeys(turn for document, _ in group for turn in document.get("missed", ())))
    table.plain_seconds = group[-1].document.get("plain_seconds")
    planned = {clients for document, _ in group for clients in document.get("loads", ())}
    short = _short_names(set(map(_level, records)))
    names = {}
    for measure in table.measures:
        for one in _comparable([*filter(measure.takes, records)], measure, planned):
            level = short[_level(one)]
            own = [each for each in _settings(one) if each not in alike]
            most = max(servers_struck(other) for other in records if _level(other) == _level(one))
            if level.cluster and 0 < servers_struck(one) < most:  # A level has only one row for dead servers.
                own.append(f"{servers_struck(one)} down")
            names[_level(one)] = level._replace(cluster=", ".join([plain(level.cluster), *own]))
            table.records[names[_level(one)], fault_of(one), measure] = one
    shown = {id(one) for one in table.records.values()}
    table.left_out = [*dict.fromkeys(_described(one) for one in records if id(one) not in shown)]
    # Time slices pass for healthy, which those of a user's cluster with problems are not.
    if all(fault == HEALTHY or not level.cluster for level, fault, _ in table.records):
        _add_turns(table, [document.get("turns") for document, one in group if id(one) in shown], names)
    table.projected = _projections(table.of(THROUGHPUT))
    return table


def _size(one: Figures) -> tuple[Any, ...]:
    return (*map(one.get, SIZE), is_bundled(one))


def _described(one: Figures) -> str:
    size = ", ".join(f"{name} {one[name]}" for name in SIZE if one.get(name) not in (None, "normal", "fuse"))
    return plain(f"{one['workload']} ({size})")


def _projections(records: Sequence[Figures]) -> dict[Level, Sequence[float]]:
    """Return each run's projected throughput by level, for the healthy temporary clusters with the most clients.

    Single servers are left out, since the clients limit them.  Return nothing unless there are levels to compare.
    """
    ours = [one for one in records if fault_of(one) == HEALTHY and not one.get("cluster")]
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
            level = _level(series)
            name = series["measure"]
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
            has_column = any(measure.takes(one) for measure in (COMMAND, *MEASURES))
            if has_column and one["b"] is not None and one["ops_per_s"] is not None and fault_of(one) in SHOWN_FAULTS:
                yield document, one


def _level(one: Figures) -> Level:
    b = one["b"]
    t = one["b"] if one["t"] is None else one["t"]
    return Level(b, t, one["n"] or 3 * t + 2 * b + 1, one.get("cluster") or "")


def _settings(one: Figures) -> tuple[str, str]:
    durability = {"sync": "with fsync", "async": "without fsync"}.get(one["durability"], "durability unknown")
    if one.get("in_memory"):
        durability = "in memory"
    return durability, f"{one.get('contents') or 'local'} contents"


def _conditions(document: Figures, one: Figures, settings: Container[str]) -> tuple[str, ...]:
    """Describe what two records must share to be comparable: machine, settings, job and build."""
    machine = document.get("machine", {})
    where = f"{machine.get('processors', '?')} processors ({machine.get('processor') or 'unknown'})"
    parts = [
        "Your own clusters" if one.get("cluster") else f"All servers and clients share {where}",
        *(each for each in _settings(one) if each in settings),
    ]
    if not one.get("cluster") and one.get("file_system"):
        parts.append(f"on {one['file_system']}")
    if one.get("delay_ms"):
        parts.append(f"{one['delay_ms']:g} ms of delay")
    if not one.get("cluster") and one.get("unix_connections") == 0:
        parts.append("over TCP")
    if one.get("mounts", 1) > 1:
        parts.append(f"{one['mounts']} mounts")
    typed = {"mount_options": "mounted with", "config": "with PostMark's", "run": "running", "prepare": "after"}
    parts += [f'{words} "{one[name]}"' for name, words in typed.items() if one.get(name)]
    if one.get("prepare") and not one.get("cold"):
        parts.append("on a warm mount")
    if metric := one.get("metric"):
        parts.append(f'by "{metric["name"]}" ({"less" if metric["less_is_better"] else "more"} is better)')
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
    loads = planned | {one["clients"] for one in records}
    if measure is not POSTMARK and len(loads) > 1:
        records = [one for one in records if one["clients"] != (max(loads) if measure.is_time else min(loads))]
    cells = Counter(its for its, _, _ in dict.fromkeys((_size(one), _level(one), fault_of(one)) for one in records))
    best = max(cells, key=lambda its: (cells[its], -its[0] if measure.is_time else its[0]), default=None)
    return [one for one in records if _size(one) == best]
