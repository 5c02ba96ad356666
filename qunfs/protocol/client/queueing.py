"""Wait in the replicas' queue for contended objects (docs/internals/protocol.md, "The queue")."""

from typing import Final

from qunfs.protocol.client.contention import ask_for_turns, broadcast, lost
from qunfs.protocol.client.context import ClientContext, Running
from qunfs.protocol.client.history_read import HistoryRead
from qunfs.protocol.client.update_round import UpdateRound, credible
from qunfs.protocol.model.messages import IN_TURNS, Enqueue, JointEnqueue, QueryItem, QueryReply
from qunfs.protocol.model.quorum import servers_of

_HOLD_TRIPS: Final = 20
_HOLD_MIN_S: Final = 0.15
"""The time at the front that a client asks for, in round trips and at least.  A repair takes four round trips."""
_WAIT_TRIPS: Final = 1000
_WAIT_MIN_S: Final = 4.0
_WAIT_MAX_S: Final = 20.0
"""The time in the queue after which a client asks for turns, in round trips, at least and at most."""
_WAITS_MAX: Final = 8
"""Number of times that one operation joins the queue before it asks for turns."""
_RACES_WHILE_SUSPENDED: Final = 2
"""Races that an operation loses before it tries the queue again, after a wait that has given it no place."""
_FAIR_TRIPS: Final = 3
"""Round trips that an operation may take for each waiter that is served before it.  One is usual."""
_LAST_CALLS_SHARE: Final = 0.5
"""Share of its time at the front for which a client waits for the last b calls of a quorum."""
_LAST_CALLS_MAX_S: Final = 0.25
"""Maximum wait for the last b calls: half of the longest time at the front that replicas grant."""
_SURE_SHARE: Final = 0.25
"""Share of its time at the front, from the end of a wait, in which a failure means that a lower ticket has come."""
_DELAY_MAX_S: Final = 1.0
"""Time lost beyond that after which a client asks for turns.  One wait counts for less than half, as servers stall."""
_REPAIR_STEPS: Final = 4
"""Number of failed steps that an operation with a repair at the front counts for.  Races can leave one too."""
_COUNT_DIGITS: Final = 6
_OBJECTS_KEPT: Final = 4_096


def _fair_trips(passed: int) -> int:
    """Return the round trips that an operation may take.  A rival can waste as many without causing turns."""
    return max(2, _FAIR_TRIPS * passed + 1)


