"""The format of lock claim names, and the ids of the two per-client objects that locks use (docs/internals/locks.md).

Each client has a recall mailbox (*bell*) and a revocation list (*ledger*).  Both have the id of a lease object, so no
client can create them with another type.  A revocation list has the mailbox id of a client number that is never
assigned, so its id sorts after all real mailboxes.
"""

from typing import Final

from qunfs.protocol.model.lease import BELL_TAG, new_lease, object_of

CLIENT_BYTES: Final = 4
PLACE_BYTES: Final = 8
"""A claim's name consists of the client's number, the locker's place, and random bytes."""
NAME_BYTES: Final = 24
"""Length of the name (unique id) of a lock claim."""
CLIENTS_END: Final = 1 << 30
"""A bit above all real client numbers.  Setting it gives the unassigned number for a client's revocation list."""


def badge_of(client: int) -> bytes:
    """Return the pseudo-lease that identifies a client to the replicas' lock methods.

    It is never opened, but replicas accept it only from this client.
    """
    return new_lease(client, BELL_TAG, 0)


def mailbox_of(client: int) -> int:
    """Return the id of a client's recall mailbox, where others ask it to give up locks.  It is a lease object."""
    return object_of(badge_of(client))


def revocation_list_of(client: int) -> int:
    """Return the id of the object that lists a client's revoked lock claims."""
    return mailbox_of(CLIENTS_END | client)


def client_of(name: bytes) -> int:
    """Return the number of the client that owns the lock claim with this name."""
    return int.from_bytes(name[:CLIENT_BYTES], "big")
