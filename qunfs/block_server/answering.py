"""What a block server answers, and who may ask what."""

import errno
import sqlite3
from typing import Final

from qunfs.block_server.store import BlockStore, log
from qunfs.blocks import messages
from qunfs.blocks.messages import GET, MORE, PUT, Left, Request, Status, Verb
from qunfs.blocks.placing import share_of
from qunfs.cluster.model import Client, Cluster, is_keeper
from qunfs.protocol.model.quorum import QuorumSystem

Answer = tuple[Status, bytes]
_FOR_ALL: Final = (Verb.USAGE, Verb.HAS)


def may_ask(client: Client, request: Request) -> bool:
    """Whether a client has the right to a request.  Lists are not for all: a name is enough to read a block."""
    if request.kind == PUT:
        return client.rights == "rw"
    return request.kind == GET or request.detail in _FOR_ALL or is_keeper(client)


class Answerer:
    """A disk that refuses makes a request fail, and not the server."""

    def __init__(self, store: BlockStore, quorums: QuorumSystem) -> None:
        self.store: Final = store
        self._quorums = quorums

    def answer(self, client: Client, request: Request) -> Answer | None:
        """A put's answer holds only after :meth:`commit`.  None, for no answer, is left to servers that lie."""
        if not may_ask(client, request):
            return Status.FORBIDDEN, b""
        try:
            if request.kind == PUT:
                return self._put(client, request), b""
            if request.kind == GET:
                block = self.store.get(request.names[0])
                return (Status.MISSING, b"") if block is None else (Status.OK, block)
            return Status.OK, self._question(request)
        except (OSError, sqlite3.OperationalError) as error:
            return _failure(error), b""

    def commit(self) -> Status:
        """Make all puts durable; what is to be said of them."""
        try:
            self.store.commit()
        except (OSError, sqlite3.OperationalError) as error:
            return _failure(error)
        return Status.OK

    def left(self, client: Client, disk_bytes: int) -> Left:
        """What a client can still put, if so much of the disk can be had."""
        return self.store.left(client.index, disk_bytes)

    def follow(self, cluster: Cluster) -> None:
        """Go by the limits in a cluster.toml."""
        self.store.reserve_bytes = cluster.reserve_bytes
        self.store.quotas = {one.index: share for one in cluster.clients if (share := self._share(one)) is not None}

    def _share(self, client: Client) -> int | None:
        return None if client.quota_bytes is None else share_of(self._quorums, client.quota_bytes)

    def _put(self, client: Client, request: Request) -> Status:
        draw = request.detail & ~MORE
        status = self.store.put(request.names[0], request.block, client.index, self._share(client), draw)
        if status is not Status.OK:
            log.warning("a block of client %s is refused: %s", client.name, status.name.lower().replace("_", " "))
        return status

    def _question(self, request: Request) -> bytes:
        store, names = self.store, request.names
        match Verb(request.detail):
            case Verb.USAGE:
                return messages.pack_usage(store.usage())
            case Verb.LIST:
                return messages.pack_listing(store.page(names[0] if names else b""))
            case Verb.HAS:
                yes = set(filter(store.has, names))
            case Verb.CONDEMN:
                yes = store.condemn(names, request.time_ns)
            case Verb.PARDON:
                yes = store.pardon(names)
            case Verb.DELETE:
                yes = store.delete(names, request.time_ns)
        return bytes(name in yes for name in names)


def _failure(error: OSError | sqlite3.OperationalError) -> Status:
    log.error("cannot use the disk for blocks (%s): free space or repair it", error)
    if isinstance(error, OSError):
        return Status.FULL if error.errno in (errno.ENOSPC, errno.EDQUOT) else Status.DISK_FAILED
    return Status.FULL if error.sqlite_errorcode == sqlite3.SQLITE_FULL else Status.DISK_FAILED