class Place:
    """One operation's place in the queue, which it takes only when it meets contention."""

    def __init__(self, context: ClientContext, home: int) -> None:
        self._context: Final = context
        self._home: Final = home
        self._objects: tuple[int, ...] = ()
        self._ticket = self._lot = self._passed = self._waits = 0
        self._joined = self._sure_until = 0.0
        """When this operation began to wait, and until when no replica will have ended its time at the front."""
        self._steps_counted = 0
        """Number of failed steps that count towards turns already."""
        self._races_left = 0
        """Races to lose before trying the queue again, after the replicas have given no place."""
        self._is_joint = False
        """True after a wait for several objects.  Turns may cover only some, and must then be asked for on all."""
        self._tickets: dict[int, int] = {}
        self._is_overdue = self._met_turns = False
        """Whether the last wait has timed out, and whether turns explain this operation's delays and repairs."""
        self._was_out_of_turn = False
        self.called_by = 0
        """Bitmap of the servers that have called this operation to the front."""
        self.has_repaired = False

    def is_needed(self, failed: UpdateRound, has_raced: bool = True) -> bool:
        """Record a failed round, and return whether to wait in the queue before the next."""
        context = self._context
        told = failed.ticket()
        if not told and not context.uses_queue:
            return False
        self._was_out_of_turn = failed.turn() > 0
        if self._was_out_of_turn:
            self._is_overdue = False
            if not self._is_joint:
                self._waits = 0
            return True
        if self._asks_if_overdue():
            return False
        self._races_left -= int(failed.contended)
        if told or (has_raced and failed.contended and self._races_left < 0):
            # Some replicas may have sent this client back.  If the others kept it first, they would stay out of step.
            # A client that was only overtaken keeps its ticket, or the same clients would overtake it again.
            if self.called_by and (failed.agreed or (told and context.now() > self._sure_until)):
                self._ticket = 1 + max([self._ticket, told, *[self._next_time(obj) for obj in self._objects]])
                # One ticket does not suit several objects, whose logical times may be far apart.
                self._leave(self._ticket if len(self._objects) == 1 else 0)
            if told:
                self._ticket = self._ticket or told
                self._joined = self._joined or failed.began
            return True
        self._steps_counted += 1
        return False

    def _asks_if_overdue(self) -> bool:
        is_overdue = self._is_overdue
        self._is_overdue = False
        if is_overdue:
            ask_for_turns(self._context, self._objects)
        return is_overdue

    def _suspend(self, objects: tuple[int, ...]) -> None:
        """Stop queueing.  Failures during turns must not count, or a crowd would renew the turns forever."""
        self.leave()
        self._races_left = _RACES_WHILE_SUSPENDED
        self._context.crowded.discard(self._home)
        for obj in objects:
            self._context.losses.pop(obj, None)

    def wait(self, objects: tuple[int, ...]) -> Running:
        """Wait until the servers have called this operation and sent the objects' histories.  Return whether so."""
        context = self._context
        before = self._next_time(self._home)
        self._objects, self._joined, self._waits = objects, self._joined or context.now(), self._waits + 1
        self._ticket, self._lot = self._ticket or before, self._lot or 1 + int(context.uniform() * (1 << 32))
        self._is_joint |= len(objects) > 1
        context.counters["waits in queue"] += 1
        hold_ms = int(1000 * max(_HOLD_MIN_S, _HOLD_TRIPS * context.rpc.round_trip_s()))
        phase = _Call(context, Enqueue(objects, self._ticket, self._lot, hold_ms), self._tickets_for(objects))
        if self._waits <= _WAITS_MAX:
            yield phase
            phase.note_new()
        is_answered = phase.is_nearly_complete()
        passed = phase.passed() if is_answered else -1
        if not is_answered and self._waits <= _WAITS_MAX:
            # Keep the place.  The refusals before and after this wait show whether turns explain it.
            self._is_overdue = not self._was_out_of_turn
            self.called_by = 0
            return False
        if phase.lacks_places():
            ask_for_turns(context, objects)
        if passed < 0:
            self._suspend(objects)
            if not is_answered:
                self._waits = 0
                ask_for_turns(context, objects)
            return False
        if phase.met_turns():  # Nothing may count towards further turns, or a crowd would renew them for ever.
            self._met_turns = True
            self._joined = phase.nearly_complete_at
            for obj in objects:
                context.losses.pop(obj, None)
        has_changed = self._next_time(self._home) > before
        self.called_by = phase.replied
        self._passed = self._passed + max(passed, int(has_changed))
        self._sure_until = context.now() + _SURE_SHARE * hold_ms / 1000
        self._note_crowd(has_changed and not self._met_turns)  # In turns, a first try runs or shows that they last.
        return True

    def _tickets_for(self, objects: tuple[int, ...]) -> tuple[int, ...]:
        if len(objects) == 1:
            return ()
        return tuple([self._tickets.setdefault(obj, self._next_time(obj)) for obj in objects])

    def _next_time(self, obj: int) -> int:
        """Return the logical time of the next update of an object, by the cached histories."""
        times = [(held.history.latest.lt.time, held.servers) for held in self._context.cache.of(obj)]
        return credible(self._context.quorums, times) + 1

    def _note_crowd(self, has_changed: bool) -> None:
        """Have the next update of the object queue at once if others have changed it, since a first try would fail."""
        crowded = self._context.crowded
        if len(crowded) > _OBJECTS_KEPT:
            crowded.clear()
        if has_changed:
            crowded.add(self._home)
        else:
            crowded.discard(self._home)

    def finish(self, done: UpdateRound | None = None) -> None:
        """Leave the queue after a success, and ask for turns if rivals keep wasting this client's time."""
        self._asks_if_overdue()
        if self.called_by:
            if self.has_repaired and not self._met_turns:
                lost(self._context, self._objects, max(1, _REPAIR_STEPS - self._steps_counted))
            self._count_delay()
        self.leave(done)
        self._joined = 0.0
        self.has_repaired = self._met_turns = self._was_out_of_turn = False
        self._ticket = self._passed = self._waits = self._steps_counted = 0

    def _count_delay(self) -> None:
        """Add up the time lost.  No replica can, because a rival may hold up each of them at another moment."""
        context = self._context
        delays = self._context.delays
        lost_s = context.now() - self._joined - _fair_trips(self._passed) * context.rpc.round_trip_s()
        delay_s = delays.pop(self._home, 0.0) + min(lost_s, 0.45 * _DELAY_MAX_S * self._waits)
        if delay_s > _DELAY_MAX_S:
            ask_for_turns(context, self._objects)
        elif delay_s > 0 and len(delays) < _OBJECTS_KEPT:
            delays[self._home] = delay_s

    def leave(self, done: UpdateRound | None = None) -> None:
        """Leave the queue.  The servers that have run the update in the round ``done`` need not be told."""
        gone, ticket = (0, 0) if done is None else (done.agreed, done.candidate.lt.time + 1)
        # An update that has failed makes no version, so its time may be far ahead of some of its objects.
        is_ahead = len(self._objects) > 1 and any(self._next_time(obj) < ticket for obj in self._objects)
        self._leave(0 if is_ahead else ticket, gone)

    def _leave(self, ticket: int, gone: int = 0) -> None:
        if self._objects:
            broadcast(self._context, Enqueue(self._objects, ticket, self._lot, 0), gone)
        self._objects = ()
        self.called_by = 0
        self._lot = 0
        self._tickets = {}


