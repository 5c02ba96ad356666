"""Stop maintenance jobs after all replicas have lost their data.

Otherwise gc or a snapshot would mistake the empty namespace for the real one.
"""

from collections.abc import Mapping
from typing import Final

import trio

from qunfs.base.concurrency import gather
from qunfs.base.formatting import quoted
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.maintenance.scan.histories import TIMEOUT_S
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of
from qunfs.protocol.replica.namespace_loss import SUMMARY, is_lost, is_serving

_WAIT_S: Final = 6 * TIMEOUT_S
_RETRY_S: Final = 0.5


class NamespaceLost(LocalError):
    """All replicas have lost their data, and no operator has accepted that yet."""

    def __init__(self, cluster: Cluster) -> None:
        where = quoted(cluster.directory)
        super().__init__(
            f"{SUMMARY}; bring their disks back, or restore a snapshot or dump and then run: qunfs accept-loss {where}"
        )


async def require_no_loss(core: QuClient) -> None:
    """Raise NamespaceLost if the namespace is lost, and LocalError if no quorum tells whether it is."""
    cluster = core.cluster
    statuses: dict[int, Mapping[str, object]] = {}

    def has_quorum() -> bool:
        return cluster.quorums.contains_quorum(mask_of(list(statuses)))

    async def ask(server: int) -> None:
        status = await core.server_status(server, TIMEOUT_S)
        while status is None or not is_serving(status):
            await trio.sleep(_RETRY_S)
            status = await core.server_status(server, TIMEOUT_S)
        statuses[server] = status
        if has_quorum():
            scope.cancel()

    with trio.move_on_after(_WAIT_S) as scope:
        await gather(ask, range(cluster.n))
    if is_lost(cluster.quorums, statuses):
        raise NamespaceLost(cluster)
    if not has_quorum():
        where = quoted(cluster.directory)
        raise LocalError(f"too few replicas report whether they have their data; see: qunfs status {where}")
