"""The client's cache of object histories (paper section 3.5, "cached object history set").

An update must include (*show*) the histories of a quorum, with their MACs.  Replies bring the servers' new histories,
so a client that keeps them can send its next update without reading first.  A stale entry does no harm beyond a refused
request, whose replies replace it.  :mod:`.repair_plan` builds requests from this cache.

Servers that agree send the same history, so an object usually has a single entry, with a bitmap of its senders.

A *MAC vector* authenticates one server's history of one object.  It consists of n MACs, one for each server to verify
(``model/authenticator.py``).  A reply ends with the MAC vectors of all its histories, concatenated.  The cache keeps
those bytes whole (``Vectors``), and cuts out a single MAC vector only when a request needs it.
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
"""Map from server to all the MAC vectors of one of its replies, concatenated in the order of the reply's histories."""
_NO_VECTORS: Final[Vectors] = {}


class CachedHistory:
    """A cached history and the bitmap of the servers that sent it.  Either all of them sent MACs or none did."""

    __slots__ = ("at", "history", "servers", "vectors")

    def __init__(self, history: ReplicaHistory, servers: int, vectors: Vectors, at: int) -> None:
        self.history: Final = history
        self.servers = servers
        self.vectors: Final = vectors
        """The MAC vectors of the whole reply, by sender, or an empty map if this history came without MACs."""
        self.at: Final = at
        """Byte offset of this history's MAC vector within each value of ``vectors``."""


def to_claim(held: Sequence[CachedHistory], server: int, want_auth: bool) -> ReplicaHistory | None:
    """Return the history from ``server`` that a query may *claim* to have cached, or None.

    ``held`` has the cache entries of one object.  The query names a claimed history by its digest, and the server omits
    the history from its reply if it is unchanged.  ``want_auth`` means that the query asks for MACs.  A history that is
    cached without MACs is then not claimed.
    """
    for entry in held:
        if entry.servers >> server & 1:
            return None if want_auth and not entry.vectors else entry.history
    return None


def likes_of(held: Sequence[CachedHistory], server: int) -> int:
    """Return the bitmap of the servers for which :func:`to_claim` gives the same result as for ``server``.

    These are the servers in the same entry of ``held``, and they can all be sent the same query.  If ``server`` is in
    no entry, they are all the servers that are in no entry.
    """
    others = 0
    for entry in held:
        if entry.servers >> server & 1:
            return entry.servers
        others |= entry.servers
    return ~others  # Negative, since all bits above the last server are set too.  Callers only use it as a mask.


class HistoryCache:
    """An LRU cache of the latest history that each server has sent for each object."""

    def __init__(self, quorums: QuorumSystem, suspicion: ServerSuspicion, kept: int = OBJECTS_KEPT) -> None:
        self._suspicion = suspicion
        self._kept = kept
        self._vector_bytes: Final = MAC_BYTES * quorums.n
        self._everyone: Final = (1 << quorums.n) - 1
        self.changes = 0
        """Counter that increases whenever the entries that :meth:`of` has returned may have been modified in place.

        A read in progress keeps such entries, and compares this counter to tell whether its results of :func:`likes_of`
        still hold.  Dropping a whole object modifies no entry, so :meth:`evict` need not increase the counter.
        """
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
            # No server is in two entries, so the sum of the bitmaps is their union.
            servers |= self._everyone & ~sum([held.servers for held in self.of(obj) if held.vectors])
        return servers

    def authenticated(self, obj: int, least: bool = True) -> dict[int, ReplicaHistory]:
        """Return the cached histories that a request can include, by server.

        Three kinds of history are omitted: those without MACs, those of servers that the client distrusts
        (``ServerSuspicion.left_out``), and some of those with a *late* timestamp (``ServerSuspicion.without_late``).
        Late means too far ahead of the clock, and not delayed (:mod:`.late_timestamps`).

        With ``least``, a late history is omitted only if at least a quorum of histories remains.
        """
        with_macs = {s: held.history for held in self.of(obj) if held.vectors for s in servers_of(held.servers)}
        return self._suspicion.without_late(
            {s: h for s, h in with_macs.items() if not self._suspicion.left_out(s)}, least
        )

    def vectors(self, shown: ObjectHistorySet) -> list[bytes]:
        """Return one MAC vector for each server in ``shown``, the histories of one object that a request includes.

        The vectors are in the order of ``shown.groups``, and within a group in the order of the servers.  Raises
        LocalError if a history is not cached with its MACs.
        """
        vectors: list[bytes] = []
        # mypyc compiles a loop over a list to plain indexing, whereas each loop over a Sequence creates an iterator.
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
        """Cache the histories in a reply that all the servers in the bitmap ``servers`` have sent.

        ``shown`` has the reply's history for each of ``objects``.  Its ``vector`` fields are only placeholders, which
        tell whether a history came with MACs.  The real MAC vectors start at offset ``at`` in each value of
        ``vectors``.  Return the offset at which they end.

        The cache keeps ``vectors`` itself, and not a copy.  When more servers send the same reply, the caller adds
        their MACs to that map (``MatchingReplies.vectors``), and calls this method again for those servers.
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

    The entries are modified in place.  An entry that has the very same history and map of MAC vectors as ``joined``,
    as after identical replies, is merged into ``joined`` instead of being returned.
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
