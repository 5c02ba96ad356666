"""A mount's protocol client, which decides whether an operation runs locally or at the replicas, and in what order.

Going to a quorum of replicas costs a round trip.  A mount that works alone can avoid it with a *lease*: a promise that
other clients will ask before they change certain objects, which are then *delegated* to the mount.  The mount, as the
*holder* of the lease, keeps a copy of each such object.  It answers queries from the copies.  It may also run an update
on them, acknowledge it, and send it later from the *write-back queue*, in a batch called a *chain*.

``CachingClient``, the base class, does that local work.  ``Holder`` adds everything that involves the replicas.  It
does no I/O: the driver submits operations, gets a *ticket* for each, and collects messages and results from
``take_output``.  A submitted operation is in one of three places:

    index           the operation                                           moves on when
    _held_back      waits for queued updates to reach the replicas          a chain ends
    _sent           is running at the replicas                              it completes
    _answered       has its result, from the copies or from the replicas    the driver takes the output

The simple way would be to send whatever the copies cannot handle at once.  But the replicas lack the queued updates,
and the copies lack the updates in flight.  A mount could then miss a file that it has just created, or rename it at
the replicas before it exists there.  These rules prevent that:

1. An update is sent only after all that were queued before it, so the replicas never have it without those.
2. A query is sent only after the queued updates of its own objects.  Answers about other objects that come with it are
   discarded if anything was queued.
3. An object is *busy* while an update of it is held back or sent.  Its copy then answers no query and takes no queued
   update.
4. The result of an update comes with a *report* of the rows that it changed, which brings the copies up to date.  If
   the update's effect is unknown, its copies are dropped.  That is always safe, and costs only round trips.
5. A lease is returned only when the queue is empty, because other clients then go ahead at once.

The holder also starts operations of its own, whose results go to ``_callbacks`` instead of the driver:

* After enough updates it opens a lease, and keeps renewing it (see ``lease_lifecycle.py``).
* It *takes* an object that it often changes, which means that it asks for the object's delegation.  The objects that it
  creates under the lease are delegated from the start.
* It sends the chains, one at a time (see ``write_back_sender``).  If one does not end as the copies predicted, the
  holder stops relying on the lease and drops all copies.
* It sends heartbeats while the queue drains slowly, so that waiting clients do not take it for dead.
* It moves the lease through its stages when a reader asks for a flush, and returns the lease after it has ended.

docs/internals/leases.md has the rules for the replicas and the other clients.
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
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import BytesLost, QunfsError, Superseded
from qunfs.protocol.model.lease import TAKE
from qunfs.protocol.model.limits import DEFAULT_LIMITS, Limits, is_misdated
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import NO_ARGUMENT, Code, Credentials
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.protocol.replica.execution import Execution

TAKE_AFTER: Final = 8
"""Updates of an existing object after which the mount requests its delegation, and again at each doubling."""
TAKE_AFTER_WAITING: Final = 2
"""The same number if the last update had to wait for the write-back queue, which costs several round trips more."""
_COUNTED_MAX: Final = 4096
"""Number of objects whose updates are counted.  Beyond it, all counts start again."""
_NEW_DIRECTORIES_MAX: Final = 16


class _ForwardedRequest:
    """Queries or an update to send to the replicas.  A request without calls only waits for the write-back queue."""

    def __init__(self, ticket: int, calls: list[Call], is_update: bool, after: int, began: float) -> None:
        self.ticket = ticket
        self.calls = calls
        self.is_update = is_update
        self.began = began
        self.after = after
        """Number of the write-back queue entry that the replicas must have before this request is sent."""
        self.may_follow = True
        """True if a LOOKUP's answer may bring answers about the object that it finds, because nothing was queued."""
        self.has_waited = False
        """True if the request was held back for the write-back queue."""
        self.has_stale_report = False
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
        """The requests that wait for the write-back queue, oldest first."""
        self._sent: dict[int, _ForwardedRequest] = {}
        """Map from ticket to request, for those that are running at the replicas."""
        self._callbacks: dict[int, Callable[[Completion], None]] = {}
        """Map from ticket to completion callback, for operations that the holder started itself."""
        self._lease_ticket = self._step_ticket = self._heartbeat_ticket = self._return_ticket = 0
        """Tickets of the running operations that renew the lease, change its stage, send a heartbeat and return it.

        Each is 0 while that operation is not running.
        """
        self._updates_of: dict[int, int] = {}
        """Map from an object to the number of updates that were sent for it while it had no copy."""
        self._new_directories: deque[int] = deque(maxlen=_NEW_DIRECTORIES_MAX)
        """The most recent directories that this mount created without a lease."""
        self._directories_to_take: deque[tuple[int, Credentials]] = deque(maxlen=_NEW_DIRECTORIES_MAX)
        """The new directories that were changed since, each with the credentials of the user who changed it."""
        self._pending_actions: deque[tuple[int, int, Callable[[], None]]] = deque()
        """The actions given to :meth:`afterwards`, each with the queue entry that it waits for, and its object."""
        self._answered: list[Completion] = []
        """The results for the driver.  Those in ``completions`` have yet to be applied to the copies."""

    # ---- interface for the driver

    def submit_query(self, calls: Sequence[Call], now: float) -> int:
        """Answer queries from the copies, or send them after the queued updates of their objects.  Return a ticket."""
        answers = self.answer_here(calls, now)
        if answers is not None:
            return self._complete_locally(answers)
        request = _ForwardedRequest(self._new_ticket(), list(calls), False, self._last_entry_on(calls), now)
        request.may_follow = not self.backlog.entries
        return self._forward(request)

    def submit_update(self, call: Call, now: float) -> int:
        """Queue an update for write-back, or else send it after the whole queue.  Return a ticket."""
        answer = self.write_back_here(call, now)
        if answer is not None:
            return self._complete_locally(answer)
        return self._write_through(call.under(self.lifecycle.lease))

    def chain_due(self) -> float | None:
        """Return the time from which :meth:`take_output` sends the next batch of queued updates, or None."""
        # Once the lease has ended, or a reader has asked for a flush, other clients may be waiting for the queue.
        is_awaited = bool(self._held_back) or not self.lifecycle.lease or self.lifecycle.is_asked()
        return self.sender.due(is_awaited)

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
        if call.home:
            return super().submit_update(call, now)
        return super().submit_query([call], now)

    def resign(self, now: float) -> None:
        """Stop using delegations: send the queued updates, return the lease, and open no other."""
        self._mode = Mode.NONE
        self.lifecycle.end()
        if self._lease_ticket:
            del self._callbacks[self._lease_ticket]
            super().cancel(self._lease_ticket, now)
            self._lease_ticket = 0

    def afterwards(self, obj: int, action: Callable[[], None]) -> None:
        """Call ``action`` once the replicas have all queued updates of an object, or never if they refuse one."""
        if obj in self.backlog.last_of:
            self._pending_actions.append((self.backlog.added, obj, action))
        elif obj not in self.sender.lost_objects:
            action()

    def removed(self, obj: int) -> None:
        if obj in self.backlog.last_of:  # Wait, since replies to its queued updates would refill the history cache.
            self.afterwards(obj, lambda: self.removed(obj))
        else:
            super().removed(obj)

    def cancel(self, ticket: int, now: float) -> None:
        """Stop waiting for an operation.  A cancelled update may still take effect, so its copies are dropped."""
        request = self._sent.pop(ticket, None)
        for waiting in self._held_back:
            if waiting.ticket == ticket:
                request = waiting
                self._held_back.remove(waiting)
                break
        if request is not None and request.is_update:
            self._count_busy(request.calls[0], -1)
            self._drop_copies(request.calls[0])
            self._ignore_reports(request.calls[0].home)
        super().cancel(ticket, now)

    def take_output(self) -> Output:
        """Process the completed operations, start the work that is due, and return the messages and results.

        Each of those steps can cause more of the other, so they repeat until nothing has completed.
        """
        self._start_due_work()
        while self.completions:
            completions = self.completions
            self.completions = []
            for completion in completions:
                self._completed(completion)
            self._start_due_work()
        self.completions = self._answered
        self._answered = []
        return super().take_output()

    def next_tick(self) -> float | None:
        return _earlier(_earlier(super().next_tick(), self.chain_due()), self._heartbeat_due())

    def overdue(self, since: float) -> list[float]:
        began = super().overdue(since)
        # One operation renews the lease for as long as that lasts, so its age is no sign of trouble.
        renewal = self._works.get(self._lease_ticket)
        if renewal is not None and renewal.began <= since:
            began.remove(renewal.began)
        return began + [request.began for request in self._held_back if request.began <= since]

    def _complete_locally(self, result: object) -> int:
        """Complete an operation without the replicas, and return its ticket."""
        ticket = self._new_ticket()
        self._answered.append(Completion(ticket, result, None))
        return ticket

    # ---- requests to the replicas

    def _last_entry_on(self, calls: Sequence[Call]) -> int:
        """Return the number of the last queued update of any of these calls' objects, or 0."""
        last_of = self.backlog.last_of
        if not last_of:
            return 0
        last = 0
        for call in calls:
            for obj, _ in call.objects:
                last = max(last, last_of.get(obj, 0))
        return last

    def _write_through(self, call: Call) -> int:
        """Send an update after the whole write-back queue, so that the replicas never have it without earlier ones."""
        if call.method == TAKE:
            # An object has one lease at a time.  The replicas may replace those that this client has seen returned.
            call = replace(call, argument=pack(self._context.exemptions.returned))
        self._count_busy(call, 1)
        return self._forward(_ForwardedRequest(self._new_ticket(), [call], True, self.backlog.added, self._now))

    def _forward(self, request: _ForwardedRequest) -> int:
        """Send a request, or hold it back until the replicas have the queued updates before it.  Return its ticket."""
        if self._must_wait(request):
            request.has_waited = True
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
        if request.is_update and self._names_file_with_losses(request.calls[0]):
            error = BytesLost("cannot rename or link a file that has lost bytes: rewrite it, or copy it")
            self.completions.append(Completion(request.ticket, None, error))
        elif request.is_update:
            self._submit(update(self._context, request.calls[0]), self._now, request.calls[0], request.ticket)
        elif request.calls:
            self._note_expected(request)
            self._submit(fetch(self._context, request.calls), self._now, None, request.ticket)
        else:
            self.completions.append(Completion(request.ticket, [], None))

    def _names_file_with_losses(self, call: Call) -> bool:
        """Return whether a call renames or links a file that has lost writes.

        This is checked at send time, since the call may have waited behind the update that lost them.
        """
        has_lost_writes = self.has_lost_writes
        if has_lost_writes is None or not self.sender.lost_objects:
            return False
        member = as_member(call, self.wall_ns, self._context.limits.protocol)
        return True in [has_lost_writes(obj) for obj in named_by(member)]

    def _note_expected(self, request: _ForwardedRequest) -> None:
        """Record what cached copies that are due for revalidation would answer, to compare with the replicas."""
        for index, call in enumerate(request.calls):
            obj = call.objects[0][0]
            if self.lifecycle.copies.has(obj) and not self.lifecycle.copies.is_trusted(obj, self._now):
                run = self._query_copy(call)
                if run is not None:
                    request.expected.append((index, run))

    def _completed(self, completion: Completion) -> None:
        """Apply a completed operation to the copies, and pass its result to the driver or to its callback."""
        request = self._sent.pop(completion.ticket, None)
        if request is not None and request.is_update:
            completion = self._update_completed(request, completion)
        elif request is not None and completion.error is None:
            completion = self._query_completed(request, completion)
        callback = self._callbacks.pop(completion.ticket, None)
        if callback is None:
            self._answered.append(completion)
        else:
            callback(completion)

    def _query_completed(self, request: _ForwardedRequest, completion: Completion) -> Completion:
        """Confirm or drop the old copies, by comparing what they would have answered with the replicas' answers."""
        answers: list[Answer] = completion.result
        for index, run in request.expected:
            obj = request.calls[index].objects[0][0]
            if run.answer != answers[index].value:
                self.lifecycle.copies.drop(obj)
            elif run.code is Code.OK:  # A successful answer includes the ctime, which every change advances.
                self.lifecycle.copies.confirm(obj, request.began)
        return completion if request.may_follow else _without_followed(completion)

    def _update_completed(self, request: _ForwardedRequest, completion: Completion) -> Completion:
        """Apply the row changes that came with an update's result to the cached copies, and return the bare result."""
        call = request.calls[0]
        copies = self.lifecycle.copies
        self._count_busy(call, -1)
        if completion.error is not None:
            self._drop_copies(call)
            return completion
        answer, changes = split_report(completion.result)
        # Under an earlier lease, or none, other clients may have changed the objects since the update ran.
        if request.has_stale_report or call.lease != self.lifecycle.lease:
            self._drop_copies(call)
        elif changes is not None:
            self.lifecycle.used = self._now
            for obj, _ in call.objects:
                if obj in changes:
                    copies.change(obj, dict(changes[obj]), request.began)
                    copies.confirm(obj, request.began)
                else:  # The replicas report only the objects that are still delegated and that nobody else has changed.
                    copies.drop(obj)
        if self._mode is not Mode.NONE and call.method != TAKE:
            self._note_new_directories(call, answer)
            self._request_delegations(call, TAKE_AFTER_WAITING if request.has_waited else TAKE_AFTER)
        return Completion(completion.ticket, answer, None)

    def _count_busy(self, call: Call, change: int) -> None:
        """Add ``change`` to the number of unfinished updates of each of a call's objects."""
        for obj, _ in call.objects:
            count = self._busy.pop(obj, 0) + change
            if count:
                self._busy[obj] = count

    def _drop_copies(self, call: Call) -> None:
        """Drop the copies of an update's objects, because its effect on them is unknown."""
        for obj, _ in call.objects:
            self.lifecycle.copies.drop(obj)

    def _ignore_reports(self, home: int) -> None:
        """Ignore the row changes that will be reported for in-flight updates with a cancelled update's ``home`` object.

        The cancelled update may still run in the same batch, after an update whose reported rows would be cached as a
        new, and then stale, copy.
        """
        for request in self._sent.values():
            if request.is_update and request.calls[0].home == home:
                request.has_stale_report = True

    # ---- operations that the holder starts itself

    def _request_delegations(self, call: Call, take_after: int) -> None:
        """Count a completed update, then open a lease or request the delegation of an object that is changed often."""
        self.lifecycle.written_through += 1
        if self.is_crowded(call.home):
            self.lifecycle.note_contention()
        if self._is_shared(call):
            self._updates_of.pop(call.home, None)
            return
        if not self._lease_ticket and self.lifecycle.wants_lease(self._now, self._mode is Mode.ASYNC):
            self._lease_ticket = self._submit(
                self.lifecycle.hold(call.credentials, self._mode is Mode.ASYNC), self._now
            )
            self._callbacks[self._lease_ticket] = self._lease_ended
        if not self.lifecycle.lease or self.lifecycle.copies.has(call.home):
            return
        if len(self._updates_of) > _COUNTED_MAX:
            self._updates_of.clear()
        count = self._updates_of.get(call.home, 0) + 1
        self._updates_of[call.home] = count
        # The replicas refuse to delegate a large object, for example, so ask again only at each power of two.
        if count >= take_after and count.bit_count() == 1:
            self._take(tuple([pair for pair in call.objects if pair[0] == call.home]), call.credentials)

    def _is_shared(self, call: Call) -> bool:
        """Return whether an update shows that others use its object too.  A delegation would make them all wait."""
        is_locking = call.method.startswith(LOCK) and not call.method.startswith(UNDER)
        return is_locking or self.is_crowded(call.home)

    def _note_new_directories(self, call: Call, answer: bytes) -> None:
        """Track directories created without a lease, and request their delegation once they are changed.

        The top of a new tree is created before the lease and seldom changed, but it is on the path of everything below
        it.
        """
        if call.home in self._new_directories:
            self._new_directories.remove(call.home)
            self._directories_to_take.append((call.home, call.credentials))
        if call.fresh and not call.lease and status_of(answer) is nfsstat3.NFS3_OK:
            self._new_directories.extend(filter(is_directory, call.fresh))

    def _take(self, objects: tuple[tuple[int, str], ...], credentials: Credentials) -> None:
        """Ask for the delegation of one object, given as its id and type.  The report that follows creates its copy."""
        take = Call(TAKE, objects, NO_ARGUMENT, credentials, objects[0][0], lease=self.lifecycle.lease)
        self._callbacks[self._write_through(take)] = lambda _: None

    def _lease_ended(self, _completion: Completion) -> None:
        self._lease_ticket = 0
        self._updates_of.clear()
        self.lifecycle.end()
        self.lifecycle.pause(self._now)

    def _start_due_work(self) -> None:
        """Start the work that is due: request delegations, send queued updates, and maintain or return the lease."""
        while self.lifecycle.lease and self._directories_to_take:
            obj, credentials = self._directories_to_take.popleft()
            self._take(((obj, type_of(obj)),), credentials)
        due = self.chain_due()
        if due is not None and due <= self._now:
            self._send_chain()
        due = self._heartbeat_due()
        if due is not None and due <= self._now:
            first = self.backlog.entries[0].member  # Its lease may have ended, or be that of an earlier mount.
            self._heartbeat_ticket = self._submit(
                self.lifecycle.heartbeat(first.lease, first.credentials), self._now, at_once=True
            )
            self._callbacks[self._heartbeat_ticket] = self._heartbeat_ended
        if not self._step_ticket and self.lifecycle.wants_step(not self.backlog.entries):
            self._step_ticket = self._submit(self.lifecycle.step(), self._now, at_once=True)
            self._callbacks[self._step_ticket] = self._step_ended
        if self.lifecycle.owed and not self._return_ticket and self._may_give_back():
            self._return_ticket = self._submit(self.lifecycle.give_back(), self._now, at_once=True)
            self._callbacks[self._return_ticket] = self._return_ended

    def _heartbeat_due(self) -> float | None:
        """Return when to send the next heartbeat, which tells waiting clients that queued updates are still coming.

        Return None if none is needed.  None is sent while the queue is stuck, since other clients should not wait for
        an operator to unblock it.
        """
        if self._heartbeat_ticket or not self.backlog.entries or self.sender.obstacle is not None:
            return None
        return self.lifecycle.heartbeat_due()

    def _heartbeat_ended(self, _completion: Completion) -> None:
        self._heartbeat_ticket = 0

    def _step_ended(self, _completion: Completion) -> None:
        self._step_ticket = 0

    def _may_give_back(self) -> bool:
        return not self.lifecycle.lease and not self.is_lease_needed() and not self.backlog.entries

    def _return_ended(self, _completion: Completion) -> None:
        self._return_ticket = 0
        self.lifecycle.owed = b""

    def _send_chain(self) -> None:
        """Send the next batch of queued updates."""
        chain = self.sender.next_chain(self._now)
        began = self._now
        if chain is None:  # The journal cannot be written.
            self.lifecycle.end()
            self._release_held_back(self.sender.obstacle)
            return
        self.counters["chains"] += 1
        call = self._while_fresh(chain)
        run = self._resend(call) if self.backlog.inherited else update(self._context, call)
        ticket = self._submit(run, self._now, at_once=True)
        self._callbacks[ticket] = lambda completion: self._chain_ended(chain, completion, began)

    def _resend(self, chain: Call) -> Running:
        """Send a chain from an earlier mount's journal, unless its lease is over.

        A lease is returned or replaced only after its queue was sent, and the replicas never forget that.  They forget
        the queue's session only when the chains of a later lease need the space.
        """
        is_over = yield from self.lifecycle.is_over(chain.members[0].lease, chain.credentials)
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
        """Handle the outcome of a batch that was sent at time ``began``, and resume whatever waited for it."""
        if completion.error is not None and not self.is_fresh(oldest_stamp(chain.members)):
            # The retries were stopped because the blocks are too old.  The file layer stores them again.
            self.sender.again()
            return
        copies_were_right = self.sender.ended(chain, completion, self._now, self.wall_ns)
        if copies_were_right:
            for obj, _ in chain.objects:
                self.lifecycle.copies.confirm(obj, began)
        else:
            self.lifecycle.end()
        while self._pending_actions and self._pending_actions[0][0] <= self.backlog.done:
            _, obj, action = self._pending_actions.popleft()
            self.afterwards(obj, action)  # It waits again if more updates of the object were queued meanwhile.
        self._release_held_back(self.sender.obstacle)

    def _release_held_back(self, obstacle: QunfsError | None) -> None:
        """Retry the requests that waited for the write-back queue, or fail them with ``obstacle`` if it is stuck."""
        waiting = self._held_back
        self._held_back = []
        if waiting and self._mode is Mode.ASYNC:
            waiting = self._queue_those_that_fit(waiting)
        for request in waiting:
            if obstacle is None:
                self._forward(request)
            else:  # Fail it as if the replicas had, so that its objects stop being busy.
                self._sent[request.ticket] = request
                self.completions.append(Completion(request.ticket, None, obstacle))

    def _queue_those_that_fit(self, waiting: list[_ForwardedRequest]) -> list[_ForwardedRequest]:
        """Add the waiting updates that now fit to the write-back queue, and return the requests that remain.

        So an update that found the queue full need not wait until it is empty.
        """
        # Busy objects take no queued update, so first stop counting the waiting updates themselves.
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
        """Try to queue an update that has been held back.  Return its answer, or None if it must keep waiting."""
        if call.method == TAKE or self._names_file_with_losses(call):
            return None
        return self.write_back_here(call, self._now)


def _earlier(first: float | None, second: float | None) -> float | None:
    """Return the earlier of two times, where None means never."""
    if second is None or (first is not None and first < second):
        return first
    return second


def _without_followed(completion: Completion) -> Completion:
    """Strip the piggybacked answers about looked-up objects, which may not reflect this mount's queued updates."""
    return Completion(completion.ticket, [Answer(answer.value) for answer in completion.result], None)
