"""Decide which client may update a contended object now, and tell the others to wait.

Two mechanisms take part.  The *queue* (:mod:`contention_queue`) orders clients that cooperate.  *Turns*
(:mod:`time_slicing`) are time slices on the :mod:`common_clock`, which a client asks for when the queue fails it.
While an object has turns, they decide which client is first, and the queue decides which of its connections.

Safety needs one thing of them: a waiter that is called has lost its offer.  Without contention, ``turns.contests`` and
``queue.fronts`` are empty, and the replica tests them to skip all of this.
"""

from collections.abc import Sequence
from typing import Final

from qunfs.protocol.model.errors import ObjectDamaged
from qunfs.protocol.model.history import Candidate, ReplicaHistory
from qunfs.protocol.model.messages import (
    IN_TURNS,
    QUEUE_UP,
    AskTurns,
    ClockQuestion,
    FollowUpResult,
    QueryItem,
    QueryReply,
    QueryResult,
    SignedHistory,
    Status,
    UpdateReply,
)
from qunfs.protocol.model.operation import Code
from qunfs.protocol.model.riders import BEFORE_NAMES, object_in
from qunfs.protocol.replica.admission import OVER_LIMIT_COST, Rights, WastedWorkLimit
from qunfs.protocol.replica.common_clock import CommonClock
from qunfs.protocol.replica.contention_queue import ContentionQueue, Waiter
from qunfs.protocol.replica.queries import Reader
from qunfs.protocol.replica.time_slicing import Turns


def _reasons_for_wait[OriginT](waiter: Waiter[OriginT]) -> bytes:
    """Return what a client needs to judge whether its wait was fair, or whether to ask for turns."""
    only_turns_delayed = waiter.met_turns and not waiter.met_others
    return b"%s%d" % (IN_TURNS if only_turns_delayed else b"", waiter.passed)


def reply_to_rider[OriginT](
    rider: Waiter[OriginT], answer: bytes, record: Candidate, histories: Sequence[SignedHistory]
) -> bytes:
    """Tell a waiter that its offer has run in a record, after which the record's objects have these histories."""
    home = histories[record.objects.index(rider.objects[0])]
    other = object_in(rider.name)
    result = FollowUpResult(other, histories[record.objects.index(other)], record.lt, Code.OK, answer)
    call = QueryResult(Code.OK, (record.lt,), _reasons_for_wait(rider), (home,), result)
    return QueryReply((call,)).pack(rider.number)


