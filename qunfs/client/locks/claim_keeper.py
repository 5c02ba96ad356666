"""The task that keeps a mount's claim on one file in step with the locks of its programs.

Asking the replicas for every lock would cost a round trip each time.  So locks have two levels.  A *locker*, which is
the lock manager of one mount or NFS server, decides between its own programs in a table in memory.  At the replicas it
has one *claim* for each file: the byte ranges that it may grant, and those that it is waiting for.  The replicas ensure
that no two claims conflict.  A locker that needs a range in another's claim sends a *recall*, and the holder answers by
publishing what its programs have really locked.  A claim whose holder does not answer is *revoked*.

``ClaimKeeper.run`` is the only task that sends the file's lock operations, one at a time.  It is in one of these
states:

    state         the claim                                    a new lock is granted
    no claim      does not exist                               after a claim has been published
    alone         is the whole file, and nobody has recalled   at once, from memory
    sharing       lists the ranges that are held or wanted     after the replicas have added its range
    withdrawing   is being emptied, because locks were lost    after that
    succeeding    has the ranges of an NFS server's last run   after that run has proved silent

A keeper that has seen no other locker lately asks for the whole file, and is alone if it gets it.  A recall ends that.

A lock also promises that its holder sees the previous holder's writes, and any holder may stall or die.  Hence these
rules:

1. The claim covers all locks in the table.  Once an update that gives up a range is being prepared, that range is not
   granted again.
2. After the claim has grown, the cached file is *refreshed* before the new range is granted.  That cannot be left to
   the next request, because reading a mapping sends none.
3. Before the claim shrinks, the writes made under its locks are committed.  If that fails they are discarded, because
   they would otherwise reach the file after the next holder's (see ``dependent_writes``).
4. Locks are granted only while it is certain that the claim has not been revoked (see ``claim_validity``).  If the
   claim disappears, all its locks are *lost*, and their users' changes fail until they unlock.
5. Refreshing, committing and discarding can be slow, so they run in tasks of their own.  Meanwhile the keeper answers
   recalls with "busy", or it would be taken for dead.
6. While sharing, a range that was unlocked goes back to the replicas even if a local program wants it next.  Otherwise
   two programs could pass it between them, and starve the other machines.  The exception is a *turn*: for some
   milliseconds after getting an exclusive range, the keeper may grant it again, since a handover takes far longer than
   most programs hold a lock.  That needs no refresh, as nobody else can have held the range.  Only a claim that held
   nothing gets a turn, or a loop that upgrades its lock would never return the range.  Any update of the claim's ranges
   ends the turn, so another locker's non-blocking request is refused only for a real lock.

The replicas serve waiting claims in order.  They first only *offer* a freed range, which the waiter accepts by
publishing its claim again.  So a dead waiter can be skipped quickly: it holds nothing, and need not be revoked.  A
waiter that has missed an offer gets its next range outright, so a slow one does not starve.

A file has a limited number of *slots* for claims, and a locker that finds none polls at random intervals.  One that has
had its turn on a full file ends its claim and polls like the others, so the slots are drawn by lot.

In an NFS server's grace period, a keeper copies the claim of the previous run, its *predecessor*, so that the server's
clients can reclaim their locks.  The copy has its own name, so no late update of the predecessor can change it.  That
run may be alive on a clone of the machine, and nothing on a disk can show that it is not.  So the keeper recalls the
predecessor.  Until that is revoked, even after the grace period, it grants only reclaims, and their users' changes
wait.  If it answers, the keeper gives way.

Protocol 18 refuses a copy that conflicts, or finds no slot.  The keeper then *adopts* the predecessor under its name,
recalls it, and changes none of its ranges until any holder must have stopped relying on it.  Its users' changes wait as
long.  It loses its locks if another process answers for the claim meanwhile.

docs/internals/locks.md explains why a revoked holder has stopped in time.
"""

import contextlib
import errno
import math
from collections.abc import Callable, Collection, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from qunfs.client.locks.claim_validity import ClaimObservation, ClaimValidity
from qunfs.client.locks.claims import Claim, FileClaims
from qunfs.client.locks.competing_claims import CompetingClaims
from qunfs.client.locks.dependent_writes import DependentWrites
from qunfs.client.locks.errors import LockLost, LocksUnavailable
from qunfs.client.locks.interfaces import AsyncRuntime, ClockReading
from qunfs.client.locks.locker_state import LockerState
from qunfs.client.locks.poll_pacing import BEHIND_MAX_S, PollPacing
from qunfs.client.locks.ranges import EVERYTHING, Lock, Span, covers, distinct, including, outline
from qunfs.client.locks.recall_mailbox import RELY_S
from qunfs.client.locks.recall_tracker import SILENCE_S, RecallTracker
from qunfs.client.locks.table import LockTable, Request
from qunfs.objects.codes import nfsstat3
from qunfs.objects.locks import CLAIMS_MAX, CLIENT_CLAIMS_MAX, HELD_MAX, WANTED_MAX
from qunfs.protocol.model.errors import NoSpace, QunfsError
from qunfs.protocol.model.operation import Credentials

