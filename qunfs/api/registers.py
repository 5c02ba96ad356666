"""The entry point to the registers, for programs (docs/reference/api.md)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from qunfs.admin.config_following import follow_file
from qunfs.api.arguments import as_cluster
from qunfs.client.driver import registers
from qunfs.cluster import Cluster
from qunfs.registers.variants import Variant


@asynccontextmanager
async def open_registers(
    cluster: Cluster, variant: Variant | None = None, client: str | None = None, buffers: int | None = None
) -> AsyncIterator[registers.Registers]:
    """Connect to the registers on a cluster's first ``variant.n`` servers, and yield a ``Registers``.

    The default variant is U-dissemination, and tolerates as many faulty servers as the cluster (t).  ``client`` is one
    of the cluster's client names (None for the first).  ``buffers`` (β) limits concurrency: each running operation uses
    one per server.  However the block ends, pending writes get a few more seconds to be delivered.

    Raises LocalError if the cluster is too small, or lacks that client or its keys.
    """
    as_cluster(cluster).require_original()
    async with registers.open_registers(cluster, variant, client, buffers) as opened:
        opened.start_task(follow_file, opened)
        yield opened
