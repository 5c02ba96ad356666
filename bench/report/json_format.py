"""Write lines as JSON (schema 1, docs/reference/formats.md), and read the results of any release into rows.

A *document* is the output of one command.  Its ``results`` have a *record* for each line, with the fields of its case,
cell and facts (:mod:`qunfs.bench.rows`), its ``runs``, their medians and its shares.  A document with a single record
also repeats that at the top.  Only ``runs`` and ``turns`` are read back, and all else is computed again.

* ``variant`` is the case's, followed by any ``also``.  Without servers, it names the file system: ``passthrough``,
  ``directory``, or a rival, which also has ``rival``.  PBFT's ``workload`` is ``pbft``.
* A case's settings are fields of the record, and a job's extra figures are fields of the runs and the record.
  ``room``, ``resize`` and ``snapshot`` are lists of ``what`` and ``figure``.
* ``parts`` have their name in ``operation``.  A run has its ``round``, and ``silent`` lists servers without a status.
* ``share_of_NAME`` is the speed relative to ``first_level``, ``healthy``, ``async``, ``local``, ``least_delay``,
  ``pbft``, ``passthrough``, ``directory`` or a rival.  ``speedup`` is relative to the fewest clients, and ``peak``
  marks the best number of them.  ``goodput_share``, ``p99_share`` and ``longest_wait_share`` are relative to the
  variant that ``baseline`` names.  ``why_no_share`` says why there is no ``share_of_first_level``.
* ``plain`` has the records of a user's command in a plain directory, and ``plain_seconds`` its median time there.
* ``loads`` are the numbers of the counters' clients, and ``missed`` the runs that were left out.
* ``turns`` are the time slices, with ``rounds``, ``foreign_cpu``, ``disturbed`` and ``series``.  A series has the
  ``values`` of a ``measure`` (per second, or milliseconds for latency), their ``share`` of the first level's, and its
  ``spread``.  ``turns.faults`` has the same for each fault.  A record's ``sliced_ops_per_s`` comes from them.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from msgspec import Struct, structs, to_builtins

from qunfs.base import records
from qunfs.base.formatting import quoted
from qunfs.bench.measure.summary import FIRST_LEVEL, OF_A_VARIANT, Line, grouped
from qunfs.bench.report import paper
from qunfs.bench.report.labels import liars_in
from qunfs.bench.rows import COMMAND, FUSE, Case, Cell, Facts, Fault, Figures, Kind, Origin, Row, significant
from qunfs.protocol.model.errors import LocalError

SCHEMA: Final = "qunfs-bench"
SCHEMA_VERSION: Final = 1

type Json = dict[str, Any]
type _Scalars = dict[str, int | float | str | bool | None]

_DEFAULTS: Final = structs.asdict(Cell()) | structs.asdict(Facts())
_ALWAYS: Final = {
    *("b", "t", "n", "q", "fault", "struck", "durability", "contents", "delay_ms", "cluster"),
    *("file_system", "in_memory", "has_journal"),
}
"""The fields of cells and facts that are written even if they have their default values."""
_LISTED: Final = ("room", "resize", "snapshot")
_COMPUTED: Final = {
    *(*OF_A_VARIANT, "speedup", "peak", "uncertain", "why_no_share", "added_ms", "paper_added_ms", "not_predicted"),
    *("sliced_ops_per_s", "repeat", "round", "measure", "share"),
}
_NO_SETTINGS: Final = {"label", "transactions_per_s", "checked"}
"""Fields that earlier releases wrote only into records, although they do not decide the work."""
_REMEDY: Final = "correct the file, or measure again"


def document(workload: str, lines: Sequence[Line], missed: Sequence[str] = (), **more: object) -> Json:
    """Return the document of one command's lines."""
    origin = lines[0].origin
    results = [record for _, record in records_of(lines) if record["runs"]]
    head: Json = {"schema": SCHEMA, "schema_version": SCHEMA_VERSION, "workload": workload, "command": origin.command}
    head |= {"finished": origin.finished, "machine": dict(origin.machine), "versions": dict(origin.versions), **more}
    loads = sorted({line.case.clients for line in lines if line.case.workload == "counter"})
    head |= {"loads": loads, "missed": [*missed], "turns": _turns(lines, loads)}
    if any(line.case.workload == COMMAND for line in lines):
        plain = [record for _, record in records_of([*dict.fromkeys(line.plain for line in lines if line.plain)])]
        head |= {"plain": plain, "plain_seconds": plain[0]["seconds"] if plain else None}
    if len(results) == 1:
        head |= {name: value for name, value in results[0].items() if name not in head and name != "runs"}
    return head | {"results": results}


def as_text(contents: Json) -> str:
    """Serialize a document."""
    return json.dumps(contents, indent=2) + "\n"