IDLE_S: Final = 60.0
"""Idle time after which a claim without locks is released."""
LINGER_S: Final = IDLE_S / 4
"""How long an empty claim keeps an unlinked file lockable, for programs that opened it just before its removal."""
CONTENDED_S: Final = 2.0
"""How long after another client was seen locking a file only the needed ranges are claimed, not the whole file."""
BUSY_S: Final = 2.0
"""Interval at which a mount answers other clients' requests for its locks while it flushes or refreshes the file."""
RETRY_S: Final = 1.0
TURN_S: Final = 0.02
"""The longest turn.  It lasts as long as a few handovers, so that a locking loop spends most time on its work."""
ROUND_S: Final = 0.25
"""The most that the turns of all other lockers add to a wait."""
SUCCESSION_S: Final = RELY_S + 2.0
"""Silence after which an adopted claim may be changed.  Its holder has given up by then, and nobody has revoked it."""
_FIRST_ANSWER_S: Final = 1.0
"""Time that the holder of an adopted claim gets to answer another's recall, whose age is unknown."""
_RELOCK_S: Final = 0.005
"""How long an unlock is delayed so that one update can carry the next lock request too.

This is done only if the previous request also followed an unlock within this time.
"""
_YIELD_S: Final = 0.5
"""How long a locker that has had its turn on a full file leaves its slot to others."""

_REMEDY: Final = "-o locallocks keeps locks within a mount"
_FULL: Final = f"{CLAIMS_MAX} mounts, or {CLIENT_CLAIMS_MAX} of this client, lock the file or wait for it"
_REFUSALS: Final = {
    nfsstat3.NFS3ERR_ACCES: "the user may no longer open the file",
    nfsstat3.NFS3ERR_STALE: "the file was removed elsewhere, and nobody has kept a lock on it",
}


