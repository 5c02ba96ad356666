"""Exchange cluster.toml with the replicas.  These functions block, and use connections of their own."""

import time
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from qunfs.admin.health.direct_queries import RequestBatch, keys_here, status_as
from qunfs.admin.health.replicas import OTHER_FILE, OTHER_RELEASE, WRONG_CERTIFICATE, ClusterStatus
from qunfs.cluster import FILE_NAME, Cluster
from qunfs.cluster.file import file_hash, parse, read
from qunfs.cluster.model import is_upkeep_client
from qunfs.net.config_messages import CONTENT_BYTES_MAX, FETCH, FILE, OUTCOME, PROPOSE, Outcome
from qunfs.net.tls import TlsIdentity
from qunfs.protocol.model.errors import LocalError

_OUTCOME_SECONDS: Final = 10.0
"""How long a replica may take to store a proposal, or to install it and reload."""
_PAUSES_S: Final = (0.0, 0.1, 0.3, 0.6, 1.0, 2.0)
"""The pause before each attempt to propose to a replica whose directory is locked."""
_OUTCOMES: Final = {bytes([OUTCOME, outcome]): outcome for outcome in Outcome}
_FAILURES: Final = {
    Outcome.REFUSED: "the sender is no admin client there",
    Outcome.NOT_STORED: "it cannot be stored there; see the log",
}
_MAY_NEED_PREVIOUS: Final = (WRONG_CERTIFICATE, OTHER_RELEASE)
"""The causes of failed connections to a replica that has yet to accept its new keys, or a new protocol."""


@dataclass
class Delivery:
    """Where a proposed cluster.toml has got to, according to each replica."""

    in_use: set[int] = field(default_factory=set)
    waiting: dict[int, int] = field(default_factory=dict)
    """Map from each replica at which the file waits for review to the version that it uses."""
    missing: dict[int, str] = field(default_factory=dict)
    """Map from each replica that lacks the file to the reason."""
    senders: set[str] = field(default_factory=set)


def propose(cluster: Cluster, servers: Collection[int], client: str | None = None) -> Delivery:
    """Send cluster.toml to ``servers``, as ``client`` or the first admin here that they know.  No failure is raised."""
    whose = f" named {client}" if client else ""
    delivery = Delivery(missing=dict.fromkeys(servers, f"no admin client{whose} has keys here"))
    if len(cluster.content) > CONTENT_BYTES_MAX:
        return Delivery(missing=dict.fromkeys(servers, "the file is too large to be sent"))
    for admin in cluster.clients:
        if delivery.missing and is_upkeep_client(admin) and client in (None, admin.name):
            with suppress(LocalError):  # Its keys are not here, or the previous file is gone.
                keys = cluster.client_tls(admin.name)
                _send(cluster, cluster, keys, admin.name, set(delivery.missing), delivery)
                if behind := {server for server, why in delivery.missing.items() if why in _MAY_NEED_PREVIOUS}:
                    path = cluster.directory / f"{FILE_NAME}.old"
                    previous = parse(path, read(path))
                    if (previous.identity, previous.server_set) == (cluster.identity, cluster.server_set):
                        behind = {server for server in behind if _needs_only_file(cluster, previous, server)}
                        _send(cluster, previous, keys, admin.name, behind, delivery)
                # The file itself may be what introduces this admin's keys or rights.
                if {OTHER_FILE, _FAILURES[Outcome.REFUSED]}.isdisjoint(delivery.missing.values()):
                    break
    return delivery


def _needs_only_file(cluster: Cluster, previous: Cluster, server: int) -> bool:
    """Return whether a server that runs with the ``previous`` file needs nothing but the new one, such as a bundle."""
    old, new = previous.servers[server], cluster.servers[server]
    return old.replacement == new.replacement and (new.has_card or old.certificate_der == new.certificate_der)


def _send(new: Cluster, known: Cluster, keys: TlsIdentity, name: str, servers: set[int], delivery: Delivery) -> None:
    """Propose ``new`` to ``servers``, as the file ``known`` describes them, and note the results in ``delivery``."""
    status = status_as(known, keys, range(known.n))  # A program that asked only some would look cut off from the rest.
    sha256 = file_hash(new.content)
    outcomes = {}
    receivers = []
    for server in servers:
        replica = status.replicas.get(server)
        if replica is None:
            delivery.missing[server] = status.cause(server) or ""
        elif replica.file_sha256 is None:
            delivery.missing[server] = "its program takes no proposals"
        elif replica.file_sha256 == sha256:
            outcomes[server] = Outcome.IN_USE
        elif (replica.file_version or 0) >= new.version:
            delivery.missing[server] = f"another file with version {new.version} or later is in use there"
        else:
            delivery.missing[server] = "no reply in time; the file may have arrived"
            receivers.append(server)
    for pause_s in _PAUSES_S:
        time.sleep(pause_s)
        calls = RequestBatch([bytes([PROPOSE]) + new.content], lambda _, reply: _OUTCOMES.get(reply), _OUTCOME_SECONDS)
        calls.run(known, keys, receivers, to_blocks=False)
        outcomes |= {server: replies[0] for server, replies in calls.replies.items() if replies}
        if not (receivers := [server for server in receivers if calls.replies[server] == [Outcome.BUSY]]):
            break
    for server, outcome in outcomes.items():
        del delivery.missing[server]
        if outcome is Outcome.IN_USE:
            delivery.in_use.add(server)
        elif outcome in (Outcome.WAITS, Outcome.BUSY):
            delivery.waiting[server] = status.replicas[server].file_version or 0
            delivery.senders.add(name)
        else:
            delivery.missing[server] = _FAILURES[outcome]


def newer_in_use(cluster: Cluster) -> Iterator[tuple[bytes, list[int]]]:
    """Yield each newer cluster.toml that at least one correct replica uses, and the replicas that say they do."""
    keys = keys_here(cluster, None)
    status = status_as(cluster, keys, range(cluster.n))
    for sha256, servers in newer_files(status).items():
        if status.is_believed(servers) and (content := fetch(cluster, keys, servers, sha256)) is not None:
            yield content, servers


def newer_files(status: ClusterStatus) -> dict[str, list[int]]:
    """Map the SHA-256 of each file that is newer than this machine's to the replicas that say they use it."""
    users = defaultdict(list)
    for server, replica in status.replicas.items():
        if replica.file_sha256 and (replica.file_version or 0) > status.cluster.version:
            users[replica.file_sha256].append(server)
    return users


def fetch(cluster: Cluster, keys: TlsIdentity, servers: Iterable[int], sha256: str) -> bytes | None:
    """Return the cluster.toml with this hash from the first of ``servers`` that has it, or None."""
    for server in servers:
        calls = RequestBatch([bytes([FETCH])], lambda _, reply: reply[1:] if reply[:1] == bytes([FILE]) else None, 0.0)
        calls.run(cluster, keys, [server], to_blocks=False)
        for content in calls.replies[server]:
            if file_hash(content) == sha256:
                return bytes(content)
    return None
