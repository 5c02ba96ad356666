"""Made-up JSON results of benchmarks."""

import json
from typing import Any


def record(workload: str, b: int | None = 1, ops_per_s: float = 100.0, **more: Any) -> dict[str, Any]:
    run = {
        "seconds": 1.0, "unix_connections": 1, "ops_per_s": ops_per_s, "disturbed": False,
        "latency_us": {"p50": 1e6 / ops_per_s, "mean": 1e6 / ops_per_s}, "server_cpu_us_per_request": {"max": 20.0},
        "projected_ops_per_s": 2 * ops_per_s,
    }  # fmt: skip
    normal = {"t": b, "workload": workload, "operation": "increment", "variant": "normal"}
    runs = [run, {**run, "ops_per_s": 1.2 * ops_per_s}]
    return {**normal, "b": b, "clients": 1, "durability": "async", **run, "repeat": 2, "runs": runs, **more}


def document(workload, records):
    machine = {"processor": "made up", "processors": 2, "kernel": "6.1", "virtual": False}
    versions = {"qunfs": "1", "commit": "a", "compiled": True, "python": "3.15"}
    head = {"schema": "qunfs-bench", "schema_version": 1, "workload": workload, "command": "qunfs", "finished": "now"}
    return head | {"machine": machine, "versions": versions, "results": list(records)}


def save(contents, path):
    path.write_text(json.dumps(contents))
