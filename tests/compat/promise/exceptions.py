"""Every difference from a recorded release that is allowed.  One that no longer occurs fails the tests.

Each entry maps a difference to its reason, followed by the releases that it concerns.  Users need to know of it, so
CHANGELOG.md has the upgrade step.
"""

FSYNC = "all benchmarks use fsync unless told otherwise, as the servers of qunfs up do"
SWEPT = "it may be repeated, and means the same if it is left out"
_NOW_SYNC = ("attack", "contention", "counter", "creates", "nfs", "room")
BOTH = ("d604641e", "d1668c99")
NOW_A_JOB = "it is a job of compare, where it gains levels, faults and the report"
_JOBS = ("contents", "nfs-server", "registers", "resize", "scale", "snapshot", "soak", "sync")
PREDICTION = "the prediction's repeats disagreed, and --hosts measures instead"
SECOND_NAME = "it was kept only for old scripts, and had no effect or was a second name"
_REMOVED = ("qunfs snapshot take --still", "qunfs contents gc --nobody-writes", "-o async_updates", "-o async")
COMMANDS = {
    "-o noatime: means {}, not {'noatime': True}": ("every mount has it", "d604641e", "d1668c99"),
    **{f"{name}: gone": (SECOND_NAME, "d604641e", "d1668c99") for name in _REMOVED},
    "-o writeback: means {'writeback': True}, not {'async': True}": (
        "only its inner name differs",
        "d604641e",
        "d1668c99",
    ),
    **{f"qunfs bench {name} --durability: default sync, not async": (FSYNC, "d604641e") for name in _NOW_SYNC},
    **{
        f"qunfs bench {name} --durability: default None, not async": (FSYNC, "d604641e")
        for name in ("compare", "postmark")
    },
    "qunfs demo --durability: default sync, not async": (FSYNC, "d604641e", "d1668c99"),
    "qunfs demo --files: default 10, not 5000": ("its stages have a fixed length", "d604641e", "d1668c99"),
    **{f"qunfs bench {name}: gone": (NOW_A_JOB, *BOTH) for name in _JOBS},
    **{
        f"qunfs bench {name} {difference}": (PREDICTION, *BOTH)
        for name in ("compare", "postmark")
        for difference in ("--prediction: gone", "--no-prediction: default None, not True")
    },
    "python -m qunfs.bench.levels.prediction_check: gone": (PREDICTION, *BOTH),
    "qunfs bench compare --contents: default None, not local": (SWEPT, "d604641e"),
    "qunfs bench compare --delay: default None, not 0.0": (SWEPT, "d604641e"),
}
NO_JSON = "a table inside the program, which was never written as JSON"
IN_ROWS = "the rows or another share have the same figure"
_INNER = ("Popen", "Reactor", "client_cpu_us", "clocks", "epoll", "judge", "paths", "strike", "watch", "where")
_DERIVED = ("growth", "max_seconds", "min_seconds", "p99_ms", "runs_processor_s", "servers_cpu_s", "share_of_this")
_PREDICTED = ("paused_s", "predicted_error", "predicted_share", "projection")
KEYS = {
    **{f"bench: without {key}": (NO_JSON, *BOTH) for key in _INNER},
    **{f"bench: without {key}": (IN_ROWS, *BOTH) for key in _DERIVED},
    **{
        f"bench: without {key}": (IN_ROWS, "d1668c99") for key in ("conditions", "max_metric_value", "min_metric_value")
    },
    **{f"bench: without {key}": (PREDICTION, *BOTH) for key in _PREDICTED},
    "bench: without predicted_added_ms": (PREDICTION, "d1668c99"),
    "bench: without beside": (NO_JSON, "d1668c99"),
    "bench: without tell": (NO_JSON, "d604641e"),
    "qunfs/cli/program.py:69:53: without ['Commands']": (NO_JSON, "d604641e"),
}
NEWEST = "a Cluster that a program constructs has the newest protocol, like one that it creates"
PYTHON = {
    f"{name}: protocol has another default": (NEWEST, "d604641e", "d1668c99")
    for name in ("qunfs:Cluster", "qunfs.cluster:Cluster")
}
UNKNOWN_USE = "0 told a script that a client stores nothing, when no block server had answered"
SCENARIO = {"status when down: .contents.clients[].bytes: was ['number'], is ['null']": (UNKNOWN_USE, "d604641e")}


def of(release, part):
    return sorted(difference for difference, (_, *releases) in part.items() if release in releases)
