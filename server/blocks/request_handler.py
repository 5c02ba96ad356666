"""Permission checks and handlers for a block server's requests.

A client's rights decide what it may ask for:

    request                                       who may send it
    get a block, or ask whether it is stored      any client that knows its name
    usage, losses, the catalog                    any client, but the heads are hidden unless it may act for root
    put a block                                   clients with ``rights = "rw"``
    list, mark, unmark, charge, delete, pin       admin clients
    follow changes, copy owners, pins and rows    the keys of a resize

Another server counts as a read-only client, so that ``qunfs status`` works on its machine.
"""

import errno
import sqlite3
from typing import Final

from qunfs.cluster.model import Client, Cluster, is_upkeep_client
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import (
    CARRIED_ROW,
    GET,
    MORE,
    PROMISE,
    PUT,
    QUESTION,
    BlockMetadata,
    BlockRequest,
    BlockStatus,
    CatalogRow,
    SpaceNotice,
    Verb,
)
from qunfs.net.blocks.names import name_of
from qunfs.net.blocks.placing import share_of
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.server.blocks.store import BlockStore, log

Answer = tuple[BlockStatus, bytes]
_PUBLIC_VERBS: Final = (Verb.USAGE, Verb.HAS, Verb.CONDITION, Verb.CATALOG)
_MOVING: Final = (Verb.CHANGES, Verb.CARRY, Verb.CARRY_ROW)
"""The verbs that only ``qunfs resize`` may use."""
_PINNING_VERBS: Final = (Verb.PIN, Verb.RETAIN, Verb.ENTER, Verb.ENTER_COPY)


def may_ask(client: Client, request: BlockRequest) -> bool:
    """Return whether a client may make a request.  Listing is restricted, since a name suffices to read a block."""
    if request.kind == PUT:
        return client.rights == "rw"
    if request.kind == QUESTION and request.detail in _MOVING:
        return client.moves and (request.detail == Verb.CHANGES or client.rights == "rw")
    return request.kind == GET or request.detail in _PUBLIC_VERBS or is_upkeep_client(client)


def shown_head(client: Client, head: bytes) -> bytes:
    """Return the name of a snapshot's header block (its *head*), masked unless the client may act for root.

    That name gives access to all files of the snapshot, so other clients can only count the snapshots.
    """
    return head if client.may_act_for_root else name_of(b"hidden head" + head)


