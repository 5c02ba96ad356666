"""Wait until this machine's mounts and NFS servers have committed their writes, which a short grace period needs."""

from typing import Final

import trio

from qunfs.cluster import Cluster
from qunfs.host import mounts
from qunfs.protocol.model.errors import LocalError

_RECORD_AGE_S: Final = 2.0
"""Time within which a mount's status record shows a change."""
_POLL_S: Final = 0.2


class StillWriting(LocalError):
    """A mount or NFS server has writes that it has not committed."""


async def await_commits(cluster: Cluster, wait_s: float) -> None:
    """Return once each mount has had a moment without uncommitted writes.  Raise StillWriting after ``wait_s``."""
    writers = mounts.records(cluster)
    if writers:
        await trio.sleep(_RECORD_AGE_S)
    deadline = trio.current_time() + wait_s
    while True:
        pids = {one.pid for one in writers}
        writers = [one for one in mounts.records(cluster) if one.pid in pids and one.statistics.get(mounts.UNCOMMITTED)]
        if not writers:
            return
        if trio.current_time() >= deadline:
            raise StillWriting(
                f"{writers[0].mountpoint} is still writing, so a short grace period could lose its files: "
                "stop the programs that write there, or use --grace 1h"
            )
        await trio.sleep(_POLL_S)
