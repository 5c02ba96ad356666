"""Front ends with the production locker and fence, the programs that lock there, and what they keep of files."""

import contextlib
import errno
import math
import random
from collections.abc import AsyncIterator, Collection
from functools import partial
from typing import TYPE_CHECKING, Final

import msgpack

from qunfs.client.locks.errors import LockLost, LocksUnavailable
from qunfs.client.locks.fence import Fence
from qunfs.client.locks.locker import Locker
from qunfs.client.locks.ranges import Lock, LockKind
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.locks import NO_CLAIM, PUBLISH, REVOKE
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OutcomeUnknown
from qunfs.protocol.model.operation import Credentials
from tests.simulation.files import Core
from tests.simulation.locks_oracles import CELLS, ROOT, Attempt, cells_of
from tests.simulation.locks_tasks import Process, Runtime, Signal, sleep
from tests.simulation.oracles import Violation

if TYPE_CHECKING:
    from tests.simulation.locks import LocksWorld

ALICE: Final = Credentials(1000, 1000)
BOB: Final = Credentials(1001, 1000)
GRACE_S: Final = 3.0


class _Core(Core):
    """Tells the oracles of claims and revocations, and now and then loses an answer."""

    def __init__(self, site: LockingProcess) -> None:
        self._site = site
        self._world = site.world
        self._journal = site.world.journal

    async def update(self, call: Call) -> bytes:
        name, is_new = msgpack.unpackb(call.argument)[:2] if call.method in (PUBLISH, REVOKE) else (b"", False)
        if call.method == PUBLISH:
            self._journal.owners[name] = self._site
            if is_new and msgpack.unpackb(call.argument)[7]:
                self._journal.copies.add(name)
        elif call.method == REVOKE:
            self._journal.revokers[name] = self._site
        answer = await super().update(call)
        self._world.seen["commits fenced"] += answer == NO_CLAIM
        if self._world.chance_of("lost answer"):
            self._world.seen["answers lost"] += 1
            if call.method == PUBLISH and is_new:
                self._journal.orphans.add(name)
            raise OutcomeUnknown("the answer is lost")
        return answer


class Cache:
    """As in the file layer, a commit lays what was written over the file as it is then."""

    def __init__(self, site: LockingProcess) -> None:
        self._site = site
        self._world = site.world
        self._roots: dict[int, bytes] = {}
        self._dirty: dict[int, dict[int, int]] = {obj: {} for obj in site.world.files}
        self._writers: dict[int, Credentials] = {}
        self._busy: dict[int, Signal] = {}

    @contextlib.asynccontextmanager
    async def _turn(self, obj: int) -> AsyncIterator[None]:
        while obj in self._busy:
            await self._busy[obj].wait(math.inf)
        self._busy[obj] = Signal()
        try:
            yield
        finally:
            self._busy.pop(obj).set()

    async def _root(self, obj: int) -> bytes:
        if obj not in self._roots:
            self._roots[obj] = (await self._site.service.contents(ALICE, obj)).root
        return self._roots[obj]

    async def read(self, obj: int, cell: int) -> int:
        async with self._turn(obj):
            return self._dirty[obj].get(cell) or cells_of(await self._root(obj))[cell]

    def write(self, obj: int, cell: int, stamp: int, who: Credentials) -> None:
        self._world.journal.replaced(self._dirty[obj].get(cell, 0))
        self._dirty[obj][cell] = stamp
        self._writers[obj] = who

    async def commit(self, obj: int) -> None:
        async with self._turn(obj):
            while dirty := dict(self._dirty[obj]):
                if self._world.chance_of("full disk"):
                    self._world.seen["full disks"] += 1
                    raise OSError(errno.ENOSPC, "no space for blocks")
                if self._world.chance_of("slow commit"):
                    await sleep(self._site.chance.choice((3, 25)))
                old = await self._root(obj)
                new = ROOT.pack(*(dirty.get(cell, stamp) for cell, stamp in enumerate(cells_of(old))))
                del self._roots[obj]
                if await self._site.commit(self._writers[obj], obj, (old, CELLS if old else 0), new):
                    self._roots[obj] = new
                    self._dirty[obj] = dict(sorted(self._dirty[obj].items() - dirty.items()))
                    return

    # ---- for the locker

    async def refresh(self, obj: int) -> None:
        async with self._turn(obj):
            self._roots.pop(obj, None)

    async def settle(self, obj: int, _users: Collection[int]) -> None:
        await self.commit(obj)

    async def discard(self, obj: int, users: Collection[int]) -> None:
        for file, writer in list(self._writers.items()):
            if file == obj or writer.uid in users:
                async with self._turn(file):
                    for stamp in self._dirty[file].values():
                        self._world.seen["writes dropped"] += 1
                        self._world.journal.replaced(stamp)
                    self._dirty[file] = {}


