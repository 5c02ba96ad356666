"""Which replicas have no room on their disks, and what that means."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from qunfs.base.words import named
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.quorum import mask_of

if TYPE_CHECKING:
    from qunfs.cluster import Cluster

_FULL: Final = [room.name.lower() for room in Room if room is not Room.ENOUGH]


def is_full(row: Mapping[str, Any]) -> bool:
    """Whether a replica says that it lacks room."""
    return row.get("room") in _FULL


def full_disks(loaded: "Cluster", rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """A line when there are such replicas."""
    full = [row["server"] for row in rows if is_full(row)]
    if not full:
        return []
    others = [row["server"] for row in rows if row["state"] == "running" and row["server"] not in full]
    means = f"the others go on without {'them' if len(full) > 1 else 'it'}"
    if loaded.quorums.lacking(mask_of(others)):
        means = "nothing can be created until there is free space; removing still works"
    return [f"no free space on the disk of {named('replica', full)}: {means}"]
