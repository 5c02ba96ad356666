"""Whose a claim is, and the objects that locks need beside files (docs/internals/locks.md).

All of those have the id of some client's bell, to which nobody can give another type.  Ledgers take numbers that no
client has, so they come behind the bells.
"""

from typing import Final

from qunfs.protocol.model.lease import BELL_TAG, new_lease, object_of

CLIENT_BYTES: Final = 4
NAME_BYTES: Final = 24
"""Of a claim's name, which begins with the number of its client."""
CLIENTS_END: Final = 1 << 30


def badge_of(client: int) -> bytes:
    """A lease that is never opened.  Replicas take it from this client alone, so it tells a method who calls."""
    return new_lease(client, BELL_TAG, 0)


def bell_of(client: int) -> int:
    """The id of a client's bell, which is that of a lease object."""
    return object_of(badge_of(client))


def ledger_of(client: int) -> int:
    """The id of the object that has a client's revoked claims."""
    return bell_of(CLIENTS_END | client)


def client_of(name: bytes) -> int:
    """Whose claim it is."""
    return int.from_bytes(name[:CLIENT_BYTES], "big")
