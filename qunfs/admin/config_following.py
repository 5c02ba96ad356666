"""Keep a long-running client on the cluster.toml that its servers use.  :mod:`qunfs.cluster.adoption` has the rule."""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import trio

from qunfs.admin.config_exchange import fetch, newer_files
from qunfs.admin.health.direct_queries import status_as
from qunfs.admin.health.replicas import ClusterStatus, newest
from qunfs.base.formatting import quoted
from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.cluster.adoption import adopt, elected
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import mask_of

log = logging.getLogger("qunfs.client")

POLL_EVERY_S: Final = 60.0
"""Interval between status queries to the replicas."""
_RETRY_S: Final = 5.0
"""The interval while a server is unreachable, since it may have new keys or a new address."""
_FIRST_S: Final = 1.0
"""Delay before the first query, which spares short programs the cost."""

type Driver = ClientNetworkDriver[Any]
type Poll = Callable[[], Awaitable[ClusterStatus]]
"""A status query over connections that exist anyway.  Where there is none, each query makes its own."""


class ConfigFollower:
    """One client's search for newer versions."""

    def __init__(self, client: str) -> None:
        self._client = client
        self._refused: object = None
        self._warned_version = 0

    async def update(self, client: Driver, poll: Poll | None) -> None:
        """Give a running client the version that its servers have elected."""
        cluster = client.cluster
        status = await poll() if poll else None
        with suppress(LocalError, OSError):  # The client itself reports keys that are missing or refused.
            if client.cluster is cluster:  # Otherwise some votes may have come from other servers.
                new = await trio.to_thread.run_sync(self.latest, cluster, status, abandon_on_cancel=True)
                if new is not cluster and client.cluster is cluster:
                    client.take_over(new)

    def latest(self, cluster: Cluster, status: ClusterStatus | None = None) -> Cluster:
        """Return the version that a quorum has elected, or else ``cluster``.  Without a ``status``, ask for it.

        This blocks, and raises LocalError if the client's keys are unusable.
        """
        status = status or self._ask(cluster)
        if winner := elected(status.cluster, newer_files(status)):
            return self._fetched(status.cluster, *winner) or cluster
        if (version := newest(status)) > max(cluster.version, self._warned_version):
            self._warned_version = version
            log.warning(
                "client %s has version %d of %s, and takes version %d only from a quorum; "
                "if all servers have accepted it and this lasts, run: qunfs accept %s",
                *(self._client, cluster.version, FILE_NAME, version, quoted(cluster.directory)),
            )
        return cluster

    def _ask(self, cluster: Cluster) -> ClusterStatus:
        """Query the present servers.  If a resize may have sealed them, query its new ones, as a mount would."""
        status = status_as(cluster, cluster.client_tls(self._client), range(cluster.n))
        if cluster.resize and not cluster.is_new_set and cluster.quorums.exceeds_faulty(mask_of(status.silent())):
            return self._ask(cluster.sets()[-1])
        return status

    def _fetched(self, cluster: Cluster, sha256: str, voters: list[int]) -> Cluster | None:
        """Fetch and adopt the elected file.  A refused one is tried again only when this client's file has changed."""
        attempt = (sha256, cluster.stamp)
        if attempt != self._refused and (content := fetch(cluster, cluster.client_tls(self._client), voters, sha256)):
            try:
                cluster = adopt(cluster, content)
            except LocalError as error:
                self._refused = attempt
                log.error("client %s keeps version %d: %s", self._client, cluster.version, error)
            else:
                log.info("client %s takes version %d of %s from the servers", self._client, cluster.version, FILE_NAME)
                return cluster
        return None


async def follow_file(first: Driver, *others: Driver | None, poll: Poll | None = None) -> None:
    """Give a process's clients each version that the servers of ``first`` elect, until cancelled."""
    follower = ConfigFollower(first.principal.name)
    await trio.sleep(_FIRST_S)
    while True:
        await follower.update(first, poll)
        for other in filter(None, others):
            if other.cluster.version < first.cluster.version:
                with suppress(LocalError):
                    other.take_over(first.cluster.with_set(other.cluster.server_set))
        with trio.move_on_after(POLL_EVERY_S):
            await trio.sleep(_RETRY_S)
            while not first.unreached():  # noqa: ASYNC110 - there is no event
                await trio.sleep(_RETRY_S)
