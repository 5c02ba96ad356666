"""The *locker*: the lock manager of one run of a mount or an NFS server.  Front ends take all locks through it.

It passes each request to the file's ``ClaimKeeper``, which it starts when needed.  What concerns several files is done
here: detecting deadlocks, polling for recalls, and holding back the changes of users whose locks are in doubt.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Final

from qunfs.client.locks.claim_keeper import ClaimKeeper
from qunfs.client.locks.claims import ClaimClient
from qunfs.client.locks.errors import Deadlock, LockLost
from qunfs.client.locks.interfaces import AsyncRuntime, FileCache
from qunfs.client.locks.locker_state import LockerState
from qunfs.client.locks.ranges import Lock, LockKind
from qunfs.client.locks.recall_mailbox import RELY_S, RecallMailbox
from qunfs.client.locks.table import Request
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.lock_names import CLIENT_BYTES, NAME_BYTES, PLACE_BYTES
from qunfs.objects.revocations import guard_of
from qunfs.protocol.model.operation import Credentials

NO_PLACE: Final = bytes(PLACE_BYTES)
KEPT_MAX: Final = 1024
"""Maximum number of files that stay claimed whole to make relocking fast.  Beyond it, claims end with their locks."""
_POLL_S: Final = 0.02


class Locker:
    """The lock manager of one mount or NFS server.

    An NFS server keeps its ``place`` across restarts, and finds its previous run's claims by it.  Its clones have the
    same place.  Each name is drawn from ``random_bytes``, because a clone of a running machine would continue a count.
    """

    def __init__(
        self,
        core: QueryUpdate,
        runtime: AsyncRuntime,
        cached: FileCache,
        client: int,
        place: bytes,
        random_bytes: Callable[[int], bytes],
        label: str,
        has_removed: Callable[[int], bool] = lambda _: False,
    ) -> None:
        self.keepers: Final[dict[int, ClaimKeeper]] = {}
        """Map from each file that has a claim, a lock or a request to the object that manages those."""
        self.on_lost: Final[list[Callable[[list[Lock]], None]]] = []
        self._runtime = runtime
        prefix = client.to_bytes(CLIENT_BYTES, "big") + place[:PLACE_BYTES]
        claims = ClaimClient(core, client)
        self.mailbox: Final = RecallMailbox(claims, runtime, self._on_notices, self._needs_mailbox)
        self._shared = LockerState(
            claims,
            runtime,
            cached,
            self.mailbox,
            label,
            lambda: prefix + random_bytes(NAME_BYTES - len(prefix)),
            lambda: len(self.keepers) <= KEPT_MAX,
            self._lost,
            has_removed,
            place=prefix,
        )
        self._grace_credentials = Credentials(0, 0)

    # --- locking ------------------------------------------------------------------------------------------------------

    def request(
        self,
        lock: Lock,
        who: Credentials,
        *,
        wait: bool = False,
        offer: bool = False,
        reclaim: bool = False,
        may_deadlock: bool = False,
    ) -> Request:
        """Request a lock, and return the request, whose outcome can be awaited.

        With ``reclaim``, the request fails with LockLost unless the claim from before the restart still exists and
        covers the lock.  With ``offer``, the lock is only reserved until :meth:`accept` is called.  ``may_deadlock``
        turns deadlock detection off.
        """
        lock = lock._replace(uid=who.uid)
        request = Request(lock, who, self._runtime.signal(), waits=wait, offer=offer, reclaims=reclaim)
        keeper = self._keeper(lock.obj, who)
        keeper.add(request)
        detects_deadlock = wait and not may_deadlock and lock.kind != LockKind.FLOCK
        if not request.is_done and detects_deadlock and self._would_deadlock(lock):
            keeper.table.end(request, error=Deadlock())
        return request

    def test(self, lock: Lock, who: Credentials) -> Request:
        """Start a request that only finds out whether another lock conflicts with ``lock``."""
        request = Request(lock, who, self._runtime.signal(), is_test=True)
        self._keeper(lock.obj, who).add(request)
        return request

    def cancel(self, request: Request) -> None:
        """Cancel a waiting request, or a lock that is reserved (offered) but has not been accepted."""
        keeper = self.keepers.get(request.lock.obj)
        if keeper is None:
            return
        if request in keeper.table.offers:
            keeper.table.offers.remove(request)
        elif not request.is_done:
            keeper.table.end(request, request.lock._replace(owner=None))
        keeper.changed()

    def accept(self, offer: Request) -> bool:
        """Turn an offered (reserved) lock into a held one.  Return False if the offer no longer exists."""
        keeper = self.keepers.get(offer.lock.obj)
        if keeper is None or offer not in keeper.table.offers:
            return False
        keeper.table.accept(offer)
        keeper.changed()
        return True

    def unlock(self, gap: Lock) -> bool:
        """Unlock a range.  Return whether a lock in it had been lost."""
        keeper = self.keepers.get(gap.obj)
        if keeper is None:
            return False
        losers = {lock.uid for lock in keeper.table.lost if lock.owner == gap.owner and lock.overlaps(gap)}
        keeper.table.unlock(gap)
        _after_unlocking(keeper, losers)
        return bool(losers)

    def release(self, selector: Callable[[Lock], bool]) -> int:
        """Remove all locks, lost locks and requests for which ``selector`` is true, and return how many there were."""
        ended = 0
        for keeper in list(self.keepers.values()):
            table = keeper.table
            requests = [request for request in table.requests if selector(request.lock)]
            locks = list(filter(selector, [*table.taken(), *table.lost]))
            if requests or locks:
                losers = {lock.uid for lock in table.lost if selector(lock)}
                for request in requests:
                    table.end(request, request.lock._replace(owner=None))
                table.remove(selector)
                _after_unlocking(keeper, losers)
            ended += len(requests) + len(locks)
        return ended

    def held(self, obj: int | None = None) -> list[Lock]:
        return [lock for keeper in self._of(obj) for lock in keeper.table.held]

    def waiting(self) -> list[Request]:
        """Return the blocking requests, including those that have been offered their lock but have not accepted it."""
        tables = [keeper.table for keeper in self.keepers.values()]
        return [request for table in tables for request in (*table.requests, *table.offers) if request.waits]

    def _of(self, obj: int | None) -> list[ClaimKeeper]:
        if obj is None:
            return list(self.keepers.values())
        return [self.keepers[obj]] if obj in self.keepers else []

    def _would_deadlock(self, wanted: Lock) -> bool:
        """Return whether waiting for a lock would deadlock: its blockers wait for its owner, directly or indirectly."""
        seen: set[Hashable] = set()
        waits = [request.lock for request in self.waiting() if not request.is_done]
        following = [wanted]
        while following:
            lock = following.pop()
            owners = {other.owner for other in self.keepers[lock.obj].table.obstacles(lock)} - seen
            if wanted.owner in owners:
                return True
            seen |= owners
            following += [other for other in waits if other.owner in owners]
        return False

    # --- fencing ------------------------------------------------------------------------------------------------------

    def admits(self, uid: int, obj: int) -> bool:
        """Return whether a user may change an object now: not while another may hold one of the user's locks.

        Raise LockLost if a lock is lost, so that waiting would not help.
        """
        now = self._runtime.now()
        troubled = self._shared.troubled
        if troubled:
            troubled -= {file for file in troubled if not self.keepers[file].is_troubled()}
            if any(self.keepers[file].forbids(uid, obj) for file in troubled):
                raise LockLost
        # A recent poll of the mailbox vouches for all the claims that nobody has recalled.
        is_polled = self.mailbox.polled_at.is_within(RELY_S, now)
        for file in troubled if is_polled else self.keepers:
            keeper = self.keepers[file]
            if (keeper.is_succeeding() or not keeper.is_reliable(now)) and keeper.binds(uid):
                return False
        return True

    async def admit(self, uid: int, obj: int) -> None:
        """Wait until :meth:`admits` is true.  The wait polls with queries, so it can be aborted like any query."""
        while not self.admits(uid, obj):
            await self.mailbox.poll()
            await self._runtime.signal().wait(_POLL_S)

    def guard(self, uid: int) -> bytes:
        """Return the precondition for a user's write-back update: the lock claims whose revocation must fail it."""
        claims = [keeper.claim for keeper in self.keepers.values() if keeper.binds(uid)]
        return guard_of(self.mailbox.revoked, [claim.name + claim.access for claim in claims if claim is not None])

    def guards(self, uid: int, obj: int) -> bool:
        """Return whether a user's commit of a file may depend on a lock, and so must be checked by ``Fence``.

        That is the case if the file has a lock claim, if any user has written it under a lock, or if this user's
        changes depend on a claim.
        """
        if obj in self.keepers:
            return True
        return any(obj in keeper.writes.unclosed or keeper.binds(uid) for keeper in self.keepers.values())

    def wrote(self, uid: int, obj: int) -> None:
        """Count a file as written under its user's current locks, until :meth:`closed` is called for it."""
        for keeper in self.keepers.values():
            if keeper.table.held and keeper.obj != obj and keeper.has_lock_of(uid):
                keeper.writes.unclosed[obj] = uid

    def got_pages(self, uid: int, obj: int) -> None:
        """Record that a user's dirty mmap pages of a file have arrived.  Call this before :meth:`admit` for them."""
        for keeper in self.keepers.values():
            keeper.writes.got_pages(uid, obj)

    def closed(self, obj: int) -> None:
        for keeper in self.keepers.values():
            keeper.writes.unclosed.pop(obj, None)

    async def recover(self, obj: int) -> None:
        """Wait until the writes made under a lost lock on ``obj`` are discarded, so that its user may continue."""
        while obj in self.keepers and self.keepers[obj].is_discarding():
            await self._runtime.signal().wait(_POLL_S)

    def _lost(self, locks: list[Lock]) -> None:
        if not locks:
            return
        owners = ", ".join(sorted({f"process {lock.pid} of user {lock.uid}" for lock in locks}))
        self._runtime.warn(
            f"object {locks[0].obj:x} (inode {locks[0].obj}): the locks of {owners} are lost; "
            "that user's changes here fail until they are unlocked or the file is closed"
        )
        for callback in self.on_lost:
            callback(locks)

    # --- startup and shutdown -----------------------------------------------------------------------------------------

    def begin_grace(self, who: Credentials) -> None:
        """Start the grace period: keep the ranges claimed before the restart alive, so locks can be reclaimed."""
        self._shared.in_grace = True
        self._grace_credentials = who
        self.mailbox.listen(who, self._must_listen)

    def end_grace(self) -> None:
        self._shared.in_grace = False
        for keeper in self.keepers.values():
            keeper.wake()

    async def close(self, *, keep: bool = False) -> None:
        """Release all claims.  With ``keep``, ranges that are locked or may still be reclaimed stay claimed."""
        self._shared.is_closing = True
        self._shared.keeps_held = keep
        if not keep:
            self._shared.in_grace = False
            self.release(lambda _: True)
        for keeper in self.keepers.values():
            keeper.wake()
        while self.keepers:
            await self._runtime.signal().wait(_POLL_S / 4)

    def _keeper(self, obj: int, who: Credentials) -> ClaimKeeper:
        keeper = self.keepers.get(obj)
        if keeper is None:
            keeper = self.keepers[obj] = ClaimKeeper(obj, self._shared, who)
            self.mailbox.listen(who, self._must_listen)
            self._runtime.spawn(lambda: self._keep(obj))
        return keeper

    async def _keep(self, obj: int) -> None:
        await self.keepers[obj].run()
        del self.keepers[obj]
        self._shared.troubled.discard(obj)

    def _must_listen(self) -> bool:
        return bool(self.keepers) or (self._shared.in_grace and not self._shared.is_closing)

    def _needs_mailbox(self) -> bool:
        return self._shared.in_grace or any(keeper.needs_mailbox() for keeper in self.keepers.values())

    def _on_notices(self, files: Sequence[int], is_all: bool) -> None:
        """Wake the per-file tasks of the files whose locks other clients want, or all if the list is incomplete."""
        if self._shared.in_grace and not self._shared.is_closing:
            for obj in files:
                self._keeper(obj, self._grace_credentials)
        for obj in files if is_all else self.keepers:
            if obj in self.keepers:
                self.keepers[obj].note_recall()


def _after_unlocking(keeper: ClaimKeeper, losers: set[int]) -> None:
    if losers:
        keeper.readmit(losers)
    keeper.changed()