class LockingProcess(Process):
    """One run of a mount or an NFS server."""

    world: LocksWorld

    def __init__(self, world: LocksWorld, index: int, incarnation: int, place: bytes) -> None:
        super().__init__(world, index, incarnation)
        self.place = place
        self.cache = Cache(self)
        self.programs = 0
        self.troubled_until = self.grace_until = -math.inf
        self._journal = world.journal
        self._awake = Signal()
        core = _Core(self)
        names = random.Random(self.chance.randbytes(6))
        self.locker = Locker(core, Runtime(self), self.cache, index, place, names.randbytes, self._name)
        self.locker.on_lost.append(partial(world.journal.lost, self))
        self.service = MetadataService(Fence(core, self.locker), world.quorums.n, self.chance.getrandbits)

    def _wake_users(self) -> None:
        awake = self._awake
        self._awake = Signal()
        awake.set()
        self._when_awake(self._settle)

    def admits(self, lock: Lock) -> bool:
        try:
            return self.locker.admits(lock.uid, lock.obj)
        except LockLost:
            return False

    async def commit(self, who: Credentials, obj: int, old: tuple[bytes, int] | None, root: bytes) -> bool:
        status = (await self.service.commit(who, obj, sattr3(size=CELLS), old, root, self.wall_ns())).status
        if status not in (nfsstat3.NFS3_OK, nfsstat3.RETRY):
            raise Violation(f"a commit of {self.address} is refused: {status.name}")
        return status is nfsstat3.NFS3_OK

    # ---- programs

    def run(self, lock: Lock, how: str, hold_s: float = 0.0, rounds: int = 1) -> None:
        """A program.  ``how``: wait, try, test, offer, give up, reclaim, or flick (wait, and use no file)."""

        async def program() -> None:
            for _ in range(rounds):
                await self._round(lock, how, hold_s)
            self.programs -= 1

        self.programs += 1
        self.begin(program)

    async def _round(self, lock: Lock, how: str, hold_s: float) -> None:
        attempts = [self._journal.begin(self, lock)]
        with contextlib.suppress(OSError, OutcomeUnknown):
            if await self._take(attempts[0], how):
                await (sleep(hold_s) if how == "flick" else self._hold(attempts, hold_s))
        for attempt in attempts:
            self._journal.end(attempt)
        if self.locker.unlock(lock):
            await self.locker.recover(lock.obj)

    async def _take(self, attempt: Attempt, how: str) -> bool:
        lock = attempt.lock
        locker = self.locker
        journal = self._journal
        who = _user(lock)
        earlier = journal.held()
        lost = self.world.seen["answers lost"]
        if how == "test":
            request = locker.test(lock, who)
        else:
            waits = how in ("wait", "offer", "give up", "flick")
            request = locker.request(lock, who, wait=waits, offer=how == "offer", reclaim=how == "reclaim")
        if how == "give up" and not await request.wait(self.chance.choice((0.0005, 0.01, 1.0))):
            locker.cancel(request)
            return False
        try:
            obstacle = await request.outcome()
        except LocksUnavailable as error:
            if self.world.seen["answers lost"] == lost and not journal.is_final(lock.obj):
                raise Violation(f"refusal: {attempt} gets {error}") from error
            raise
        if obstacle is not None:
            journal.refused(attempt)
            return False
        if how == "test":
            journal.found_free(attempt, earlier)
            return False
        claim = locker.keepers[lock.obj].claim
        if how == "offer":
            await sleep(self.chance.choice((0.001, 0.1)))
            if not locker.accept(request):
                return False
        self.world.seen["locks reclaimed"] += how == "reclaim"
        journal.granted(attempt, b"" if claim is None else claim.name, is_late=how == "offer")
        return True

    async def _hold(self, attempts: list[Attempt], hold_s: float) -> None:
        """Perhaps it converts its lock, and perhaps it closes the file without a commit."""
        first = attempts[0]
        await self._use(first)
        if hold_s:
            await self._awake.wait(hold_s)
            await self._use(first)
        if self.chance.random() < 0.2:
            first.is_held = not first.lock.exclusive
            attempts.append(self._journal.begin(self, first.lock._replace(exclusive=not first.lock.exclusive)))
            if await self._take(attempts[1], "try"):
                await self._use(attempts[1])
        if self.chance.random() < self.world.committing:
            await self.cache.commit(first.lock.obj)

    async def _use(self, attempt: Attempt) -> None:
        """Records guard cells.  A flock guards another file, which is replaced as ``echo >`` does it."""
        lock = attempt.lock
        journal = self._journal
        if lock.kind & LockKind.RECORD:
            cell = self.chance.randrange(lock.start, min(lock.end, CELLS))
            stamp = await self.cache.read(lock.obj, cell)
            await self.locker.admit(lock.uid, lock.obj)
            journal.read(attempt, cell, stamp)
            if lock.exclusive:
                self.cache.write(lock.obj, cell, journal.write(attempt, lock.obj, cell), _user(lock))
        if lock.kind & LockKind.FLOCK and lock.exclusive:
            beside = self.world.beside[lock.obj]
            await self.commit(_user(lock), beside, None, ROOT.pack(journal.write(attempt, beside, 0), 0, 0, 0))
            journal.relies(attempt)

    def reclaim(self, heritage: list[Attempt]) -> None:
        """As an NFS server that has started again."""

        async def grace() -> None:
            self.locker.begin_grace(ALICE)
            for attempt in heritage:
                self.run(attempt.lock, "reclaim", 0.1)
            await sleep(GRACE_S)
            self.locker.end_grace()
            self.grace_until = self.world.clock.now

        self.grace_until = math.inf
        self.begin(grace)


def _user(lock: Lock) -> Credentials:
    return ALICE if lock.uid == ALICE.uid else BOB
