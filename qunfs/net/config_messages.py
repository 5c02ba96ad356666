"""The messages by which cluster.toml travels between machines.

    fetch    FETCH (1)
    file     FILE (1) | the cluster.toml that the replica uses, or nothing if that is too large

They share connections with Query/Update and register messages, whose type codes are lower.  Replicas of a release that
reports no ``file_sha256`` in its status do not know them, and close the connection.
"""

from typing import Final

FETCH: Final = 70
FILE: Final = 71

CONTENT_BYTES_MAX: Final = 3 << 20
"""Size of the largest cluster.toml that travels.  It must fit into a frame."""


def pack_file(content: bytes) -> bytes:
    """Serialize the reply to FETCH."""
    return bytes([FILE]) + (content if len(content) <= CONTENT_BYTES_MAX else b"")
