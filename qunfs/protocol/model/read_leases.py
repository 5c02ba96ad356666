"""The times and limits of read leases, on which clients and replicas must agree (docs/internals/leases.md)."""

import struct
from typing import Final

from qunfs.protocol.model.history import LT_BYTES

TERM_S: Final = 0.5
"""Length of a *term*: how long a client relies on a server's leases, counted from sending a renewal."""
HONOURED_S: Final = 1.1 * TERM_S
"""How long a server honours its leases, counted from receiving the renewal.  The margin allows for clock drift."""
LEASES_MAX: Final = 1 << 16
"""Maximum number of leases on one connection."""
GRANT: Final = struct.Struct(f">Q{LT_BYTES}s")
"""One lease in a notice: the object's id and the packed timestamp of its version."""
PERMISSIONS: Final = "dir.permissions"
"""The query that earns a lease on only the permissions of a directory."""


def permissions_id(obj: int) -> int:
    """Return the id under which a directory's permissions are leased, or the directory for such an id."""
    return obj ^ 1 << 63


def leased_id(method: str, obj: int) -> int:
    """Return the id of the lease that a query earns, and under which its answer may be repeated."""
    return permissions_id(obj) if method == PERMISSIONS else obj


def precedes(earlier: int, later: int) -> bool:
    """Return whether a request was numbered shortly before another.  Request numbers wrap around."""
    return 0 < (later - earlier) & 0xFFFFFFFF < 1 << 28
