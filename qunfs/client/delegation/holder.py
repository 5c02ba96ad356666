"""A mount's protocol client, which holds leases and decides what to send to the replicas and when (delegations.md).

Operations that the base class cannot answer or queue locally go to the replicas, whose reply to an update also
refreshes the local copies.  Each such operation first waits for the queued updates that it could overtake.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from qunfs.client.delegation.caching_client import CachingClient, Mode
from qunfs.client.delegation.commit_timestamps import oldest_stamp
from qunfs.client.delegation.conflicts import named_by, status_of
from qunfs.client.delegation.object_copies import split_report
from qunfs.objects.codes import nfsstat3
from qunfs.objects.contents import FRESH_NS
from qunfs.objects.ids import is_directory, type_of
from qunfs.objects.locks import LOCK, UNDER
from qunfs.protocol.client.context import Running
from qunfs.protocol.client.history_cache import OBJECTS_KEPT
from qunfs.protocol.client.query import fetch
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import BUFFERS, Completion, Output
from qunfs.protocol.client.update import update
from qunfs.protocol.client.update_batching import as_member
from qunfs.protocol.model.errors import BytesLost, QunfsError, Superseded
from qunfs.protocol.model.lease import TAKE
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits, is_misdated
from qunfs.protocol.model.operation import NO_ARGUMENT, Answer, Call, Code, Credentials, Registry
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica.execution import Execution

TAKE_AFTER: Final = 8
"""Updates of an existing object after which the mount requests its delegation, and again at each doubling."""
_COUNTED_MAX: Final = 4096
_MADE_MAX: Final = 16


class _ForwardedRequest:
    """Queries or an update to send to the replicas.  A request without calls only waits for the write-back queue."""

    __slots__ = ("after", "began", "calls", "expected", "is_spoilt", "is_update", "may_follow", "ticket")

    def __init__(self, ticket: int, calls: list[Call], is_update: bool, after: int, began: float) -> None:
        self.ticket = ticket
        self.calls = calls
        self.is_update = is_update
        self.began = began
        self.after = after
        """Number of the write-back queue entry that the replicas must have before this request is sent."""
        self.may_follow = True
        self.is_spoilt = False
        """True if the changed rows that the replicas report for this update may be outdated when they arrive."""
        self.expected: list[tuple[int, Execution]] = []
        """For each query on a cached copy that is due for revalidation, the call's index and the copy's answer."""


class Holder(CachingClient):
    """A client that can hold delegations.  It behaves like a plain ``Client`` until :meth:`delegate` is called."""

    def __init__(
        self,
        identity: Identity,
        quorums: QuorumSystem,
        registry: Registry,
        uniform: Callable[[], float],
        limits: Limits = DEFAULT_LIMITS,
        buffers: int = BUFFERS,
        objects_kept: int = OBJECTS_KEPT,
    ) -> None:
        super().__init__(identity, quorums, registry, uniform, limits, buffers, objects_kept)
        self.fresh_ns = FRESH_NS
        """Maximum time between storing a file's new blocks and sending the queued update that commits them."""
        self.on_awaited: Callable[[], None] | None = None
        """Called when a request starts to wait for the write-back queue."""
        self.has_lost_writes: Callable[[int], bool] | None = None
        """Callback that returns whether a file has lost writes.  Such a file must not be renamed or linked."""
        self.is_lease_needed: Callable[[], bool] = bool
        """Callback that returns whether the kernel's caches still rely on the lease, which delays returning it."""
        self._held_back: list[_ForwardedRequest] = []
        self._sent: dict[int, _ForwardedRequest] = {}
        self._own: dict[int, Callable[[Completion], None]] = {}
        """Map from ticket to completion callback, for operations that the holder started itself."""
        self._lease_ticket = self._step_ticket = self._heartbeat_ticket = self._return_ticket = 0
        """Tickets of the running operations that renew the lease, change its stage, send a heartbeat and return it.

        Each is 0 while that operation is not running.
        """
        self._updates_of: dict[int, int] = {}
        self._made: deque[int] = deque(maxlen=_MADE_MAX)
        """The most recent directories that this mount created without a lease."""
        self._wanted: deque[tuple[int, Credentials]] = deque(maxlen=_MADE_MAX)
        """Directories from ``_made`` that were changed since, with the user's credentials.  They will be delegated."""
        self._afterwards: deque[tuple[int, int, Callable[[], None]]] = deque()
        self._answered: list[Completion] = []

    # ---- interface for the driver

    def submit_query(self, calls: Sequence[Call], now: float) -> int:
        answers = self.answer_here(calls, now)
        if answers is not None:
            return self._answer(answers)
        request = _ForwardedRequest(self._new_ticket(), list(calls), False, self._last_entry_on(calls), now)
        request.may_follow = not self.backlog.entries
        return self._forward(request)

    def submit_update(self, call: Call, now: float) -> int:
        answer = self.write_back_here(call, now)
        return self._write_through(call.under(self.tenure.lease)) if answer is None else self._answer(answer)

    def chain_due(self) -> float | None:
        """Return the time from which :meth:`take_output` sends the next batch of queued updates, or None."""
        return self.sender.due(bool(self._held_back) or not self.tenure.lease or self.tenure.is_asked())

    def submit_flush(self, now: float, until: int | None = None) -> int:
        """Return the ticket of an operation that completes when the write-back queue has been sent.

        With ``until``, it waits only for the entries up to that number.
        """
        self._now = now
        after = self.backlog.added if until is None else until
        return self._forward(_ForwardedRequest(self._new_ticket(), [], False, after, now))

    def submit_ahead(self, call: Call, now: float) -> int:
        """Submit a call that bypasses the write-back queue, for work that the queue itself waits for.

        The call is an update if it has a ``home`` (the object that detects duplicates of it), and otherwise a query.
        """
        return super().submit_update(call, now) if call.home else super().submit_query([call], now)

    def resign(self, now: float) -> None:
        """Stop using delegations: send the queued updates, return the lease, and open no other."""
        self._mode = Mode.NONE
        self.tenure.end()
        if self._lease_ticket:
            del self._own[self._lease_ticket]
            super().cancel(self._lease_ticket, now)
            self._lease_ticket = 0

    def afterwards(self, obj: int, action: Callable[[], None]) -> None:
        """Call ``action`` once the replicas have all queued updates of an object, or never if they refuse one."""
        if obj in self.backlog.last_of:
            self._afterwards.append((self.backlog.added, obj, action))
        elif obj not in self.sender.spared:
            action()

    def removed(self, obj: int) -> None:
        if obj in self.backlog.last_of:  # Wait, since replies to its queued updates would refill the history cache.
            self.afterwards(obj, lambda: self.removed(obj))
        else:
            super().removed(obj)

    def cancel(self, ticket: int, now: float) -> None:
        request = self._sent.pop(ticket, None)
        for waiting in self._held_back:
            if waiting.ticket == ticket:
                request = waiting
                self._held_back.remove(waiting)
                break
        if request is not None and request.is_update:
            self._count_busy(request.calls[0], -1)
            self._drop_copies(request.calls[0])
            self._spoil_reports(request.calls[0].home)
        super().cancel(ticket, now)

    def take_output(self) -> Output:
        self._go_on()
        while self.completions:
            completions = self.completions
            self.completions = []
            for completion in completions:
                self._completed(completion)
            self._go_on()
        self.completions = self._answered
        self._answered = []
        return super().take_output()

    def next_tick(self) -> float | None:
        return _earlier(_earlier(super().next_tick(), self.chain_due()), self._heartbeat_due())

    def overdue(self, since: float) -> list[float]:
        began = super().overdue(since)
        holding = self._works.get(self._lease_ticket)
        if holding is not None and holding.began <= since:
            began.remove(holding.began)
        return began + [request.began for request in self._held_back if request.began <= since]

    def _answer(self, result: object) -> int:
        ticket = self._new_ticket()
        self._answered.append(Completion(ticket, result, None))
        return ticket

    # ---- requests to the replicas

    def _last_entry_on(self, calls: Sequence[Call]) -> int:
        last_of = self.backlog.last_of
        return max([0, *[last_of.get(obj, 0) for call in calls for obj, _ in call.objects]]) if last_of else 0

    def _write_through(self, call: Call) -> int:
        """Send an update after the whole write-back queue, so that the replicas never have it without earlier ones."""
        if call.method == TAKE:
            call = replace(call, argument=pack(self._context.exemptions.returned))
        self._count_busy(call, 1)
        return self._forward(_ForwardedRequest(self._new_ticket(), [call], True, self.backlog.added, self._now))

    def _forward(self, request: _ForwardedRequest) -> int:
        if self._must_wait(request):
            self._held_back.append(request)
            if self.on_awaited is not None:
                self.on_awaited()
        else:
            self._send(request)
        return request.ticket

    def _must_wait(self, request: _ForwardedRequest) -> bool:
        return request.after > self.backlog.done

    def _send(self, request: _ForwardedRequest) -> None:
        self._sent[request.ticket] = request
        if request.is_update and self._names_a_loss(request.calls[0]):
            error = BytesLost("cannot rename or link a file that has lost bytes: rewrite it, or copy it")
            self.completions.append(Completion(request.ticket, None, error))
        elif request.is_update:
            self._submit(update(self._context, request.calls[0]), self._now, request.calls[0], request.ticket)
        elif request.calls:
            self._note_expected(request)
            self._submit(fetch(self._context, request.calls), self._now, None, request.ticket)
        else:
            self.completions.append(Completion(request.ticket, [], None))

    def _names_a_loss(self, call: Call) -> bool:
        """Return whether a call renames or links a file that has lost writes.

        This is checked at send time, since the call may have waited behind the update that lost them.
        """
        has_lost_writes = self.has_lost_writes
        if has_lost_writes is None or not self.sender.spared:
            return False
        member = as_member(call, self.wall_ns, self._context.limits.protocol)
        return True in [has_lost_writes(obj) for obj in named_by(member)]

    def _note_expected(self, request: _ForwardedRequest) -> None:
        """Record what cached copies that are due for revalidation would answer, to compare with the replicas."""
        for place, call in enumerate(request.calls):
            obj = call.objects[0][0]
            if self.tenure.copies.has(obj) and not self.tenure.copies.is_trusted(obj, self._now):
                run = self._query_copy(call)
                if run is not None:
                    request.expected.append((place, run))

    def _completed(self, completion: Completion) -> None:
        request = self._sent.pop(completion.ticket, None)
        if request is not None and request.is_update:
            completion = self._updated(request, completion)
        elif request is not None and completion.error is None:
            completion = self._queried(request, completion)
        follows = self._own.pop(completion.ticket, None)
        if follows is None:
            self._answered.append(completion)
        else:
            follows(completion)

    def _queried(self, request: _ForwardedRequest, completion: Completion) -> Completion:
        answers: list[Answer] = completion.result
        for place, run in request.expected:
            obj = request.calls[place].objects[0][0]
            if run.answer != answers[place].value:
                self.tenure.copies.drop(obj)
            elif run.code is Code.OK:  # A successful answer includes the ctime, which every change advances.
                self.tenure.copies.confirm(obj, request.began)
        return completion if request.may_follow else _without_followed(completion)

    def _updated(self, request: _ForwardedRequest, completion: Completion) -> Completion:
        """Apply the row changes that came with an update's result to the cached copies, and return the bare result."""
        call = request.calls[0]
        copies = self.tenure.copies
        self._count_busy(call, -1)
        if completion.error is not None:
            self._drop_copies(call)
            return completion
        answer, changes = split_report(completion.result)
        if request.is_spoilt or call.lease != self.tenure.lease:
            self._drop_copies(call)
        elif changes is not None:
            self.tenure.used = self._now
            for obj, _ in call.objects:
                if obj in changes:
                    copies.change(obj, dict(changes[obj]), request.began)
                    copies.confirm(obj, request.began)
                else:
                    copies.drop(obj)
        if self._mode is not Mode.NONE and call.method != TAKE:
            self._note_made(call, answer)
            self._request_delegations(call)
        return Completion(completion.ticket, answer, None)

    def _count_busy(self, call: Call, change: int) -> None:
        for obj, _ in call.objects:
            count = self._busy.pop(obj, 0) + change
            if count:
                self._busy[obj] = count

    def _drop_copies(self, call: Call) -> None:
        """Drop the copies of an update's objects, because its effect on them is unknown."""
        for obj, _ in call.objects:
            self.tenure.copies.drop(obj)

    def _spoil_reports(self, home: int) -> None:
        """Ignore the row changes that will be reported for in-flight updates with a cancelled update's ``home`` object.

        The cancelled update may still run in the same batch, after an update whose reported rows would be cached as a
        new, and then stale, copy.
        """
        for request in self._sent.values():
            if request.is_update and request.calls[0].home == home:
                request.is_spoilt = True

    # ---- operations that the holder starts itself

    def _request_delegations(self, call: Call) -> None:
        """Count a completed update, then open a lease or request the delegation of an object that is changed often."""
        self.tenure.written_through += 1
        if self._is_shared(call):
            self._updates_of.pop(call.home, None)
            return
        if not self._lease_ticket and self.tenure.wants_lease(self._now, self._mode is Mode.ASYNC):
            self._lease_ticket = self._submit(self.tenure.hold(call.credentials, self._mode is Mode.ASYNC), self._now)
            self._own[self._lease_ticket] = self._lease_ended
        if not self.tenure.lease or self.tenure.copies.has(call.home):
            return
        if len(self._updates_of) > _COUNTED_MAX:
            self._updates_of.clear()
        count = self._updates_of[call.home] = self._updates_of.get(call.home, 0) + 1
        if count >= TAKE_AFTER and count.bit_count() == 1:
            self._take(tuple([pair for pair in call.objects if pair[0] == call.home]), call.credentials)

    def _is_shared(self, call: Call) -> bool:
        """Return whether an update shows that others use its object too.  A delegation would make them all wait."""
        return (call.method.startswith(LOCK) and not call.method.startswith(UNDER)) or self.is_crowded(call.home)

    def _note_made(self, call: Call, answer: bytes) -> None:
        """Track directories created without a lease, and request their delegation once they are changed.

        The top of a new tree is created before the lease and seldom changed, but it is on the path of everything below
        it.
        """
        if call.home in self._made:
            self._made.remove(call.home)
            self._wanted.append((call.home, call.credentials))
        if call.fresh and not call.lease and status_of(answer) is nfsstat3.NFS3_OK:
            self._made.extend(filter(is_directory, call.fresh))

    def _take(self, only: tuple[tuple[int, str], ...], credentials: Credentials) -> None:
        take = Call(TAKE, only, NO_ARGUMENT, credentials, only[0][0], lease=self.tenure.lease)
        self._own[self._write_through(take)] = lambda _: None

    def _lease_ended(self, _completion: Completion) -> None:
        self._lease_ticket = 0
        self._updates_of.clear()
        self.tenure.end()
        self.tenure.pause(self._now)

    def _go_on(self) -> None:
        """Start the work that is due: request delegations, send queued updates, and maintain or return the lease."""
        while self.tenure.lease and self._wanted:
            obj, credentials = self._wanted.popleft()
            self._take(((obj, type_of(obj)),), credentials)
        due = self.chain_due()
        if due is not None and due <= self._now:
            self._send_chain()
        due = self._heartbeat_due()
        if due is not None and due <= self._now:
            first = self.backlog.entries[0].member
            self._heartbeat_ticket = self._submit(
                self.tenure.heartbeat(first.lease, first.credentials), self._now, at_once=True
            )
            self._own[self._heartbeat_ticket] = self._heartbeat_ended
        if not self._step_ticket and self.tenure.wants_step(not self.backlog.entries):
            self._step_ticket = self._submit(self.tenure.step(), self._now, at_once=True)
            self._own[self._step_ticket] = self._stepped
        if self.tenure.owed and not self._return_ticket and self._may_give_back():
            self._return_ticket = self._submit(self.tenure.give_back(), self._now, at_once=True)
            self._own[self._return_ticket] = self._given_back

    def _heartbeat_due(self) -> float | None:
        """Return when to send the next heartbeat, which tells waiting clients that queued updates are still coming.

        Return None if none is needed.  None is sent while the queue is stuck, since other clients should not wait for
        an operator to unblock it.
        """
        if self._heartbeat_ticket or not self.backlog.entries or self.sender.obstacle is not None:
            return None
        return self.tenure.heartbeat_due()

    def _heartbeat_ended(self, _completion: Completion) -> None:
        self._heartbeat_ticket = 0

    def _stepped(self, _completion: Completion) -> None:
        self._step_ticket = 0

    def _may_give_back(self) -> bool:
        return not self.tenure.lease and not self.is_lease_needed() and not self.backlog.entries

    def _given_back(self, _completion: Completion) -> None:
        self._return_ticket = 0
        self.tenure.owed = b""

    def _send_chain(self) -> None:
        chain = self.sender.next_chain(self._now)
        began = self._now
        if chain is None:
            self.tenure.end()
            self._release(self.sender.obstacle)
            return
        self.counters["chains"] += 1
        call = self._while_fresh(chain)
        run = self._resend(call) if self.backlog.inherited else update(self._context, call)
        ticket = self._submit(run, self._now, at_once=True)
        self._own[ticket] = lambda completion: self._chain_ended(chain, completion, began)

    def _resend(self, chain: Call) -> Running:
        """Send a chain from an earlier mount's journal, unless its lease is over.

        A lease is returned or replaced only after its queue was sent, and the replicas never forget that.  They forget
        the queue's session only when the chains of a later lease need the room.
        """
        is_over = yield from self.tenure.is_over(chain.members[0].lease, chain.credentials)
        if is_over:
            raise Superseded
        return (yield from update(self._context, chain))

    def _while_fresh(self, chain: Call) -> Call:
        """Return a batch of updates with a condition that stops retries once its file data was stored too long ago.

        Such blocks may have been garbage-collected.  The replicas cannot check this: they use a commit's own time,
        which stays the same across retries.
        """
        stored = oldest_stamp(chain.members)
        return replace(chain, only_if=lambda: self.is_fresh(stored)) if stored else chain

    def is_fresh(self, stored_ns: int) -> bool:
        """Return whether a commit whose blocks were stored at ``stored_ns`` may still be sent. 0 means no commit."""
        if is_misdated(stored_ns, self.wall_ns):  # The clock was set back, so the blocks may have any age.
            return False
        return not stored_ns or self.wall_ns - stored_ns <= self.fresh_ns

    def _chain_ended(self, chain: Call, completion: Completion, began: float) -> None:
        if completion.error is not None and not self.is_fresh(oldest_stamp(chain.members)):
            self.sender.again()
            return
        if self.sender.ended(chain, completion, self._now, self.wall_ns):
            for obj, _ in chain.objects:
                self.tenure.copies.confirm(obj, began)
        else:
            self.tenure.end()
        while self._afterwards and self._afterwards[0][0] <= self.backlog.done:
            _, obj, action = self._afterwards.popleft()
            self.afterwards(obj, action)
        self._release(self.sender.obstacle)

    def _release(self, obstacle: QunfsError | None) -> None:
        """Retry the requests that waited for the write-back queue, or fail them with ``obstacle`` if it is stuck."""
        waiting = self._held_back
        self._held_back = []
        for request in self._not_written_back_now(waiting) if waiting and self._mode is Mode.ASYNC else waiting:
            if obstacle is None:
                self._forward(request)
            else:
                self._sent[request.ticket] = request
                self.completions.append(Completion(request.ticket, None, obstacle))

    def _not_written_back_now(self, waiting: list[_ForwardedRequest]) -> list[_ForwardedRequest]:
        """Add the waiting updates that now fit to the write-back queue, and return the requests that remain.

        So an update that found the queue full need not wait until it is empty.
        """
        for request in waiting:
            if request.is_update:
                self._count_busy(request.calls[0], -1)
        rest: list[_ForwardedRequest] = []
        for request in waiting:
            answer = self._write_back_late(request.calls[0]) if request.is_update else None
            if answer is not None:
                self._answered.append(Completion(request.ticket, answer, None))
                continue
            rest.append(request)
            # Keep the order: later updates of its objects stay behind it, and it stays behind earlier ones.
            if request.is_update:
                self._count_busy(request.calls[0], 1)
                request.after = max(request.after, self._last_entry_on(request.calls))
        return rest

    def _write_back_late(self, call: Call) -> bytes | None:
        if call.method == TAKE or self._names_a_loss(call):
            return None
        return self.write_back_here(call, self._now)


def _earlier(one: float | None, other: float | None) -> float | None:
    return one if other is None or (one is not None and one < other) else other


def _without_followed(completion: Completion) -> Completion:
    """Strip the piggybacked answers about looked-up objects, which may not reflect this mount's queued updates."""
    return Completion(completion.ticket, [Answer(answer.value) for answer in completion.result], None)
