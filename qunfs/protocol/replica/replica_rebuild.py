"""Rebuild: a server that has lost its data fetches it from its peers, object by object, while it serves the rest.

The server may have been one of the few that hold an update, or have promised by a barrier to refuse one.  If it came
back empty, each lost disk would take one holder from every version, until files revert.  So until an object is rebuilt,
the server acts as if it were down for it (:mod:`guarded_store`).  Copying any one peer would not do, since that may lie
or lag.  The server needs the histories of a quorum, and :mod:`rebuild_rule` picks one that covers all that it may have
helped to establish.  Only *hosts* count, the peers that have confirmed its new incarnation (:mod:`startup`).

A *scan* goes through the peers' objects in order of id.  An object is in one of these states:

    not examined    its id is above ``rebuilt_to``
    unsettled       it is in ``unsettled``: no history has qualified yet, or its versions are still being fetched
    rebuilt         its history is stored, or it has a tombstone, or the scan has shown that it does not exist

An object stays unsettled while it is half updated, because its peers then disagree.  It is asked about again later, so
it does not hold up the scan.  :meth:`Rebuild.go_on` repeats four steps, for one request at a time:

1. Choose the objects: the scan's next page, unsettled ones, or those that clients are waiting for (``_choose``).
2. Ask the hosts for their histories, and wait for a quorum, or longer if that would decide more (``_awaits_more``).
3. Pick a history for each object, and queue it (``_take_page``).
4. Fetch the versions of each queued history, and store it once they have all arrived (``_take_over``).

Two rules concern records on several objects, which are each other's *siblings*:

- A record that is not known to be established is taken on all its objects or on none (``_plan``).  Otherwise this
  server could complete a quorum on one object for a record that has lost on another.
- When only damaged objects are rebuilt, the server still shows its records on the objects that it has kept.  The new
  history must not contradict those (:mod:`sibling_records`).

If too many peers have lost the same object, no history may ever qualify.  The server then tries to return to the state
that it had itself (:mod:`restore_rule`).  If even the ids of objects are lost, :mod:`range_search` finds them first.

Nothing here blocks.  Replies and timer ticks drive the work.  For the safety argument, see docs/internals/lost-data.md,
"Rebuilding".
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.in_flight import InFlight
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import TOMBSTONE, HistoryQuery, HistoryReply
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of
from qunfs.protocol.replica.acceptance import accept, based_on_head, history_of_sibling, prove_elsewhere
from qunfs.protocol.replica.peer_requests import ASK_AGAIN_S, PeerRequest
from qunfs.protocol.replica.range_search import RangeSearch
from qunfs.protocol.replica.reaping_rule import RemovalReports
from qunfs.protocol.replica.rebuild_rule import (
    ChosenHistory,
    found_closed,
    found_in,
    history_in,
    least_time_without,
    newest_established,
    versions_of,
)
from qunfs.protocol.replica.restore_rule import Restoration
from qunfs.protocol.replica.sibling_records import SiblingRecords
from qunfs.protocol.store.interface import StoreView

PAGE: Final = 256
"""Maximum number of object histories in one request."""
AT_ONCE: Final = 64
"""Limit on the number of object versions that are fetched concurrently."""
_WANTED_MAX: Final = PAGE
"""Maximum number of objects queued for priority rebuild because clients requested them."""
_END: Final = (1 << 64) - 1
"""The highest object id, which ``rebuilt_to`` reaches at the end of the scan."""
WHOLE: Final = -1
"""Value of ``rebuilt_to`` that means there is nothing left to rebuild."""
_AFTER_UNSETTLED_S: Final = 0.5
"""Interval between requests that retry unsettled objects."""
_TIMEOUT_S_MAX: Final = 8.0
_ESTABLISHED_KEPT: Final = 65_536
"""Maximum size of ``Rebuild._established_at``.  Losing an entry only means that objects are requested twice."""
_TOGETHER_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max
_RESTORES_EVERY: Final = 3
"""Every third attempt at a damaged object tries :mod:`restore_rule`, whose barrier costs the next writer a repair."""

_UNSETTLED_REPORTED_MAX: Final = 65_536
"""Maximum number of objects still awaiting a retry with which a rebuilding server serves its peers' rebuilds."""

