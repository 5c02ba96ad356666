"""The task that keeps a mount's *claim* on one file (the byte ranges that it may lock) in step with its local locks.

Only this task sends the file's lock operations to the replicas, one at a time.  A *locker*, the lock manager of a mount
or an NFS server, is *alone* while it has claimed the whole file and no other locker has recalled (asked for) the claim.
It then grants whatever its lock table allows.  Otherwise it needs the replicas for any range that its owners do not
hold already, except during a *turn*, the short time after it has got the range.  So each published claim covers the
lock table until the next one is published.  See docs/internals/locks.md.
"""

import contextlib
import errno
import math
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final

from qunfs.client.locks.claim_validity import ClaimObservation, ClaimValidity
from qunfs.client.locks.claims import Claim, FileClaims
from qunfs.client.locks.competing_claims import CompetingClaims
from qunfs.client.locks.errors import LockLost, LocksUnavailable
from qunfs.client.locks.interfaces import AsyncRuntime, ClockReading
from qunfs.client.locks.locker_state import LockerState
from qunfs.client.locks.poll_pacing import BEHIND_MAX_S, PollPacing
from qunfs.client.locks.ranges import EVERYTHING, Lock, Span, covers, distinct, including, outline
from qunfs.client.locks.recall_tracker import SILENCE_S
from qunfs.client.locks.table import LockTable, Request
from qunfs.objects.codes import nfsstat3
from qunfs.objects.locks import CLAIMS_MAX, CLIENT_CLAIMS_MAX, HELD_MAX, WANTED_MAX
from qunfs.protocol.model.errors import NoRoom, QunfsError
from qunfs.protocol.model.operation import Credentials

