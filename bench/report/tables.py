"""Lay out lines as tables of text, for the terminal, Markdown and HTML alike.

Each workload of a comparison gets one table.  What its lines share is in the caption, and what sets them apart is in
its first columns.  It has only the columns in which some line has a figure.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from qunfs.base.formatting import plain
from qunfs.bench.measure.summary import FIRST_LEVEL, ROUNDS_MIN, SPREAD_MAX, Line, grouped
from qunfs.bench.report import conclusions, labels, paper
from qunfs.bench.report.labels import number
from qunfs.bench.rows import COMMAND, FOREIGN_MAX, Fault, Kind

_STATES: Final = (Fault.HEALTHY, Fault.DEAD, Fault.LYING, Fault.LYING_AND_DEAD, Fault.DEGRADED)
_SHARES: Final = {
    FIRST_LEVEL: "speed",
    "speedup": "speedup",
    "goodput_share": "of baseline",
    "p99_share": "p99 of baseline",
    "longest_wait_share": "stall of baseline",
}
_FACTORS: Final = ("speedup", "p99_share", "longest_wait_share")
_UNSHOWN: Final = ("output", "left_running", "transactions_per_s", "contending_clients", "latency_is_bound")
"""Extra figures that are shown in another way."""
_UNSHOWN_ENDS: Final = (".p50", ".p90", ".p99.9", ".deviation", ".max")
"""Of a distribution among the extra figures, tables have only the mean and p99.  Both are microseconds."""
_MEANINGS: Final = {
    "speed": "Speed: relative to the lowest level with healthy servers, and the same settings.",
    "spread": "Spread: the lowest and highest run, or fifth of the time slices. The other figures are medians.",
    "added ms": "Added ms: how much longer a transaction takes than at the lowest level.",
    "trips": "Trips: round trips to the replicas. Mount, client, busiest, servers: the processor time of the mounts, "
    "the clients, the busiest server, and all servers. All are for one operation, or one run of a command.",
    "stall ms": "Stall: the longest operation of any run.",
    "projected ops/s": "Projected: not measured. It is what the busiest server's processor time would allow, with a "
    "machine for each server and enough clients.",
}
_MARKS: Final = {
    "?": f"? Uncertain: it had fewer than {ROUNDS_MIN} rounds (raise --repeat), or varied by over {SPREAD_MAX:.0%}.",
    "*": f"* Disturbed: other programs or virtual machines used more than {FOREIGN_MAX:.0%} of the processors.",
}

type _Cells = Mapping[str, str]
"""A line's texts by their headings."""


@dataclass(frozen=True, slots=True)
class Table:
    """A table with the text around it."""

    title: str
    caption: str
    head: Sequence[str]
    rows: Sequence[Sequence[str]]
    keys: int
    """The number of leading columns that name the rows."""
    notes: Sequence[str] = ()
    sentences: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Report:
    """All that is said about some lines."""

    tables: Sequence[Table]
    warnings: Sequence[str]
    legend: Sequence[str]


def report(lines: Sequence[Line], missed: Sequence[str] = ()) -> Report:
    """Lay out lines.  ``missed`` names the runs that were left out."""
    lines = ordered(lines)
    tables = []
    for alike in grouped(lines, _subject).values():
        comparisons = grouped(alike, lambda line: line.comparison).values()
        tables += [table for some in comparisons for table in _tables(some)]
        if len(comparisons) > 1:
            wholes = [line for line in alike if not line.part]
            title = f"Builds and runs side by side: {_title(alike[0])}"
            tables.append(_table(title, "They are not divided.", _keys(wholes), _columns(wholes, _value)))
    headings = {heading for table in tables for heading in table.head}
    cells = [cell for table in tables for row in table.rows for cell in row[table.keys :]]
    legend = [meaning for heading, meaning in _MEANINGS.items() if heading in headings]
    if any(heading.startswith("paper's") for heading in headings):
        legend.append("The Q/U paper measured a prototype in C++, with a machine for each server.")
    legend += [meaning for mark, meaning in _MARKS.items() if any(mark in cell for cell in cells)]
    if missed:
        legend.append(plain(f"Runs left out, being too short for their fault to show: {'; '.join(missed)}."))
    return Report(tables, conclusions.warnings(lines), legend)


