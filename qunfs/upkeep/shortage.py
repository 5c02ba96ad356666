"""This module tells whether the block servers are out of space, in which case gc must not wait for its period."""

import contextlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import trio

from qunfs.blocks.client import BlockClient
from qunfs.blocks.lanes import SILENT_S
from qunfs.blocks.messages import Left, Status, Usage
from qunfs.blocks.placing import share_of, space_left
from qunfs.cluster import Cluster

_SHORT_BYTES: Final = 4 << 20
"""With less space than this, the largest write may soon fail."""


class Shortage(NamedTuple):
    """A shortage says what is used up."""

    disks: bool = False
    quota: bool = False


def shortage_of(cluster: Cluster, usages: Sequence[Usage]) -> Shortage:
    """Judge the space by the same rule that fails writes, so that liars cannot invent a shortage."""

    def is_short(spaces: list[int]) -> bool:
        told = [Left(Status.FULL, max(0, space)) for space in spaces]
        return space_left(cluster.quorums, [*told, *[None] * (cluster.n - len(told))]) < _SHORT_BYTES

    def is_used_up(client: int, quota_bytes: int) -> bool:
        used = [usage.clients.get(client, 0) for usage in usages]
        has_blocks = sum(map(bool, used)) > cluster.b
        return has_blocks and is_short([share_of(cluster.quorums, quota_bytes) - size for size in used])

    sharing = cluster.n // len({server.host for server in cluster.servers})
    return Shortage(
        is_short([usage.free // sharing for usage in usages]),
        any(is_used_up(one.index, one.quota_bytes) for one in cluster.clients if one.quota_bytes is not None),
    )


async def ask_for_shortage(cluster: Cluster, client: str) -> Shortage:
    """Ask the block servers what is used up.  Those that do not answer count as having space."""
    blocks = BlockClient(cluster, client)
    usages: list[Usage] = []

    async def ask(server: int) -> None:
        with contextlib.suppress(OSError), trio.move_on_after(SILENT_S):
            usages.append(await blocks.usage(server))

    async with blocks.running(), trio.open_nursery() as nursery:
        for server in range(cluster.n):
            nursery.start_soon(ask, server)
    return shortage_of(cluster, usages)
