"""Reaping of removed objects: replace each by a tombstone once enough peers confirm the removal.

The replica queries its peers about one page of objects at a time.  It scans the objects that it knows to be removed
often.  It scans all objects rarely, in case it missed a removal.  For the safety argument, see
docs/internals/lost-data.md, "Dead objects".

Nothing here blocks.  Replies and timer ticks drive the work.

The replica first marks a removal as established, once its peers' histories prove that.  It writes the tombstone when
a quorum has got that far, or b+1 peers have a tombstone (:mod:`reaping_rule`).
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from qunfs.protocol.model.classify import proven
from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ObjectHistorySet, ReplicaHistory
from qunfs.protocol.model.in_flight import PING_OBJECT, InFlight
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import HistoryQuery, HistoryReply
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of
from qunfs.protocol.replica.acceptance import based_on_head, prove_elsewhere
from qunfs.protocol.replica.peer_requests import PEER_REQUESTS
from qunfs.protocol.replica.reaping_rule import RemovalReports, due_before, is_closed, is_due
from qunfs.protocol.replica.rebuild_rule import history_in
from qunfs.protocol.store.interface import StoreView

PAGE: Final = 64
"""Maximum number of objects in one request to the peers.  A page costs each replica a few milliseconds."""
_CHECKED_PER_STEP: Final = 512
"""Maximum number of removed objects whose removal time is checked in one step."""
_PASSES: Final = 10
"""Number of scans of the removed objects per ``bury_after_s``."""
FULL_SCAN_EVERY: Final = 24
"""Interval between scans of all objects, as a multiple of ``bury_after_s``."""
_FULL_SCAN_PAUSE_S: Final = 0.5
"""Pause between pages in a scan of all objects.  A million objects take two hours."""
_REPLY_TIMEOUT_S: Final = 2.0
"""Minimum timeout for peer replies.

