"""Format the results of ``qunfs bench compare`` as Markdown tables.

``python -m qunfs.bench.report.tables DIR`` prints the tables for the JSON files in DIR.

An asterisk marks a median for which other programs disturbed at least one run.
"""

import argparse
import sys
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from qunfs.bench.harness.result_format import HEALTHY, Figures, fault_of, read
from qunfs.bench.report import attack_table
from qunfs.bench.workloads.counters.counter import has_separate_clients, is_bundled, peak

Row = Sequence[str]

_WORKLOADS = ("counter", "pbft", "nfs", "postmark", "attack")
"""Base names of the JSON files to read: those from `qunfs bench compare`, and the attack results."""


def markdown(documents: Iterable[Figures]) -> str:
    """Return Markdown tables of the counter, PBFT and file system results, with one row per fault level."""
    records = _plain_records(documents)
    counters = [record for record in records if record["workload"] == "counter" and record["operation"] == "increment"]
    baseline = [record for record in records if record["workload"] == "pbft"]
    tables = [
        _table(("increments", *_LOADS), [(f"`b={b}`", *_loads(same)) for b, same in _levels(counters)]),
        _table(("PBFT, failure-free", *_LOADS), [(f"`f={b}`", *_loads(same)) for b, same in _levels(baseline)]),
        _table(_FILES, [(f"`b={b}`", *_files(same)) for b, same in _levels(records) if _of(same, "nfs")]),
    ]
    return "\n\n".join(table for table in tables if table)


_LOADS = (
    "n",
    "1 client, p50 us",
    "busiest server, us/request",
    "peak, /s",
    "clients at it",
    "busiest server, us/request",
    "KB each",
    "projected/s, 1 client",
    "at the peak",
)
_FILES = (
    "",
    "fetch, 1 client, p50 us",
    "fetches at peak, /s",
    "getattr, p50 us",
    "create",
    "rename",
    "PostMark's actions, transactions/s",
    "PostMark through FUSE, transactions/s",
)


def beside_the_baseline(documents: Iterable[Figures], faults: Sequence[int], clients: Sequence[int]) -> str:
    """Return a Markdown table of increment results, with Q/U and PBFT columns per fault level and a row per metric."""
    records = [record for record in _plain_records(documents) if record["operation"] == "increment"]
    columns = [
        (label, b, same)
        for b in faults
        for name, label in (("counter", "Q/U"), ("pbft", "PBFT"))
        if (same := _of(records, name, b=b))
    ]
    rows: list[Row] = [("servers, quorum or certificate", *(f"{same[0]['n']}, {same[0]['q']}" for *_, same in columns))]
    for count in clients:
        speed = ("p50, us", _latency) if count == 1 else ("operations/s", _rate)
        load = f"{count} loops" if count > 1 else f"{count} loop"
        for what, cell in (speed, *_COSTS):
            rows.append((f"{load}: {what}", *(_at(same, count, cell) for *_, same in columns)))
    return _table(("", *(f"{label} f={b}" for label, b, _ in columns)), rows if columns else ())


def _plain_records(documents: Iterable[Figures]) -> list[Figures]:
    """Return the plain records.  If some have separate clients, leave out the counter loads that share connections."""
    records = [record for document in documents for record in document["results"] if _is_plain(record)]
    mixed = ("counter", "pbft") if has_separate_clients(records) else ()
    return [record for record in records if not (record["workload"] in mixed and is_bundled(record))]


def _is_plain(record: Figures) -> bool:
    """Return whether a record was measured without shared counters and without an injected fault."""
    return "counters" not in record and fault_of(record) == HEALTHY


def _at(same: Sequence[Figures], clients: int, cell: Callable[[Figures], str]) -> str:
    """Format the records that have this number of clients."""
    return _each([record for record in same if record["clients"] == clients], cell)


def _levels(records: Iterable[Figures]) -> list[tuple[int, list[Figures]]]:
    """Group the records by their b, in ascending order.  Leave out those without servers."""
    by_level: dict[int, list[Figures]] = {}
    for record in records:
        if record["b"] is not None:
            by_level.setdefault(record["b"], []).append(record)
    return sorted(by_level.items())


def _of(records: Iterable[Figures], workload: str, **more: object) -> list[Figures]:
    """Return the records of a workload that also have the given values in their fields."""
    return [
        record for record in records if record["workload"] == workload and all(record[k] == v for k, v in more.items())
    ]


