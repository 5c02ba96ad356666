"""Take the versions of cluster.toml that admin clients propose, and keep them for the operator's review.

TLS shows who proposes, so nothing is signed.  Each admin's certificate has one file, its *slot*, which only that admin
can overwrite.  So nobody displaces another's proposal, and the number of admins bounds the space.  The bytes are stored
unparsed, and have no effect until ``qunfs accept`` installs them, unless the operator trusts their sender for that kind
of change (:mod:`qunfs.cluster.unreviewed`).
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from qunfs.base.paths import read_small, sync_directory
from qunfs.cluster import Cluster, keys
from qunfs.cluster.file import file_hash
from qunfs.cluster.model import Client, is_upkeep_client
from qunfs.cluster.unreviewed import install_if_trusted
from qunfs.host import directory_tracking
from qunfs.net.config_messages import CONTENT_BYTES_MAX, Outcome
from qunfs.net.tls import Peer
from qunfs.server.reloading import ReplicaConfig

log = logging.getLogger("qunfs.server")

_HASHES_REPORTED: Final = 256


def slots(cluster: Cluster, server: int) -> dict[Client, Path]:
    """Return the path of each admin client's slot at a server, whether or not it exists."""
    folder = cluster.server_directory(server) / "proposals"
    return {admin: folder / admin.certificate_sha256 for admin in filter(is_upkeep_client, cluster.clients)}


def stored(cluster: Cluster, server: int) -> dict[Client, bytes]:
    """Return the latest proposal to a server by each client that is still an admin.  It may be old, or nonsense."""
    found = {}
    for admin, slot in slots(cluster, server).items():
        with suppress(OSError):
            found[admin] = read_small(slot, CONTENT_BYTES_MAX)
    return found


class Proposals:
    """One replica's slots.  ``reload`` makes it use the cluster.toml on disk."""

    def __init__(self, config: ReplicaConfig, server: int, reload: Callable[[], None]) -> None:
        self._config = config
        self._server = server
        self._reload = reload
        self._hashes = {one.certificate_der: file_hash(sent) for one, sent in stored(config.cluster, server).items()}

    def hashes(self) -> list[str]:
        """Return the hashes of the proposals that ``qunfs accept`` would find, for the replica's status."""
        admins = {one.certificate_der for one in self._config.cluster.clients if self._hashes and is_upkeep_client(one)}
        return sorted({sha256 for sender, sha256 in self._hashes.items() if sender in admins})[:_HASHES_REPORTED]

    def take(self, sender: Peer, content: bytes) -> Outcome:
        """Install, store or refuse a proposal.  This may reload cluster.toml, so call it only between batches."""
        cluster = self._config.cluster
        admin = _admin(cluster, sender)
        if admin is None or len(content) > CONTENT_BYTES_MAX:
            return Outcome.REFUSED
        # After a move, the path may lead into a mount that waits for this replica.
        if not directory_tracking.is_in_place(cluster.run_directory):
            return Outcome.NOT_STORED
        sha256 = file_hash(content)
        outcome = Outcome.WAITS
        try:
            if sha256 != self._config.file_sha256 and install_if_trusted(cluster, admin.certificate_der, content):
                self._reload()
        except BlockingIOError:
            outcome = Outcome.BUSY
        if sha256 == self._config.file_sha256:
            return Outcome.IN_USE
        try:
            self._store(admin, content)
        except OSError as error:
            log.warning("the cluster.toml that %s proposes cannot be stored: %s", admin.name, error)
            return Outcome.NOT_STORED
        self._hashes[admin.certificate_der] = sha256
        return outcome

    def _store(self, admin: Client, content: bytes) -> None:
        """Fill an admin's slot, and delete the slots of certificates that are no admin's any more."""
        allowed = slots(self._config.cluster, self._server)
        slot = allowed[admin]
        with suppress(OSError):
            if read_small(slot, CONTENT_BYTES_MAX) == content:
                return
        keys.ensure_directory(slot.parent)
        for stale in set(slot.parent.iterdir()).difference(allowed.values()):
            stale.unlink()
        keys.replace(slot, content)
        sync_directory(slot.parent)
        log.info("%s proposes another cluster.toml; review it with: qunfs accept", admin.name)


def _admin(cluster: Cluster, sender: Peer) -> Client | None:
    """Return the sender's entry in cluster.toml if it is an admin client."""
    return next((one for one in cluster.clients if sender == Peer("client", one.index) and is_upkeep_client(one)), None)
