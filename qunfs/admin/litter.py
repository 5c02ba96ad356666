"""How ``status`` and the commands that go through all objects tell of the clients that have littered."""

import shlex
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from qunfs.base.words import counted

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


def littering(loaded: "Cluster", answers: Sequence[Mapping[str, Any] | None], now_ns: int) -> dict[int, int]:
    """By number, the clients that b+1 replicas say litter much of late, and how many ids that many have counted."""
    from qunfs.protocol.model.quorum import completing

    told, found = [_littering_untrusted((answer or {}).get("litter"), now_ns) for answer in answers], {}
    for client in loaded.clients:
        counts = {server: one[client.index] for server, one in enumerate(told) if client.index in one}
        server = completing(loaded.quorums.exceeds_malevolent, sorted(counts, key=counts.__getitem__, reverse=True))
        if server is not None:
            found[client.index] = counts[server]
    return found


def _littering_untrusted(accounts: object, now_ns: int) -> dict[int, int]:
    if not isinstance(accounts, tuple | list):
        return {}
    sound = [one for one in accounts if isinstance(one, tuple | list) and list(map(type, one)) == [int, int, int]]
    return {client: objects for client, objects, until in sound if until > now_ns}


def littering_lines(loaded: "Cluster", litter: Mapping[int, int]) -> list[str]:
    """For people, with the remedy."""
    lines = []
    for one in litter_objects(loaded, litter):
        remove = shlex.join(["qunfs", "client", "remove", str(loaded.directory), str(one["name"])])
        lines.append(f"client {one['name']} has littered {one['objects']:,} unused ids; replicas limit that")
        lines.append(f"  fix the program that uses this name, or: {remove}")
    return lines