def records_of(lines: Sequence[Line]) -> Iterator[tuple[Line, Json]]:
    """Yield each line of whole runs with its record, which holds the lines of its parts."""
    by_case = grouped(lines, lambda line: (line.origin, line.case, line.cell))
    for line in (line for line in lines if not line.part):
        rounds = {row.round for row in line.runs}
        same = by_case[line.origin, line.case, line.cell]
        parts = [one for one in same if one.part and rounds & {row.round for row in one.runs}]
        runs = []
        for row in line.runs:
            steps = [_run(part, step) for part in parts for step in part.runs if step.round == row.round]
            silent = row.facts.struck if row.cell.cluster or row.cell.fault is Fault.DEAD else ()
            runs.append({"round": row.round} | _run(line, row) | _given(silent=silent, parts=steps))
        record = configuration(line) | medians(line) | _given(parts=[*map(medians, parts)])
        yield line, record | {"repeat": len(runs), "runs": runs}


def _given(**fields: object) -> Json:
    return {name: value for name, value in fields.items() if value}


def configuration(line: Line) -> Json:
    """Return the fields of a line's case, cell and facts."""
    case, cell = line.case, line.cell
    place = "" if cell.b is not None else cell.rival or cell.kind
    known = structs.asdict(cell) | structs.asdict(line.facts) | {"rival": cell.rival and True}
    return {
        "workload": "pbft" if cell.kind is Kind.PBFT else case.workload,
        "operation": case.operation,
        "variant": place or ", ".join(filter(None, (case.variant, cell.also))),
        "clients": case.clients,
        "processes": case.processes,
        **{name: value for name, value in known.items() if name in _ALWAYS or value != _DEFAULTS[name]},
        **_given(name=case.name, baseline=case.baseline, job_variant=place and case.variant != FUSE and case.variant),
        **case.settings,
    }


def medians(line: Line) -> Json:
    """Return a line's medians and shares."""
    found = _given(operation=line.part) | _figures(line.figures)
    found |= {name: significant(share.ratio.value) for name, share in line.shares.items()}
    found["uncertain"] = line.is_uncertain
    if line.added_ms is not None:
        found |= {"added_ms": line.added_ms, "paper_added_ms": paper.beside(line).get("added ms")}
    sliced = line.is_sliced and line.value and significant(line.value.value)
    return found | _given(why_no_share=line.why_no_share, peak=line.is_peak, sliced_ops_per_s=sliced)


def _run(line: Line, row: Row) -> Json:
    ratios = {name: share.by_round[row.round] for name, share in line.shares.items() if row.round in share.by_round}
    return _given(operation=row.part) | _figures(row.figures) | {name: significant(one) for name, one in ratios.items()}


def _figures(figures: Figures) -> Json:
    found: Json = to_builtins(figures)
    for path, value in found.pop("extra").items():
        name, dot, inner = path.partition(".")
        if dot and name in _LISTED:
            found.setdefault(name, []).append({"what": inner, "figure": value})
        elif dot:
            found[name] = (found.get(name) or {}) | {inner: value}  # It may be null in another run.
        elif found.get(name) is None or value is not None:
            found[name] = value
    return found


def _turns(lines: Sequence[Line], loads: Sequence[int]) -> Json | None:
    slices = [(line, row) for line in lines for row in line.slices]
    faults = {row.round: row.cell.fault for _, row in slices if row.cell.fault is not Fault.HEALTHY}
    passes = grouped(slices, lambda pair: faults.get(pair[1].round, Fault.HEALTHY))

    def described(some: Sequence[tuple[Line, Row]]) -> Json:
        by_line = grouped(some, lambda pair: pair[0])
        return {
            "rounds": len({row.round for _, row in some}),
            "foreign_cpu": max((row.figures.foreign_cpu or 0 for _, row in some), default=0),
            "disturbed": any(row.figures.disturbed for _, row in some),
            "series": [_series(line, [row for _, row in pairs], loads) for line, pairs in by_line.items()],
        }

    healthy = described(passes.pop(Fault.HEALTHY, ()))
    return healthy | {"faults": {fault: described(some) for fault, some in passes.items()}} if slices else None


def _series(line: Line, rows: Sequence[Row], loads: Sequence[int]) -> Json:
    measure = {"postmark": "PostMark", "counter": "throughput"}.get(line.case.workload, line.case.workload)
    values = [row.figures.ops_per_s or 0 for row in rows]
    shares = [*line.shares[FIRST_LEVEL].ratio[:3]] if line.first else []
    if measure == "throughput" and line.case.clients == 1 < len(loads) and all([*values, *shares]):
        measure, values, shares = "latency", [1000 / value for value in values], [1 / share for share in shares]
    share, spread = significant(shares[0]) if shares else None, [*map(significant, shares[1:])]
    found = {"round": rows[0].round, "share": share, "spread": sorted(spread), "values": [*map(significant, values)]}
    return {"measure": measure} | configuration(line) | found