class _Call(HistoryRead):
    """A read of histories that each server answers when the client is at the front of its queue."""

    __slots__ = ("_context", "_request", "_tickets", "nearly_complete_at")

    def __init__(self, context: ClientContext, request: Enqueue, tickets: tuple[int, ...]) -> None:
        super().__init__("QUEUE", range(context.quorums.n), context.cache, (request.objects,), True, everyone=True)
        self._context = context
        self._request = request
        self._tickets = tickets
        self.held_s = min(_WAIT_MAX_S, max(_WAIT_MIN_S, _WAIT_TRIPS * context.rpc.round_trip_s()))
        self.resend_wait = self.held_s / 2
        self.nearly_complete_at = 0.0

    def items(self, _claims: tuple[bytes, ...], _chosen: bool) -> tuple[QueryItem, ...]:
        return ()

    def message(self, _server: int) -> bytes:
        return JointEnqueue(self._request, self._tickets).pack(self.number)

    def is_nearly_complete(self) -> bool:
        """Return whether at most b calls of a quorum are missing."""
        return self.replies >= self._context.quorums.q - self._context.quorums.b

    def shorten_hold(self, now: float) -> None:
        """Do not wait long for the last calls: a liar may never call, and a rival stays first at a lagging server."""
        if self.is_nearly_complete():
            self.nearly_complete_at = self.nearly_complete_at or now
            wait_s = min(_LAST_CALLS_MAX_S, _LAST_CALLS_SHARE * self._request.hold_ms / 1000)
            self.held_s = min(self.held_s, now - self.began + wait_s)
            self.probe_at = self.began + self.held_s

    def judge(self, final: bool) -> bool | None:
        """Return True once the objects are ready for an update, or a quorum has called and no more is expected soon."""
        if not self._context.quorums.contains_quorum(self.replied):
            return None
        return True if final or self._context.planner.method_views(self.objects[0], frozenset()) is not None else None

    def _answers(self) -> list[bytes]:
        replies = [matching.reply for matching in self.alike for _ in servers_of(matching.servers)]
        return [reply.results[0].answer if isinstance(reply, QueryReply) else b"" for reply in replies]

    def lacks_places(self) -> bool:
        """Return whether b+1 servers gave no place, so that their queues differ from the others'."""
        refusing = [m.servers for m in self.alike if isinstance(m.reply, QueryReply) and not m.reply.results[0].answer]
        return self._context.quorums.exceeds_malevolent(sum(refusing))

    def met_turns(self) -> bool:
        """Return whether all but b of the calls say that turns explain the wait."""
        return sum([not answer.startswith(IN_TURNS) for answer in self._answers()]) <= self._context.quorums.b

    def passed(self) -> int:
        """Return how many waiters were served first, by the servers' median, or -1 if most have given no place."""
        told = [answer.removeprefix(IN_TURNS) for answer in self._answers()]
        counts = [int(digits[:_COUNT_DIGITS]) if digits.isdigit() else -1 for digits in told]
        return sorted(counts)[len(counts) // 2]
