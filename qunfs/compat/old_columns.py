"""The columns of the tables that ``qunfs bench compare`` used to print."""

from typing import Final

from qunfs.cli.bench.output import field, number

COUNTERS: Final = (
    ("b", field("b", digits=0)),
    ("increment p50 us", field("increment_few", "latency_us", "p50", digits=0)),
    ("peak/s", field("increment_peak", "ops_per_s", digits=0)),
    ("server us", field("increment_peak", "server_cpu_us_per_request", "max")),
    ("KB", lambda row: number(row["increment_few"]["wire_bytes_per_op"] / 1000, 1) if "increment_few" in row else "-"),
    ("projected/s", field("increment_peak", "projected_ops_per_s", digits=0)),
    ("PBFT p50 us", field("pbft_few", "latency_us", "p50", digits=0)),
    ("peak/s", field("pbft_peak", "ops_per_s", digits=0)),
    ("projected/s", field("pbft_peak", "projected_ops_per_s", digits=0)),
)
SERVICE: Final = (
    ("b", field("b", digits=0)),
    ("fetch p50 us", field("fetch_few", "latency_us", "p50", digits=0)),
    ("peak/s", field("fetch_peak", "ops_per_s", digits=0)),
    ("getattr us", field("getattr", "latency_us", "p50", digits=0)),
    ("create", field("create", "latency_us", "p50", digits=0)),
    ("rename", field("rename", "latency_us", "p50", digits=0)),
    ("PostMark direct/s", field("postmark_direct", "ops_per_s", digits=0)),
    ("FUSE/s", field("postmark_fuse", "ops_per_s", digits=0)),
)
