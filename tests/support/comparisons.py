"""Made-up comparisons of fault levels."""

from qunfs.bench.commands import report
from qunfs.bench.harness.result_format import document
from qunfs.bench.report import selection
from qunfs.bench.report.html_page import page
from tests.support.bench_results import record

POSTMARK_PER_S = {
    (0, "healthy"): 400, (1, "healthy"): 200, (1, "dead"): 190, (1, "lying"): 160,
    (2, "healthy"): 150, (2, "dead"): 135, (2, "lying"): 80,
}  # fmt: skip


def measured(workload, b, fault, per_s, **more):
    latency = {"p50": 1e6 / per_s, "p99": 3e6 / per_s, "max": 5e6 / per_s}
    run = {"ops_per_s": per_s, "latency_us": latency, **({"lies": 10, "stall_ms": 70 * b} if fault == "lying" else {})}
    what = {"operation": "transaction", "variant": "fuse", "files": 50} if workload == "postmark" else {}
    return record(workload, b, **{"fault": fault, "durability": "sync", "runs": [run], **run, **what, **more})


def comparison(**more):
    return [
        one
        for (b, fault), per_s in POSTMARK_PER_S.items()
        for one in (
            measured("postmark", b, fault, per_s, **more),
            measured("counter", b, fault, 5 * per_s, **more),
            measured("counter", b, fault, 20 * per_s, clients=16, **more),
        )
    ]


def fault_turns(disturbed=False):
    """Return turns with dead servers on a machine that has become slower: b=1 has 40% of b=0's speed, and b=2 20%."""
    series = [
        {"measure": "PostMark", "b": b, "t": b, "n": 5 * b + 1, "cluster": None, "fault": "dead" if b else "healthy"}
        | {"values": [rate * speed for speed in (1, 3, 2, 5, 1, 4, 2)]}
        for b, rate in enumerate((10, 4, 2))
    ]
    return {"dead": {"disturbed": disturbed, "series": series}}


def table_of(records, **more):
    (table,) = selection.tables([document("levels", records, **more)])
    return table


def both_views(capsys, *documents):
    """Return what the terminal shows, and the page."""
    report.print_levels(documents)
    return " ".join(capsys.readouterr().out.split()), page(documents, [])
