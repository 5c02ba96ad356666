"""``status`` and the commands that go through all objects report here which clients have littered."""

import shlex
from collections.abc import Mapping
from typing import TYPE_CHECKING

from qunfs.base.words import counted
from qunfs.cluster.model import FIRST_KEY
from qunfs.protocol.model.quorum import completing

if TYPE_CHECKING:
    from qunfs.admin.cluster_status import ClusterStatus
    from qunfs.cluster import Cluster


def litter_objects(loaded: "Cluster", litter: Mapping[int, int]) -> list[dict[str, int | str | None]]:
    """Return the litter as ``--json`` has it.  A client that was removed has no name."""
    names = {client.index: client.name for client in loaded.clients}
    return [{"client": index, "name": names.get(index), "objects": count} for index, count in _blamed(litter)]


def _blamed(litter: Mapping[int, int]) -> list[tuple[int, int]]:
    """Leave out the keys of a resize.  Their copies of removed objects look like objects that never held anything."""
    return [(index, count) for index, count in litter.items() if index < FIRST_KEY]


def litter_lines(loaded: "Cluster", litter: Mapping[int, int]) -> list[str]:
    """Return a line for each client that has littered."""
    names, lines = {client.index: client.name for client in loaded.clients}, []
    for index, count in _blamed(litter):
        left = f"has left at least {counted(count, 'object')} unfinished or useless"
        if index in names:
            lines.append(f"client {names[index]} {left}; crashes and contention leave some, else: qunfs client remove")
        else:
            lines.append(f"client number {index}, which was removed, {left}")
    return lines


def littering(status: "ClusterStatus", now_ns: int) -> dict[int, int]:
    """Return the clients that b+1 replicas say have littered much of late, each with the count that so many have
    reached.
    """
    told: dict[int, dict[int, int]] = {client.index: {} for client in status.cluster.clients}
    for teller, one in status.replicas.items():
        for client, objects, until in one.litter:
            if client in told and until > now_ns:
                told[client][teller] = objects
    found, are_enough = {}, status.cluster.quorums.exceeds_malevolent
    for client, counts in told.items():
        if (server := completing(are_enough, sorted(counts, key=counts.__getitem__, reverse=True))) is not None:
            found[client] = counts[server]
    return found


def littering_lines(loaded: "Cluster", litter: Mapping[int, int]) -> list[str]:
    """Return two lines for each such client: what it does, and the remedy."""
    lines = []
    for one in litter_objects(loaded, litter):
        remove = shlex.join(["qunfs", "client", "remove", str(loaded.directory), str(one["name"])])
        lines.append(f"client {one['name']} has littered {one['objects']:,} unused ids; replicas limit that")
        lines.append(f"  fix the program that uses this name, or: {remove}")
    return lines
