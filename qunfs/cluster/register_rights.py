"""Which clients may write which registers, beyond the check that a client's ``rights`` are "rw".

A register is a small named value on the servers, outside the file system.  A replica's register service
(:mod:`qunfs.server.registers`) applies these rules to each write.
"""

from typing import Final

from qunfs.cluster.model import Cluster, is_upkeep_client
from qunfs.registers.records import VARIANT_BYTES

OWN_PREFIXES: Final = (b"mounts/", b"upkeep/", b"contents/")
"""Name prefixes of the registers that qunfs itself writes."""


def _confined_prefixes(cluster: Cluster) -> dict[int, bytes]:
    """Map each confined client to the prefix of the only registers that it may write: its mounts' status records."""
    return {client.index: f"mounts/{client.name}/".encode() for client in cluster.clients if client.volume}


def _owners(cluster: Cluster) -> dict[bytes, set[int]]:
    """Map the names of the restricted registers to the indexes of the only clients that may write them.

    Each client publishes its evidence against faulty servers in ``mounts/NAME/proofs``.  Only admin clients may write
    ``contents/missing``, which stops garbage collection while lost blocks may still arrive.
    """
    proofs = {f"mounts/{client.name}/proofs".encode(): {client.index} for client in cluster.clients}
    return proofs | {b"contents/missing": {client.index for client in cluster.clients if is_upkeep_client(client)}}


class RegisterRights:
    """The limits that one version of cluster.toml puts on the names that clients write."""

    def __init__(self, cluster: Cluster) -> None:
        self._confined = _confined_prefixes(cluster)
        self._owners = _owners(cluster)
        self._highest = cluster.highest_index

    def has_existed(self, client: int) -> bool:
        """Return whether some client has, or has had, this number."""
        return client <= self._highest

    def allows(self, client: int, key: bytes) -> bool:
        """Return whether a client may write the register with this key."""
        name = key[VARIANT_BYTES:]
        # The defaults admit an unconfined client to any name, and any client to a register that has no owners.
        return name.startswith(self._confined.get(client, b"")) and client in self._owners.get(name, {client})
