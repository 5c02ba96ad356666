"""This module has the replicas give unused disk space back now."""

from collections.abc import Callable
from typing import Any

from qunfs.admin.chores import Chores
from qunfs.driver.client import QuClient
from qunfs.fsck.ending import end_removed
from qunfs.fsck.tidying import tidy
from qunfs.scan.census import list_namespace
from qunfs.scan.replica_status import HELD, ReplicaStatus


async def compact_all(core: QuClient, wait_s: float, show: Callable[[str], None]) -> dict[str, Any]:
    """Compact all replicas, and return the outcome as ``qunfs compact --json`` has it."""
    chores = Chores(core, wait_s, show)
    await chores.look()
    before = list(map(_held, chores.told))
    listing = await list_namespace(core, core.cluster.quorums, show)
    ended = await end_removed(core, core.index, listing, show)
    await tidy(core, listing, show)
    for step in (chores.bury, chores.rest, chores.rewrite, chores.look):
        await step()
    rows: list[dict[str, Any]] = [
        {
            "server": server,
            **after,
            "objects_buried": _more("tombstones", after, before[server]),
            "bytes_freed": _more("bytes_on_disk", before[server], after),
            "left": chores.left.get(server),
        }
        for server, after in enumerate(map(_held, chores.told))
    ]
    return {
        "replicas": rows,
        "bytes_freed": sum(row["bytes_freed"] for row in rows),
        "objects_waiting": max(row.get("dead_objects", 0) for row in rows),
        "objects_of_earlier_releases": ended,
        "bury_after_s": core.cluster.times.bury_after_s,
    }


def _held(told: dict[str, Any] | None) -> dict[str, int]:
    values = ReplicaStatus(told or {}).values
    return {key: int(values[key]) for key in HELD if key in values}


def _more(key: str, one: dict[str, int], other: dict[str, int]) -> int:
    return max(0, one[key] - other[key]) if key in one and key in other else 0
