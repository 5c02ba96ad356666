"""The JSON format of benchmark results, described in docs/reference/formats.md.

A *document* holds the output of one command.  Its ``results`` list has one *record* per configuration.  A record holds
the individual *runs* and their medians.  A document with a single record also repeats that record's fields at the top
level.

``CONFIGURATION`` and ``MEASURED`` describe the fields that all records have.  Some records also have these:

* ``has_journal``: whether the ``file_system`` has a journal; known for ext4 and XFS, and otherwise null
* ``rival``: true for a rival, whose name is its ``variant``
* ``connections``: of counter loads: the connections to each server, which equal ``clients`` if each has its own
* ``share_of_NAME``: speed relative to a rival, or to ``passthrough``, ``directory``, ``pbft``, ``ganesha``, ``fuse``,
  ``async``, ``local``, ``least_delay`` or ``healthy``
* ``silent``: of a run: the servers that gave no status, if any
* ``problems``: of your own cluster: its servers' problems before or after the runs, as in ``status --json``
* ``speedup``: speed relative to the fewest clients
* ``lies``, ``block_lies``: false replies of replicas and of block servers
* ``goodput_share``, ``p99_share``, ``longest_wait_share``: the correct clients' throughput, 99th percentile and longest
  wait, relative to the round's runs without attackers
* ``mount_cpu_s``, ``delay_line``: the reading mount's processor time; whether it was in a network namespace
* ``open_ms``, ``open_round_trips``, ``open_round_trips_max``: the median warm open; the same and the slowest, divided
  by ``delay_ms``
* ``longest_wait_ms``, ``fewest_operations``: of ``creates --separate-mounts``, whose records have the workload
  ``mounts``
* ``stale_opens``, ``opens``: the opens of a run that read old data, and all that were checked
* ``ms_per_op``, ``unit``: of the steps of the workload ``everyday``: the time for each unit, and what a unit is.  The
  record has their geometric mean
* ``figure``, ``unit``, ``ratio``: of ``contents``, whose records come in pairs with the baseline second

``room`` and ``resize`` store their tables under those names.  ``soak`` has ``drift``, ``samples``, and ``checked``,
which is false after an interruption.  ``room --upkeep`` has ``checked`` too, and ``jobs`` or ``scheduled``.
``machine.may_trace`` is false if Yama kept the benchmark's mounts from identifying system calls, which slows them.

In ``levels.json``, ``results`` are the longer runs.  It adds these fields:

* ``loads``: the planned numbers of clients
* ``missed``: the omitted runs
* ``plain_seconds``: the median time of ``--run`` in a plain directory
* ``turns``: the time slices.  It has ``rounds``, ``foreign_cpu``, ``disturbed``, and ``series``, one for each
  ``measure`` and level.  A series has ``values`` (per second, or milliseconds for latency), its ``share`` of the
  measure's first series, and a ``spread``.
* ``turns.faults``: the same for ``lying`` and ``dead``.  Each series names its ``fault``, and the first of a measure is
  the healthy baseline.
"""

import json
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from types import UnionType
from typing import Any, Final

from qunfs.admin.health.codes import Code
from qunfs.base import records
from qunfs.base.formatting import quoted
from qunfs.bench.measure import origin as machine
from qunfs.protocol.model.errors import LocalError

SCHEMA: Final = "qunfs-bench"
SCHEMA_VERSION: Final = 1

FOREIGN_MAX: Final = 0.05
"""A run counts as disturbed if unrelated programs or the hypervisor took more than this fraction of the CPU time."""

Figures = dict[str, Any]
"""A JSON object of benchmark results, such as a run, a record or a document."""

FAULTS: Final = ("healthy", "lying", "lying+dead", "dead")
"""The server faults that a benchmark can inject, as named in a result record's ``fault`` field (default healthy).

Running the faults in this order needs the fewest server restarts.
"""
HEALTHY, LYING, LYING_AND_DEAD, DEAD = FAULTS
DEGRADED: Final = "degraded"
"""The state of a user's cluster whose servers have ``problems``, though none is dead or proven to lie."""

PERCENTILE_FIELDS: Final = ("p50", "p90", "p99", "p99.9", "mean", "deviation", "max")

CONFIGURATION: Final[Mapping[str, str]] = {
    "workload": "which benchmark: counter, details, nfs, postmark, contention, attack, scale, sync, pbft, registers, "
    "work, creates, nfs-server, contents, soak, room, snapshot, resize, reading, mounts, everyday",
    "operation": "what is done in the loop: increment, fetch, transaction, all procedures, namespace",
    "variant": "what is measured differently from the ordinary: normal, or a name",
    "b": "malevolent servers tolerated; null where there are no servers",
    "t": "faulty servers tolerated",
    "n": "servers",
    "q": "servers in a quorum",
    "clients": "closed loops",
    "processes": "client processes that they run in",
    "durability": "async or sync",
}
"""Map from each field that identifies the measured configuration in a result record to its description."""
WITHOUT_SERVERS: Final = dict.fromkeys(("b", "t", "n", "q", "durability"))
"""Configuration fields for a baseline that has no servers, such as a local directory."""