IDLE_S: Final = 60.0
"""Idle time after which a claim without locks is released."""
LINGER_S: Final = IDLE_S / 4
"""How long an empty claim keeps an unlinked file lockable, for programs that opened it just before its removal."""
COMPANY_S: Final = 2.0
"""How long after another client was seen locking a file only the needed ranges are claimed, not the whole file."""
BUSY_S: Final = 2.0
"""Interval at which a mount answers other clients' requests for its locks while it flushes or refreshes the file."""
RETRY_S: Final = 1.0
TURN_S: Final = 0.02
"""The longest turn.  It lasts a few handovers, so that a loop spends most of its time on its own work."""
ROUND_S: Final = 0.25
"""The most that the turns of all other lockers add to a wait."""
_RELOCK_S: Final = 0.005
"""How long an unlock waits to share its update with the next request, if the last request has come as soon."""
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
        self.users: set[int] = set()
        """Uids that may have written under a lock since their writes were last flushed for the next lock holder."""
        self.unclosed: Final[dict[int, int]] = {}
        """Map from each other file that was written under these locks, and is still open, to its writer's uid."""
        self.losers: set[int] = set()
        """Uids whose writes are being discarded."""
        self._shared = shared
        self._runtime = shared.runtime
        self._who = who
        self._accepted_credentials = who
        """The last credentials that the replicas accepted from this client."""
        self._claims = shared.claims
        self._rivals = CompetingClaims(self.table)
        self._inherited: tuple[Span, ...] = ()
        self._spent: tuple[Span, ...] = ()
        """Claimed ranges that were already granted locally.  After the turn, those unlocked must be claimed anew."""
        self._turn_ends = -math.inf
        self._is_alone = self._is_greedy = False
        self._must_withdraw = self._spares_file = False
        self._is_in_doubt = False
        """True if the last operation got no reply, so that it may have changed the claim."""
        self._discards = 0
        """Number of pending requests to discard uncommitted writes."""
        self._reliance = ClaimValidity(shared.bell, self._runtime.now())
        self._used = self._runtime.now().monotonic
        self._contended_at = -math.inf
        self._pacing = PollPacing()
        self._relocks = False
        self._left = -math.inf
        self._is_watching = False
        self._gets_hints = shared.claims.can_watch
        self._has_told = False
        self._wake = self._runtime.signal()

    # --- called by the locker; these methods never block --------------------------------------------------------------

    def add(self, request: Request) -> None:
        self._who = request.credentials
        self._relocks = self._is_contended() and not self._is_unused_for(_RELOCK_S)
        self._pacing.restart()
        self._gets_hints = self._claims.can_watch
        self._has_told = False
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
        if not self._is_quiet() or not self._reliance.holds(now) or (table.held and table.obstacle(lock) is not None):
            return False
        self._who = who
        self._used = now.monotonic
        self.users.add(lock.uid)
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
        return self._is_alone and not (self._discards or table.requests or table.offers or table.lost)

    def changed(self) -> None:
        """Serve the requests that a change of the lock table has unblocked, and wake the task to update the claim."""
        now = self._runtime.now()
        self._used = now.monotonic
        if self.table.requests:
            self._serve((EVERYTHING,) if self._is_alone else [*self.table.spans(), *self._relockable()], now)
        if not self._is_alone:
            self.wake()

    def wake(self) -> None:
        self._wake.set()

    def ring(self) -> None:
        """Make the task reread the claim from the replicas, because another client may have asked for its ranges."""
        self._reliance.ring()
        self._shared.troubled.add(self.obj)
        self.wake()

    def is_reliable(self, now: ClockReading) -> bool:
        """Return whether it is certain that no correct client has revoked the claim."""
        return self._reliance.holds(now)

    def is_troubled(self) -> bool:
        """Return whether another client's request is unanswered, a lock is lost, or writes are to be discarded."""
        return self._reliance.is_rung() or bool(self.table.lost) or self.is_discarding()

    def needs_mailbox(self) -> bool:
        """Return whether recalls must be noticed at once.  A claim that only waits sees them in its polls."""
        return self.claim is not None and (bool(self.claim.held) or not self._free_requests())

    def is_discarding(self) -> bool:
        return self._discards > 0

    def has_lock_of(self, uid: int) -> bool:
        return any(lock.uid == uid for lock in self.table.held)

    def binds(self, uid: int) -> bool:
        """Return whether a user's changes depend on this file's locks, and so must fail if those are revoked.

        They can still do so after the unlock, because unlocking flushes only the locked file.
        """
        return self.has_lock_of(uid) or uid in self.unclosed.values()

    def got_pages(self, uid: int, obj: int) -> None:
        """Count another file's dirty mmap pages as written under this file's locks, if their user has held one.

        Pages do not record when they were written.
        """
        if uid not in self.users or obj == self.obj:
            return
        if self.is_discarding() and not self._spares_file:
            self.losers.add(uid)
        else:
            self.unclosed[obj] = uid

    def forbids(self, uid: int, obj: int) -> bool:
        """Return whether a user must not change an object because of a lost lock."""
        if uid in self.losers or (obj == self.obj and self.is_discarding() and not self._spares_file):
            return True
        return any(lock.uid == uid for lock in self.table.lost)

    def fence(self) -> bytes | None:
        """Return the name of the lock claim that replicas must check in updates of the file's contents, or None."""
        return self.claim.name if self.claim is not None and self.users else None

    def lose(self) -> None:
        """Mark all locks as lost, because the claim was revoked or cannot be kept."""
        self._end_turn()
        lost = self.table.lose_all()
        if self.users:
            self._mark_lost({lock.uid for lock in lost}.union(self.unclosed.values()))
        self.unclosed.clear()
        self._must_withdraw = self.claim is not None
        self._is_alone = False
        self._inherited = ()
        self._shared.troubled.add(self.obj)
        self._shared.on_loss(lost)
        self.wake()

    def forgive(self, users: set[int]) -> None:
        """Allow users to write again after they have unlocked their lost locks.

        Their uncommitted writes are discarded once more, since a write may have slipped in after the loss.
        """
        self._mark_lost(users, spare_file=bool(self.users))  # Other users may have locked the file since.
        self.wake()

    def _mark_lost(self, users: set[int], *, spare_file: bool = False) -> None:
        """Schedule a discard of these users' uncommitted writes, and of all writes to this file unless it is spared."""
        self._spares_file = spare_file and (self._spares_file or not self._discards)
        self.losers |= users
        self._discards += 1
        self._shared.troubled.add(self.obj)

    def _serve(self, claimed: Sequence[Span], now: ClockReading) -> None:
        """Grant or refuse the requests that can be decided from the local lock table.

        Ranges within ``claimed`` may be granted, because the file was refreshed after they were claimed.
        """
        table = self.table
        may_grant = self.is_reliable(now) and not self._discards
        again = True
        while again:  # A grant that downgrades a lock to shared may unblock an earlier request.
            again = False
            for request in list(table.requests):
                obstacle = table.obstacle(request.lock)
                if obstacle is not None:
                    request.is_blocked = True
                    if not request.waits:
                        table.end(request, obstacle)
                elif may_grant and (self._is_alone or covers(claimed, request.lock.span)):
                    self._grant(request)
                    again = True
                elif self._is_alone:
                    self.wake()

    def _grant(self, request: Request) -> None:
        if request.reclaims and not covers(self._inherited, request.lock.span):
            self.table.end(request, error=LockLost())
            return
        if not request.is_test:
            self.users.add(request.lock.uid)
        self.table.grant(request)

    # --- turns --------------------------------------------------------------------------------------------------------

    def _begin_turn(self) -> None:
        """Begin a turn, unless the claim has kept a range.  A loop could then chain turns, and never return it."""
        if not self._spent:
            self._turn_ends = self._runtime.now().monotonic + min(TURN_S, ROUND_S / max(1, len(self._rivals.claims)))

    def _end_turn(self) -> None:
        self._turn_ends = -math.inf

    def _turn_left_s(self) -> float:
        return max(0.0, self._turn_ends - self._runtime.now().monotonic)

    def _relockable(self) -> list[Span]:
        """Return the ranges that may be granted again.  A shared one may have had other holders since the refresh."""
        return [span for span in self._spent if span.exclusive] if self._turn_left_s() else []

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
                refusal.errno = errno.ENOSPC if isinstance(error, NoRoom) else refusal.errno
                self._refuse(self._free_requests(), refusal)
                self._who = self._accepted_credentials
                if self.claim is not None or self._reliance.is_rung():
                    await self._runtime.signal().wait(RETRY_S)
                continue
            if may_pause and not self._is_over():
                await self._wake.wait(self._pause())

    def _is_over(self) -> bool:
        if self.is_discarding():
            return False
        if self.claim is not None:
            return self._shared.keeps_held and not self._is_outdated()
        is_needed = not self.table.is_empty() or self._is_contended() or self._reliance.is_rung()
        return self._shared.is_closing or not is_needed

    def _is_contended(self) -> bool:
        """Return whether another mount or NFS server was recently seen locking this file."""
        return self._runtime.now().monotonic < self._contended_at + COMPANY_S

    def _is_unused_for(self, seconds: float) -> bool:
        return self.table.is_empty() and self._runtime.now().monotonic >= self._used + seconds

    def _pause(self) -> float:
        requests = self._free_requests()
        rivals = self._rivals
        if not requests:
            return COMPANY_S if self.claim is None else LINGER_S
        if rivals.leave_no_space and self._can_wait():
            if not self._has_told and self._runtime.now().monotonic > self._used + SILENCE_S:
                self._has_told = True
                self._runtime.warn(f"object {self.obj:x}: a lock waits for room: {_FULL}")
            is_silent = any(one.answered < one.asked for one in rivals.blocking(requests[0]))
            return BEHIND_MAX_S if is_silent else self._pacing.outside(self._shared.new_name())
        if self._await_hint() and all(one.waits and (rivals.blocking(one) or rivals.offered(one)) for one in requests):
            return BEHIND_MAX_S  # These polls only look for dead holders and waiters.
        ahead = min(rivals.ahead_of(request, self.claim) for request in requests)
        return self._pacing.behind(ahead, self._runtime.now().monotonic)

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
        if self._expects_request():
            self._relocks = False
            await self._wake.wait(_RELOCK_S)
            return False
        if self._uses_turn():
            await self._wake.wait(self._turn_left_s())
            return False
        requests = self._free_requests()
        if self._must_reread(requests):
            await self._send_and_grant(self._claims.look(self.obj, self._who))
        if self._must_publish():
            await self._publish()
        has_acted = await self._resolve_conflicts([request for request in requests if not request.is_done])
        return not has_acted and not self._must_publish()

    def _expects_request(self) -> bool:
        return self._relocks and self.table.is_empty() and self._is_outdated()

    def _must_publish(self) -> bool:
        return not self._rivals.leave_no_space and self._is_outdated()

    def _must_reread(self, requests: Sequence[Request]) -> bool:
        may_inherit = self._shared.in_grace and self.claim is None
        return self._reliance.is_rung() or (bool(requests) and (may_inherit or not self._must_publish()))

    async def _discard(self) -> None:
        due = self._discards
        losers = set(self.losers)
        obj = 0 if self._spares_file else self.obj
        await self._wait_with_keepalive(_Job(self._runtime, lambda: self._shared.cached.discard(obj, losers)))
        self._discards -= due
        if not self._discards:
            self.losers = set()
            if obj:
                self.users = {lock.uid for lock in self.table.taken()}

    # --- this locker's claim ------------------------------------------------------------------------------------------

    def _to_hold(self) -> tuple[Span, ...]:
        if self.claim is None or self._must_withdraw:
            return ()
        spans = distinct([*(self._inherited if self._shared.in_grace else ()), *self.table.spans()])
        return spans if len(spans) <= HELD_MAX else outline(spans, self.claim.held, self._rivals.wanted())

    def _to_want(self) -> tuple[Span, ...]:
        """Return the byte ranges to request from the replicas.  If there are too many, prefer those that are free.

        A lock test requests its range only to make the holder of an approximate (merged) range reveal whether those
        bytes are locked.
        """
        if self._must_withdraw or self._shared.is_closing:
            return ()
        requests = [one for one in self._free_requests() if not one.reclaims]
        requests = [one for one in requests if not one.is_test or self._rivals.is_unclear(one)]
        requests.sort(key=lambda one: (bool(self._rivals.blocking(one)), one.waits))
        return distinct(one.lock.span for one in requests)[:WANTED_MAX]

    def _is_outdated(self) -> bool:
        """Return whether the byte ranges claimed at the replicas need to be updated."""
        claim = self.claim
        if claim is None:
            return bool(self._to_want())
        if self._is_alone:
            return self._shared.is_closing or self._is_unused_for(IDLE_S)
        if claim.answered < claim.asked or not claim.is_exact or not (claim.held or claim.wanted or self._lingers()):
            return True
        is_same = set(claim.held) == set(self._to_hold()) and set(claim.wanted) == set(self._to_want())
        return bool(claim.offered) or not is_same

    def _lingers(self) -> bool:
        return not (self._must_withdraw or self._shared.is_closing or self._is_unused_for(LINGER_S))

    async def _publish(self) -> None:
        """Send the ranges now held and wanted to the replicas.  This also answers all recalls seen so far."""
        self._is_alone = False
        self._end_turn()
        old = self.claim
        held = self._to_hold()
        shared = self._shared
        is_sure = not self._is_in_doubt
        if old is not None and self._must_settle(old, held) and not await self._settle(held):
            return
        wanted = self._to_want()
        queued = distinct(one.lock.span for one in self.table.requests if one.waits)
        queued = tuple(span for span in queued if span not in wanted)[:WANTED_MAX]
        self._rivals.ask_anew([span for span in wanted if old is None or span not in old.wanted])
        name, answered = (shared.new_name(), 0) if old is None else (old.name, old.asked)
        claim = Claim(name, 0, answered, True, shared.label, held, wanted, queued, lingers=self._lingers())
        if old is not None and not held and self._must_make_space(old):
            claim = claim._replace(wanted=(), lingers=False)
            self._left = self._runtime.now().monotonic
        self._is_greedy = bool(wanted) and not self._is_contended() and shared.has_space()
        self._spent = held
        keeps_all = old is not None and all(covers(held, span) for span in old.held)
        publishing = self._claims.publish(self.obj, claim, self._who, old is None, self._is_greedy, keeps_all=keeps_all)
        # Nobody else can lock an offered range, so the file is refreshed while the offer is being accepted.
        early = (old, self._start_refresh()) if old is not None and old.offered and is_sure else None
        view = await self._send_and_grant(publishing, claim, early)
        if old is not None and not keeps_all:
            self._pacing.released(self._runtime.now().monotonic)
        if view.status is nfsstat3.NFS3ERR_INVAL:
            self.lose()
        elif old is None and self.claim is not None:
            self._pacing.admitted()

    def _must_make_space(self, old: Claim) -> bool:
        """Return whether a claim that has had its turn must end, because others may be waiting for its slot."""
        return bool(old.held) and not self._rivals.admit(old.name, old.name) and self._can_wait()

    def _yields(self, now: float) -> bool:
        return now < self._left + _YIELD_S and bool(self._rivals.claims) and self._can_wait()

    def _can_wait(self) -> bool:
        return all(request.waits for request in self._free_requests())

    def _must_settle(self, old: Claim, held: Sequence[Span]) -> bool:
        return bool(self.users) and not self._must_withdraw and not all(covers(held, span) for span in old.held)

    async def _settle(self, held: Sequence[Span]) -> bool:
        """Flush what was written under the locks, and return whether claimed ranges may now pass to other clients.

        Writes that cannot be committed now are discarded.  Committed later, they would overwrite the next holder's
        data.
        """
        job = _Job(self._runtime, lambda: self._shared.cached.settle(self.obj, set(self.users)))
        error = await self._wait_with_keepalive(job)
        if error is not None:
            self._runtime.warn(f"object {self.obj:x}: cannot commit the writes made under a lock: {error}")
            self._mark_lost(self.users)
            await self._discard()
        if self.claim is None or self._must_withdraw:
            return False
        if not held:
            self.users.clear()
            self.unclosed.clear()
        return True

    async def _grant_new_spans(self, early: tuple[Claim, _Job] | None) -> None:
        """Refresh the cached file, and grant the requests that newly claimed ranges cover."""
        claim = self.claim
        if claim is None or self._must_withdraw:
            return
        spans = self._unspent(claim)
        grantable = [one for one in self._free_requests() if not one.is_test and covers(spans, one.lock.span)]
        if not self._is_alone and (grantable or self._has_everything()):
            job = early[1] if early is not None and _only_took_offer(early[0], claim) else None
            if not await self._refresh(grantable, job) or self.claim is None or self._must_withdraw:
                return
            self._is_alone = self._has_everything()
        if grantable or self._is_alone:
            self._serve(self._unspent(claim), self._runtime.now())
            self._begin_turn()
            self._spent = claim.held

    def _start_refresh(self) -> _Job:
        return _Job(self._runtime, lambda: self._shared.cached.refresh(self.obj))

    async def _refresh(self, grantable: Sequence[Request], job: _Job | None = None) -> bool:
        await self._shared.bell.catch_up()
        error = await self._wait_with_keepalive(job or self._start_refresh())
        if error is not None:
            self._refuse(grantable, LocksUnavailable(f"cannot refresh the file before locking it: {error}"))
        return error is None

    def _unspent(self, claim: Claim) -> list[Span]:
        """Return the byte ranges, of those claimed at the replicas, that may be granted to local programs.

        A range that its owner has unlocked must first be returned to the replicas, or other clients could starve.
        """
        return [*self._to_hold(), *(span for span in claim.held if span not in self._spent)]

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

    async def _send_heartbeat(self) -> None:
        """Answer other clients' requests for claimed ranges with "busy", so that they do not revoke the claim."""
        await self._send_and_record(self._claims.look(self.obj, self._who))
        if self.claim is not None and self.claim.answered < self.claim.asked:
            claim = self.claim._replace(answered=self.claim.asked, is_exact=False)
            await self._send_and_record(self._claims.publish(self.obj, claim, self._who, keeps_all=True), claim)

    # --- replies from the replicas ------------------------------------------------------------------------------------

    async def _send_and_grant(
        self,
        operation: Coroutine[Any, Any, FileClaims],
        published: Claim | None = None,
        early: tuple[Claim, _Job] | None = None,
    ) -> FileClaims:
        """Run a lock operation, and grant or refuse requests according to its reply.

        ``early`` is a claim with an offer, and a refresh that began after that offer was seen.
        """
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
        rings = self._reliance.rings
        who = self._who
        self._is_in_doubt = True
        view = await operation
        self._is_in_doubt = False
        self._pacing.timed(self._runtime.now().monotonic - sent.monotonic)
        self._accepted_credentials = who
        self._shared.bell.vouch(who)
        known = published or self.claim
        own = None if known is None else view.named(known.name)
        is_published = published is not None and view.status is nfsstat3.NFS3_OK
        if own is None and self.claim is not None and not is_published:
            self.lose()
        self.claim = own
        self._must_withdraw = self._must_withdraw and own is not None
        self._reliance.confirm(ClaimObservation(sent, rings, 0 if own is None else own.asked), own)
        if own is None and self._shared.in_grace:
            self._inherit(view)
        self._note_others([claim for claim in view.claims if claim is not self.claim])
        return view

    def _inherit(self, view: FileClaims) -> None:
        """Adopt the ranges that this server had claimed before its restart, if any, so that locks can be reclaimed."""
        self.claim = next(filter(self._shared.is_predecessor, view.claims), None)
        self._inherited = () if self.claim is None else self.claim.held
        if self.claim is not None:
            self.ring()
            self._reliance.end()

    def _note_others(self, others: Sequence[Claim]) -> None:
        now = self._runtime.now().monotonic
        self._rivals.saw(others, now)
        self._rivals.leave_no_space = self.claim is None and (
            self._yields(now) or not self._rivals.admit(self._shared.place)
        )
        if others or (self.claim is not None and self.claim.answered < self.claim.asked):
            self._contended_at = now
            self._is_alone = False
            self._is_greedy = False

    # --- other lockers' claims ----------------------------------------------------------------------------------------

    async def _resolve_conflicts(self, requests: Sequence[Request]) -> bool:
        """Check lock requests against other clients' claimed ranges, and recall or revoke a claim that blocks them.

        The claims are those in the last reply, so the requests must have arrived before the last operation was sent.
        Return whether another operation was sent.
        """
        for request in requests:
            if not request.reclaims:
                self._rivals.judge(request, self.claim)
            elif not covers(self._inherited, request.lock.span):
                self.table.end(request, error=LockLost())
        waiting = [request for request in requests if not request.is_done]
        claims = self._claims
        now = self._runtime.now().monotonic
        for claim in filter(self._shared.is_predecessor, self._rivals.claims if waiting or self.claim else ()):
            view = await self._send_and_grant(claims.revoke(self.obj, claim, self._who))
            return view.status is not nfsstat3.NFS3ERR_ACCES
        for request in waiting:
            for claim in filter(self._rivals.probes.is_late, self._rivals.offered(request)):
                return (await self._ask(claim, ())).status is nfsstat3.NFS3_OK
            for claim in self._rivals.blocking(request):
                if number := self._rivals.probes.unanswered(claim):
                    self._runtime.warn(f"object {self.obj:x}: revoking the locks of {claim.label!r}: it does not reply")
                    await self._send_and_grant(claims.revoke(self.obj, claim, self._who, unless_answered=number))
                    return True
                if self._rivals.probes.is_due(claim, request, now, len(self._rivals.claims) > 1):
                    await self._ask(claim, waiting)
                    return True
        return False

    async def _ask(self, claim: Claim, requests: Sequence[Request]) -> FileClaims:
        view = await self._send_and_grant(self._claims.ask(self.obj, claim, self._who))
        asked = view.named(claim.name)
        if asked is not None and view.status is nfsstat3.NFS3_OK:
            self._rivals.probes.asked(asked)
            self._pacing.restart()
            for request in requests:
                request.questions.setdefault(claim.name, asked.asked)
        return view
