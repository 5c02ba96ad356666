"""This module gives the process of a mount or an NFS server a snapshot in place of the replicas."""

import contextlib
import dataclasses
import secrets
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NamedTuple

import trio

from qunfs.admin.contents import catalog_of, snapshot_client
from qunfs.blocks.cache import DISK_BYTES
from qunfs.blocks.client import BlockClient
from qunfs.cluster import Cluster
from qunfs.daemons.block_access import block_access
from qunfs.daemons.client_process import RECORD_SECONDS
from qunfs.host import mounts
from qunfs.nfs.service import MetadataService
from qunfs.snapshots.catalog import Snapshot, choose
from qunfs.vfs.replication import BlockAccess


class Opened(NamedTuple):
    """This is all that a front end needs to show a snapshot."""

    snapshot: Snapshot
    service: MetadataService
    blocks: BlockClient
    access: BlockAccess
    folder: Path
    """This contents folder is temporary.  The client's own has today's local files, which are not the snapshot's."""

    async def keep_record(self, record: mounts.MountRecord) -> None:
        """Let status know of the process, and of what its reads wait for."""
        shown = None
        while True:
            cluster = self.blocks.cluster
            now = dataclasses.replace(record, waiting=self.blocks.waiting(), file_version=cluster.version)
            with contextlib.suppress(OSError):  # A full disk must not end the mount.
                if now != shown:
                    mounts.write_record(cluster, now)
                    shown = now
            await trio.sleep(RECORD_SECONDS)


@contextlib.asynccontextmanager
async def open_snapshot(
    cluster: Cluster, client: str, name: str, cache_bytes: int = DISK_BYTES
) -> AsyncIterator[Opened]:
    """Provide the snapshot with an id or a label, or the latest.  Raises LocalError."""
    snapshot_client(cluster, client)
    async with block_access(cluster, client, cache_bytes) as (blocks, access):
        assert blocks is not None
        assert access is not None
        catalog = catalog_of(blocks, client)
        snapshot = choose(await catalog.snapshots(), name)
        service = MetadataService(catalog.open(snapshot), cluster.n, secrets.randbits)
        with tempfile.TemporaryDirectory(prefix="qunfs-snapshot-") as folder:
            yield Opened(snapshot, service, blocks, dataclasses.replace(access, may_write=lambda: False), Path(folder))
