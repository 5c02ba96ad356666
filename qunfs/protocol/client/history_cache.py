"""The client's cache of object histories (paper section 3.5, "cached object history set").

An update must show the histories of a quorum, with their MACs.  Replies bring the servers' new histories, so a client
that keeps them can send its next update without reading first.  A stale entry does no harm beyond a refused request,
whose replies replace it.

Servers that agree send the same history, so an object usually has a single entry, with a bitmap of its senders.  The
MACs stay in the bytes of the reply until a request needs them.
"""

from collections import OrderedDict, deque
from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Final

from qunfs.protocol.client.server_choice import ServerSuspicion
from qunfs.protocol.model.authenticator import MAC_BYTES
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.messages import SignedHistory
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of

OBJECTS_KEPT: Final = 65_536
"""Maximum number of objects in this LRU cache.  An eviction costs one round trip at the object's next update."""
REMOVED_KEPT: Final = 256
"""Number of removed objects that stay cached.

An update of their former directory may still need their histories to prove that the removal is established.
"""

Vectors = Mapping[int, bytes]
"""Map from server to the MACs that followed its reply body: for each history in turn, one MAC per server."""
_NO_VECTORS: Final[Vectors] = {}


class CachedHistory:
    """A cached history and the bitmap of the servers that sent it.  Either all of them sent MACs or none did."""

    __slots__ = ("at", "history", "servers", "vectors")

    def __init__(self, history: ReplicaHistory, servers: int, vectors: Vectors, at: int) -> None:
        self.history: Final = history
        self.servers = servers
        self.vectors: Final = vectors
        """The MACs by issuing server, or an empty map if the history came without MACs."""
        self.at: Final = at
        """Offset of this history's MACs within each of ``vectors``."""


def to_claim(held: Sequence[CachedHistory], server: int, want_auth: bool) -> ReplicaHistory | None:
    """Return the cached history that ``server`` need not send again, or None.

    With ``want_auth``, a history that is cached without MACs does not count.
    """
    for entry in held:
        if entry.servers >> server & 1:
            return None if want_auth and not entry.vectors else entry.history
    return None


def likes_of(held: Sequence[CachedHistory], server: int) -> int:
    """Return the bitmap of the servers that share ``server``'s cache entry, or that likewise have none."""
    others = 0
    for entry in held:
        if entry.servers >> server & 1:
            return entry.servers
        others |= entry.servers
    return ~others