class ContentionControl[OriginT]:
    """One replica's queue and turns, and the replies that enforce them."""

    def __init__(self, clock: CommonClock, wasted_work: WastedWorkLimit) -> None:
        self.queue: Final[ContentionQueue[OriginT]] = ContentionQueue()
        self.turns: Final = Turns()
        self._clock = clock
        self._wasted_work = wasted_work

    def is_active(self) -> bool:
        """Return whether any object has turns or waiters, so that the replica must tick."""
        return len(self.turns.contests) > 0 or len(self.queue.fronts) > 0 or len(self.queue.to_call) > 0

    # ---- turns

    def ask_for_turns(self, client: int, message: AskTurns, now: float, wall_ns: int) -> None:
        """Handle a client's request to start turns on objects, or to claim its turn before it reads them."""
        time = self._clock.read(now, wall_ns)
        if message.begin:
            self.turns.begin(client, message.objects, time)
        self.turns.wait(client, message.objects, time)
        self.follow_turns(now, wall_ns)

    def follow_turns(self, now: float, wall_ns: int, is_tick: bool = False) -> None:
        """Reorder the queue if the turn has passed to another client."""
        self.queue.follow(self.turns, self._clock.read(now, wall_ns), now, is_tick)

    def tick_turns(self, now: float, wall_ns: int) -> list[tuple[int, bytes]]:
        """End expired turns and synchronize the clock.  Return the (server, payload) pairs to send."""
        self.turns.end(self._clock.read(now, wall_ns))
        question = ClockQuestion().pack(self._clock.number(now))
        questions = [(server, question) for server in self._clock.round(now, wall_ns)]
        self.follow_turns(now, wall_ns, is_tick=True)
        return questions

    def ignores(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> bool:
        """Return whether to drop a request without a reply, because the client keeps sending out of turn."""
        time = self._clock.read(now, wall_ns)
        if not self.turns.is_ignoring_waits(client, objects, time) or self.turns.wait(client, objects, time) <= 0:
            return False
        self._wasted_work.charge(client, OVER_LIMIT_COST, now)
        return True

    def check_turn(self, client: int, objects: Sequence[int], now: float, wall_ns: int) -> UpdateReply | None:
        """Return a BUSY reply with the number of microseconds to wait, or None if it is the client's turn."""
        time = self._clock.read(now, wall_ns)
        wait_s = self.turns.wait(client, objects, time)
        if not wait_s:
            return None
        self.turns.count_wait_reply(client, objects, time)
        return UpdateReply(Status.BUSY, answer=b"%d" % (wait_s * 1e6))

    # ---- the queue

    def check_turn_and_queue(
        self, origin: OriginT, client: int, record: Candidate, own: list[ReplicaHistory], now: float, wall_ns: int
    ) -> UpdateReply | None:
        """Return a BUSY reply if a record's sender must wait for its turn or join the queue, or else None."""
        if self.turns.contests:
            out_of_turn = self.check_turn(client, record.objects, now, wall_ns)
            if out_of_turn is not None:
                return out_of_turn
            self.follow_turns(now, wall_ns)
        if not self.queue.fronts:
            return None
        ticket = self._ticket_for(origin, record, own)
        if not ticket:
            return None
        if any(obj in self.turns.contests and self.queue.bars(origin, obj) for obj in record.objects):
            # It is this client's turn, but another of its connections is at the front.  Ask for the shortest wait.
            return UpdateReply(Status.BUSY, answer=b"1")
        return UpdateReply(Status.BUSY, answer=QUEUE_UP + b"%d" % ticket)

    def _ticket_for(self, origin: OriginT, record: Candidate, own: list[ReplicaHistory]) -> int:
        """Return a ticket if the sender must wait in the queue first, or else 0.

        The ticket is the object's next logical time.  If the request builds on a later record than this replica has,
        the replica's queue is out of date too, and so does not hold up the request.
        """
        for place, obj in enumerate(record.objects):
            latest = own[place].latest.lt
            if self.queue.bars(origin, obj) and record.conditioned_on(obj) <= latest:
                return latest.time + 1
        return 0

    def enqueue(self, waiter: Waiter[OriginT], rights: Rights | None, now: float) -> None:
        """Give a client a place in the queue, or let it leave.  A sender without rights is answered without a place."""
        request = waiter.request
        is_leaving = not request.hold_ms
        if is_leaving:
            self.queue.leave(waiter.origin, now, request.lot, request.ticket)
            if rights is not None:
                self.queue.step_back(waiter.client, request.objects, request.ticket, now)
        elif rights is None:
            self.queue.to_call.append(waiter)
        else:
            self.queue.join(waiter, rights, now)

    def call_waiters(self, reader: Reader, bytes_max: int, now: float) -> list[tuple[OriginT, bytes]]:
        """Return the replies to the waiters that have reached the front or got no place, with their addresses."""
        called = self.queue.to_call
        self.queue.to_call = []
        replies: list[tuple[OriginT, bytes]] = []
        for waiter in called:
            has_offered = waiter.offer is not None
            waiter.offer = None  # Its client takes this reply as the promise that the offer never runs here.
            try:
                waiter.times = {obj: reader.store.history(obj).latest.lt.time for obj in waiter.objects}
                waiter.time = max(waiter.times.values())
                if not waiter.is_due_a_reply():
                    continue
                reply = self._call_for(waiter, has_offered, reader, bytes_max, now)
            except ObjectDamaged:
                reply = UpdateReply(Status.BUSY).pack(waiter.number)
            replies.append((waiter.origin, reply))
        return replies

    def _call_for(self, waiter: Waiter[OriginT], can_share: bool, reader: Reader, bytes_max: int, now: float) -> bytes:
        """Build a waiter's call: its objects' present histories, the reasons for its wait, and the offers behind it."""
        item = QueryItem(waiter.objects, (b"",) * len(waiter.objects), want_auth=True)
        parts = reader.answer((item,), None, bytes_max, waiter.client, now)
        has_place = waiter.hold_s != 0
        answer = _reasons_for_wait(waiter)
        if can_share and waiter.objects[0] not in self.turns.contests:  # A turn is one client's.
            answer += BEFORE_NAMES + b"".join(self.queue.offers_behind(waiter))
        parts.set_answer(answer if has_place else b"")
        return parts.pack(waiter.number)
