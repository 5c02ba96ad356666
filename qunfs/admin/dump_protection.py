"""Keep the blocks that a dump refers to, by means of a snapshot of the same tree.

A dump has only the hashes of replicated contents.  Without the snapshot, gc would delete a file's blocks once the file
is changed or removed, and the dump could no longer restore it.
"""

from collections.abc import Callable
from datetime import UTC, datetime

from qunfs.admin.contents import failing_if_stalled, surveying
from qunfs.base.exception_groups import main_error
from qunfs.base.formatting import counted, in_words
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster
from qunfs.cluster.credentials import superuser_of
from qunfs.cluster.snapshots import KEPT_MAX
from qunfs.maintenance.dump.lines import Protection
from qunfs.maintenance.mirror.namespace import Mirror
from qunfs.maintenance.snapshots import retention
from qunfs.maintenance.snapshots.catalog import Catalog, Snapshot
from qunfs.maintenance.snapshots.taking import SnapshotCreator
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import LocalError, QunfsError


class BlockProtector:
    """A single-use object that keeps a dump's blocks for ``keep_s`` seconds.

    A dump matters most when something is broken, so a failure does not stop it, and is only recorded.
    """

    def __init__(self, cluster: Cluster, client: str, wait: float, keep_s: float, show: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._client = client
        self._wait = wait
        self._keep_s = keep_s
        self._show = show
        self.failure = ""
        """Why some blocks are not kept for as long as was asked, or an empty string."""

    async def take_snapshot(self, core: QuClient, mirror: Mirror, is_consistent: bool) -> Protection | None:
        """Store the tree that is being dumped as a snapshot.  Return None if that fails."""
        try:
            superuser_of(self._cluster, self._client, changes=True)
            async with (
                surveying(core, self._client, self._show) as survey,
                failing_if_stalled(survey.holders.blocks, self._wait),
            ):
                await _require_space(Catalog(survey.holders, survey.seal))
                snapshot = (await SnapshotCreator(survey).take_for_dump(self._keep_s, mirror, is_consistent)).snapshot
            if snapshot.head.unprotected_files:
                files = counted(snapshot.head.unprotected_files, "file")
                self.failure = f"blocks of {files} are lost already; see: qunfs contents scrub DIR"
            return _protection_by(snapshot)
        except* (QunfsError, OSError) as errors:
            self.failure = in_words(main_error(errors))
        return None

    async def prolong(self, snapshot: Snapshot) -> Protection:
        """Extend the expiry of the snapshot that is being dumped, if that is possible.  This needs no replica."""
        try:
            superuser_of(self._cluster, self._client, changes=True)
            async with (
                surveying(QuClient(self._cluster, self._client, REGISTRY), self._client, self._show) as survey,
                failing_if_stalled(survey.holders.blocks, self._wait),
            ):
                snapshot, is_damaged = await retention.prolong(survey, snapshot, self._keep_s)
            if is_damaged:
                self.failure = "the snapshot has lost blocks; see: qunfs contents scrub DIR"
        except* (QunfsError, OSError) as errors:
            self.failure = in_words(main_error(errors))
        return _protection_by(snapshot)


async def _require_space(catalog: Catalog) -> None:
    """Raise LocalError if frequent dumps would fill the catalog, and so keep out the scheduled snapshots."""
    if sum(one.head.for_dump for one in await catalog.snapshots()) >= KEPT_MAX:
        raise LocalError(f"{KEPT_MAX} dumps have snapshots already: dump less often, or with a shorter --keep")


def _protection_by(snapshot: Snapshot) -> Protection:
    until = datetime.fromtimestamp(snapshot.until_ns // 10**9, UTC)
    return Protection(snapshot.id, until.isoformat())
