"""Answer the requests of other replicas.

    request          the peer wants to                                 its side
    Sync, Vouch      fetch a version, or adopt a record                object_sync
    ClockQuestion    agree on the time for turns                       common_clock
    StartupQuery     find out whether it has lost data, or announce    startup
    HistoryQuery     rebuild objects, or reap removed ones             replica_rebuild, reaping

Each is answered at once from local state.  No request changes an object, so a Byzantine peer cannot change one.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged, ObjectReaped
from qunfs.protocol.model.limits import Limits
from qunfs.protocol.model.messages import (
    TOMBSTONE,
    ClockQuestion,
    ClockReply,
    HistoryQuery,
    HistoryReply,
    StartupQuery,
    StartupReply,
    Sync,
    Vouch,
)
from qunfs.protocol.replica.common_clock import CommonClock
from qunfs.protocol.replica.incarnation_numbering import Incarnation
from qunfs.protocol.replica.incarnation_tracking import IncarnationTracker
from qunfs.protocol.replica.object_sync import answer_sync, answer_vouch
from qunfs.protocol.replica.range_search import cut_before_loss
from qunfs.protocol.replica.reaping_rule import due_before, is_closed
from qunfs.protocol.replica.startup_state import has_objects
from qunfs.protocol.store.interface import StoreView

_LAST_ID: Final = (1 << 64) - 1

PeerQuestion = Vouch | Sync | ClockQuestion | StartupQuery
"""A request that :meth:`PeerResponder.answer` handles."""


class PeerResponder:
    """The handler of other replicas' requests.  ``bare_store`` does not hide the objects that await a rebuild."""

    def __init__(
        self,
        bare_store: StoreView,
        incarnations: IncarnationTracker,
        clock: CommonClock,
        counters: defaultdict[str, int],
    ) -> None:
        self._bare_store = bare_store
        self._incarnations = incarnations
        self._clock = clock
        self._counters = counters

    def answer(
        self,
        server: int,
        number: int,
        question: PeerQuestion,
        store: StoreView,
        limits: Limits,
        now: float,
        wall_ns: int,
    ) -> bytes:
        """Return the reply to a request from ``server``.

        Records and rows come from ``store``, which raises ObjectDamaged for an object that this replica lacks.
        """
        if isinstance(question, ClockQuestion):
            return ClockReply(int(self._clock.read(now, wall_ns) * 1e6)).pack(number)
        if isinstance(question, StartupQuery):
            return self._startup(server, question, now, wall_ns).pack(number)
        if isinstance(question, Vouch):
            return answer_vouch(store, question).pack(number)
        self._counters["sync_chunks_served"] += 1
        return answer_sync(store, question, limits).pack(number)

    def _startup(self, server: int, question: StartupQuery, now: float, wall_ns: int) -> StartupReply:
        """Record the start that a peer announces, if any, and reply with the incarnations that this server knows."""
        if question.settled:
            self._incarnations.hear_from(server, Incarnation(question.incarnation, question.start), now, wall_ns)
        else:
            self._incarnations.forget(server)  # The peer has just started, possibly with an older copy of its disk.
        return StartupReply(self._incarnations.are_younger, self._incarnations.all(), has_objects(self._bare_store))

    def histories(
        self, question: HistoryQuery, lacking: Collection[int] | None, limits: Limits, wall_ns: int
    ) -> HistoryReply:
        """Return :func:`answer_history_query`'s reply, with the incarnations that this server has confirmed."""
        reply = answer_history_query(self._bare_store, question, lacking, due_before(limits, wall_ns))
        return reply._replace(incarnations=self._incarnations.numbers())


def answer_history_query(
    store: StoreView, question: HistoryQuery, lacking: Collection[int] | None, before_ns: int = 0
) -> HistoryReply:
    """Answer a request for object histories, and list which of the objects are closed (removed before ``before_ns``).

    Objects in ``lacking``, which this server has yet to rebuild itself, get empty bytes.  If ``lacking`` is None, the
    server does not yet know which objects it lacks, and the reply carries no histories.
    """
    if lacking is None:
        return HistoryReply(False)
    if question.objects:
        ids = sorted(set(question.objects))
        named = tuple([(obj, b"" if obj in lacking else _wire_of(store, obj)) for obj in ids])
        return HistoryReply(True, named, False, _closed(store, named, before_ns))
    listed, more = store.histories(question.after, question.most)
    if lacking:
        end = listed[-1][0] if more else _LAST_ID
        blanks = {obj: b"" for obj in lacking if question.after < obj <= end}
        listed = sorted({**dict(listed), **blanks}.items())
    # List the removed objects first, so that live objects need not be loaded.
    final = dict(store.ended(question.after, question.most)[0])
    reply = cut_before_loss(store.lost_ranges(), question.after, listed, more)
    removed = [(obj, wire) for obj, wire in reply.histories if obj in final]
    return reply._replace(closed=_closed(store, removed, before_ns))


def _closed(store: StoreView, listed: Iterable[tuple[int, bytes]], before_ns: int) -> tuple[int, ...]:
    return tuple([obj for obj, wire in listed if wire not in (b"", TOMBSTONE) and is_closed(store, obj, before_ns)])


def _wire_of(store: StoreView, obj: int) -> bytes:
    """Return an object's serialized history, TOMBSTONE if it is reaped, or empty bytes if it is damaged."""
    try:
        return store.history(obj).wire
    except ObjectReaped:
        return TOMBSTONE
    except ObjectDamaged:
        return b""
