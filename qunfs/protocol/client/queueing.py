"""Wait in the replicas' queue for contended objects (docs/internals/protocol.md, "The queue")."""

from typing import Final

from qunfs.protocol.client.contention import broadcast, lost
from qunfs.protocol.client.context import ClientContext, Running
from qunfs.protocol.client.history_read import Reading
from qunfs.protocol.client.quorum_rpc import RESEND_MAX_S
from qunfs.protocol.client.update_round import UpdateRound, credible
from qunfs.protocol.model.messages import Enqueue, QueryItem, QueryReply
from qunfs.protocol.model.protocol_numbers import QUEUES
from qunfs.protocol.model.quorum import servers_of

_HOLD_TRIPS: Final = 10
_HOLD_MIN_S: Final = 0.1
"""The time at the front that a client asks for, in round trips and at least.  A repair takes four round trips."""
_WAIT_TRIPS: Final = 1000
_WAIT_MIN_S: Final = 4.0
_WAIT_MAX_S: Final = 20.0
"""The time in the queue after which a client asks for turns, in round trips, at least and at most."""
_TRIPS_FOR_EACH: Final = 3
_OWN_TRIPS: Final = 2
_JITTER_S: Final = 0.002
"""An operation is slow if it takes more than so many round trips for each waiter before it, and for itself."""
_SLOW_STEPS: Final = 5
"""Number of failed steps that a slow operation counts for.  The third in a row then asks for turns."""
_COUNT_DIGITS: Final = 6
_CROWDED_KEPT: Final = 4_096


class Place:
    """One operation's place in the queue, which it takes only when it meets contention."""

    def __init__(self, context: ClientContext, home: int) -> None:
        self._context: Final = context
        self._home: Final = home
        self._objects: tuple[int, ...] = ()
        self._ticket = self._lot = self._passed = 0
        self._joined = 0.0
        self._is_suspended = False
        """True once the replicas have given no place, as during turns."""
        self.called_by = 0
        """Bitmap of the servers that have called this operation to the front."""

    def is_needed(self, failed: UpdateRound, has_raced: bool = True) -> bool:
        """Record a failed round, and return whether to wait in the queue before the next."""
        context, told = self._context, failed.ticket()
        if not told and context.limits.protocol < QUEUES:
            return False
        if failed.turn():
            self._suspend(failed.candidate.objects)
            return False
        if told or (has_raced and failed.contended and not self._is_suspended):
            self._ticket = self._ticket or told
            # Replicas that accepted an update have sent this client back.  The same ticket keeps the others in step.
            if failed.agreed and failed.name == "METHOD":
                self._ticket = failed.candidate.lt.time + 1
            return True
        return False

    def _suspend(self, objects: tuple[int, ...]) -> None:
        """Stop queueing.  Failures during turns must not count, or a crowd would renew the turns forever."""
        self.leave()
        self._is_suspended = True
        self._context.crowded.discard(self._home)
        for obj in objects:
            self._context.losses.pop(obj, None)

    def wait(self, objects: tuple[int, ...]) -> Running:
        """Wait until a quorum has called this operation and sent the objects' histories.  Return whether it has."""
        context, before = self._context, self._next_time()
        if objects != self._objects:
            self.leave()
            self._objects, self._joined, self._passed = objects, context.now(), 0
        self._ticket, self._lot = self._ticket or before, self._lot or 1 + int(context.uniform() * (1 << 32))
        context.counters["waits in queue"] += 1
        trip_s = context.rpc.round_trip_s()
        hold_ms = int(1000 * max(_HOLD_MIN_S, _HOLD_TRIPS * trip_s))
        phase = _Call(context, Enqueue(objects, self._ticket, self._lot, hold_ms))
        phase.held_s = min(_WAIT_MAX_S, max(_WAIT_MIN_S, _WAIT_TRIPS * trip_s))
        is_answered = yield phase
        passed = phase.passed() if is_answered else -1
        if passed < 0:
            self._suspend(objects)
            if not is_answered:
                lost(context, objects, at_once=True)
            return False
        self.called_by, self._passed = phase.replied, self._passed + passed
        self._note_crowd(self._next_time() > before)
        return True

    def _next_time(self) -> int:
        """Return the logical time of the next update of the home object, by the cached histories."""
        times = [(held.history.latest.lt.time, held.servers) for held in self._context.cache.of(self._home)]
        return credible(self._context.quorums, times) + 1

    def _note_crowd(self, has_changed: bool) -> None:
        """Have the next update of the object queue at once if others have changed it, since a first try would fail."""
        crowded = self._context.crowded
        if len(crowded) > _CROWDED_KEPT:
            crowded.clear()
        if has_changed:
            crowded.add(self._home)
        else:
            crowded.discard(self._home)

    def misses(self, obj: int) -> bool:
        """Return whether a preferred server of an object has not called, or some server is suspected of lying."""
        trust = self._context.trust
        return bool(trust.preference(obj).view & ~self.called_by or trust.suspicion)

    def finish(self, done: UpdateRound | None = None) -> None:
        """Leave the queue after a success.  If the operation was slow for the number of waiters, count a failure.

        No replica can tell whether a rival wastes time, because it may show itself to each at another moment.
        """
        if self.called_by and self._was_slow():
            lost(self._context, self._objects, _SLOW_STEPS)
        self.leave(0 if done is None else done.agreed)

    def _was_slow(self) -> bool:
        context, trips = self._context, _TRIPS_FOR_EACH * self._passed + _OWN_TRIPS + 0.5
        return context.now() - self._joined > trips * context.rpc.round_trip_s() + _JITTER_S

    def leave(self, gone: int = 0) -> None:
        """Leave the queue at all servers but those in ``gone``, which have run the update and so know."""
        if self._objects:
            broadcast(self._context, Enqueue(self._objects, 0, 0, 0), gone)
        self._objects, self.called_by = (), 0


class _Call(Reading):
    """A read of histories that each server answers when the client is at the front of its queue."""

    __slots__ = ("_context", "_request")

    def __init__(self, context: ClientContext, request: Enqueue) -> None:
        super().__init__("QUEUE", range(context.quorums.n), context.cache, (request.objects,), True, everyone=True)
        self._context, self._request = context, request
        self.resend_wait = RESEND_MAX_S

    def items(self, _claims: tuple[bytes, ...], _chosen: bool) -> tuple[QueryItem, ...]:
        return ()

    def message(self, _server: int) -> bytes:
        return self._request.pack(self.number)

    def judge(self, final: bool) -> bool | None:
        """Return True once the objects are ready for an update, or a quorum has called and no more is expected soon."""
        if not self._context.quorums.contains_quorum(self.replied):
            return None
        return True if final or self._context.planner.method_views(self.objects[0], frozenset()) is not None else None

    def passed(self) -> int:
        """Return how many waiters were served first, by the servers' median, or -1 if most have given no place."""
        counts: list[int] = []
        for matching in self.alike:
            answer = matching.reply.results[0].answer if isinstance(matching.reply, QueryReply) else b""
            counts += [int(answer[:_COUNT_DIGITS]) if answer.isdigit() else -1 for _ in servers_of(matching.servers)]
        return sorted(counts)[len(counts) // 2]