def _loads(same: Sequence[Figures]) -> Row:
    """Return the cells under ``_LOADS`` for one level's counter records."""
    alone = [record for record in same if record["clients"] == 1]
    most = peak(same)
    return (
        str(most["n"]),
        _each(alone, _latency),
        _each(alone, _processor),
        _rate(most),
        str(most["clients"]),
        _processor(most),
        _each(alone, _kilobytes),
        _each(alone, _projected),
        _projected(most),
    )


def _files(same: Sequence[Figures]) -> Row:
    """Return the cells under ``_FILES`` for one level's records."""
    fetches = _of(same, "counter", operation="fetch")
    calls = _of(same, "nfs")[0]
    part = {part["operation"]: part for part in calls["parts"]}
    return (
        _each([record for record in fetches if record["clients"] == 1], _latency),
        _each([peak(fetches)] if fetches else [], _rate),
        *(f"{part[name]['latency_us']['p50']:,.0f}{_mark(calls)}" for name in ("getattr", "create", "rename")),
        _each(_of(same, "postmark", variant="direct"), _rate),
        _each(_of(same, "postmark", variant="fuse"), _rate),
    )


def _each(records: Sequence[Figures], cell: Callable[[Figures], str]) -> str:
    return ", ".join(map(cell, records)) or "-"


def _latency(record: Figures) -> str:
    return f"{record['latency_us']['p50']:,.0f}{_mark(record)}"


def _rate(record: Figures) -> str:
    return f"{record['ops_per_s']:,.0f}{_mark(record)}"


def _processor(record: Figures) -> str:
    return f"{record['server_cpu_us_per_request']['max']:.0f}{_mark(record)}"


def _all_servers(record: Figures) -> str:
    return f"{record['server_cpu_us_per_op']:,.0f}{_mark(record)}"


def _client(record: Figures) -> str:
    return f"{record['client_cpu_us_per_op']:,.0f}{_mark(record)}"


def _between_servers(record: Figures) -> str:
    return f"{record['peer_bytes_per_op'] / 1000:.1f}"


def _projected(record: Figures) -> str:
    rate = record["projected_ops_per_s"]
    return "-" if rate is None else f"{rate:,.0f}{_mark(record)}"


def _kilobytes(record: Figures) -> str:
    return f"{record['wire_bytes_per_op'] / 1000:.1f}"


_COSTS: Sequence[tuple[str, Callable[[Figures], str]]] = (
    ("busiest server's CPU per request, us", _processor),
    ("all servers' CPU per operation, us", _all_servers),
    ("client CPU per operation, us", _client),
    ("projected operations/s with a machine per server", _projected),
    ("KB of clients per operation", _kilobytes),
    ("KB between servers per operation", _between_servers),
)


def _mark(record: Figures) -> str:
    return "*" if record["disturbed"] else ""


def beside_attackers(documents: Iterable[Figures]) -> str:
    """Return a Markdown table of the fraction of goodput that remains under each attack.

    Each cell starts with the fewest attackers.  The row without attackers shows operations per second.
    """
    records = [record for document in documents for record in document["results"] if record["workload"] == "attack"]
    columns = [(b, work) for b, _ in _levels(records) for work in attack_table.WORKS]
    rows = [
        (
            name,
            *(_each(_of(records, "attack", variant=name, b=b, work=work), attack_table.goodput) for b, work in columns),
        )
        for name in dict.fromkeys(record["variant"] for record in records)
    ]
    return _table(("attack", *(f"`b={b}`: {attack_table.WORKS[work]}" for b, work in columns)), rows)


def _table(head: Row, rows: Sequence[Row]) -> str:
    if not rows:
        return ""
    return "\n".join("| " + " | ".join(row) + " |" for row in (head, ["---"] * len(head), *rows))


def main(argv: Sequence[str]) -> int:
    """Print the tables for the directory named in ``argv``, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m qunfs.bench.report.tables", description=__doc__)
    parser.add_argument("directory", type=Path, metavar="DIR", help="output directory of `qunfs bench compare`")
    directory = parser.parse_args(argv).directory
    files = [directory / f"{name}.json" for name in _WORKLOADS]
    documents = [read(file) for file in files if file.exists()]
    tables = (markdown(documents), beside_the_baseline(documents, (1, 5), (1, 16, 32)), beside_attackers(documents))
    print("\n\n".join(filter(None, tables)))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
