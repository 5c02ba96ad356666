"""Commands, mounts and NFS servers reach the snapshots through this module.  It needs no replica."""

import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from qunfs.admin.contents import impatient
from qunfs.admin.credentials import superuser_of
from qunfs.blocks.client import BlockClient
from qunfs.blocks.sealing import Seal
from qunfs.cluster import Cluster, taken
from qunfs.protocol.model.errors import LocalError
from qunfs.snapshots.catalog import Catalog
from qunfs.upkeep.holders import Holders


def require_replicated(loaded: Cluster) -> None:
    """Raises LocalError for a cluster that cannot have snapshots."""
    if not loaded.replicates_contents:
        where = shlex.quote(str(loaded.directory))
        raise LocalError(
            "snapshots need replicated contents, and this cluster's are local; "
            f"turn them on with: qunfs contents enable {where} && qunfs contents push {where}"
        )


def snapshot_client(loaded: Cluster, name: str | None, changes: bool = False) -> str:
    """Return the client to act as.  Raises LocalError unless it may read all snapshots, and take one if wanted."""
    require_replicated(loaded)
    return superuser_of(taken.checked(loaded), name, changes).name


def catalog_of(blocks: BlockClient, client: str) -> Catalog:
    """Return the catalog for a client that is connected."""
    return Catalog(Holders(blocks), Seal(blocks.cluster.contents_key(client)))


@asynccontextmanager
async def open_catalog(loaded: Cluster, client: str, wait: float) -> AsyncIterator[Catalog]:
    """Provide the catalog.  Raises LocalError when a read waits for block servers for longer than ``wait``."""
    blocks = BlockClient(loaded, client)
    async with blocks.running(), impatient(blocks, wait):
        yield catalog_of(blocks, client)
