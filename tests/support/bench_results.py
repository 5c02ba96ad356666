"""Made-up results of benchmarks."""

from typing import Any

from qunfs.bench.harness.result_format import CONFIGURATION, MEASURED


def record(workload: str, b: int | None = 1, ops_per_s: float = 100.0, **more: Any) -> dict[str, Any]:
    run = {
        **dict.fromkeys(MEASURED, 1.0), "ops_per_s": ops_per_s, "disturbed": False,
        "latency_us": {"p50": 1e6 / ops_per_s, "mean": 1e6 / ops_per_s}, "server_cpu_us_per_request": {"max": 20.0},
        "projected_ops_per_s": 2 * ops_per_s,
    }  # fmt: skip
    normal = {**dict.fromkeys(CONFIGURATION), "workload": workload, "operation": "increment", "variant": "normal"}
    runs = [run, {**run, "ops_per_s": 1.2 * ops_per_s}]
    return {**normal, "b": b, "clients": 1, "durability": "async", **run, "repeat": 2, "runs": runs, **more}


def part(operation: str, **more: Any) -> dict[str, Any]:
    return {**record("part"), "operation": operation, **more}


def sample(operations: int, memory_mb: float, disk_mb: float, tombstones: int = 0) -> dict[str, Any]:
    """A second of a soak that keeps one processor busy; memory and disk are the replica's."""
    replica = {"memory_mb": memory_mb, "disk_mb": disk_mb, "tombstones": tombstones}
    speed = {"operations": operations, "ops_per_s": operations, "cpu_us_per_op": 1e6 / operations, "p99_us": 1000}
    processes = {"replica 0": replica, "mount": {"memory_mb": 40, "disk_mb": 1}}
    return {"at_s": 1, **speed, "passthrough_ops_per_s": 5 * operations, "foreign_cpu": 0, "processes": processes}
