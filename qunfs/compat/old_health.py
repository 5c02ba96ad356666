"""Health reporting functions from earlier releases, which predate the single list of problems."""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from typing import Any

from qunfs.admin.mounts import unsent_updates
from qunfs.base.formatting import counted, named
from qunfs.cli.text_layout import wrapped
from qunfs.cluster import Cluster
from qunfs.health.codes import Code
from qunfs.health.replicas import CLOCK, REMEDIES, ClusterStatus
from qunfs.host.mounts import REFUSED, MountRecord
from qunfs.protocol.model.quorum import ThresholdQuorums, mask_of, servers_of


def faults_left(status: ClusterStatus) -> int:
    """Return how many more replicas can fail, in the worst case, before operations block."""
    quorums, ready = status.cluster.quorums, mask_of(status.those(lambda one: one.is_ready))
    if isinstance(quorums, ThresholdQuorums):
        return min(quorums.t, max(0, ready.bit_count() - quorums.q))
    for more in range(1, quorums.t + 1):
        if not all(quorums.contains_quorum(ready & ~mask_of(some)) for some in combinations(servers_of(ready), more)):
            return more - 1
    return quorums.t


def explanations(rows: Sequence[Mapping[str, Any]], noun: str = "replica") -> Iterator[str]:
    """Yield report lines for the servers that did not reply, grouped by cause, with details and a remedy."""
    silent = [row for row in rows if row.get("cause") not in (None, CLOCK)]
    for cause in dict.fromkeys(row["cause"] for row in silent):
        alike = [row for row in silent if row["cause"] == cause]
        yield from wrapped(f"{named(noun, [row['server'] for row in alike])}: {cause}")
        for row in alike if cause not in ("refused", "time-out") else ():
            for part in re.split(r" (?=\(its )", row["reason"]):
                yield from wrapped(part, "  ")
        yield from wrapped(REMEDIES.get(cause, Code.REPLICA_DOWN.remedy), "  ")


def are_too_full(status: ClusterStatus) -> bool:
    """Return whether some replicas have full disks and the remaining ones do not form a quorum."""
    free = status.those(lambda one: not one.is_full)
    return len(free) < len(status.replicas) and status.cluster.quorums.lacking(mask_of(free)) > 0


def full_disks(status: ClusterStatus) -> list[str]:
    """Return a one-line warning if any replica has a full disk, or else an empty list."""
    full = status.those(lambda one: one.is_full)
    means = f"the others go on without {'them' if len(full) > 1 else 'it'}"
    if are_too_full(status):
        means = "nothing can be created until there is free space; removing still works"
    return [f"no free space on the disk of {named('replica', full)}: {means}"] if full else []


def complaints(loaded: Cluster, running: Sequence[MountRecord], killed: Sequence[MountRecord]) -> Iterator[str]:
    """Yield a line for each mount with refused updates, and for each contents folder with unsent updates."""
    for record in running:
        if refused := int(record.statistics.get(REFUSED, 0)):
            yield f"{record.mountpoint}: replicas refused {counted(refused, 'acknowledged update')}; see its log"
    yield from unsent_updates(loaded, running, killed)
