"""Choose the client (an identity in cluster.toml), and the uid and gid, that a command acts as."""

import os

from qunfs.cluster.model import Client, Cluster
from qunfs.nfs.id_mapping import first_of
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import Credentials


def superuser_of(loaded: Cluster, name: str | None, changes: bool) -> Client:
    """Return the named client, or this machine's default, for a command that acts as root.

    Raises LocalError if the client may not act for root, or if ``changes`` is set and the client is read-only.
    """
    principal = loaded.client(name)
    if principal.volume:
        raise LocalError(f"client {principal.name} is confined to a volume: use --client to choose an unconfined one")
    if not principal.may_act_for_root:
        raise LocalError(
            f"client {principal.name} may not act for root (squash, uids and gids in cluster.toml): "
            "use --client to choose one that may, or run this on an admin's machine"
        )
    if changes and principal.rights != "rw":
        raise LocalError(f"client {principal.name} may only read: use --client to choose one that may write")
    return principal


def missing_volume(name: str) -> LocalError:
    """Return the error for a confined client whose volume has no top directory."""
    return LocalError(
        f"the volume of client {name} was removed, or is not yet loaded from a dump; for a new or restored one, "
        f"an admin can run: qunfs client add DIR {name} --volume /PATH"
    )


def credentials_of(client: Client, uid: int = 0, gid: int = 0) -> Credentials:
    """Return a uid and gid that a client may act as: these if allowed, else the current user's, else the lowest."""
    uids, gids = client.allowed_ids
    return Credentials(first_of(uids, uid, os.getuid()), first_of(gids, gid, os.getgid()))
