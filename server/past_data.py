"""Tell an emptied data directory from that of a new cluster, by traces that the server has left outside it.

The traces are the file ``data.made`` in the server's directory, and any segments of its block server.
"""

from contextlib import suppress
from pathlib import Path

from qunfs.base import lookups
from qunfs.base.paths import give_to_owner, sync_directory
from qunfs.cluster import Cluster
from qunfs.protocol.replica import namespace_loss
from qunfs.protocol.replica.startup_state import has_objects, is_unused
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.blocks.log import SEGMENTS


def mark_if_emptied(cluster: Cluster, server: int, store: VersionStore) -> None:
    """Mark a fresh store as the result of a loss, if its server has had objects or blocks.  Raises StorageError.

    A resize's new servers are exempt, because the resize copies again whatever they lose.
    """
    if is_unused(store) and not cluster.is_new_set and _has_had_data(cluster, server):
        # ``loss_accepted_in`` can exceed the file's version if it was written by hand, for a salvage.
        namespace_loss.set_mark(store, max(cluster.version, cluster.loss_accepted_in))
        store.commit()


def leave_trace(cluster: Cluster, server: int, store: VersionStore) -> bool:
    """Record beside the data directory that the server has objects.  Return False if it has none yet."""
    if not has_objects(store):
        return False
    trace = _trace(cluster, server)
    with suppress(OSError):  # It exists already, or the server's own directory is read-only.
        trace.touch(0o644, exist_ok=False)
        give_to_owner(trace)
        sync_directory(trace.parent)
    return True


def _has_had_data(cluster: Cluster, server: int) -> bool:
    with suppress(OSError):  # The block server reports a disk that cannot be read.
        return lookups.exists(_trace(cluster, server)) or any(
            lookups.glob(cluster.blocks_directory(server), f"{SEGMENTS}.*")
        )
    return False


def _trace(cluster: Cluster, server: int) -> Path:
    return cluster.server_directory(server) / "data.made"
