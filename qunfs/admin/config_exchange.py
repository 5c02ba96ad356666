"""Exchange cluster.toml with the replicas.  These functions block, and use connections of their own."""

from collections.abc import Iterable

from qunfs.admin.health.direct_queries import RequestBatch
from qunfs.cluster import Cluster
from qunfs.cluster.file import file_hash
from qunfs.net.config_messages import FETCH, FILE
from qunfs.net.tls import TlsIdentity


def fetch(cluster: Cluster, keys: TlsIdentity, servers: Iterable[int], sha256: str) -> bytes | None:
    """Return the cluster.toml with this hash from the first of ``servers`` that has it, or None."""
    for server in servers:
        calls = RequestBatch([bytes([FETCH])], _content_of, 0.0)
        calls.run(cluster, keys, [server], to_blocks=False)
        for content in calls.replies[server]:
            if file_hash(content) == sha256:
                return bytes(content)
    return None


def _content_of(_server: int, payload: bytes) -> bytes | None:
    return payload[1:] if payload.startswith(bytes([FILE])) else None
