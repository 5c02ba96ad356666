"""Open a snapshot for a mount or an NFS server to serve in place of the live file system."""

import contextlib
import dataclasses
import logging
import secrets
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Final

import trio

from qunfs.admin.config_following import follow_file
from qunfs.admin.contents import catalog_of, snapshot_client
from qunfs.base.exception_groups import main_error
from qunfs.base.quantities import warn_on_stderr
from qunfs.base.trees import scratch_directory
from qunfs.client.blocks.cache import DISK_BYTES
from qunfs.client.blocks.client import BlockClient
from qunfs.client.vfs.replication import BlockAccess
from qunfs.cluster import Cluster
from qunfs.daemons.block_access import block_access
from qunfs.daemons.client_process import RECORD_SECONDS
from qunfs.host import mounts
from qunfs.maintenance.snapshots.browsing import AllSnapshots
from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.errors import QunfsError

log = logging.getLogger("qunfs.mount")

ALL: Final = "all"
REFRESH_S: Final = 10.0


@dataclasses.dataclass
class OpenedSnapshot:
    """The resources for serving one snapshot, or all snapshots if ``snapshot`` is None."""

    snapshot: Snapshot | None
    listed: list[Snapshot]
    service: MetadataService
    blocks: BlockClient
    access: BlockAccess
    folder: Path
    """A temporary data directory.  The client's own holds current local files, which are not part of the snapshot."""

    def __str__(self) -> str:
        return f"snapshot {self.snapshot}" if self.snapshot else "all snapshots"

    @property
    def has_expired(self) -> bool:
        """True if a single snapshot is served, and the catalog no longer lists it."""
        return self.snapshot is not None and all(one.id != self.snapshot.id for one in self.listed)

    async def run(self, record: Callable[[], mounts.MountRecord]) -> None:
        """Poll the snapshot catalog, and keep the record for ``qunfs status`` up to date, until cancelled."""
        # Use a separate block client, so that status does not report a stalled catalog poll as a stalled file read.
        client = record().client
        poller = BlockClient(self.blocks.cluster, client)
        poller.follows = True
        async with poller.running(), trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_record, record)
            nursery.start_soon(follow_file, poller, self.blocks)
            while True:
                await trio.sleep(REFRESH_S)
                try:
                    await self._refresh(catalog_of(poller, client))
                except* (QunfsError, OSError) as errors:
                    log.warning("the list of snapshots may be out of date: %s", main_error(errors))

    async def _refresh(self, catalog: Catalog) -> None:
        had_expired = self.has_expired
        self.listed = await catalog.snapshots(known=self.listed)
        if isinstance(self.service.core, AllSnapshots):
            await self.service.core.show(self.listed)
        elif self.has_expired and not had_expired:
            log.warning("%s has expired or was dropped: reads fail once gc has deleted its blocks", self)

    async def _keep_record(self, record: Callable[[], mounts.MountRecord]) -> None:
        shown = None
        while True:
            cluster = self.blocks.cluster
            waiting = self.blocks.waiting()
            counters = {mounts.EXPIRED: 1} if self.has_expired else {}
            now = dataclasses.replace(record(), waiting=waiting, statistics=counters, file_version=cluster.version)
            with contextlib.suppress(OSError):  # A full disk must not end the mount.
                if now != shown:
                    mounts.write_record(cluster, now)
                    shown = now
            await trio.sleep(RECORD_SECONDS)


@contextlib.asynccontextmanager
async def open_snapshot(
    cluster: Cluster,
    client: str,
    name: str,
    warn: Callable[[str], None] = warn_on_stderr,
    cache_bytes: int = DISK_BYTES,
) -> AsyncIterator[OpenedSnapshot]:
    """Open the snapshot that ``name`` selects: an id, a label, "latest" or "all".  Raises LocalError."""
    snapshot_client(cluster, client)
    async with block_access(cluster, client, cache_bytes) as (blocks, access):
        assert blocks is not None
        assert access is not None
        access = dataclasses.replace(access, may_write=lambda: False)
        catalog = catalog_of(blocks, client)
        found = await catalog.snapshots()
        snapshot = None if name == ALL else catalog.select(found, name, None, warn)
        with scratch_directory("qunfs-snapshot-") as folder, contextlib.ExitStack() as stack:
            if snapshot is not None:
                core = catalog.open(snapshot)
            else:
                core = every = stack.enter_context(contextlib.closing(AllSnapshots(blocks, access.seal)))
                await every.show(found)
                for labelled in (one for one in found if one.head.label == ALL):
                    warn(f"snapshot {labelled} has the label {ALL!r}; to show only that one, give its id")
            service = MetadataService(core, cluster.n, secrets.randbits)
            yield OpenedSnapshot(snapshot, found, service, blocks, access, folder)
