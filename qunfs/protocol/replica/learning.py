"""Learning anew: a server that has lost what it had accepted takes it over from the others, object by object.

Until it knows an object it is, as far as that object goes, a server that is down.  :mod:`learning_rule` says what may
be taken over; docs/internals/protocol.md has the argument.

Nothing waits here: replies and ticks move it on.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

from qunfs.protocol.model.errors import ObjectBuried, ObjectDamaged
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, LogicalTimestamp, ReplicaHistory
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import TOMBSTONE, Recall, RecallReply
from qunfs.protocol.model.quorum import QuorumSystem, mask_of, servers_of
from qunfs.protocol.replica.acceptance import accept, based_on_head, history_of_sibling, prove_elsewhere
from qunfs.protocol.replica.closing import Witnesses, is_closed
from qunfs.protocol.replica.inquiry import ASK_AGAIN_S, Inquiry
from qunfs.protocol.replica.learning_rule import (
    Found,
    found_closed,
    found_in,
    history_in,
    least_time,
    newest_established,
    versions_of,
)
from qunfs.protocol.store.interface import StoreView

PAGE: Final = 256
"""Objects whose histories are asked for at once."""
AT_ONCE: Final = 64
"""Objects whose contents are fetched at once."""
_WANTED_MAX: Final = PAGE
"""Objects that clients ask for, to be learnt before others."""
_END: Final = (1 << 64) - 1
WHOLE: Final = -1
"""In place of the last object that has been learnt: there is nothing to learn."""
_AFTER_UNSETTLED_S: Final = 0.5
_PATIENCE_S_MAX: Final = 8.0
_GONE_ON_KEPT: Final = 65_536
"""Entries of ``Learning._gone_on``.  Forgetting one only means that its siblings are asked for twice."""
_TOGETHER_MAX: Final = DEFAULT_LIMITS.objects_per_operation_max

_UNSETTLED_TOLD: Final = 65_536
"""A server that lacks more objects than this does not help others to learn."""

Group = dict[int, Found]
"""Objects that are taken over together."""


def answer_recall(
    store: StoreView, question: Recall, lacking: Collection[int] | None, before_ns: int = 0
) -> RecallReply:
    """What a server has accepted of some objects, and which it has closed: those removed before ``before_ns``.

    Objects that it is ``lacking`` itself get empty bytes; ``lacking`` is None if it does not yet know which they are.
    """
    if lacking is None:
        return RecallReply(False)
    if question.objects:
        ids = sorted(set(question.objects))
        named = tuple([(obj, b"" if obj in lacking else _wire_of(store, obj)) for obj in ids])
        return RecallReply(True, named, False, _closed(store, named, before_ns))
    listed, more = store.histories(question.after, question.most)
    if lacking:
        end = listed[-1][0] if more else _END
        listed = sorted({**dict(listed), **{obj: b"" for obj in lacking if question.after < obj <= end}}.items())
    final = dict(store.ended(question.after, question.most)[0])  # so that the others need not be loaded
    return RecallReply(True, tuple(listed), more, _closed(store, [one for one in listed if one[0] in final], before_ns))


def _closed(store: StoreView, listed: Iterable[tuple[int, bytes]], before_ns: int) -> tuple[int, ...]:
    return tuple([obj for obj, wire in listed if wire not in (b"", TOMBSTONE) and is_closed(store, obj, before_ns)])


def _wire_of(store: StoreView, obj: int) -> bytes:
    try:
        return store.history(obj).wire
    except ObjectBuried:
        return TOMBSTONE
    except ObjectDamaged:
        return b""


class Learning:
    """What one server still lacks.  ``outgoing`` is drained by whoever drives it.

    ``fetch(obj, version, hosts, now)`` has a version fetched, if there is room for it; :meth:`fetched` is told what
    came of it.
    """

    def __init__(
        self,
        quorums: QuorumSystem,
        store: StoreView,
        fetch: Callable[[int, LogicalTimestamp, int, float], bool],
        learnt_to: int,
        unsettled: Iterable[int],
        learnt: int,
    ) -> None:
        self._quorums, self._store, self._fetch = quorums, store, fetch
        self.learnt_to = learnt_to
        """Up to which id every object has been looked at."""
        self.unsettled: dict[int, LogicalTimestamp] = dict.fromkeys(unsettled, ZERO.lt)
        """The objects of which no record could be taken over yet, each with the least time that one needs."""
        self.learnt = learnt
        self._noted = self._worth_noting()
        """What was to be noted the last time, and how much of it."""
        self._pages = 0
        """How many were dealt with since then."""
        self._hosts = 0
        self._inquiry = Inquiry()
        self._recalls: dict[int, RecallReply] = {}
        self._quorum_since = -1.0
        """When enough had replied to go on."""
        self._patience_s = ASK_AGAIN_S
        """How long to wait for the others then, if these do not suffice."""
        self._ids: tuple[int, ...] = ()
        """The objects that are being asked for by name; else it is the next ones."""
        self._wanted: dict[int, None] = {}
        self._is_for_clients = False
        """Whether it is the turn of what clients ask for."""
        self._together: dict[int, tuple[int, ...]] = {}
        """By object those that it can only be taken over with."""
        self._gone_on: dict[int, LogicalTimestamp] = {}
        """By object when the latest version began that was known to be established before the present question."""
        self._at_once: dict[int, None] = {}
        """Those of them that have not been asked for together yet."""
        self._plans: deque[Group] = deque()
        self._fetching: dict[tuple[int, LogicalTimestamp], Group] = {}
        self._end = 0
        """How far the page at hand goes."""
        self._again_at = 0.0
        self.outgoing: list[tuple[int, bytes]] = []

    def knows(self, obj: int) -> bool:
        """Whether this server knows what it has ever accepted of an object."""
        if self.learnt_to == WHOLE or (obj <= self.learnt_to and obj not in self.unsettled):
            return True
        try:
            return self._store.history(obj).latest != ZERO
        except ObjectDamaged:
            return True

    def _is_damaged(self, obj: int) -> bool:
        """Whether this server does without an object, whatever it has learnt of it."""
        try:
            self._store.history(obj)
        except ObjectDamaged:
            return True
        return False

    def want(self, obj: int) -> None:
        """Somebody asks for an object that is not known: learn it before others."""
        if len(self._wanted) < _WANTED_MAX:
            self._wanted[obj] = None

    def lacking(self, among: tuple[int, ...] = ()) -> Collection[int] | None:
        """Those of some objects, or of all, that are not known; None if there may be others."""
        if self.learnt_to < _END or len(self.unsettled) > _UNSETTLED_TOLD:
            return None
        objects: Iterable[int] = among if among else self.unsettled
        return {obj for obj in objects if not self.knows(obj)}

    def _worth_noting(self) -> tuple[int, int, int]:
        return self.learnt_to, self.learnt, len(self.unsettled)

    def is_worth_noting(self) -> bool:
        """Whether to write how far it is: the longer the list of what is not settled, the less often.

        Restarting from an older note only means that some objects are asked for twice.
        """
        if self._worth_noting() == self._noted:
            return False
        return self.learnt_to == WHOLE or self._pages * PAGE >= len(self.unsettled)

    def noted(self) -> None:
        """It has been written."""
        self._noted, self._pages = self._worth_noting(), 0

    def progress(self) -> dict[str, str | int | float]:
        """How far it is, for people."""
        return {
            "objects_learnt": self.learnt,
            "objects_unsettled": len(self.unsettled),
            "learnt_part": min(1.0, self.learnt_to / _END),  # ids are random
        }

    def some_unsettled(self) -> tuple[int, ...]:
        """Some of the objects of which no record could be taken over yet."""
        return tuple(islice(self.unsettled, PAGE))

    # ---- asking

    def go_on(self, hosts: int, now: float) -> None:
        """Ask what is to be asked of some servers, and fetch what is to be fetched.

        Only those count as hosts that know of this server's life: what they accept from then on does not count with
        what it said before.
        """
        self._hosts = hosts
        while self.learnt_to != WHOLE:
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
            if not self._inquiry.has_begun:
                self._choose(now)
            if not self._ids and self.learnt_to >= _END:
                return
            lacking = [server for server in servers_of(hosts) if server not in self._recalls]
            self.outgoing += self._inquiry.ask(Recall(max(0, self.learnt_to), PAGE, self._ids), lacking, now)
            if not self._quorums.contains_quorum(mask_of(list(self._recalls))) or self._awaits_more(now):
                return
            self._take_page()

    def told(self, server: int, number: int, reply: RecallReply) -> None:
        """What another server has accepted of some objects."""
        is_as_asked = self._ids or not reply.histories or reply.histories[0][0] > self.learnt_to
        if self._inquiry.expects(server, number) and reply.known and is_as_asked:
            self._recalls[server] = reply

    def forget(self, server: int) -> None:
        """Another server lives another life: what it has said in this one is void."""
        self._recalls.pop(server, None)
        self._inquiry.forget(server)

    def _choose(self, now: float) -> None:
        """What to ask for next: what clients want and the next page in turn, or what could not be settled."""
        self._is_for_clients = not self._is_for_clients  # else they could keep it from all the rest
        wanted: list[int] = []
        if self._is_for_clients:
            wanted = [obj for obj in self._wanted if not self.knows(obj)]
            self._wanted.clear()
        self._ids = self._with_others(wanted)
        if not wanted and self._at_once:
            self._ids = self._with_others(list(self._at_once))
            for obj in self._ids:
                self._at_once.pop(obj, None)
        elif not wanted and self.unsettled and now >= self._again_at:
            self._again_at = now + _AFTER_UNSETTLED_S
            self._ids = self._with_others(self.unsettled)
            for obj in self._ids:  # the others come first next time
                if obj in self.unsettled:
                    self.unsettled[obj] = self.unsettled.pop(obj)

    def _awaits_more(self, now: float) -> bool:
        """Whether to wait for more replies, because those at hand leave an object open or cover too few objects."""
        if self._quorum_since < 0:
            self._quorum_since = now
        if len(self._recalls) == self._hosts.bit_count():
            self._patience_s = ASK_AGAIN_S
            return False
        if now - self._quorum_since >= self._patience_s:
            self._wait_longer_next_time()
            return False
        without: dict[int, int] = {}
        witnesses = Witnesses(self._quorums, self._recalls)
        for server, reply in self._recalls.items():
            for obj, wire in reply.histories:
                if wire in (b"", TOMBSTONE) and not witnesses.show_burial(obj):
                    without[obj] = without.get(obj, 0) | 1 << server
        replied = mask_of(list(self._recalls))
        if any(not self._quorums.contains_quorum(replied & ~servers) for servers in without.values()):
            return True
        return not self._ids and self._lists_hardly_any()

    def _wait_longer_next_time(self) -> None:
        """The servers that did not reply in time may be slow but correct."""
        self._patience_s = min(_PATIENCE_S_MAX, 2 * self._patience_s)

    def _reach(self) -> dict[int, int]:
        """By server up to which object it has listed all."""
        return {s: reply.histories[-1][0] if reply.more else _END for s, reply in self._recalls.items()}

    def _listed_by_quorum(self, reach: Mapping[int, int]) -> int:
        """Up to which object a quorum has listed all."""
        return next(
            end
            for end in sorted(reach.values(), reverse=True)
            if self._quorums.contains_quorum(mask_of([s for s, far in reach.items() if far >= end]))
        )

    def _lists_hardly_any(self) -> bool:
        """Whether more than can lie have listed much more than can be dealt with now."""
        end = self._listed_by_quorum(self._reach())
        ahead = []
        for server, reply in self._recalls.items():
            if 2 * sum([obj <= end for obj, _ in reply.histories]) < len(reply.histories):
                ahead.append(server)
        return self._quorums.exceeds_malevolent(mask_of(ahead))

    def _with_others(self, objects: Iterable[int]) -> tuple[int, ...]:
        """As many of some objects as can be asked for at once, each with those that it is to be taken over with."""
        ids: dict[int, None] = {}
        for obj in objects:
            ids.update(dict.fromkeys(self._together.get(obj, (obj,))))
            if len(ids) > PAGE - _TOGETHER_MAX:
                break
        return tuple(ids)

    # ---- taking over

    def _take_page(self) -> None:
        """Sort out what a quorum of the others has shown of some objects."""
        shown = {server: dict(reply.histories) for server, reply in self._recalls.items()}
        self._end = max(1, self.learnt_to)
        ids: Iterable[int] = self._ids
        if not self._ids:
            reach = self._reach()
            self._end = self._listed_by_quorum(reach)
            shown = {s: listed for s, listed in shown.items() if reach[s] >= self._end}
            ids = sorted({obj for listed in shown.values() for obj in listed if obj <= self._end})
        found: dict[int, Found] = {}
        witnesses = Witnesses(self._quorums, self._recalls)
        for obj in ids:
            if witnesses.show_burial(obj):
                self._store.bury(obj)
                continue
            histories = {s: parsed for s, listed in shown.items() if (parsed := history_in(listed, obj)) is not None}
            closed = found_closed(self._quorums, obj, histories, witnesses.closed(obj))
            settled = closed or self._settled(obj, histories)
            if settled is not None:
                found[obj] = settled
        for obj in ids:
            if self.knows(obj):
                self.unsettled.pop(obj, None)  # or it is damaged
            elif obj in found:
                self._plan(obj, found)
        self._note_gone_on(found)
        self._inquiry.begin_anew()
        self._recalls.clear()
        self._quorum_since = -1.0

    def _settled(self, obj: int, histories: Mapping[int, ReplicaHistory]) -> Found | None:
        """A history to take over: whatever may count on this server's earlier word is in it."""
        least, found = self.unsettled.get(obj, ZERO.lt), None
        if self._quorums.contains_quorum(mask_of(list(histories))):
            # what showed a later time may have lost since: then there need never be anything as late again
            now_least = least_time(self._quorums, histories)
            least = now_least if least == ZERO.lt else min(least, now_least)
            found = found_in(self._quorums, histories, least)
        if found is None and not self.knows(obj):
            self.unsettled[obj] = least
        return found

    def _plan(self, obj: int, found: Mapping[int, Found]) -> None:
        """Have an object taken over.

        A head that may still lose is taken over on all its objects at once: this server must not
        hold it on one, and refuse it on another.
        """
        self.unsettled.setdefault(obj, ZERO.lt)
        group, head = {obj: found[obj]}, found[obj].history.head
        if not self._is_proven(head, found):
            for sibling in head.objects:
                if sibling not in found or found[sibling].history.head != head or self._is_damaged(sibling):
                    if obj not in self._together:
                        self._at_once[obj] = None
                    self._together[obj] = head.objects
                    return
                group[sibling] = found[sibling]
        self._plans.append(group)

    def _is_proven(self, head: Candidate, found: Mapping[int, Found]) -> bool:
        """Whether a record is established, as others show or this server has learnt of any of its objects.

        It is, too, where an object had gone on before others were asked: had it lost there, no repairable set would
        have shown it on another one.
        """
        for obj in head.objects:
            shown = found.get(obj)
            if shown is not None and shown.is_proven and shown.history.head == head:
                return True
            if self._had_gone_on(obj, head):
                return True
        return any(self.knows(obj) and history_of_sibling(self._store, obj).holds(head.src) for obj in head.whole)

    def _had_gone_on(self, obj: int, record: Candidate) -> bool:
        """Whether a later version of an object was known to be established before the present question was asked."""
        return record.lt < self._gone_on.get(obj, ZERO.lt)

    def _note_gone_on(self, found: Mapping[int, Found]) -> None:
        """What is known of the objects that others can only be learnt with, for the questions that come."""
        for other in found.values():
            for obj in other.history.head.objects if len(other.history.head.objects) > 1 else ():
                latest = self._gone_on.get(obj, ZERO.lt)
                if self.knows(obj):
                    latest = max(latest, history_of_sibling(self._store, obj).base.src)
                shown = found.get(obj)
                if shown is not None:
                    latest = max(latest, newest_established(shown))
                if len(self._gone_on) >= _GONE_ON_KEPT:
                    self._gone_on.clear()
                self._gone_on[obj] = latest

    def _begin_fetching(self, group: Group, now: float) -> bool:
        """Fetch what a plan needs; whether there was room for that."""
        try:
            return self._fetch_for(group, now)
        except ObjectDamaged:  # this server does without it
            return True

    def _fetch_for(self, group: Group, now: float) -> bool:
        needed = {(obj, lt): found.holders for obj, found in group.items() for lt in versions_of(found.history)}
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
        """A version has come, or nobody has it any more."""
        group = self._fetching.pop((obj, version), None)
        if group is not None and not any(other is group for other in self._fetching.values()):
            with suppress(ObjectDamaged):
                self._take_over(group)

    def _take_over(self, group: Group) -> None:
        """From now on this server has accepted what is in these histories; or it tries once more later."""
        needed = [(obj, lt) for obj, found in group.items() for lt in versions_of(found.history)]
        if not all(self._store.has_version(obj, lt) for obj, lt in needed):
            return
        if len(group) == 1:
            ((obj, found),) = group.items()
            if found.history != ZERO_HISTORY and not self.knows(obj):
                self._store.take_over(obj, self._proven_by_siblings(found.history))
                prove_elsewhere(self._store, (obj,), found.history.base)
        elif not all(self.knows(obj) for obj in group) and not self._accept(group):
            return
        for obj in group:
            self.learnt += self.unsettled.pop(obj, None) is not None
            self._together.pop(obj, None)

    def _accept(self, group: Group) -> bool:
        """Accept a record on all its objects, as any server that has what it follows; whether that could be."""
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
        """What this server has of an object, or what others had that have shown it, before they accepted a record."""
        if self.knows(obj):
            return self._store.history(obj)
        return ReplicaHistory([record for record in shown.records if record != head])

    def _proven_by_siblings(self, history: ReplicaHistory) -> ReplicaHistory:
        """What this server knows to be established of another object is so here too."""
        head = history.head
        for sibling in head.whole:
            if self.knows(sibling) and history_of_sibling(self._store, sibling).base.src == head.src:
                return based_on_head(history)
        return history

    def _page_done(self) -> None:
        end, self._end = self._end, 0
        if not self._ids:
            self.learnt_to = end
        if self.learnt_to >= _END and not self.unsettled:
            self.learnt_to = WHOLE