# Reading


@dataclass(slots=True)
class Results:
    """The contents of some files."""

    rows: list[Row] = field(default_factory=list)
    missed: list[str] = field(default_factory=list)
    _seen: set[str] = field(default_factory=set)

    def add(self, path: Path, parsed: Json) -> None:
        """Add a document's rows, unless they are mere copies.  Raises LocalError, and then adds nothing."""
        rows: list[Row] = []
        seen = set(self._seen)
        try:
            json.dumps(parsed, allow_nan=False)
            head = records.convert(_Head, parsed)
            origin = Origin(head.command, head.finished, frozendict(head.machine), frozendict(head.versions), str(path))
            # Beside ``levels``, earlier releases had the paper's benchmarks in ``results``, with rounds of their own.
            for index, some in enumerate(filter(None, (head.levels, head.results))):
                if keys := {json.dumps([head.machine, head.versions, one], sort_keys=True) for one in some} - seen:
                    seen |= keys
                    own = replace(origin, file=f"{path}, results") if index else origin
                    rows += (row for record in some for row in _rows(own, record))
                    rows += () if index else (*_slices(origin, head, some), *_plain(origin, head, rows))
        except (ValueError, TypeError, LookupError, AttributeError, ArithmeticError) as error:
            raise LocalError(f"{path}: it has an invalid value ({error}); {_REMEDY}") from error
        if not head.results:
            raise LocalError(f"{path}: it has no results; {_REMEDY}")
        self.rows += rows
        self.missed += head.missed
        self._seen = seen


class _Pass(Struct):
    series: list[Json]
    foreign_cpu: float | None = None
    disturbed: bool = False
    faults: dict[str, _Pass] = {}


class _Head(Struct):
    command: str
    finished: str
    results: list[Json]
    machine: _Scalars = {}
    versions: _Scalars = {}
    levels: list[Json] = []
    loads: list[int] = []
    missed: list[str] = []
    turns: _Pass | None = None
    plain: list[Json] = []
    plain_seconds: float | None = None


class _Job(Struct):
    """The fields of a record that make up its case."""

    workload: str
    operation: str
    variant: str
    clients: int
    processes: int | None = None
    name: str = ""
    baseline: str = ""
    job_variant: str = FUSE


def load(path: Path) -> Json | None:
    """Return the document in a file, in any Unicode encoding, or None for another program's.  Raises LocalError."""
    try:
        parsed = records.load(object, path.read_bytes())
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}") from error
    except ValueError as error:
        raise LocalError(f"{path}: not JSON ({error}); {_REMEDY}") from error
    if not isinstance(parsed, dict) or (parsed.get("schema") != SCHEMA and "schema_version" not in parsed):
        return None
    if (schema := (parsed.get("schema"), parsed.get("schema_version"))) != (SCHEMA, SCHEMA_VERSION):
        raise LocalError(f"{path}: it has the schema {schema}, but this release reads version {SCHEMA_VERSION}")
    return parsed


def read(paths: Sequence[Path], on_damage: Callable[[str], object]) -> Results:
    """Read files and directories of results.  Raises LocalError, but only reports a bad file among others."""
    results = Results()
    for path in paths:
        try:
            files = [path] if path.is_file() else sorted(one for one in path.iterdir() if one.suffix == ".json")
        except OSError as error:
            raise LocalError(f"{path}: {error.strerror}; name a directory with results of qunfs bench") from error
        has_results = False
        for file in files:
            try:
                if parsed := load(file):
                    results.add(file, parsed)
                    has_results = True
            except LocalError as error:
                if file is path:
                    raise
                on_damage(str(error))
        if not has_results:
            remedy = "name one" if path.is_file() else f"make some with: qunfs bench compare --out {quoted(path)}"
            raise LocalError(f"{path}: no results there of qunfs bench; {remedy}")
    return results


def _own_fields(fields: Json) -> Json:
    """Return the fields that only a job knows, with the names of nested ones joined by a dot."""
    known = {*_DEFAULTS, *_COMPUTED, *_Job.__struct_fields__, *Figures.__struct_fields__}
    own: Json = {}
    for name, value in fields.items():
        if name in known or name.startswith(("share_of_", "predicted_")):
            continue
        if name in _LISTED and isinstance(value, list):
            value = {entry["what"]: entry["figure"] for entry in value}
        entries = {f"{name}.{key}": one for key, one in value.items()} if isinstance(value, Mapping) else {name: value}
        own |= {path: one for path, one in entries.items() if not isinstance(one, list | dict)}
    return own