MEASURED: Final[Mapping[str, str]] = {
    "seconds": "length of the measured window, warm-up excluded",
    "operations": "operations that began and ended in it",
    "ops_per_s": "operations per second",
    "latency_us": "an object: p50, p90, p99, p99.9, mean, deviation, max, in microseconds",
    "server_cpu_us_per_request": "an object: median and max over the servers that had any, in microseconds",
    "server_cpu_us_per_op": "of all servers together",
    "client_cpu_us_per_op": "of the client processes together",
    "wire_bytes_per_op": "bytes that the clients sent and received, with TLS where there is any",
    "peer_bytes_per_op": "bytes that servers sent to each other",
    "round_trips_per_op": "rounds of requests to a quorum",
    "requests_per_op": "requests to single servers",
    "repairs_per_op": "barriers, copies and inline repairs",
    "retries_per_op": "updates that had to be issued again",
    "fsyncs_per_op": "of all servers together",
    "unix_connections": "share of the servers' connections that are Unix sockets, 0 to 1; the others are TCP with TLS",
    "memory_mb": "an object: resident memory, server_median, server_max, client_max",
    "projected_ops_per_s": "a projection, not a measurement: (n/q) / (the busiest server's CPU per request x round "
    "trips per operation), what servers would do with a machine each and enough clients",
    "foreign_cpu": "share of the machine's processor time that others used or the hypervisor stole, 0 to 1",
    "stolen_cpu": "the stolen part of it",
    "disturbed": "whether foreign_cpu was above 0.05 even in the least disturbed of all attempts",
}
"""Map from each result field that is measured per run to its description.  Records hold the medians of the runs."""

_OPTIONAL: Final = frozenset({"unix_connections"})
"""Fields that were added to the format later, so older documents may lack them."""
REQUIRED: Final = (*CONFIGURATION, *(name for name in MEASURED if name not in _OPTIONAL), "runs")
_FIELD_TYPES: Final[Mapping[str, type | UnionType]] = {
    **dict.fromkeys(("b", "t", "n"), int | None),
    "ops_per_s": int | float | None,
    "latency_us": Mapping | None,
    "runs": list,
}


def record(configuration: Figures, runs: Sequence[Figures], **more: Any) -> Figures:
    """Return a result record that holds the configuration, the medians over the runs, and the runs themselves.

    The servers of a user's cluster that were silent in any run count as dead.

    Their numbers go into the field "struck", which otherwise lists the servers into which a fault was injected.
    """
    silent = silent_in(runs) if configuration.get("cluster") else []
    if silent:
        more |= {"fault": DEAD, "struck": silent}
    if configuration.get("problems"):
        more["fault"] = fault_of(configuration | more)
    return {**configuration, **medians(runs), **more, "repeat": len(runs), "runs": list(runs)}


def silent_in(runs: Iterable[Figures]) -> list[int]:
    """Return the servers that did not report their status at the start or the end of any of these runs."""
    return sorted({server for run in runs for server in run.get("silent", ())})


def medians(runs: Sequence[Figures]) -> Figures:
    """Return the median of each numeric field over the runs, recursing into nested objects.

    A boolean field, such as ``disturbed``, is true if it is true in any run.
    """
    middle: Figures = {}
    for name in runs[0]:
        values = [run[name] for run in runs if run.get(name) is not None]
        if not values:
            middle[name] = None
        elif isinstance(values[0], bool):
            middle[name] = any(values)
        elif isinstance(values[0], Mapping):
            middle[name] = medians_of_parts([[value] for value in values])[0]
        elif isinstance(values[0], int | float):
            middle[name] = significant(median(values))
    return middle


def medians_of_parts(runs: Sequence[Sequence[Figures]]) -> list[Figures]:
    """Return the medians over the runs separately for each part of a run, such as a phase or an NFS procedure.

    Each part keeps its text fields.
    """
    parts = []
    for same in zip(*runs, strict=True):
        names = {name: value for name, value in same[0].items() if isinstance(value, str)}
        parts.append({**names, **medians(same)})
    return parts


def significant(value: float) -> float:
    """Round a value to five significant digits, but keep all digits before the decimal point."""
    if not value or not math.isfinite(value):
        return value
    rounded = round(value, max(0, 4 - math.floor(math.log10(abs(value)))))
    return int(rounded) if rounded == int(rounded) else rounded


