"""Ask the peers which objects exist in the ranges of ids that a replica has lost.

Every repairable set has a correct server of each quorum.  So its listings name every object on which this server can
have helped to establish anything (docs/internals/lost-data.md, "Lost ranges").
"""

from typing import Final

from qunfs.protocol.model.messages import HistoryQuery, HistoryReply
from qunfs.protocol.model.quorum import QuorumSystem, completing, servers_of
from qunfs.protocol.replica.peer_requests import ASK_AGAIN_S, PeerRequest
from qunfs.protocol.store.interface import StoreView
from qunfs.protocol.store.lost_ranges import IdRange

_PAGE: Final = 256
_END: Final = (1 << 64) - 1


def cut_before_loss(ranges: list[IdRange], after: int, listed: list[tuple[int, bytes]], more: bool) -> HistoryReply:
    """Return a listing of the ids above ``after`` that ends where a lost range begins, since it would be incomplete."""
    for first, last in ranges:
        if last <= after or (more and first > listed[-1][0]):
            continue
        if first <= after + 1:
            return HistoryReply(False)
        # A listing is complete up to its last id, and an empty history claims nothing about that object.
        kept = [(obj, wire) for obj, wire in listed if obj < first]
        if not kept:
            kept.append((first - 1, b""))
        return HistoryReply(True, tuple(kept), True)
    return HistoryReply(True, tuple(listed), more)


class RangeSearch:
    """One pass over the peers' listings of a store's lost ranges."""

    def __init__(self, quorums: QuorumSystem, store: StoreView, peer_request: PeerRequest) -> None:
        self._quorums = quorums
        self._store = store
        self._peer_request = peer_request
        self._ranges = list(store.lost_ranges())
        """The id ranges that the peers have yet to list."""
        self._replies: dict[int, HistoryReply] = {}
        self._enough_since = -1.0
        """Time at which a repairable set had replied to the current request, or -1."""
        self.found: set[int] = set()
        """The objects that a peer has listed, and of which the store knows nothing."""

    def is_done(self) -> bool:
        """Return whether all ranges have been listed."""
        return not self._ranges

    def on_reply(self, server: int, reply: HistoryReply) -> None:
        """Record a peer's reply to the current request."""
        if reply.known and (reply.histories or not reply.more) and _reach(reply) > self._after():
            self._replies[server] = reply

    def forget(self, server: int) -> None:
        """Discard a peer's reply, because the peer has begun a new incarnation."""
        self._replies.pop(server, None)

    def go_on(self, hosts: int, now: float) -> list[tuple[int, bytes]]:
        """Use the replies if they are enough, and return the requests to send to ``hosts``.

        ``hosts`` is the bit mask of the peers that have confirmed this server's new incarnation.  A page is taken up
        to the highest id that the listings of a repairable set have all reached.
        """
        by_reach = sorted(self._replies, key=lambda server: _reach(self._replies[server]), reverse=True)
        last = completing(self._quorums.contains_repairable, by_reach)
        if last is not None:
            if self._enough_since < 0:
                self._enough_since = now
            # Wait briefly for the others, or a quick liar could keep every page short.
            if len(self._replies) >= hosts.bit_count() or now >= self._enough_since + ASK_AGAIN_S:
                self._take_page(_reach(self._replies[last]))
        if self.is_done():
            return []
        silent = [server for server in servers_of(hosts) if server not in self._replies]
        return self._peer_request.ask(HistoryQuery(self._after(), _PAGE, ()), silent, now)

    def _after(self) -> int:
        return max(0, self._ranges[0][0] - 1)

    def _take_page(self, end: int) -> None:
        for reply in self._replies.values():
            self.found.update([obj for obj, _ in reply.histories if obj <= end and self._store.is_unknown(obj)])
        self._ranges = [(max(first, end + 1), last) for first, last in self._ranges if last > end]
        self._replies.clear()
        self._enough_since = -1.0
        self._peer_request.begin_anew()


def _reach(reply: HistoryReply) -> int:
    """Return the id up to which a listing is complete."""
    return reply.histories[-1][0] if reply.more else _END