class RequestHandler:
    """The handler that applies requests to a block store.  A disk error fails the request, not the server."""

    def __init__(self, store: BlockStore, quorums: QuorumSystem) -> None:
        self.store: Final = store
        self._quorums = quorums
        self._keep_max_ns = 0
        self._clients: dict[int, Client] = {}
        self._writers: dict[int, list[int]] = {}
        """Map from each volume to the numbers of the confined clients that may write in it."""

    def answer(self, client: Client, request: BlockRequest) -> Answer | None:
        """Execute a request, and return the status and body of the reply.

        The reply to a PUT is valid only after :meth:`commit`.  Only malevolent subclasses return None, to send no
        reply.
        """
        if not may_ask(client, request) or self._keeps_too_long(request):
            return BlockStatus.FORBIDDEN, b""
        try:
            if request.kind == PUT:
                return self._put(client, request), b""
            if request.kind == GET:
                block = self.store.get(request.names[0])
                return (BlockStatus.MISSING, b"") if block is None else (BlockStatus.OK, block)
            return BlockStatus.OK, self._question(client, request)
        except (OSError, sqlite3.OperationalError) as error:
            return _failure(error), b""

    def commit(self) -> BlockStatus:
        """Make all PUTs durable, and return the status with which to acknowledge them."""
        try:
            self.store.commit()
        except (OSError, sqlite3.OperationalError) as error:
            return _failure(error)
        return BlockStatus.OK

    def left(self, client: Client, disk_bytes: int) -> SpaceNotice:
        """Return how much more a client may store, given its quota and ``disk_bytes`` of available disk space."""
        return self.store.left(client.index, disk_bytes)

    def follow(self, cluster: Cluster, server: int = 0) -> None:
        """Apply a cluster.toml's quotas, limits and orders to drop snapshots.  ``server`` is this server's number."""
        if cluster.resize is None:
            self.store.change_log.stop()
        self._keep_max_ns = int(cluster.times.keep_max_s * 1e9) + cluster.limits.client_time_window_ns
        for version, time_s, clocks_ns in cluster.snapshots.drops:
            if clocks_ns:  # An order to drop snapshots from before a resize may have clock readings for fewer servers.
                self.store.drop_oldest(time_s * 10**9, version, clocks_ns[server] if server < len(clocks_ns) else 0)
            else:
                self.store.drop(time_s * 10**9, version)
        self.store.space.reserve_bytes = cluster.reserve_bytes
        shares = {client.index: self._share(client) for client in cluster.clients}
        self.store.quotas = {index: share for index, share in shares.items() if share is not None}
        self._clients = {client.index: client for client in cluster.clients}
        self._writers = {}
        for client in cluster.clients:
            if client.volume and client.rights == "rw":
                self._writers.setdefault(client.volume, []).append(client.index)

    def _payer(self, owner: int, volume: int) -> int:
        """Return the new owner of a block that is used in ``volume``, in the form that ``BlockStore.charge`` takes."""
        client = self._clients.get(abs(owner))
        writers = self._writers.get(volume, [])
        if client is not None:
            is_unconfined_with_quota = not client.volume and client.quota_bytes is not None
            if client.volume == volume or is_unconfined_with_quota:
                return owner
        if len(writers) == 1:  # With several writers, it is unknown whose block this is.
            return -writers[0]
        if client is not None and client.volume:  # The owner is confined to another volume.
            return 0
        return owner

    def _share(self, client: Client) -> int | None:
        """Return this server's share of a client's quota, or None if it has no quota."""
        if client.quota_bytes is None:
            return None
        return share_of(self._quorums, client.quota_bytes)

    def _put(self, client: Client, request: BlockRequest) -> BlockStatus:
        overcommit = request.detail & ~MORE
        status = self.store.put(request.names[0], request.block, client.index, self._share(client), overcommit)
        if status is not BlockStatus.OK:
            log.warning("a block of client %s is refused: %s", client.name, status.name.lower().replace("_", " "))
        return status

    def _keeps_too_long(self, request: BlockRequest) -> bool:
        """Return whether a request would keep a pin or a snapshot for longer than ``keep_max`` allows."""
        keeps = request.kind == QUESTION and request.detail in _PINNING_VERBS
        return keeps and request.time_ns > self.store.now() + self._keep_max_ns

    def _enter(self, client: Client, request: BlockRequest) -> bool:
        if len(request.names) != 2:
            return False
        head, dropped = request.names
        is_copy = request.detail == Verb.ENTER_COPY
        return self.store.enter(head, request.time_ns, client.index, int.from_bytes(dropped), is_copy)

    def _question(self, client: Client, request: BlockRequest) -> bytes:
        """Execute a request other than PUT and GET.  Most replies have a byte for each name: 1 for yes, 0 for no."""
        store = self.store
        names = request.names
        match Verb(request.detail):
            case Verb.USAGE:
                return messages.pack_usage(store.usage())
            case Verb.LIST:
                return messages.pack_listing(store.page(names[0] if names else b""))
            case Verb.CATALOG:
                return messages.pack_catalog([r._replace(head=shown_head(client, r.head)) for r in store.catalog()])
            case Verb.CHANGES:
                return messages.pack_changes(store.changes(b"".join(names)))
            case Verb.CARRY:
                pairs = zip(names[::2], names[1::2], strict=True)
                yes = store.carry({name: BlockMetadata(*PROMISE.unpack(promise)) for name, promise in pairs})
            case Verb.CARRY_ROW:
                row = CatalogRow(*CARRIED_ROW.unpack(b"".join(names)))
                yes = set(names) if store.carry_row(row) else set()
            case Verb.CONDITION:
                return messages.pack_condition(store.condition())
            case Verb.SCRUBBED:
                store.losses.scrubbed(request.time_ns)
                yes = set()
            case Verb.PIN | Verb.RETAIN:
                yes = store.pin(names, request.time_ns, client.index, request.detail == Verb.RETAIN)
            case Verb.PINNED:
                yes = set(filter(store.is_pinned, names))
            case Verb.ENTER | Verb.ENTER_COPY:
                yes = set(names) if self._enter(client, request) else set()
            case Verb.HAS:
                yes = set(filter(store.has, names))
            case Verb.CONDEMN:
                yes = store.condemn(names, request.time_ns)
            case Verb.PARDON:
                yes = store.pardon(names)
            case Verb.CHARGE:
                volumes = dict(zip(names[::2], map(int.from_bytes, names[1::2]), strict=True))
                yes = store.charge(list(volumes), lambda record: self._payer(record.owner, volumes[record.name]))
            case Verb.CHARGED:
                yes = set(filter(store.has_quota_owner, names))
            case Verb.DELETE:
                yes = store.delete(names, request.time_ns)
        return bytes(name in yes for name in names)


def _failure(error: OSError | sqlite3.OperationalError) -> BlockStatus:
    log.error("cannot use the disk for blocks (%s): free space or repair it", error)
    if isinstance(error, OSError):
        is_full = error.errno in (errno.ENOSPC, errno.EDQUOT)
    else:
        is_full = error.sqlite_errorcode == sqlite3.SQLITE_FULL
    return BlockStatus.FULL if is_full else BlockStatus.DISK_FAILED