class _Job:
    """Work that runs in a task of its own."""

    def __init__(self, runtime: AsyncRuntime, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        self.done: Final = runtime.signal()
        self.error: Exception | None = None
        runtime.spawn(lambda: self._run(work))

    async def _run(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            await work()
        except Exception as error:  # Whatever the error is, the keeper must keep answering other clients.
            self.error = error
        self.done.set()


class _EarlyRefresh(NamedTuple):
    """A claim with an offer, and a refresh of the file that began after that offer was seen."""

    claim: Claim
    job: _Job


@dataclass(slots=True)
class _Succession:
    """The test of whether the holder of an adopted claim is dead."""

    recalls: RecallTracker = field(default_factory=RecallTracker)
    recall: int = 0
    """Number of this locker's latest recall of the claim."""


def _held_by(claims: Sequence[Claim]) -> tuple[Span, ...]:
    return distinct(span for claim in claims for span in claim.held)[:HELD_MAX]


def _only_took_offer(old: Claim, new: Claim) -> bool:
    """Return whether all ranges of ``new`` have been reserved ever since ``old``, the claim one update earlier."""
    return new.asked == old.asked and all(covers((*old.held, *old.offered), span) for span in new.held)


class ClaimKeeper:
    """The manager of one file's local locks, and of the claim that reserves their byte ranges at the replicas.

    It exists while the file has a claim, a lock or a request.
    """

    def __init__(self, obj: int, shared: LockerState, who: Credentials) -> None:
        self.obj: Final = obj
        self.table: Final = LockTable()
        self.claim: Claim | None = None
        """The byte ranges of the file that this mount has reserved, as the replicas last reported them."""
        self.writes: Final = DependentWrites(obj)
        self._shared = shared
        self._runtime = shared.runtime
        self._who = who
        """The credentials for lock operations, which are those of the latest request."""
        self._accepted_credentials = who
        """The last credentials that the replicas accepted from this client."""
        self._claims = shared.claims
        self._competitors = CompetingClaims(self.table)
        self._inherited: tuple[Span, ...] = ()
        """The ranges that the previous run had claimed, within which locks may be reclaimed."""
        self._predecessors: dict[bytes, int] = {}
        """The copied claims that still exist, and how many recalls each had answered when it was copied."""
        self._succession: _Succession | None = None
        """Set while the holder of an adopted claim may be alive."""
        self._answered = 0
        """The highest number of a recall that this locker knows the claim to have answered, or has sent as answered."""
        self._already_granted: tuple[Span, ...] = ()
        """Claimed ranges that were already granted locally.  After the turn, those unlocked must be claimed anew."""
        self._turn_ends = -math.inf
        self._is_alone = False
        """True in the state *alone*: the whole file is claimed, and locks are granted from memory."""
        self._is_greedy = False
        """True if the last update asked for the whole file, and no other locker has been seen since."""
        self._must_withdraw = False
        """True from the loss of the locks until the claim is gone.  Until then it holds and wants nothing."""
        self._is_in_doubt = False
        """True if the last operation got no reply, so that it may have changed the claim."""
        self._validity = ClaimValidity(shared.mailbox, self._runtime.now())
        self._used = self._runtime.now().monotonic
        """Time at which the lock table last changed."""
        self._contended_at = -math.inf
        self._pacing = PollPacing()
        self._relocks = False
        """True if the last request came right after an unlock, on a contended file, so that the next may do so too."""
        self._slot_freed_at = -math.inf
        """Time at which the claim was last ended to free its slot."""
        self._is_watching = False
        self._gets_hints = shared.claims.can_watch
        """True while the replicas can be expected to tell this locker when its waiting claim changes."""
        self._has_warned = False
        self._wake = self._runtime.signal()

    # --- called by the locker; these methods never block --------------------------------------------------------------

    def add(self, request: Request) -> None:
        """Add a request, and decide it at once if possible.  An owner that has lost a lock gets no other."""
        self._who = request.credentials
        self._relocks = self._is_contended() and not self._is_unused_for(_RELOCK_S)
        self._pacing.restart()
        self._gets_hints = self._claims.can_watch
        self._has_warned = False
        self.table.requests.append(request)
        if any(lock.owner == request.lock.owner for lock in self.table.lost):
            self.table.end(request, error=LockLost())
        self.changed()

    def take_at_once(self, lock: Lock, who: Credentials) -> bool:
        """Grant a lock immediately if the whole file is claimed and nothing is pending.  Return whether it was granted.

        The caller must have set ``lock.uid``.
        """
        table = self.table
        now = self._runtime.now()
        if not self._is_quiet() or not self._validity.holds(now):
            return False
        if table.held and table.obstacle(lock) is not None:
            return False
        self._who = who
        self._used = now.monotonic
        self.writes.users.add(lock.uid)
        table.held = including(table.held, lock) if table.held else [lock]
        return True

    def unlock_at_once(self, gap: Lock) -> bool:
        """Unlock a range immediately if the whole file is claimed and nothing is pending.  Return True if so."""
        if not self._is_quiet():
            return False
        self.table.unlock(gap)
        self._used = self._runtime.now().monotonic
        return True

    def _is_quiet(self) -> bool:
        table = self.table
        return self._is_alone and not (self.writes.pending_discards or table.requests or table.offers or table.lost)

    def changed(self) -> None:
        """Serve the requests that a change of the lock table has unblocked, and wake the task to update the claim."""
        now = self._runtime.now()
        self._used = now.monotonic
        if self.table.requests:
            claimed = [EVERYTHING] if self._is_alone else [*self.table.spans(), *self._relockable()]
            self._serve(claimed, now)
        if not self._is_alone:
            self.wake()

    def wake(self) -> None:
        self._wake.set()

    def note_recall(self) -> None:
        """Make the task reread the claim from the replicas, because another client may have asked for its ranges."""
        self._validity.note_recall()
        self._shared.troubled.add(self.obj)
        self.wake()

    def is_reliable(self, now: ClockReading) -> bool:
        """Return whether it is certain that no correct client has revoked the claim."""
        return self._validity.holds(now)

    def is_troubled(self) -> bool:
        """Return whether a recall is unanswered, or the file's locks may for another reason stop a user's changes."""
        return self._validity.has_open_notice() or bool(self.table.lost) or self.is_discarding() or self.is_succeeding()

    def is_succeeding(self) -> bool:
        """Return whether the previous run may be alive, and may still keep the locks that were reclaimed here."""
        return bool(self._predecessors) or self._succession is not None

    def needs_mailbox(self) -> bool:
        """Return whether recalls must be noticed at once.  A claim that only waits sees them in its polls."""
        return self.claim is not None and (bool(self.claim.held) or not self._free_requests())

    def is_discarding(self) -> bool:
        return self.writes.pending_discards > 0

    def has_lock_of(self, uid: int) -> bool:
        return any(lock.uid == uid for lock in self.table.held)

    def binds(self, uid: int) -> bool:
        """Return whether a user's changes depend on this file's locks, and so must fail if those are revoked.

        They can still do so after the unlock, because unlocking flushes only the locked file.
        """
        return self.has_lock_of(uid) or uid in self.writes.unclosed.values()

    def forbids(self, uid: int, obj: int) -> bool:
        """Return whether a user must not change an object because of a lost lock."""
        return self.writes.forbids(uid, obj) or any(lock.uid == uid for lock in self.table.lost)

    def fence(self) -> bytes | None:
        """Return the name of the lock claim that replicas must check in updates of the file's contents, or None."""
        return self.claim.name if self.claim is not None and self.writes.users else None

    def lose(self) -> None:
        """Mark all locks as lost, because the claim was revoked or cannot be kept."""
        self._end_turn()
        lost = self.table.lose_all()
        if self.writes.users:
            self._mark_lost({lock.uid for lock in lost}.union(self.writes.unclosed.values()))
        self.writes.unclosed.clear()
        self._must_withdraw = self.claim is not None
        self._is_alone = False
        self._inherited = ()
        self._shared.troubled.add(self.obj)
        self._shared.on_loss(lost)
        self.wake()

    def readmit(self, users: set[int]) -> None:
        """Allow users to write again after they have unlocked their lost locks.

        Their uncommitted writes are discarded once more, since a write may have slipped in after the loss.
        """
        self._mark_lost(users, spare_file=bool(self.writes.users))  # Other users may have locked the file since.
        self.wake()

    def _mark_lost(self, users: set[int], *, spare_file: bool = False) -> None:
        """Schedule a discard of these users' uncommitted writes, and of all writes to this file unless it is spared."""
        self.writes.request_discard(users, spare_file=spare_file)
        self._shared.troubled.add(self.obj)

    def _serve(self, claimed: Sequence[Span], now: ClockReading) -> None:
        """Grant or refuse the requests that can be decided from the local lock table.

        Ranges within ``claimed`` may be granted, because the file was refreshed after they were claimed.
        """
        table = self.table
        may_grant = self.is_reliable(now) and not self.writes.pending_discards
        again = True
        while again:  # A grant that downgrades a lock to shared may unblock an earlier request.
            again = False
            for request in list(table.requests):
                obstacle = table.obstacle(request.lock)
                if obstacle is not None:
                    request.is_blocked = True
                    if not request.waits:
                        table.end(request, obstacle)
                elif self._predecessors and not request.reclaims:
                    continue
                elif may_grant and (self._is_alone or covers(claimed, request.lock.span)):
                    self._grant(request)
                    again = True
                elif self._is_alone:  # The task must first confirm the claim, or finish a discard.
                    self.wake()

    def _grant(self, request: Request) -> None:
        if request.reclaims and not covers(self._inherited, request.lock.span):
            self.table.end(request, error=LockLost())
            return
        if not request.is_test:
            self.writes.users.add(request.lock.uid)
        self.table.grant(request)

    # --- turns --------------------------------------------------------------------------------------------------------

    def _begin_turn(self) -> None:
        """Begin a turn, unless the claim has kept a range.  A loop could then chain turns, and never return it."""
        if not self._already_granted:
            share_s = ROUND_S / max(1, len(self._competitors.claims))
            self._turn_ends = self._runtime.now().monotonic + min(TURN_S, share_s)

    def _end_turn(self) -> None:
        self._turn_ends = -math.inf

    def _turn_left_s(self) -> float:
        return max(0.0, self._turn_ends - self._runtime.now().monotonic)

    def _relockable(self) -> list[Span]:
        """Return the ranges that may be granted again.  A shared one may have had other holders since the refresh."""
        return [span for span in self._already_granted if span.exclusive] if self._turn_left_s() else []

    def _uses_turn(self) -> bool:
        """Return whether the claim may stay as it is for now, although its ranges may have passed to other owners."""
        return bool(self._relockable() and self.table.held) and not self._free_requests()

    # --- the task -----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Maintain the claim until the keeper is no longer needed."""
        while not self._is_over():
            self._wake = self._runtime.signal()
            try:
                may_pause = await self._step()
            except QunfsError as error:
                refusal = LocksUnavailable(f"cannot acquire a lock ({error}); {_REMEDY}")
                if isinstance(error, NoSpace):
                    refusal.errno = errno.ENOSPC
                self._refuse(self._free_requests(), refusal)
                self._who = self._accepted_credentials  # One user whom the replicas refuse must not cost the claim.
                if self.claim is not None or self._validity.has_open_notice():
                    await self._runtime.signal().wait(RETRY_S)
                continue
            if may_pause and not self._is_over():
                await self._wake.wait(self._sleep_s())

    def _is_over(self) -> bool:
        """Return whether the task may end.  Even without a claim it stays while the file counts as contended."""
        if self.is_discarding():
            return False
        if self.claim is not None:
            return self._shared.keeps_held and (self._succession is not None or not self._is_outdated())
        is_needed = not self.table.is_empty() or self._is_contended() or self._validity.has_open_notice()
        return self._shared.is_closing or not is_needed

    def _is_contended(self) -> bool:
        """Return whether another mount or NFS server was recently seen locking this file."""
        return self._runtime.now().monotonic < self._contended_at + CONTENDED_S

    def _is_unused_for(self, seconds: float) -> bool:
        return self.table.is_empty() and self._runtime.now().monotonic >= self._used + seconds

    def _sleep_s(self) -> float:
        """Return how long the task may sleep before it polls the replicas or checks whether the claim is idle."""
        requests = self._free_requests()
        competitors = self._competitors
        if self._predecessors:
            return BEHIND_MAX_S
        if not requests:
            return CONTENDED_S if self.claim is None else LINGER_S
        if competitors.leave_no_slot and self._can_wait():
            if not self._has_warned and self._runtime.now().monotonic > self._used + SILENCE_S:
                self._has_warned = True
                self._runtime.warn(f"object {self.obj:x}: a lock waits for a free slot: {_FULL}")
            # A holder's silence counts only while it is being watched, so poll often while a recall is unanswered.
            if any(claim.answered < claim.asked for claim in competitors.blocking(requests[0])):
                return BEHIND_MAX_S
            return self._pacing.outside(self._shared.new_name())
        if self._await_hint() and all(map(self._waits_for_others, requests)):
            return BEHIND_MAX_S  # These polls only look for dead holders and waiters.
        ahead = min(competitors.ahead_of(request, self.claim) for request in requests)
        return self._pacing.behind(ahead, self._runtime.now().monotonic)

    def _waits_for_others(self, request: Request) -> bool:
        return request.waits and bool(self._competitors.blocking(request) or self._competitors.offered(request))

    def _await_hint(self) -> bool:
        """Have the replicas wake this task when the waiting claim changes.  Return whether they will."""
        claim = self.claim
        if not self._gets_hints or claim is None or not claim.wanted or self._is_outdated():
            return False

        async def watch() -> None:
            try:
                self._gets_hints = await self._claims.watch(self.obj, claim)
            except QunfsError:
                self._gets_hints = False
            self._is_watching = False
            self.wake()

        if not self._is_watching:
            self._is_watching = True
            self._runtime.spawn(watch)
        return True

    def _free_requests(self) -> list[Request]:
        """Return the requests that no local lock blocks."""
        return [request for request in self.table.requests if self.table.obstacle(request.lock) is None]

    def _refuse(self, requests: Sequence[Request], error: OSError) -> None:
        for request in requests:
            if not request.is_done:
                self.table.end(request, error=error)

    async def _step(self) -> bool:
        """Do one round of pending work.  Return True if the task may sleep afterwards."""
        if self.is_discarding():
            await self._discard()
            return False
        if self._succession is not None:
            await self._succeed(self._succession)
            return False
        if self._expects_request():
            self._relocks = False
            await self._wake.wait(_RELOCK_S)
            return False
        if self._uses_turn():
            await self._wake.wait(self._turn_left_s())
            return False
        requests = self._free_requests()
        if self._must_reread(requests):
            view = await self._send_and_grant(self._claims.look(self.obj, self._who))
            if self.claim is None and self._shared.in_grace:
                await self._inherit(view)
        if self._succession is not None:
            return False
        if self._must_publish():
            await self._publish()
        has_acted = await self._resolve_conflicts([request for request in requests if not request.is_done])
        return not has_acted and not self._must_publish()

    def _expects_request(self) -> bool:
        """Return whether to delay an unlock briefly, so that one update carries it and the next request too."""
        return self._relocks and self.table.is_empty() and self._is_outdated()

    def _must_publish(self) -> bool:
        return not self._competitors.leave_no_slot and self._is_outdated()

    def _must_reread(self, requests: Sequence[Request]) -> bool:
        """Return whether to query the file's claims.  That is needless if an update is about to return them anyway.

        But a recall must be seen before it is answered, and a claim from before a restart before a new one is made.  A
        claim that is in doubt may have been adopted, and must then not be overwritten.
        """
        is_in_doubt = self.claim is not None and not self.is_reliable(self._runtime.now())
        if self._predecessors or (is_in_doubt and self._must_publish()):
            return True
        may_inherit = self._shared.in_grace and self.claim is None
        return self._validity.has_open_notice() or (bool(requests) and (may_inherit or not self._must_publish()))

    async def _discard(self) -> None:
        """Discard the uncommitted writes whose locks are lost, or that could not be committed."""
        discard = self.writes.next_discard()
        job = _Job(self._runtime, lambda: self._shared.cached.discard(discard.obj, discard.users))
        await self._wait_with_keepalive(job)
        self.writes.discarded(discard, {lock.uid for lock in self.table.taken()})

    # --- this locker's claim ------------------------------------------------------------------------------------------

    def _to_hold(self) -> tuple[Span, ...]:
        """Return the byte ranges that the claim must keep.  If there are too many, they are merged into rough ones."""
        if self.claim is None or self._must_withdraw:
            return ()
        reclaimable = self._inherited if self._shared.in_grace else ()
        spans = distinct([*reclaimable, *self.table.spans()])
        return spans if len(spans) <= HELD_MAX else outline(spans, self.claim.held, self._competitors.wanted())

    def _to_want(self) -> tuple[Span, ...]:
        """Return the byte ranges to request from the replicas.  If there are too many, prefer those that are free.

        A lock test requests its range only to make the holder of an approximate (merged) range reveal whether those
        bytes are locked.
        """
        if self._must_withdraw or self._shared.is_closing or self._predecessors:
            return ()
        requests = [request for request in self._free_requests() if not request.reclaims]
        requests = [request for request in requests if not request.is_test or self._competitors.is_unclear(request)]
        requests.sort(key=lambda request: (bool(self._competitors.blocking(request)), request.waits))
        return distinct(request.lock.span for request in requests)[:WANTED_MAX]

    def _is_outdated(self) -> bool:
        """Return whether the byte ranges claimed at the replicas need to be updated."""
        claim = self.claim
        if claim is None:
            return bool(self._to_want())
        if self._is_alone:
            return self._shared.is_closing or self._is_unused_for(IDLE_S)
        if claim.answered < claim.asked or not claim.is_exact:  # A recall has had no answer, or only "busy".
            return True
        if not (claim.held or claim.wanted or self._lingers()):  # Publishing an empty claim deletes it.
            return True
        is_same = set(claim.held) == set(self._to_hold()) and set(claim.wanted) == set(self._to_want())
        return bool(claim.offered) or not is_same

    def _lingers(self) -> bool:
        """Return whether to keep the claim although it is empty, so that the file stays lockable if it is unlinked."""
        return not (self._must_withdraw or self._shared.is_closing or self._is_unused_for(LINGER_S))

    async def _publish(self) -> None:
        """Send the ranges now held and wanted to the replicas.  This also answers all recalls seen so far."""
        # From here on, only ranges that are still locked may be granted, and the new claim keeps those.
        self._is_alone = False
        self._end_turn()
        old = self.claim
        held = self._to_hold()
        had_reply = not self._is_in_doubt
        if old is not None and self._must_flush(old, held) and not await self._flush(held):
            return
        wanted = self._to_want()
        self._competitors.ask_anew([span for span in wanted if old is None or span not in old.wanted])
        claim = self._next_claim(old, held, wanted)
        if old is not None and not held and self._must_free_slot(old):
            claim = claim._replace(wanted=(), lingers=False)
            self._slot_freed_at = self._runtime.now().monotonic
        self._is_greedy = bool(wanted) and not self._is_contended() and self._shared.has_space()
        self._already_granted = held
        keeps_all = old is not None and all(covers(held, span) for span in old.held)
        publishing = self._claims.publish(self.obj, claim, self._who, old is None, self._is_greedy, keeps_all=keeps_all)
        # Nobody else can lock an offered range, so the file is refreshed while the offer is being accepted.  But an
        # update that got no reply may have declined the offer.
        early = _EarlyRefresh(old, self._start_refresh()) if old is not None and old.offered and had_reply else None
        view = await self._send_and_grant(publishing, claim, early)
        if old is not None and not keeps_all:
            self._pacing.released(self._runtime.now().monotonic)
        if view.status is nfsstat3.NFS3ERR_INVAL:
            self.lose()
        elif old is None and self.claim is not None:
            self._pacing.admitted()

    def _next_claim(self, old: Claim | None, held: tuple[Span, ...], wanted: tuple[Span, ...]) -> Claim:
        """Return the claim that replaces ``old``, and counts all of its recalls as answered."""
        waiting = distinct(request.lock.span for request in self.table.requests if request.waits)
        queued = tuple(span for span in waiting if span not in wanted)[:WANTED_MAX]
        if old is None:
            old = Claim(self._shared.new_name())
            self._shared.unconfirmed.add(old.name)
        return Claim(old.name, 0, old.asked, True, self._shared.label, held, wanted, queued, lingers=self._lingers())

    def _must_free_slot(self, old: Claim) -> bool:
        """Return whether a claim that has had its turn must end, because others may be waiting for its slot."""
        return bool(old.held) and not self._competitors.admit(old.name, old.name) and self._can_wait()

    def _yields(self, now: float) -> bool:
        """Return whether this locker has just given up its slot, and must let others take it."""
        return now < self._slot_freed_at + _YIELD_S and bool(self._competitors.claims) and self._can_wait()

    def _can_wait(self) -> bool:
        return all(request.waits for request in self._free_requests())

    def _must_flush(self, old: Claim, held: Sequence[Span]) -> bool:
        """Return whether shrinking the claim to ``held`` gives up a range while there may be writes to commit."""
        # Beside a predecessor, no write was admitted under a lock.  A commit would wait for this task to revoke it.
        if not self.writes.users or self._must_withdraw or self._predecessors:
            return False
        return not all(covers(held, span) for span in old.held)

    async def _flush(self, held: Sequence[Span]) -> bool:
        """Flush what was written under the locks, and return whether claimed ranges may now pass to other clients.

        Writes that cannot be committed now are discarded.  Committed later, they would overwrite the next holder's
        data.
        """
        job = _Job(self._runtime, lambda: self._shared.cached.settle(self.obj, set(self.writes.users)))
        error = await self._wait_with_keepalive(job)
        if error is not None:
            self._runtime.warn(f"object {self.obj:x}: cannot commit the writes made under a lock: {error}")
            self._mark_lost(self.writes.users)
            await self._discard()
        if self.claim is None or self._must_withdraw:
            return False
        if not held:
            self.writes.flushed()
        return True

    async def _grant_new_spans(self, early: _EarlyRefresh | None) -> None:
        """Refresh the cached file, and grant the requests that newly claimed ranges cover."""
        claim = self.claim
        if claim is None or self._must_withdraw:
            return
        spans = self._grantable_spans(claim)
        grantable = [
            request for request in self._free_requests() if not request.is_test and covers(spans, request.lock.span)
        ]
        if not self._is_alone and (grantable or self._has_everything()):
            job = early.job if early is not None and _only_took_offer(early.claim, claim) else None
            is_refreshed = await self._refresh(grantable, job)
            # The claim may have been lost during the refresh.
            if not is_refreshed or self.claim is None or self._must_withdraw:
                return
            self._is_alone = self._has_everything()
        if grantable or self._is_alone:
            self._serve(self._grantable_spans(claim), self._runtime.now())
            self._begin_turn()
            self._already_granted = claim.held

    def _start_refresh(self) -> _Job:
        return _Job(self._runtime, lambda: self._shared.cached.refresh(self.obj))

    async def _refresh(self, grantable: Sequence[Request], job: _Job | None = None) -> bool:
        """Refresh the file, or wait for ``job`` to do so.  If that fails, fail the requests and return False."""
        await self._shared.mailbox.catch_up()
        error = await self._wait_with_keepalive(job or self._start_refresh())
        if error is not None:
            self._refuse(grantable, LocksUnavailable(f"cannot refresh the file before locking it: {error}"))
        return error is None

    def _grantable_spans(self, claim: Claim) -> list[Span]:
        """Return the byte ranges, of those claimed at the replicas, that may be granted to local programs.

        A range that its owner has unlocked must first be returned to the replicas, or other clients could starve.
        """
        return [*self._to_hold(), *(span for span in claim.held if span not in self._already_granted)]

    def _has_everything(self) -> bool:
        return self._is_greedy and self.claim is not None and self.claim.held == (EVERYTHING,)

    async def _wait_with_keepalive(self, job: _Job) -> Exception | None:
        """Wait for slow work, and meanwhile keep answering other clients, so that they revoke no lock.

        Return the exception that the work raised, or None.
        """
        while not await job.done.wait(BUSY_S):
            with contextlib.suppress(QunfsError):
                await self._send_heartbeat()
        return job.error

    async def _send_heartbeat(self, *, is_exact: bool = False) -> None:
        """Answer recalls without changing the claim's ranges, so that it is not revoked.  By default, say "busy"."""
        await self._send_and_record(self._claims.look(self.obj, self._who))
        if self.claim is not None and self.claim.answered < self.claim.asked:
            claim = self.claim._replace(answered=self.claim.asked, is_exact=is_exact)
            await self._send_and_record(self._claims.publish(self.obj, claim, self._who, keeps_all=True), claim)

    # --- replies from the replicas ------------------------------------------------------------------------------------

    async def _send_and_grant(
        self,
        operation: Coroutine[Any, Any, FileClaims],
        published: Claim | None = None,
        early: _EarlyRefresh | None = None,
    ) -> FileClaims:
        """Run a lock operation, and grant or refuse requests according to its reply."""
        view = await self._send_and_record(operation, published)
        if view.status is nfsstat3.NFS3ERR_STALE and self._shared.has_removed(self.obj):
            self._is_alone = await self._refresh(self._free_requests())  # No other client can lock a removed file.
            self._serve((), self._runtime.now())
        elif view.status in _REFUSALS:
            self._refuse(self._free_requests(), LocksUnavailable(_REFUSALS[view.status]))
        await self._grant_new_spans(early)
        return view

    async def _send_and_record(
        self, operation: Coroutine[Any, Any, FileClaims], published: Claim | None = None
    ) -> FileClaims:
        """Run a lock operation, and record which ranges each client has claimed according to its reply.

        If this mount's own claim has disappeared without being released, its locks are lost.
        """
        sent = self._runtime.now()
        notices = self._validity.notices
        who = self._who
        self._is_in_doubt = True
        if published is not None:
            self._answered = published.answered
        view = await operation
        self._is_in_doubt = False
        self._pacing.timed(self._runtime.now().monotonic - sent.monotonic)
        self._accepted_credentials = who
        self._shared.mailbox.use_credentials(who)
        known = published or self.claim
        own = None if known is None else view.named(known.name)
        is_published = published is not None and view.status is nfsstat3.NFS3_OK
        if published is not None:
            self._shared.unconfirmed.discard(published.name)
        if own is not None and self._belongs_to_another(own):
            self._disown(own)
            own = None
        if own is None and self.claim is not None and not is_published:
            self.lose()
        self.claim = own
        if own is None:
            self._succession = None
            self._predecessors = {}
            self._inherited = ()
        else:
            self._answered = max(self._answered, own.answered)
        self._must_withdraw = self._must_withdraw and own is not None
        self._validity.confirm(ClaimObservation(sent, notices, 0 if own is None else own.asked), own)
        self._note_predecessors(view)
        self._note_others([claim for claim in view.claims if claim is not self.claim])
        return view

    def _note_others(self, others: Sequence[Claim]) -> None:
        """Record the other lockers' claims, and whether they leave a slot for this one's."""
        now = self._runtime.now().monotonic
        self._competitors.saw(others, now)
        has_slot = self.claim is not None or (not self._yields(now) and self._competitors.admit(self._shared.place))
        self._competitors.leave_no_slot = not has_slot
        is_recalled = self.claim is not None and self.claim.answered < self.claim.asked
        if others or is_recalled:
            self._contended_at = now
            self._is_alone = False
            self._is_greedy = False

    # --- the claim of an NFS server's previous run --------------------------------------------------------------------

    def _of_earlier_runs(self, view: FileClaims, ignored: Collection[bytes] = ()) -> list[Claim]:
        others = [claim for claim in view.claims if claim.held and claim is not self.claim]
        return [claim for claim in others if claim.name.startswith(self._shared.place) and claim.name not in ignored]

    async def _inherit(self, view: FileClaims) -> None:
        """Copy the ranges that this server had claimed before its restart, if any, so that locks can be reclaimed."""
        ignored = self._shared.disowned | self._shared.unconfirmed
        held = _held_by(self._of_earlier_runs(view, ignored))
        if not held:
            return
        copy = self._next_claim(None, held, ())
        view = await self._send_and_record(self._claims.publish(self.obj, copy, self._who, True, keeps_all=True), copy)
        earlier = self._of_earlier_runs(view, ignored)
        if self.claim is not None:
            self._predecessors = {claim.name: claim.answered for claim in self._of_earlier_runs(view)}
            # Others may have locked a range that the predecessor has lost since the query.
            self._inherited = tuple(span for span in held if any(span in claim.held for claim in earlier))
            self._already_granted = held
            self._shared.troubled.add(self.obj)
            await self._grant_new_spans(None)
        elif _held_by(earlier) != held:
            await self._inherit(view)
        elif view.status in (nfsstat3.NFS3ERR_INVAL, nfsstat3.NFS3ERR_NOSPC):  # Only protocol 18 answers so.
            self._adopt(earlier[0])

    def _note_predecessors(self, view: FileClaims) -> None:
        """Forget the predecessors that are gone, and give way if one has answered a recall."""
        left = [claim for claim in view.claims if claim.name in self._predecessors]
        is_alive = any(claim.answered > self._predecessors[claim.name] for claim in left)
        self._predecessors = {claim.name: claim.answered for claim in left}
        if is_alive:
            self._shared.disowned.update(self._predecessors)
            self.lose()

    def _adopt(self, claim: Claim) -> None:
        """Take over a predecessor under its own name, because protocol 18 has refused its copy."""
        self.claim = claim
        self._inherited = claim.held
        self._succession = _Succession()
        self._answered = claim.answered
        self._already_granted = claim.held
        self._shared.troubled.add(self.obj)
        if claim.answered < claim.asked:  # It may have been recalled long ago, and be about to be revoked.
            self.note_recall()
            self._validity.end()

    async def _succeed(self, succession: _Succession) -> None:
        """Take one step towards the proof that the holder of the adopted claim is dead, and serve reclaims meanwhile.

        The proof is silence after a recall of this locker's that is the first unanswered one.  Of two successors, only
        one can have such a recall, and the other ends it by answering.
        """
        claim = self.claim
        assert claim is not None
        self._refuse_false_reclaims(self._free_requests())
        succession.recalls.saw([claim], self._runtime.now().monotonic)
        is_first_recall = succession.recall == claim.answered + 1
        if self._shared.is_closing:
            self._disown(claim)
        elif claim.answered >= claim.asked:
            view = await self._send_and_grant(self._claims.ask(self.obj, claim, self._who))
            if self.claim is not None and view.status is not nfsstat3.NFS3_OK:
                self._disown(claim)
            succession.recall = 0 if self.claim is None else self.claim.asked
        elif succession.recalls.silent_s(claim) < (SUCCESSION_S if is_first_recall else _FIRST_ANSWER_S):
            await self._grant_new_spans(None)
            await self._wake.wait(BEHIND_MAX_S)
            await self._send_and_record(self._claims.look(self.obj, self._who))
        else:
            await self._send_heartbeat(is_exact=self._shared.in_grace)  # Any of its ranges may still be reclaimed.
            if is_first_recall:
                self._succession = None

    def _refuse_false_reclaims(self, requests: Sequence[Request]) -> None:
        false = [one for one in requests if one.reclaims and not covers(self._inherited, one.lock.span)]
        self._refuse(false, LockLost())

    def _belongs_to_another(self, claim: Claim) -> bool:
        """Return whether another process has answered for this locker's claim, and may be relying on it.

        That is the living holder of an adopted claim, or a successor.  But a successor only keeps the claim alive as
        long as this locker may rely on it.
        """
        if self.claim is None or claim.answered <= self._answered:
            return False
        return self._succession is not None or not self.is_reliable(self._runtime.now())

    def _disown(self, claim: Claim) -> None:
        """Leave a claim as it is at the replicas, and lose the locks that it has covered here."""
        self._shared.disowned.add(claim.name)
        self.claim = None
        self._succession = None
        self.lose()

    # --- other lockers' claims ----------------------------------------------------------------------------------------

    async def _resolve_conflicts(self, requests: Sequence[Request]) -> bool:
        """Check lock requests against other clients' claimed ranges, and recall or revoke a claim that blocks them.

        The claims are those in the last reply, so the requests must have arrived before the last operation was sent.
        Return whether another operation was sent.
        """
        for request in requests:
            if not request.reclaims:
                self._competitors.judge(request, self.claim)
        self._refuse_false_reclaims(requests)
        waiting = [request for request in requests if not request.is_done]
        claims = self._claims
        now = self._runtime.now().monotonic
        # Each operation brings new claims, so send only the first that is needed.
        for claim in self._competitors.claims:
            # An orphan needs no recall, because this locker has made it and never used it.
            is_orphan = claim.name in self._shared.unconfirmed and (waiting or self.claim)
            if is_orphan or claim.name in self._predecessors:
                number = 0 if is_orphan else self._competitors.recalls.unanswered(claim)
                if is_orphan or number:
                    view = await self._send_and_grant(claims.revoke(self.obj, claim, self._who, unless_answered=number))
                    return view.status is not nfsstat3.NFS3ERR_ACCES
                if claim.answered >= claim.asked:
                    return await self._recall(claim, ())
        for request in waiting:
            late_waiter = next(filter(self._competitors.recalls.is_late, self._competitors.offered(request)), None)
            if late_waiter is not None:  # A recall withdraws the offer that it has not accepted.
                return await self._recall(late_waiter, ())
            for claim in self._competitors.blocking(request):
                if number := self._competitors.recalls.unanswered(claim):
                    self._runtime.warn(f"object {self.obj:x}: revoking the locks of {claim.label!r}: it does not reply")
                    await self._send_and_grant(claims.revoke(self.obj, claim, self._who, unless_answered=number))
                    return True
                if self._competitors.recalls.is_due(claim, request, now, len(self._competitors.claims) > 1):
                    await self._recall(claim, waiting)
                    return True
        return False

    async def _recall(self, claim: Claim, requests: Sequence[Request]) -> bool:
        """Recall a claim, and return whether that worked.  Its answers from now on may refuse these requests."""
        view = await self._send_and_grant(self._claims.ask(self.obj, claim, self._who))
        asked = view.named(claim.name)
        if asked is not None and view.status is nfsstat3.NFS3_OK:
            self._competitors.recalls.asked(asked)
            self._pacing.restart()
            for request in requests:
                request.questions.setdefault(claim.name, asked.asked)
        return view.status is nfsstat3.NFS3_OK
