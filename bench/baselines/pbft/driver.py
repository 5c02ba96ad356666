"""The PBFT network client: qunfs's ``QuClient``, which does the I/O, with PBFT's state machine in place of Q/U's."""

import os
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import cast

import trio

from qunfs.bench.baselines.pbft import keys
from qunfs.bench.baselines.pbft.core.client import NAME_BYTES, PbftClient
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.objects import REGISTRY
from qunfs.protocol.client.state_machine import Client

CONNECT_S = 10.0


class PbftDriver(QuClient):
    """A PBFT client that implements the QueryUpdate interface under trio.  Create it with :func:`open_client`."""

    def __init__(self, cluster: Cluster, name: str | None) -> None:
        super().__init__(cluster, name, REGISTRY)
        principal = cluster.client(name)
        core = PbftClient(
            principal.index,
            os.urandom(NAME_BYTES),
            secrets.randbits(62),
            keys.faults_of(cluster),
            keys.client_macs(cluster, principal.name),
        )
        # PbftClient has all the methods that QuClient calls on Q/U's Client state machine.
        self._client = cast(Client, core)

    def why_waiting(self, now: float, /) -> str:
        """Name the silent replicas.  The other reasons of Q/U's client do not exist in PBFT."""
        return f"too few replicas have replied; silent: {self._client.rpc.silent(now) or 'none'}"

    def _use_limits(self) -> None:
        """Do nothing.  Q/U's client adapts its size limits to the protocol version here, but PBFT has no versions."""


@asynccontextmanager
async def open_client(cluster: Cluster, name: str | None = None) -> AsyncIterator[PbftDriver]:
    """Connect to a cluster made by :func:`keys.create` as the client ``name``, or as its first client by default."""
    client = PbftDriver(cluster, name)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(client.pump)
            await client.first_connections(CONNECT_S)
            yield client
            nursery.cancel_scope.cancel()
    finally:
        client.close()