def _row(origin: Origin, record: Json, run: Json, round_: int) -> Row:
    """Return a run as a row.  A record's fields are settings, unless they are nested or its runs have them too."""
    job = records.convert(_Job, record)
    measured = {name for one in record.get("runs", ()) for name in one} | _NO_SETTINGS
    own = _own_fields({name: value for name, value in record.items() if name not in measured | {"tuning"}})
    settings = frozendict({name: value for name, value in own.items() if "." not in name})
    extra = {name: value for name, value in own.items() if name not in settings} | _own_fields(run)
    facts = records.convert(Facts, record)
    cell = records.convert(Cell, record | {"rival": "", "t": record.get("t") or record["b"]})
    variant = job.variant
    if cell.b is None:
        is_ours = variant in (Kind.PASSTHROUGH, Kind.DIRECTORY)
        cell = structs.replace(cell, kind=Kind(variant) if is_ours else Kind.RIVAL, rival="" if is_ours else variant)
        variant = job.job_variant
    elif cell.also or variant.startswith(f"{FUSE}, "):
        variant, _, also = variant.partition(", ")
        cell = structs.replace(cell, also=also)
    if job.workload == "pbft":
        cell = structs.replace(cell, kind=Kind.PBFT)
    if cell.cluster and "round" not in run:  # Earlier releases had one record for all states of a user's cluster.
        facts = records.convert(Facts, record | {"struck": run.get("silent", ())})
        unwell = Fault.DEAD if facts.struck else Fault.DEGRADED if facts.problems else Fault.HEALTHY
        cell = structs.replace(cell, fault=Fault.LYING if liars_in(facts) else unwell)
    case = Case(
        workload="counter" if job.workload == "pbft" else job.workload,
        operation=job.operation,
        variant=variant,
        clients=job.clients,
        processes=job.processes or 1,
        settings=settings,
        name=job.name,
        baseline=job.baseline or ("none" if "goodput_share" in record else ""),
    )
    return Row(origin=origin, case=case, cell=cell, facts=facts, round=round_, figures=_read_figures(run, extra))


def _read_figures(run: Json, extra: Json) -> Figures:
    figures = records.convert(Figures, {name: value for name, value in run.items() if value is not None})
    return structs.replace(figures, extra=frozendict(extra))


def _rows(origin: Origin, record: Json) -> Iterator[Row]:
    runs = records.convert(list[Json], record["runs"])
    for number, run in enumerate(runs, 1):
        row = _row(origin, record, run, records.convert(int, run.get("round", number)))
        yield row
        # Earlier releases kept only the medians of some parts.
        has_only_medians = number == 1 and not any("parts" in one for one in runs)
        for part in (record.get("parts") or record.get("jobs", ())) if has_only_medians else run.get("parts", ()):
            name = part.get("operation") or part.get("job") or f"{part['contending_clients']} contending"
            yield replace(row, part=str(name), figures=_read_figures(part, _own_fields(part)))


def _plain(origin: Origin, head: _Head, rows: Sequence[Row]) -> list[Row]:
    """Return the runs in a plain directory, of which earlier releases kept only the median time."""
    if head.plain or not head.plain_seconds:
        return [row for record in head.plain for row in _rows(origin, record)]
    cell = Cell(kind=Kind.DIRECTORY, mounts=rows[0].cell.mounts)
    return [replace(rows[0], cell=cell, facts=Facts(), figures=Figures(seconds=head.plain_seconds))]


def _slices(origin: Origin, head: _Head, results: Sequence[Json]) -> Iterator[Row]:
    """Yield the time slices.  In earlier releases, a series named only its level, and its values had no rounds."""
    loads = head.loads or [1]
    jobs = {"PostMark": ("postmark", None), "latency": ("counter", min(loads)), "throughput": ("counter", max(loads))}
    unnumbered = 1 + max(len(record["runs"]) for record in results)
    for one in (head.turns, *head.turns.faults.values()) if head.turns else ():
        for series in one.series:
            workload, clients = jobs.get(series["measure"], (None, None))
            wanted = {key: series[key] for key in ("b", "t", "cluster")} | _given(workload=workload, clients=clients)
            alike = [record for record in results if workload and all(record.get(key) == wanted[key] for key in wanted)]
            if "workload" not in series and not alike:
                continue
            record = series if "workload" in series else alike[0] | series
            row = _row(origin, record, series, records.convert(int, series.get("round", unnumbered)))
            for number, value in enumerate(records.convert(list[float], series["values"])):
                per_s = 1000 * row.case.clients / value if series["measure"] == "latency" else value
                figures = Figures(ops_per_s=per_s, foreign_cpu=one.foreign_cpu, disturbed=one.disturbed)
                yield replace(row, round=row.round + number, is_slice=True, figures=figures)
        unnumbered += max((len(series["values"]) for series in one.series), default=0)