def ordered(lines: Sequence[Line]) -> list[Line]:
    """Sort lines so that those which are compared follow each other, from the lowest level up."""

    def rank(line: Line) -> tuple[int | str, ...]:
        cell = line.cell
        return [*Kind].index(cell.kind), cell.b or 0, cell.t or 0, cell.cluster or "", _STATES.index(cell.fault)

    cases = grouped(lines, lambda line: (line.case, line.part)).values()
    families = (family for some in cases for family in grouped(some, lambda line: line.first).values())
    return [line for family in families for line in sorted(family, key=rank)]


def _subject(line: Line) -> Hashable:
    """Return a key that is equal for the lines that may share a table."""
    case = line.case
    return case.workload, case.name, line.unit, case.settings.get("run"), case.settings.get("work")


def _title(line: Line) -> str:
    name = conclusions.subject(line)
    return name if line.case.name else name[:1].upper() + name[1:]


def _table(
    title: str,
    caption: str,
    keys: Mapping[str, Sequence[str]],
    figures: Mapping[str, Sequence[str]],
    notes: Sequence[str] = (),
    sentences: Sequence[str] = (),
) -> Table:
    columns = [*keys.items(), *figures.items()]
    rows = [[cell or "-" for cell in row] for row in zip(*(cells for _, cells in columns), strict=True)]
    return Table(title, caption, [heading for heading, _ in columns], rows, len(keys), notes, sentences)


def _tables(lines: Sequence[Line]) -> list[Table]:
    """Return the table of some lines.  A single line's extra figures get another, with a row for each."""
    extra = _columns(lines, _extra)
    alike = {heading: cells[0] for heading, cells in extra.items() if len(set(cells)) == 1}
    columns = _columns(lines, _value) | _shares(lines)
    columns |= _columns(lines, _costs) | _columns(lines, _waits)
    columns |= {heading: cells for heading, cells in extra.items() if heading not in alike}
    theirs = _columns(lines, lambda line: {heading: number(value) for heading, value in paper.beside(line).items()})
    figures = {}
    for heading, cells in columns.items():
        figures[heading] = cells
        if heading in theirs:
            figures[f"paper's {heading}"] = theirs[heading]
    notes = _notes(lines)
    if alike and len(lines) > 1:
        notes.append(f"In all rows: {', '.join(map(' '.join, alike.items()))}.")
    title = _title(lines[0])
    tables = [_table(title, labels.shared(lines), _keys(lines), figures, notes, conclusions.sentences(lines))]
    if alike and len(lines) == 1:
        tables.append(_table(f"{title}, in detail", "", {"what": [*alike]}, {"figure": [*alike.values()]}))
    return tables


def _notes(lines: Sequence[Line]) -> list[str]:
    notes = [f"A speed is missing, because {line.why_no_share}." for line in lines if line.why_no_share]
    if metric := lines[0].figures.metric:
        unit = f' as "{metric.unit}"' if metric.unit else ""
        better = "Less" if metric.less_is_better else "More"
        notes.append(plain(f"The command prints its figure{unit}. {better} is better."))
    for line in lines:
        if line.plain:
            notes.append(f"In a plain directory, the command takes {number(line.plain.figures.seconds)} seconds.")
        if line.is_sliced:
            which = "Speeds" if all(one.is_sliced for one in lines) else "Some speeds"
            notes.append(f"{which} are from time slices, under a lasting fault. Other figures are from longer runs.")
        elif any(row.figures.struck_after_s is not None for row in line.runs):
            notes.append("Faults strike during the run. Speeds include the stall, so short runs overstate their cost.")
        if line.case.workload == COMMAND and line.lies:
            notes.append("Each run has a new mount, which must find the liars anew. That weighs most on a short job.")
        if line.figures.extra.get("latency_is_bound"):
            notes.append("p99 and stall are upper bounds, from the mount's metrics.")
    return [*dict.fromkeys(notes)]


