"""Detect whether disk space or a quota is exhausted on the block servers, so that gc can run early."""

import contextlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from qunfs.base.concurrency import gather
from qunfs.client.blocks.client import BlockClient
from qunfs.client.blocks.request_queue import SILENT_S
from qunfs.client.driver.timeouts import move_on_if_stalled
from qunfs.cluster import Client, Cluster
from qunfs.net.blocks.messages import BlockStatus, SpaceNotice, Usage
from qunfs.net.blocks.placing import share_of, space_left

_SHORT_BYTES: Final = 4 << 20
"""Free space below which there is a shortage, because the largest write may soon fail."""


class Shortage(NamedTuple):
    """Flags for the exhausted resources: the block servers' disks, and any client's quota."""

    disks: bool = False
    quota: bool = False


def shortage_of(cluster: Cluster, usages: Sequence[Usage]) -> Shortage:
    """Return which resources are exhausted.  This uses the rule that fails writes, so liars cannot fake a shortage."""
    # Servers on one host are assumed to share its disk, so each gets a part of the free space that it reports.
    sharing = cluster.n // len({server.host for server in cluster.servers})
    disks = _is_short(cluster, [usage.free // sharing for usage in usages])
    return Shortage(disks, any(is_out_of_quota(cluster, usages, client) for client in cluster.clients))


def is_out_of_quota(cluster: Cluster, usages: Sequence[Usage], client: Client) -> bool:
    """Return whether a client has used up its quota."""
    used = [usage.clients.get(client.index, 0) for usage in usages]
    if client.quota_bytes is None or sum(map(bool, used)) <= cluster.b:
        return False
    return _is_short(cluster, [share_of(cluster.quorums, client.quota_bytes) - size for size in used])


def _is_short(cluster: Cluster, spaces: list[int]) -> bool:
    reports = [SpaceNotice(BlockStatus.FULL, max(0, space)) for space in spaces]
    return space_left(cluster.quorums, [*reports, *[None] * (cluster.n - len(reports))]) < _SHORT_BYTES


async def ask_for_shortage(cluster: Cluster, client: str) -> Shortage:
    """Query the block servers, and return which resources are exhausted.  Silent servers count as having space."""
    blocks = BlockClient(cluster, client)
    usages: list[Usage] = []

    async def ask(server: int) -> None:
        with contextlib.suppress(OSError), move_on_if_stalled(SILENT_S, server):
            usages.append(await blocks.usage(server))

    async with blocks.running():
        await gather(ask, range(cluster.n))
    return shortage_of(cluster, usages)
