"""The base class for phases (:mod:`.phase`) that read object histories from servers, as queries and repairs do.

For each object, a request names the history that the client has cached from the addressed server.  That is its *claim*,
and the server omits a history that still matches it.  Servers for which the claims are the same get the same message,
which is packed only once.
"""

from abc import abstractmethod
from collections.abc import Sequence
from typing import Final

from qunfs.protocol.client.history_cache import HistoryCache, likes_of, to_claim
from qunfs.protocol.client.phase import MatchingReplies, Phase
from qunfs.protocol.model.history import ReplicaHistory
from qunfs.protocol.model.messages import HELD_BYTES, QueryItem, QueryReply, SignedHistory, pack_query
from qunfs.protocol.model.operation import Code


class QueryGroup:
    """A group of servers that are sent an identical query message."""

    __slots__ = ("changes", "chosen", "claims", "likes", "payload", "servers")

    def __init__(self, claims: tuple[ReplicaHistory | None, ...], chosen: bool) -> None:
        self.claims: Final = claims
        """For each queried object, the history from these servers that the message says is cached, or None."""
        self.chosen: Final = chosen
        """True if the message is for the one server that sends long answers in full."""
        self.servers = 0
        """Bitmap of the servers that were sent the message."""
        self.likes = 0
        """Bitmap of the servers with the same cached histories; valid while ``changes`` equals the cache's counter."""
        self.changes = -1
        self.payload = b""


class HistoryRead(Phase):
    """A phase that reads histories.  The request names the cached ones, so servers can reply "unchanged".

    ``chosen`` is the one server, if any, that is asked for long answers in full while the others send digests.
    ``want_auth`` asks for the histories' MACs.
    """

    __slots__ = ("_cache", "_chosen", "_held", "_ids", "_query_groups", "_want_auth")

    def __init__(
        self,
        name: str,
        order: Sequence[int],
        cache: HistoryCache,
        objects: tuple[tuple[int, ...], ...],
        want_auth: bool,
        chosen: int | None = None,
        everyone: bool = False,
    ) -> None:
        super().__init__(name, order, objects, everyone=everyone)
        self.is_read = True
        self._cache = cache
        self._want_auth = want_auth
        self._chosen = chosen
        self._ids: Final = [obj for joint in objects for obj in joint]
        self._held = [cache.of(obj) for obj in self._ids]
        self._query_groups: list[QueryGroup] = []

    @abstractmethod
    def items(self, claims: tuple[bytes, ...], chosen: bool) -> tuple[QueryItem, ...]:
        """Return the items of the query.  ``claims`` has, per object, the cached history's digest or ``b""``."""

    def message(self, server: int) -> bytes:
        """Return the query for one server.

        A resend names the same cached histories as the first message, or "unchanged" would be ambiguous.
        """
        bit = 1 << server
        for group in self._query_groups:
            if group.servers & bit:
                return group.payload or self._packed(group)
        chosen = server == self._chosen
        changes = self._cache.changes
        for group in self._query_groups:
            if group.likes & bit and group.changes == changes and group.chosen == chosen:
                break
        else:
            group = self._group_for(server, chosen)
        group.servers |= bit
        return group.payload or self._packed(group)

    def _group_for(self, server: int, chosen: bool) -> QueryGroup:
        """Find or create the group whose message matches the histories that are now cached for ``server``."""
        claims = tuple([to_claim(held, server, self._want_auth) for held in self._held])
        for group in self._query_groups:
            if group.claims == claims and group.chosen == chosen:
                break
        else:
            group = QueryGroup(claims, chosen)
            self._query_groups.append(group)
        group.likes = -1  # All servers.
        group.changes = self._cache.changes
        for held in self._held:
            group.likes &= likes_of(held, server)
        return group

    def is_large(self) -> bool:
        return self._chosen is not None

    def _packed(self, group: QueryGroup) -> bytes:
        digests = tuple([b"" if claim is None else claim.digest[:HELD_BYTES] for claim in group.claims])
        group.payload = pack_query(self.number, self.items(digests, group.chosen))
        return group.payload

    def begin_anew(self) -> None:
        super().begin_anew()
        self._held = [self._cache.of(obj) for obj in self._ids]
        self._query_groups.clear()

    def ask_otherwise(self) -> None:
        """Discard the packed messages, because :meth:`items` now returns something else."""
        for group in self._query_groups:
            group.payload = b""

    def note(self, alike: MatchingReplies, servers: int) -> None:
        reply = alike.reply
        at = 0
        if not isinstance(reply, QueryReply):
            return
        for index, result in enumerate(reply.results):
            at = self._cache.note(self.objects[index], result.histories, servers, alike.vectors, at)
            followed = result.followed
            if followed is not None:
                at = self._cache.note((followed.obj,), (followed.history,), servers, alike.vectors, at)

    def meets_tombstone(self, index: int = 0) -> bool:
        """Return whether any server reports a tombstone for an object of item ``index``."""
        return any(isinstance(m.reply, QueryReply) and m.reply.results[index].code is Code.GONE for m in self.alike)

    def shown(
        self, place: int, shown: Sequence[SignedHistory], servers: int
    ) -> list[tuple[QueryGroup, int, list[ReplicaHistory]]]:
        """Return a reply's histories with "unchanged" resolved, for each group of servers that got the same message.

        ``place`` is the index of the item's first object among the objects of all items.  A server is omitted if it
        replies "unchanged" for a history that the client did not claim to have cached.
        """
        resolved: list[tuple[QueryGroup, int, list[ReplicaHistory]]] = []
        for group in self._query_groups:
            senders = servers & group.servers
            if not senders:
                continue
            known: list[ReplicaHistory] = []
            for index, signed in enumerate(shown, place):
                history = signed.history
                if history is None:
                    history = group.claims[index]
                if history is not None:
                    known.append(history)
            if len(known) == len(shown):
                resolved.append((group, senders, known))
        return resolved