def _columns(lines: Sequence[Line], cells_of: Callable[[Line], _Cells]) -> dict[str, Sequence[str]]:
    """Return the columns in which any line has text."""
    each = [*map(cells_of, lines)]
    columns = {heading: [cells.get(heading, "") for cells in each] for cells in each for heading in cells}
    return {heading: cells for heading, cells in columns.items() if any(cells)}


def _keys(lines: Sequence[Line]) -> dict[str, Sequence[str]]:
    names = labels.varying(lines)

    def cells_of(line: Line) -> _Cells:
        return {"level": labels.level(line, lines), "state": labels.state(line), "what": labels.label(line, names)}

    return _columns(lines, cells_of)


def _value(line: Line) -> _Cells:
    if (value := line.value) is None:
        return {"seconds": number(line.figures.seconds)}
    marks = "*" * line.is_disturbed + "!" * bool(line.figures.extra.get("left_running"))
    spread = f"{number(value.low)}-{number(value.high)}" if value.rounds > 1 else ""
    # A metric may have any name, even that of another column.
    heading = f"{labels.unit(line)} " if line.figures.metric else labels.unit(line)
    seconds = {"seconds": number(line.figures.seconds)} if line.figures.metric or line.part else {}
    return {heading: number(value.value) + marks, "spread": spread} | seconds


def _shares(lines: Sequence[Line]) -> dict[str, Sequence[str]]:
    """Return the columns of the shares, apart from those that only divide lines by themselves or repeat the speed."""
    names = {
        name
        for line in lines
        for name, share in line.shares.items()
        if share.baseline is not line and (name == FIRST_LEVEL or share.baseline is not line.first)
    }

    def cells_of(line: Line) -> _Cells:
        cells = {"speed": "", "added ms": number(line.added_ms) if FIRST_LEVEL in names else ""}
        for name, share in line.shares.items():
            heading = _SHARES.get(name) or plain(name.removeprefix("share_").replace("_", " "))
            value = share.ratio.value
            text = f"{value:.2f}x" if name in _FACTORS else f"{value:.{1 if 0 < value < 0.1 else 0}%}"
            cells[heading] = text + "?" * share.is_uncertain if name in names else ""
        return cells

    return _columns(lines, cells_of)


def _costs(line: Line) -> _Cells:
    """Return what is steady on any machine.  Without a mount or the busiest server, all clients or servers stand in."""
    figures = line.figures
    unit, unit_us = ("s", 1e6) if line.case.workload == COMMAND else ("ms", 1e3)
    times_us = {
        "mount": figures.mount_cpu_us_per_op,
        "client": None if figures.mount_cpu_us_per_op else figures.client_cpu_us_per_op,
        "busiest": figures.busiest_server_cpu_us_per_op,
        "servers": None if figures.busiest_server_cpu_us_per_op else figures.server_cpu_us_per_op,
    }
    times = {f"{name} {unit}": number(us / unit_us) if us else "" for name, us in times_us.items()}
    return {"trips": number(figures.round_trips_per_op or None), **times, "lies": labels.shown(line.lies or None)}


def _waits(line: Line) -> _Cells:
    figures = line.figures
    latency = figures.latency_us
    if line.case.workload == COMMAND:
        return {}
    waits_us = {"p50 ms": latency.p50, "mean ms": latency.p50 and latency.mean, "p99 ms": latency.p99}
    # The clients limit a single server, and the projection assumes that all servers work.
    is_projected = line.case.workload == "counter" and line.cell.fault is Fault.HEALTHY and line.facts.n != 1
    return {
        **{heading: number(us / 1000) if us else "" for heading, us in waits_us.items()},
        "stall ms": number(line.stall_ms),
        "repairs": number(figures.repairs_per_op or None),
        "projected ops/s": number(figures.projected_ops_per_s) if is_projected else "",
    }


def _extra(line: Line) -> _Cells:
    def heading(name: str) -> str:
        words = name.removeprefix(f"{line.case.workload}.").replace(".", " ", 1).replace("_", " ")
        return plain(words + " us" * name.endswith((".mean", ".p99")))

    return {
        heading(name): labels.shown(value)
        for name, value in line.figures.extra.items()
        if name not in _UNSHOWN and not name.endswith(_UNSHOWN_ENDS) and not name.startswith("tuning.")
    }