A peer that has missed it is waited for only if a quorum needs it, until it replies again.
"""


class _ObjectScan:
    """The state of one scan over the objects, in order of id.

    ``after`` is the last id examined, and ``begins_at`` is the time at which the next scan is due.  A *hurried* scan
    was started by :meth:`RemovedObjectReaper.hurry`, and runs without pauses.
    """

    def __init__(self) -> None:
        self.after = 0
        self.begins_at: float | None = None
        self.is_on = False
        self.is_hurried = False

    def begin(self) -> None:
        self.after = 0
        self.is_on = True


class RemovedObjectReaper:
    """The background task that replaces removed objects by tombstones.

    ``incarnations()`` returns the incarnation numbers that this server has confirmed.  The replica drains ``outgoing``
    after every call.
    """

    def __init__(
        self, server: int, quorums: QuorumSystem, store: StoreView, incarnations: Callable[[], tuple[int, ...]]
    ) -> None:
        self._server = server
        self._quorums = quorums
        self._store = store
        self._incarnations = incarnations
        self._others = (1 << quorums.n) - 1 & ~(1 << server)
        self._removed = _ObjectScan()
        self._all = _ObjectScan()
        self._next_full_page_at = 0.0
        self._page: tuple[int, ...] = ()
        self._number = 0
        self._asked_at = 0.0
        self._replies: dict[int, HistoryReply] = {}
        self._late = 0
        """Bit mask of the peers that did not reply to the last page in time."""
        self.in_flight = InFlight(quorums)
        self._is_counted = False
        """True while the running scans for objects to reap have yet to be counted in ``passes``."""
        self.passes = 0
        """Number of completed scans over the objects that this replica knows to be removed.

        :meth:`hurry` also starts a second scan, over all objects, to find missed removals.  The count then increases
        only once both have ended.
        """
        self.promises = 0
        """Number of times that this replica has marked a removal as established, or written a tombstone.

        Peers rely on each of these as they do on an accepted record.
        """
        self.outgoing: list[tuple[int, bytes]] = []

    @property
    def is_busy(self) -> bool:
        """True while a scan is in progress and needs calls to :meth:`tick`."""
        return len(self._page) > 0 or self._removed.is_on or self._all.is_on or self._is_counted

    def hurry(self) -> None:
        """Start the scan of the removed objects and the scan of all objects now, and run them without pauses."""
        # A single server cannot have missed a removal.
        scans = [self._removed, self._all] if self._others else [self._removed]
        for scan in scans:
            scan.begin()
            scan.is_hurried = True
        self._is_counted = True

    def begin_what_is_due(self, limits: Limits, now: float) -> None:
        """Start the scans that are due.  The first scan of each kind is due soon after startup."""
        often_s = limits.bury_after_s / _PASSES
        for scan, every_s in ((self._removed, often_s), (self._all, limits.bury_after_s * FULL_SCAN_EVERY)):
            scan.begins_at = now + often_s if scan.begins_at is None else min(scan.begins_at, now + every_s)
            if now >= scan.begins_at and not scan.is_on:
                scan.begin()
                scan.begins_at = now + every_s
        self._is_counted = self._is_counted or self._removed.is_on

    def tick(self, limits: Limits, now: float, wall_ns: int) -> None:
        """Process the current page once enough peers have replied, then request the next page."""
        before_ns = due_before(limits, wall_ns)
        if self._page:
            if not self._has_enough_replies(now):
                self._ping(now)
                return
            self._late = self._others & ~mask_of(list(self._replies))
            self._apply_replies(before_ns)
        self._page = self._next_page(before_ns, now)
        if self._page:
            self._ask(now)
        elif self._is_counted and not self._removed.is_on and not self._all.is_hurried:
            self.passes += 1
            self._is_counted = False

    def on_reply(self, server: int, number: int, reply: HistoryReply) -> bool:
        """Record a peer's reply.  Return whether the caller should tick now instead of waiting for the timer."""
        self._late &= ~(1 << server)
        if not self._page or number != PEER_REQUESTS + self._number:
            return False
        self._replies[server] = reply
        return self._removed.is_on or self._all.is_hurried

    # ---- querying peers

    def _next_page(self, before_ns: int, now: float) -> tuple[int, ...]:
        """Return the objects to ask about next.  The scan of the removed objects has priority."""
        if self._removed.is_on:
            ended, more = self._store.ended(self._removed.after, _CHECKED_PER_STEP)
            return _page_of(self._removed, [(obj, time < before_ns) for obj, time in ended], more)
        if self._all.is_on and (self._all.is_hurried or now >= self._next_full_page_at):
            listed, more = self._store.list_objects(self._all.after, PAGE)
            self._next_full_page_at = now + _FULL_SCAN_PAUSE_S
            return _page_of(self._all, [(entry.obj, True) for entry in listed], more)
        return ()

    def _ask(self, now: float) -> None:
        self._number = (self._number + 1) % PEER_REQUESTS
        self._asked_at = now
        self._replies.clear()
        question = HistoryQuery(0, PAGE, self._page).pack(PEER_REQUESTS + self._number)
        for server in servers_of(self._others):
            self.in_flight.sent(server, PEER_REQUESTS + self._number, now)
            self.outgoing.append((server, question))

    def _ping(self, now: float) -> None:
        """Ping the peers whose replies are overdue, or a dropped request would pass for a slow link."""
        if now < self._asked_at + _REPLY_TIMEOUT_S:
            return
        number = PEER_REQUESTS + (self._number + PEER_REQUESTS // 2) % PEER_REQUESTS  # No recent page has this number.
        for server in servers_of(self._others):
            if self.in_flight.has(server, PEER_REQUESTS + self._number) and self.in_flight.take_ping(server, now):
                self.in_flight.sent(server, number, now)
                self.outgoing.append((server, HistoryQuery(0, 1, (PING_OBJECT,)).pack(number)))

    def _has_enough_replies(self, now: float) -> bool:
        """Return whether a quorum and all peers that were not late before have replied, or the time is up."""
        replied = mask_of(list(self._replies))
        is_quorum = self._quorums.contains_quorum(replied | 1 << self._server)
        if is_quorum and not self._others & ~replied & ~self._late:
            return True
        return now >= self._asked_at + max(_REPLY_TIMEOUT_S, self.in_flight.allowed_s(self._asked_at, now))

    # ---- evaluating replies

    def _apply_replies(self, before_ns: int) -> None:
        """Mark the current page's removals as established and write tombstones, as far as the replies allow.

        A reply counts only if its sender has confirmed the same incarnations as this server.  That excludes replies
        from an earlier incarnation, and replies sent before the peer knew of a new one.
        """
        incarnations = self._incarnations()
        replies = {server: reply for server, reply in self._replies.items() if reply.incarnations == incarnations}
        removals = RemovalReports(self._quorums, replies)
        shown = {server: dict(reply.histories) for server, reply in replies.items()}
        for obj in self._page:
            with suppress(ObjectDamaged):
                self._close(obj, shown, before_ns)
            if is_closed(self._store, obj, before_ns):
                removals.add_closed(obj, self._server)
            if removals.allow_reaping(obj):
                self._store.reap(obj)
                self.promises += 1

    def _close(self, obj: int, shown: Mapping[int, Mapping[int, bytes]], before_ns: int) -> None:
        """Mark an object's removal as established, if the peers' histories prove it.

        The same is done on the other objects that the removing update changed.
        """
        own = self._store.history(obj)
        if own.base.src == own.head.src or not is_due(self._store, obj, own, before_ns):
            return
        histories: dict[int, ReplicaHistory] = {self._server: own}
        for server, listed in shown.items():
            history = history_in(listed, obj)
            if history is not None:
                histories[server] = history
        view = ObjectHistorySet.of(obj, histories, mask_of(list(histories)))
        if proven(self._quorums, [view]).of_version(own.head):
            self._store.set_history(obj, based_on_head(own))
            prove_elsewhere(self._store, (obj,), own.head)
            self.promises += 1


def _page_of(scan: _ObjectScan, ahead: list[tuple[int, bool]], more: bool) -> tuple[int, ...]:
    """Return up to one page of the wanted objects in ``ahead``, and advance the scan past them."""
    page: list[int] = []
    for obj, is_wanted in ahead:
        if len(page) == PAGE:
            return tuple(page)
        scan.after = obj
        if is_wanted:
            page.append(obj)
    if not more:
        scan.is_on = scan.is_hurried = False
    return tuple(page)