class HistoryCache:
    """An LRU cache of the latest history that each server has sent for each object."""

    def __init__(self, quorums: QuorumSystem, suspicion: ServerSuspicion, kept: int = OBJECTS_KEPT) -> None:
        self._suspicion = suspicion
        self._kept = kept
        self._vector_bytes: Final = MAC_BYTES * quorums.n
        self._everyone: Final = (1 << quorums.n) - 1
        self.changes = 0
        """Counter that increases whenever the cached contents change."""
        self._objects: OrderedDict[int, list[CachedHistory]] = OrderedDict()
        self._removed: deque[int] = deque()

    def of(self, obj: int) -> Sequence[CachedHistory]:
        """Return an object's cache entries.  No server appears in more than one."""
        return self._objects.get(obj, ())

    def histories(self, obj: int) -> dict[int, ReplicaHistory]:
        """Return a map from server to its cached history of an object."""
        return {server: held.history for held in self.of(obj) for server in servers_of(held.servers)}

    def lacking(self, objects: Iterable[int]) -> int:
        """Return the bitmap of the servers with no cached, authenticated history for at least one of ``objects``."""
        servers = 0
        for obj in objects:
            servers |= self._everyone & ~sum([held.servers for held in self.of(obj) if held.vectors])
        return servers

    def authenticated(self, obj: int, least: bool = True) -> dict[int, ReplicaHistory]:
        """Return the cached histories that a request can include, by server.

        They have MACs, and are excluded neither for distrust of their server nor for a timestamp that is too far ahead.
        With ``least``, no history is dropped for its timestamp if that would leave less than a quorum.
        """
        with_macs = {s: held.history for held in self.of(obj) if held.vectors for s in servers_of(held.servers)}
        return self._suspicion.without_late(
            {s: h for s, h in with_macs.items() if not self._suspicion.left_out(s)}, least
        )

    def vectors(self, shown: ObjectHistorySet) -> list[bytes]:
        """Return the MAC vector of each history in ``shown``, ordered by group and then by server."""
        vectors: list[bytes] = []
        # Compiled, a list needs no iterator.
        held = list(self.of(shown.obj))
        size = self._vector_bytes
        for history, servers in shown.groups:
            for server in servers_of(servers):
                for entry in held:
                    if entry.servers >> server & 1:
                        break
                else:
                    raise LocalError("a request includes a history that is not cached")
                if not entry.vectors or (entry.history is not history and entry.history != history):
                    raise LocalError("a request includes a history that is not cached with MACs")
                vector = entry.vectors[server]
                vectors.append(vector if len(vector) == size else vector[entry.at : entry.at + size])
        return vectors

    def note(
        self, objects: Iterable[int], shown: Iterable[SignedHistory], servers: int, vectors: Vectors, at: int = 0
    ) -> int:
        """Cache the histories that ``servers`` sent, whose MACs start at offset ``at`` of ``vectors``.

        Return the offset after those MACs.  The caller may add more servers to ``vectors`` later.
        """
        for obj, (history, vector) in zip(objects, shown):  # noqa: B905 - a reply to an update may have no histories
            if history is not None:
                self._remember(obj, CachedHistory(history, servers, vectors if vector else _NO_VECTORS, at))
            elif obj in self._objects:
                self._objects.move_to_end(obj)
            if vector:
                at += self._vector_bytes
        return at

    def _remember(self, obj: int, new: CachedHistory) -> None:
        self.changes += 1
        before = self._objects.get(obj)
        if before is not None:
            self._objects.move_to_end(obj)
        elif len(self._objects) >= self._kept:
            self._objects.popitem(last=False)
        self._objects[obj] = [new, *_without(before, new.servers, new)] if before else [new]

    def forget(self, obj: int, server: int) -> None:
        """Drop one server's history of an object, whose MACs may be bad.

        A lying server could otherwise keep the bad MACs in the cache by replying "unchanged".
        """
        self.changes += 1
        if obj in self._objects:
            self._objects[obj] = _without(self._objects[obj], 1 << server)

    def evict(self, obj: int) -> None:
        """Drop all cached histories of an object."""
        self._objects.pop(obj, None)

    def removed(self, obj: int, in_use: Container[int]) -> None:
        """Record that an object was removed, and evict the oldest surplus removed object unless it is in use."""
        self._removed.append(obj)
        if len(self._removed) > REMOVED_KEPT:
            oldest = self._removed.popleft()
            if oldest not in in_use and self._objects.pop(oldest, None) is not None:
                self.changes += 1

    def clear(self) -> None:
        """Drop all cached histories."""
        self.changes += 1
        self._objects.clear()

    def forget_all(self, server: int) -> None:
        """Drop all cached histories of one server."""
        for obj in self._objects:
            self.forget(obj, server)


def _without(held: Sequence[CachedHistory], servers: int, joined: CachedHistory | None = None) -> list[CachedHistory]:
    """Remove ``servers`` from the cache entries, and return the entries that still have a server.

    An entry that came from the same reply as ``joined`` is merged into ``joined`` instead of being returned.
    """
    kept = []
    for entry in held:
        entry.servers &= ~servers
        if not entry.servers:
            continue
        if joined is None or entry.history is not joined.history or entry.vectors is not joined.vectors:
            kept.append(entry)
        else:
            joined.servers |= entry.servers
    return kept


def history_set(obj: int, histories: Mapping[int, ReplicaHistory], servers: Iterable[int]) -> ObjectHistorySet:
    """Build an object history set from the histories of the given servers."""
    return ObjectHistorySet.of(obj, histories, mask_of(list(servers)))