def document(workload: str, records: Sequence[Figures], **more: Any) -> Figures:
    """Return a result document with the records, the command line, the machine description and the versions."""
    head = {
        "schema": SCHEMA,
        "schema_version": SCHEMA_VERSION,
        "workload": workload,
        "command": machine.command(),
        "finished": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "machine": machine.machine(),
        "versions": machine.versions(),
        **more,
    }
    if len(records) == 1:
        head |= {name: value for name, value in records[0].items() if name not in head and name != "runs"}
    return {**head, "results": list(records)}


def as_text(contents: Figures) -> str:
    """Serialize a result document as indented JSON."""
    return json.dumps(contents, indent=2) + "\n"


def save(contents: Figures, path: Path) -> None:
    """Write a result document to ``path`` atomically.  Raises LocalError."""
    draft = path.with_name(path.name + ".draft")
    try:
        if path.exists() and not path.is_file():  # A special file such as /dev/stdout must not be replaced by a rename.
            path.write_text(as_text(contents))
            return
        draft.write_text(as_text(contents))
        draft.replace(path)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}; name another file") from error


def complaints(parsed: Any) -> list[str]:
    """Validate parsed JSON as a result document, and return the problems found, if any."""
    if not isinstance(parsed, Mapping) or parsed.get("schema") != SCHEMA:
        return ["not a result of qunfs bench"]
    if parsed.get("schema_version") != SCHEMA_VERSION:
        return [f"schema version {parsed.get('schema_version')}; this release reads {SCHEMA_VERSION}"]
    results = parsed.get("results")
    if not isinstance(results, list) or not results:
        return ["it has no results"]
    problems = []
    for index, result in enumerate(results):
        missing = [name for name in REQUIRED if not isinstance(result, Mapping) or name not in result]
        if missing:
            problems.append(f"result {index} lacks {', '.join(missing)}")
        elif odd := [name for name, kind in _FIELD_TYPES.items() if not isinstance(result[name], kind)]:
            problems.append(f"result {index} has no valid {odd[0]}")
    return problems + [f"it lacks {name}" for name in ("workload", "command", "finished") if name not in parsed]


def read(path: Path) -> Figures:
    """Read a result document from a file.  Raises LocalError if the file is unreadable or invalid."""
    try:
        parsed = records.load(object, path.read_text())
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}") from error
    except ValueError as error:
        raise LocalError(f"{path}: not JSON, perhaps truncated; measure again, or remove the file") from error
    problems = complaints(parsed)
    if problems:
        raise LocalError(f"{path}: {problems[0]}; measure again, or remove the file")
    return records.convert(dict[str, Any], parsed)


def read_all(
    directory: Path, on_damage: Callable[[str], object] | None = None, reader: Callable[[Path], Figures] = read
) -> list[Figures]:
    """Read all result documents in a directory in order of file name, skipping other programs' JSON files.

    For each unreadable file, call ``on_damage`` with the error message, or raise LocalError if there is no such
    callback.  Also raises LocalError if no document is found.  ``directory`` may be a single file too.
    """
    if directory.is_file():
        return [reader(directory)]
    try:
        files = sorted(directory.iterdir())
    except OSError as error:
        raise LocalError(f"{directory}: {error.strerror}; name a directory with results of qunfs bench") from error
    documents = []
    for path in files:
        if path.suffix == ".json" and not _is_foreign(path):
            try:
                documents.append(reader(path))
            except LocalError as error:
                if on_damage is None:
                    raise
                on_damage(str(error))
    if not documents:
        raise LocalError(
            f"{directory}: no results there; make some with: qunfs bench compare --out {quoted(directory)}"
        )
    return documents


def _is_foreign(path: Path) -> bool:
    """Return whether a file is valid JSON from another program.  Return False if it cannot be parsed."""
    with suppress(OSError, ValueError):
        parsed = records.load(object, path.read_text())
        return not isinstance(parsed, Mapping) or (parsed.get("schema") != SCHEMA and "schema_version" not in parsed)
    return False


def fault_of(result: Mapping[str, Any]) -> str:
    """Return the server fault that was injected or found during the runs of a result record, or "healthy"."""
    if liars_in(result):
        return LYING
    fault = str(result.get("fault", HEALTHY))
    return DEGRADED if fault == HEALTHY and result.get("problems") else fault


def liars_in(result: Mapping[str, Any]) -> set[int]:
    """Return the servers of a user's cluster that were proven to lie before or after the runs of a result record."""
    return {problem["server"] for problem in result.get("problems", ()) if problem["code"] == Code.SERVER_LIES.name}


def state_of(result: Mapping[str, Any]) -> str:
    """Describe the servers of a user's cluster during the runs of a result record, such as "1 lying, 1 dead"."""
    counts = {LYING: len(liars_in(result)), DEAD: len(result.get("struck", ()))}
    return ", ".join(f"{count} {fault}" for fault, count in counts.items() if count) or fault_of(result)


def per(total: float, operations: float) -> float:
    """Return ``total / operations``, rounded, or 0 if there were no operations."""
    return significant(total / operations) if operations else 0.0
