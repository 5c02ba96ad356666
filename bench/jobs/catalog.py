"""The jobs that ``compare --job`` can name."""

from collections.abc import Mapping
from typing import Final

JOBS: Final[Mapping[str, str]] = {
    "attack": "qunfs.bench.jobs.attack:Attack",
    "contention": "qunfs.bench.jobs.contention:Contention",
    "contents": "qunfs.bench.jobs.contents:LargeFile",
    "counter": "qunfs.bench.jobs.counter:Counter",
    "counter-variant": "qunfs.bench.jobs.counter_variants:CounterVariant",
    "creates": "qunfs.bench.jobs.creates:Creates",
    "everyday": "qunfs.bench.jobs.work.job:Everyday",
    "mounts": "qunfs.bench.jobs.creates:Mounts",
    "nfs": "qunfs.bench.jobs.nfs:Nfs",
    "nfs-server": "qunfs.bench.jobs.nfs_server:NfsServer",
    "postmark": "qunfs.bench.jobs.postmark:PostMark",
    "postmark-direct": "qunfs.bench.jobs.direct_postmark:DirectPostMark",
    "reading": "qunfs.bench.jobs.work.job:Reading",
    "registers": "qunfs.bench.jobs.registers:Registers",
    "resize": "qunfs.bench.jobs.resize:Resize",
    "scale": "qunfs.bench.jobs.scale:Scale",
    "snapshot": "qunfs.bench.jobs.snapshot:Snapshot",
    "soak": "qunfs.bench.jobs.soak:Soak",
    "sync": "qunfs.bench.jobs.sync:Sync",
    "transfers": "qunfs.bench.jobs.transfers:Transfers",
    "work": "qunfs.bench.jobs.work.job:Work",
}
"""Map from a name to "module:Class".  A module is imported only when its job is used."""
