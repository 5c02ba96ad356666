"""How the commands that go through all objects tell of the clients that have littered."""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from qunfs.cli.output import counted

if TYPE_CHECKING:
    from qunfs.cluster import Cluster


def litter_objects(loaded: "Cluster", litter: Mapping[int, int]) -> list[dict[str, int | str | None]]:
    """For programs; a client that was removed has no name."""
    names = {client.index: client.name for client in loaded.clients}
    return [{"client": index, "name": names.get(index), "objects": count} for index, count in litter.items()]


def litter_lines(loaded: "Cluster", litter: Mapping[int, int]) -> list[str]:
    """For people."""
    names, lines = {client.index: client.name for client in loaded.clients}, []
    for index, count in litter.items():
        left = f"has left at least {counted(count, 'object')} unfinished or useless"
        if index in names:
            lines.append(f"client {names[index]} {left}; crashes and contention leave some, else: qunfs client remove")
        else:
            lines.append(f"client number {index}, which was removed, {left}")
    return lines
