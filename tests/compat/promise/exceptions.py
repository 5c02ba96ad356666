"""Every difference from a recorded release that is allowed.  One that no longer occurs fails the tests.

Each entry maps a difference to its reason, followed by the releases that it concerns.  Users need to know of it, so
CHANGELOG.md has the upgrade step.
"""

FSYNC = "all benchmarks use fsync unless told otherwise, as the servers of qunfs up do"
SWEPT = "it may be repeated, and means the same if it is left out"
_NOW_SYNC = (
    "attack",
    "contention",
    "counter",
    "creates",
    "nfs",
    "nfs-server",
    "registers",
    "room",
    "scale",
    "soak",
    "sync",
)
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
    "qunfs bench compare --contents: default None, not local": (SWEPT, "d604641e"),
    "qunfs bench compare --delay: default None, not 0.0": (SWEPT, "d604641e"),
}
NO_JSON = "a table inside the program, which was never written as JSON"
KEYS = {
    "qunfs/cli/bench/compare.py:203:26: without ['dead']": (NO_JSON, "d604641e"),
    **{f"qunfs/cli/bench/postmark.py:{line}:12: without ['tell']": (NO_JSON, "d604641e") for line in (223, 260, 286)},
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
