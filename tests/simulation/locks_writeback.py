"""Front ends with ``-o writeback``.  Under a lock, programs set the mtime of a *diary*, a file that is delegated."""

import contextlib
import itertools
from typing import TYPE_CHECKING, Final

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.nfs.types import sattr3
from qunfs.objects.lock_names import revocation_list_of
from qunfs.objects.state import ATTRIBUTES_ROW, unpack_attributes
from qunfs.protocol.model.errors import OutcomeUnknown
from qunfs.protocol.model.lease import LEASE_TYPE, home_of_chains, new_lease, object_of
from tests.simulation.locks_clients import ALICE, LockingProcess
from tests.simulation.locks_oracles import Attempt, LocksJournal
from tests.simulation.oracles import Violation
from tests.support.memory_journal import MemoryJournal

if TYPE_CHECKING:
    from tests.simulation.locks import LocksWorld

WARMING_MAX: Final = 40
"""Updates after which a front end has its diary, unless it pauses after a recall."""


class QueueingSite(LockingProcess):
    """``folder`` is the journal, which the next run at its place gets."""

    def __init__(
        self, world: LocksWorld, index: int, incarnation: int, place: bytes, diary: int, folder: MemoryJournal
    ) -> None:
        super().__init__(world, index, incarnation, place)
        self.diary = diary
        self.folder = folder
        backlog = Backlog(folder, folder.records)
        world.seen["updates replayed"] += len(backlog.entries)
        lease = new_lease(index, place, 0)
        n = world.quorums.n
        homes = [home_of_chains(lease, beside, n) for beside in range(n)]
        world.meet([(obj, LEASE_TYPE) for obj in (object_of(lease), revocation_list_of(index), *homes)])
        self.client.wall_ns = self.wall_ns()
        self.client.delegate(Mode.ASYNC, place, backlog, self.chance.randbytes(16), lambda _: None)

    def idle(self) -> bool:
        return super().idle() and not self.client.backlog.entries

    def has_diary(self) -> bool:
        return self.client.lifecycle.copies.has(self.diary)

    async def warm_up(self) -> None:
        with contextlib.suppress(OSError, OutcomeUnknown):
            for _ in itertools.takewhile(lambda _: not self.has_diary(), range(WARMING_MAX)):
                await self.service.setattr(ALICE, self.diary, sattr3(mode=0o666))

    async def jot(self, attempt: Attempt) -> None:
        """Only the owner may set a time, so only her locks count."""
        if attempt.is_held and attempt.lock.uid == ALICE.uid:
            stamp = next(self._journal.stamps)
            began = self.world.clock.now
            with contextlib.suppress(OSError, OutcomeUnknown):
                await self.service.setattr(ALICE, self.diary, sattr3(mtime=stamp))
                if self.world.clock.now == began and self.diary in self.client.backlog.last_of:
                    self._journal.queued(attempt, stamp)

    async def _use(self, attempt: Attempt) -> None:
        await super()._use(attempt)
        await self.jot(attempt)


class QueueJournal(LocksJournal):
    """What is queued under a lock lands before the next holder begins, or never."""

    def __init__(self, world: LocksWorld) -> None:
        super().__init__(world)
        self.stamps = itertools.count(1)
        self._queued: dict[int, Attempt] = {}

    def queued(self, attempt: Attempt, stamp: int) -> None:
        self.seen["updates queued under locks"] += 1
        self._queued[stamp] = attempt

    def granted(self, attempt: Attempt, claim: bytes, *, is_late: bool = False) -> None:
        super().granted(attempt, claim, is_late=is_late)
        for writer in filter(attempt.excludes, () if attempt.is_broken else self._queued.values()):
            is_due = writer.site is not attempt.site and writer.site.up and not writer.site.client.sender.refused
            if is_due and not any(self.owners.get(name) is writer.site for name in self._revoked):
                raise Violation(f"stale: {attempt} is granted before what was queued under {writer} has landed")

    def established(self) -> None:
        for diary in self._world.diaries:
            stamp = unpack_attributes(self._world.oracles.state(diary)[ATTRIBUTES_ROW]).mtime
            writer = self._queued.get(stamp)
            if writer is not None and writer.claim in self._revoked:
                raise Violation(f"fencing: what was queued under {writer} lands after its revocation")
            self._queued = {at: one for at, one in self._queued.items() if at > stamp or one.site.diary != diary}
        super().established()

    def _gone(self, name: bytes) -> None:
        super()._gone(name)
        if name in self._revoked:
            self.seen["queued updates fenced"] += any(one.claim == name for one in self._queued.values())
