"""The messages by which cluster.toml travels between machines.

    fetch    FETCH (1)
    file     FILE (1) | the cluster.toml that the replica uses, or nothing if that is too large
    propose  PROPOSE (1) | a cluster.toml
    outcome  OUTCOME (1) | an ``Outcome`` (1)

They share connections with Query/Update and register messages, whose type codes are lower.  Replicas of a release that
reports no ``file_sha256`` in its status do not know them, and close the connection.
"""

from enum import IntEnum
from typing import Final

FETCH: Final = 70
FILE: Final = 71
PROPOSE: Final = 72
OUTCOME: Final = 73

CONTENT_BYTES_MAX: Final = 3 << 20
"""Size of the largest cluster.toml that travels.  It must fit into a frame."""


class Outcome(IntEnum):
    """What a replica has done with a proposal."""

    IN_USE = 0
    WAITS = 1
    REFUSED = 2
    """The sender is no admin client in the replica's cluster.toml, or the file is too large."""
    NOT_STORED = 3
    BUSY = 4
    """The file waits only because the directory is locked, as by another replica that installs it.  Send it again."""


def pack_file(content: bytes) -> bytes:
    """Serialize the reply to FETCH."""
    return bytes([FILE]) + (content if len(content) <= CONTENT_BYTES_MAX else b"")