Group = dict[int, ChosenHistory]
"""Map from object to the history chosen for it, for objects that must be rebuilt together."""


class Rebuild:
    """The state of one server's rebuild.  The caller drains ``outgoing``.

    ``fetch(obj, version, hosts, now)`` starts fetching a version, or returns False if too many fetches are running.
    The caller calls :meth:`fetched` when the fetch ends.
    """

    def __init__(
        self,
        quorums: QuorumSystem,
        store: StoreView,
        fetch: Callable[[int, LogicalTimestamp, int, float], bool],
        rebuilt_to: int,
        unsettled: Iterable[int],
        rebuilt: int,
    ) -> None:
        self._quorums = quorums
        self._store = store
        self._fetch = fetch
        self.rebuilt_to = rebuilt_to
        """Object id up to which the rebuild's scan over the peers' objects has examined every object."""
        self.unsettled: dict[int, LogicalTimestamp] = dict.fromkeys(unsettled, ZERO.lt)
        """Map from each object that could not be rebuilt yet to the minimum timestamp that its history must reach."""
        self.rebuilt = rebuilt
        self._persisted = self._counters()
        """The progress counters as they were last persisted."""
        self._pages = 0
        """Number of pages processed since the progress was last persisted."""
        self._hosts = 0
        self._in_flight = InFlight(quorums)
        self._peer_request = PeerRequest(self._in_flight)
        self._history_replies: dict[int, HistoryReply] = {}
        self._quorum_since = -1.0
        """Time at which a quorum had replied to the current request, or -1."""
        self._timeout_s = ASK_AGAIN_S
        """Time to wait for the remaining peers if the quorum's replies are not sufficient."""
        self._ids: tuple[int, ...] = ()
        """Objects that the current request names explicitly.  If empty, it asks for the next page of the scan."""
        self._wanted: dict[int, None] = {}
        """The objects that clients have asked for, in order."""
        self._is_for_clients = False
        """True if the current request gives priority to objects that clients asked for.  It alternates."""
        self._together: dict[int, tuple[int, ...]] = {}
        """Map from an object to the objects that must be rebuilt together with it."""
        self._established_at: dict[int, LogicalTimestamp] = {}
        """Map from object to the start time of its newest version known to be established before this request."""
        self._at_once: dict[int, None] = {}
        """Objects in ``_together`` that have not yet been requested along with the objects listed there."""
        self._plans: deque[Group] = deque()
        """The chosen histories whose versions have yet to be requested."""
        self._fetching: dict[tuple[int, LogicalTimestamp], Group] = {}
        """Map from each (object, version) that is being fetched to the group that waits for it."""
        self._end = 0
        """Last object id of the page being processed, or 0 if there is none."""
        self._retry_at = 0.0
        self._siblings = SiblingRecords(store, is_needed=rebuilt_to >= _END)
        self._attempts: dict[int, int] = {}
        """Map from a damaged object to the number of requests that have found no proven history for it."""
        self._restored: dict[int, Candidate | None] = {}
        """Map from an object to the record that its planned history has from a kept sibling."""
        self.given_up: set[int] = set()
        """The objects that have been damaged since before this incarnation, and are not erased yet."""
        self._ranges: RangeSearch | None = None
        """The search of the lost ranges, if they too date from before this incarnation."""
        self._has_listed = False
        """True if that search has ended, and its result is not persisted yet."""
        self.recall_leases: Callable[[list[int], float], bool] | None = None
        """Callback that recalls the read leases on objects, and returns whether any are left."""
        self._now = 0.0
        self.outgoing: list[tuple[int, bytes]] = []

    def has_scanned(self) -> bool:
        """Return whether every object has been examined, so that only the unsettled ones are missing."""
        return self.rebuilt_to == WHOLE or (self.rebuilt_to >= _END and self._siblings.is_done)

    def restart_with(self, objects: list[int]) -> None:
        """Rebuild these objects too, in a new incarnation.  What the peers have shown so far may be too old for it."""
        self.rebuilt_to = _END
        self.unsettled = dict.fromkeys([*self.unsettled, *objects], ZERO.lt)
        self._siblings = SiblingRecords(self._store, is_needed=True)
        self.given_up = set(objects)
        self._plans.clear()
        self._fetching.clear()
        self._end_request()
        self._ranges = None
        if self._store.lost_ranges():
            self._ranges = RangeSearch(self._quorums, self._store, self._peer_request)

    def has_given_up_all(self) -> bool:
        """Return whether all known damage dates from before this incarnation."""
        has_new_ranges = self._ranges is None and len(self._store.lost_ranges()) > 0
        return self.given_up.issuperset(self._store.damaged_objects()) and not has_new_ranges

    def knows(self, obj: int) -> bool:
        """Return whether an object needs no rebuilding (any more).  A newly damaged one counts as needing none."""
        if self.rebuilt_to == WHOLE or (obj <= self.rebuilt_to and obj not in self.unsettled):
            return True
        try:
            return self._store.history(obj).latest != ZERO
        except ObjectDamaged:
            return obj not in self.given_up

    def _is_damaged(self, obj: int) -> bool:
        """Return whether the stored object is damaged, so that this server cannot serve it even after a rebuild."""
        try:
            self._store.history(obj)
        except ObjectDamaged:
            return obj not in self.given_up
        return False

    def want(self, obj: int) -> None:
        """Rebuild an object ahead of the others, because a request needs it."""
        if len(self._wanted) < _WANTED_MAX:
            self._wanted[obj] = None

    def lacking(self, among: tuple[int, ...] = ()) -> Collection[int] | None:
        """Return the objects in ``among`` (default: all) that are not rebuilt yet.

        Return None if the scan over the peers' objects is incomplete, or too many objects await a retry.
        """
        if self.rebuilt_to < _END or len(self.unsettled) > _UNSETTLED_REPORTED_MAX:
            return None
        objects: Iterable[int] = among if among else self.unsettled
        return {obj for obj in objects if not self.knows(obj)}

    def _counters(self) -> tuple[int, int, int]:
        return self.rebuilt_to, self.rebuilt, len(self.unsettled)

    def should_persist(self) -> bool:
        """Return whether the rebuild's progress should be persisted now.

        The more objects await a retry, the less often it is.  Restarting from older progress only means that some
        objects are requested twice.
        """
        if self._has_listed:
            return True
        if self._counters() == self._persisted:
            return False
        return self.rebuilt_to == WHOLE or self._pages * PAGE >= len(self.unsettled)

    def mark_persisted(self) -> None:
        """Record that the progress has just been persisted."""
        self._persisted = self._counters()
        self._pages = 0
        self._has_listed = False

    def progress(self) -> dict[str, str | int | float]:
        """Return the progress counters for the status report."""
        return {
            "objects_learnt": self.rebuilt,
            "objects_unsettled": len(self.unsettled),
            "objects_searched": self._siblings.searched,
            # Ids are random, so the position in the id space estimates the progress.
            "learnt_part": min(1.0, self.rebuilt_to / _END),
        }

    def some_unsettled(self) -> tuple[int, ...]:
        """Return up to one page of the objects that could not be rebuilt yet, and of those that hold them up."""
        objects: list[int] = []
        for obj in islice(self.unsettled, PAGE):
            objects += [obj, *self._siblings.awaited.get(obj, [])]
        return tuple(islice(dict.fromkeys(objects), PAGE))

    # ---- querying peers

    def go_on(self, hosts: int, now: float) -> None:
        """Advance the rebuild: request histories from ``hosts``, and fetch the versions that they refer to.

        ``hosts`` must contain only servers that have confirmed this server's new incarnation.  Records that they accept
        from then on cannot form a quorum with replies from its previous incarnation.
        """
        self._hosts = hosts
        self._now = now
        if not self._siblings.search(self.unsettled, self.given_up):
            return
        if self._siblings.is_needed and self._store.lost_ranges() and not self._list_lost_ranges():
            return
        while self.rebuilt_to != WHOLE:
            # Finish the previous request's objects before the next request.
            while self._plans and len(self._fetching) < AT_ONCE:
                if not self._begin_fetching(self._plans[0], now):
                    return
                self._plans.popleft()
            if self._plans or self._fetching:
                return
            if self._end:
                self._page_done()
                self._pages += 1
                continue
            if not self._quorums.contains_quorum(hosts):
                return
            if not self._peer_request.has_begun:
                self._choose(now)
            if not self._ids and self.rebuilt_to >= _END:  # The scan has ended, and no retry is due.
                if not self.unsettled:
                    self.rebuilt_to = WHOLE
                return
            question = HistoryQuery(max(0, self.rebuilt_to), PAGE, self._ids)
            awaited = [server for server in servers_of(hosts) if server not in self._history_replies]
            self.outgoing += self._peer_request.ask(question, awaited, now)
            if not self._quorums.contains_quorum(mask_of(list(self._history_replies))) or self._awaits_more(now):
                return
            self._take_page()

    def _list_lost_ranges(self) -> bool:
        """Advance the search of the lost ranges.  Return True once their objects are unsettled, and they are gone."""
        if self._ranges is None:  # Wait for an incarnation that gives them up.
            return False
        self.outgoing += self._ranges.go_on(self._hosts, self._now)
        if not self._ranges.is_done():
            return False
        for obj in sorted({*self._ranges.found, *self._siblings.named()}):
            self.unsettled.setdefault(obj, ZERO.lt)
        self._store.forget_lost_ranges()
        self._ranges = None
        self._has_listed = True
        return True

    def on_reply(self, server: int, number: int, reply: HistoryReply, now: float = 0.0) -> None:
        """Record a peer's reply with object histories, if it answers the current request."""
        self._in_flight.answered(server, number, now)
        if self._ranges is not None:
            if self._peer_request.expects(server, number):
                self._ranges.on_reply(server, reply)
            return
        is_as_asked = self._ids or not reply.histories or reply.histories[0][0] > self.rebuilt_to
        if self._peer_request.expects(server, number) and reply.known and is_as_asked:
            self._history_replies[server] = reply

    def forget(self, server: int) -> None:
        """Discard a peer's reply, because the peer has begun a new incarnation."""
        self._history_replies.pop(server, None)
        if self._ranges is not None:
            self._ranges.forget(server)
        self._peer_request.forget(server)

    def _choose(self, now: float) -> None:
        """Choose the objects whose histories the rebuild requests next.

        Every other request is for objects that clients need.  Otherwise it is for objects that could not be rebuilt
        earlier and are due for a retry or, failing that, for the next page of the scan over all objects.
        """
        self._is_for_clients = not self._is_for_clients  # Alternate, or client requests could starve the scan.
        wanted: list[int] = []
        if self._is_for_clients:
            wanted = [obj for obj in self._wanted if not self.knows(obj)]
            self._wanted.clear()
        self._ids = self._with_siblings(wanted)
        if not wanted and self._at_once:
            self._ids = self._with_siblings(list(self._at_once))
            for obj in self._ids:
                self._at_once.pop(obj, None)
        elif not wanted and self.unsettled and now >= self._retry_at:
            self._retry_at = now + _AFTER_UNSETTLED_S
            self._ids = self._with_siblings(self.unsettled)
            for obj in self._ids:  # Move these objects to the back of the queue.
                if obj in self.unsettled:
                    self.unsettled[obj] = self.unsettled.pop(obj)

    def _awaits_more(self, now: float) -> bool:
        """Return whether to wait for more replies, because those so far leave an object undecided or cover too few."""
        if self._quorum_since < 0:
            self._quorum_since = now
        if len(self._history_replies) == self._hosts.bit_count():
            self._timeout_s = ASK_AGAIN_S
            return False
        if now - self._quorum_since >= self._timeout_s:
            self._wait_longer_next_time()
            return False
        without: dict[int, int] = {}  # For each object, the bit mask of the servers that show no history of it.
        removals = RemovalReports(self._quorums, self._history_replies)
        for server, reply in self._history_replies.items():
            for obj, wire in reply.histories:
                if wire in (b"", TOMBSTONE) and not removals.show_tombstone(obj):
                    without[obj] = without.get(obj, 0) | 1 << server
        replied = mask_of(list(self._history_replies))
        if any(not self._quorums.contains_quorum(replied & ~servers) for servers in without.values()):
            return True
        return not self._ids and self._covers_too_few()

    def _wait_longer_next_time(self) -> None:
        """Double the timeout, because the servers that missed it may be slow but correct."""
        self._timeout_s = min(_TIMEOUT_S_MAX, 2 * self._timeout_s)

    def _reach(self) -> dict[int, int]:
        """Return a map from server to the object id up to which its reply is complete."""
        return {s: reply.histories[-1][0] if reply.more else _END for s, reply in self._history_replies.items()}

    def _listed_by_quorum(self, reach: Mapping[int, int]) -> int:
        """Return the highest object id up to which the replies of a quorum are complete."""
        return next(
            end
            for end in sorted(reach.values(), reverse=True)
            if self._quorums.contains_quorum(mask_of([s for s, far in reach.items() if far >= end]))
        )

    def _covers_too_few(self) -> bool:
        """Return whether, in b+1 replies, less than half of the objects lie in the range that a quorum has covered.

        A liar can keep that range short by listing objects that do not exist.  Another reply may then extend it.
        """
        end = self._listed_by_quorum(self._reach())
        ahead = []
        for server, reply in self._history_replies.items():
            if 2 * sum([obj <= end for obj, _ in reply.histories]) < len(reply.histories):
                ahead.append(server)
        return self._quorums.exceeds_malevolent(mask_of(ahead))

    def _with_siblings(self, objects: Iterable[int]) -> tuple[int, ...]:
        """Return as many of ``objects`` as fit in one request, each with the objects that must be rebuilt with it."""
        ids: dict[int, None] = {}
        for obj in objects:
            ids.update(dict.fromkeys(self._together.get(obj, (obj,))))
            if len(ids) > PAGE - _TOGETHER_MAX:
                break
        return tuple(ids)

    # ---- applying the peers' histories

    def _take_page(self) -> None:
        """Process a quorum's replies: store tombstones, and choose and queue a history for each other object."""
        shown = {server: dict(reply.histories) for server, reply in self._history_replies.items()}
        self._end = max(1, self.rebuilt_to)
        ids: Iterable[int] = self._ids
        if not self._ids:  # The peers' pages end at different ids.  Only the range that a quorum covers is decided.
            reach = self._reach()
            self._end = self._listed_by_quorum(reach)
            shown = {s: listed for s, listed in shown.items() if reach[s] >= self._end}
            ids = sorted({obj for listed in shown.values() for obj in listed if obj <= self._end})
        chosen: dict[int, ChosenHistory] = {}
        removals = RemovalReports(self._quorums, self._history_replies)
        for obj in ids:
            if removals.show_tombstone(obj):
                self._store.reap(obj)
                self.given_up.discard(obj)
                continue
            histories = {s: parsed for s, listed in shown.items() if (parsed := history_in(listed, obj)) is not None}
            closed = found_closed(self._quorums, obj, histories, removals.closed(obj))
            lacking = [s for s, listed in shown.items() if listed.get(obj) == b""]
            settled = closed or self._choose_history(obj, histories, lacking)
            self._restored.pop(obj, None)
            is_usable = settled is not None and settled.is_proven and obj not in self._siblings.awaited
            if not is_usable and self._plan_restoration(obj, histories, lacking):
                continue
            if settled is None:
                continue
            if self.knows(obj) or self._siblings.allow(obj, settled):
                chosen[obj] = settled
            else:
                self.unsettled[obj] = ZERO.lt  # The sibling's record may yet be established, beyond the old bound.
        # Plan only now, because an object's plan depends on the histories chosen for its siblings.
        for obj in ids:
            if self.knows(obj):
                self.unsettled.pop(obj, None)  # The object is either rebuilt or damaged.
            elif obj in chosen:
                self._plan(obj, chosen)
        self._erase([obj for group in self._plans for obj in group])
        self._record_established(chosen)
        self._end_request()

    def _erase(self, objects: list[int]) -> None:
        """Erase what is left of damaged objects, now that the peers can supply them."""
        if damaged := self.given_up.intersection(objects):
            self.given_up -= damaged
            self._store.erase_damaged(sorted(damaged))

    def _end_request(self) -> None:
        self._peer_request.begin_anew()
        self._history_replies.clear()
        self._quorum_since = -1.0

    def _choose_history(
        self, obj: int, histories: Mapping[int, ReplicaHistory], lacking: list[int]
    ) -> ChosenHistory | None:
        """Return a history that includes everything this server may have helped to establish before it lost its data.

        If none qualifies yet, return None and mark an object that still needs rebuilding as unsettled.
        """
        least = self.unsettled.get(obj, ZERO.lt)
        chosen = None
        now_least = least_time_without(self._quorums, histories, lacking)
        if now_least is not None:
            # Keep the earliest lower bound on the timestamp.  A later bound may come from an update that has since been
            # discarded, and then no history might ever reach that time again.
            least = now_least if least == ZERO.lt else min(least, now_least)
            chosen = found_in(self._quorums, histories, least)
        if chosen is None and not self.knows(obj):
            self.unsettled[obj] = least
        return chosen

    def _kept_histories(self, record: Candidate) -> dict[int, ReplicaHistory]:
        """Return the histories of those of a record's objects that this server serves."""
        return {
            obj: self._store.history(obj) for obj in record.objects if self.knows(obj) and not self._is_damaged(obj)
        }

    def _own_record(self, record: Candidate) -> Candidate | None:
        """Return the head of a sibling, if it stands for the same version as ``record``, on the same objects."""
        for history in self._kept_histories(record).values():
            if history.head.src == record.src and history.head.objects == record.objects:
                return history.head
        return None

    def _plan_restoration(self, obj: int, histories: Mapping[int, ReplicaHistory], lacking: list[int]) -> bool:
        """Queue a damaged object's return to this server's own state, if that is due and safe.

        Return whether these replies are used up, since :meth:`SiblingRecords.allow` may judge them only once.
        """
        if not self._siblings.is_needed or self.knows(obj):
            return False
        self._attempts[obj] = self._attempts.get(obj, 0) + 1
        if self._attempts[obj] % _RESTORES_EVERY:
            return False
        own = self._siblings.held(obj)
        chosen = Restoration(self._quorums, obj, histories, lacking, self._kept_histories).history(own)
        if chosen is None:
            return False
        if self._siblings.allow(obj, chosen):
            self._restored[obj] = own
            self._plans.append({obj: chosen})
        else:
            self.unsettled[obj] = ZERO.lt
        return True

    def _has_dropped_own(self, obj: int) -> bool:
        """Return whether a sibling has dropped the record that an object was to get, while the rows were fetched."""
        return obj in self._restored and self._restored[obj] != self._siblings.held(obj)

    def _plan(self, obj: int, chosen: Mapping[int, ChosenHistory]) -> None:
        """Queue an object for rebuilding, or defer it until the other objects of its newest update can be rebuilt.

        An update that is not yet established is applied to all its objects at once.  This server must not hold it on
        one object and refuse it on another.
        """
        self.unsettled.setdefault(obj, ZERO.lt)
        group = {obj: chosen[obj]}
        head = chosen[obj].history.head
        if not self._is_proven(head, chosen):
            for sibling in head.objects:
                if sibling not in chosen or chosen[sibling].history.head != head or self._is_damaged(sibling):
                    if obj not in self._together:
                        self._at_once[obj] = None
                    self._together[obj] = head.objects
                    return
                group[sibling] = chosen[sibling]
        self._plans.append(group)

    def _is_proven(self, head: Candidate, chosen: Mapping[int, ChosenHistory]) -> bool:
        """Return whether a record is established, according to the peers or to local data on any of its objects.

        It also counts as established if one of its objects had a later established version before the peers were asked.
        Had the record been discarded on that object, too few peers would have shown it on another.
        """
        for obj in head.objects:
            shown = chosen.get(obj)
            if shown is not None and shown.is_proven and shown.history.head == head:
                return True
            if self._had_gone_on(obj, head):
                return True
        if self._siblings.is_needed and self._own_record(head) not in (None, head):
            return False  # This renewal must replace the sibling's record too.
        return any(self.knows(obj) and history_of_sibling(self._store, obj).holds(head.src) for obj in head.whole)

    def _had_gone_on(self, obj: int, record: Candidate) -> bool:
        """Return whether the object had an established version later than ``record`` before the current request."""
        return record.lt < self._established_at.get(obj, ZERO.lt)

    def _record_established(self, chosen: Mapping[int, ChosenHistory]) -> None:
        """Remember, for later requests, the newest established version of each object of a multi-object record.

        Only the records of objects that await rebuilding need this, and it may read every sibling from disk.
        """
        heads = [other.history.head for obj, other in chosen.items() if obj in self.unsettled]
        for obj in {obj for head in heads if len(head.objects) > 1 for obj in head.objects}:
            latest = self._established_at.get(obj, ZERO.lt)
            if self.knows(obj):
                latest = max(latest, history_of_sibling(self._store, obj).base.src)
            shown = chosen.get(obj)
            if shown is not None:
                latest = max(latest, newest_established(shown))
            if len(self._established_at) >= _ESTABLISHED_KEPT:
                self._established_at.clear()
            self._established_at[obj] = latest

    def _begin_fetching(self, group: Group, now: float) -> bool:
        """Start fetching the versions that a group needs.  Return False if too many fetches are running."""
        try:
            return self._fetch_for(group, now)
        except ObjectDamaged:  # Skip the group, because this server does not serve a damaged object.
            return True

    def _fetch_for(self, group: Group, now: float) -> bool:
        """Fetch the versions that a group lacks, or store it if there are none.  Return False if a fetch must wait."""
        needed = {(obj, lt): chosen.holders for obj, chosen in group.items() for lt in versions_of(chosen.history)}
        missing = [key for key in needed if not self._store.has_version(*key)]
        for key in missing:
            if key not in self._fetching:
                if not self._fetch(*key, needed[key], now):
                    return False
                self._fetching[key] = group
        if not missing:
            self._take_over(group)
        return True

    def fetched(self, obj: int, version: LogicalTimestamp) -> None:
        """Handle the end of a fetch, successful or not.  Apply the group if this was its last outstanding fetch."""
        group = self._fetching.pop((obj, version), None)
        if group is not None and not any(other is group for other in self._fetching.values()):
            with suppress(ObjectDamaged):
                self._take_over(group)

    def _take_over(self, group: Group) -> None:
        """Store the group's histories as accepted here.  If that fails, the objects stay unsettled for a retry."""
        needed = [(obj, lt) for obj, chosen in group.items() for lt in versions_of(chosen.history)]
        if not all(self._store.has_version(obj, lt) for obj, lt in needed):
            return
        if self._is_leased(group) or any(self._has_dropped_own(obj) for obj in group):
            return
        if len(group) == 1:
            ((obj, chosen),) = group.items()
            if chosen.history != ZERO_HISTORY and not self.knows(obj):
                self._store.take_over(obj, self._proven_by_siblings(chosen.history))
                prove_elsewhere(self._store, (obj,), chosen.history.base)
        elif not all(self.knows(obj) for obj in group) and not self._accept(group):
            return
        for obj in group:
            if self.unsettled.pop(obj, None) is not None:
                self.rebuilt += 1
            self._together.pop(obj, None)
            self._attempts.pop(obj, None)
            self._restored.pop(obj, None)

    def _is_leased(self, group: Group) -> bool:
        """Recall the read leases on a group's objects, and return whether any are left."""
        return self.recall_leases is not None and self.recall_leases(list(group), self._now)

    def _accept(self, group: Group) -> bool:
        """Accept the update that a group's objects share on all of them.  Return False if the rules forbid it."""
        head = next(iter(group.values())).history.head
        shown = [group[obj].history for obj in head.objects]
        own = [self._before(obj, head, shown[place]) for place, obj in enumerate(head.objects)]
        for place, history in enumerate(own):
            if history.latest.lt > head.cur[place] or history.base.src > head.lt_co[place]:
                return False
        follows = [record for place, lt in enumerate(head.cur) if (record := shown[place].find(lt)) is not None]
        if len(follows) < len(own):
            return False
        accept(self._store, own, head, follows, (), b"")
        return True

    def _before(self, obj: int, head: Candidate, shown: ReplicaHistory) -> ReplicaHistory:
        """Return an object's history before ``head``: the local one if rebuilt, else the peers' without ``head``."""
        if self.knows(obj):
            return self._store.history(obj)
        return ReplicaHistory([record for record in shown.records if record != head])

    def _proven_by_siblings(self, history: ReplicaHistory) -> ReplicaHistory:
        """Return the history with its newest update marked as established, if another local object shows that."""
        head = history.head
        for sibling in head.whole:
            if self.knows(sibling) and history_of_sibling(self._store, sibling).base.src == head.src:
                return based_on_head(history)
        return history

    def _page_done(self) -> None:
        """Advance the scan past the page whose fetches have all ended."""
        end = self._end
        self._end = 0
        if not self._ids:
            self.rebuilt_to = end
        if self.rebuilt_to >= _END and not self.unsettled:
            self.rebuilt_to = WHOLE
