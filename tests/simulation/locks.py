"""A run in which programs on three front ends lock two files, while holders get into trouble."""

import contextlib
import itertools
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from qunfs.client.locks.claim_keeper import TURN_S
from qunfs.client.locks.claims import Claim, ClaimClient
from qunfs.client.locks.ranges import END, Lock, LockKind
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, sattr3
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.errors import OutcomeUnknown
from qunfs.protocol.replica.admission import Rights, Squash
from tests.simulation.files import CRED, Core, FilesWorld
from tests.simulation.locks_clients import ALICE, BOB, LockingProcess
from tests.simulation.locks_oracles import CELLS, LockOracles, LocksJournal
from tests.simulation.locks_rogue import DEEDS, MALLORY, Intruder
from tests.simulation.locks_writeback import QueueingSite, QueueJournal
from tests.simulation.oracles import Violation
from tests.simulation.servers import READ_WRITE
from tests.simulation.world import ROGUES
from tests.support.file_work import Tree
from tests.support.memory_journal import MemoryJournal

STEPS: Final = 8
TROUBLES: Final = (*("stall", "suspend", "cut") * 2, "deaf", "kill", "restart", "grace", "outage", "none")
LONG_S: Final = 29.0
"""Enough for a waiter to ask, wait and revoke."""
DRAIN_S: Final = 200.0
"""For all programs to end when faults stop.  Each dead holder or waiter may cost its 25 s."""
HOWS: Final = ("wait", "wait", "wait", "try", "try", "test", "offer", "give up")


class LocksWorld(FilesWorld):
    """Steps of work with troubles in between; then faults stop, all programs must end, and no claim may stay."""

    ORACLES = LockOracles
    oracles: LockOracles
    journal: LocksJournal

    @property
    def writes_back(self) -> bool:
        """These runs take longer, for the queries of leases."""
        return self.plan.seed % 7 in (3, 6)

    @property
    def removes(self) -> bool:
        """Whether the second file is only a lock file, which is removed at some step."""
        return self.plan.seed % 4 == 2

    # ---- making it

    async def _make_tree(self, service: MetadataService) -> Tree:
        async def create(name: bytes, mode: int) -> int:
            new = sattr3(mode=mode, uid=ALICE.uid, gid=ALICE.gid)
            return (await service.create(CRED, ROOT, name, createmode3.GUARDED, new)).obj

        self.files = [await create(b"public", 0o664), await create(b"private", 0o660)]
        self.beside = {obj: await create(b"%x" % obj, 0o660) for obj in self.files}
        self.diaries = [await create(b"diary %d" % number, 0o666) for number in range(3 * self.writes_back)]
        for diary in self.diaries:
            await service.setattr(ALICE, diary, sattr3(mtime=0))
        return Tree(ROOT, ROOT, ROOT)

    def _make_oracles(self) -> None:
        super()._make_oracles()
        self.journal = QueueJournal(self) if self.writes_back else LocksJournal(self)
        self.oracles.listener = self.journal.established

    def _make_weather(self) -> None:
        """Milder than usual, since these runs last for minutes."""
        super()._make_weather()
        weather = self.network.weather
        choice = self.chance.choice
        self.network.weather = replace(
            weather, delay_s=min(weather.delay_s, 0.005), loss=weather.loss / 10, straggling=weather.straggling / 10
        )
        self._fault_every_s = 0.5
        self.rates["crash of client"] = 0
        self.rates["crash in batch"] /= 10
        self.rates["crash after commit"] /= 10
        self.rates["lost answer"] = choice((0, 0, 0.05))
        self.rates["full disk"] = choice((0, 0, 0.2))
        self.rates["slow commit"] = choice((0, 0, 0.05))
        self.committing = choice((0.2, 0.8))

    def _grant_rights(self, _correct: int) -> None:
        only = (MALLORY.uid, MALLORY.uid)
        self.rights = {**dict.fromkeys((1, 2, 3), READ_WRITE), ROGUES: Rights(True, Squash.NONE, only, only)}

    def _make_clients(self) -> None:
        """In some runs two front ends are of one client, and so have one bell."""
        self._faults_on = True
        self.rogues = []
        self._numbers = itertools.count(1)
        self.sites = [self._site(slot, index) for slot, index in enumerate((1, 2, self.chance.choice((1, 3, 3))))]
        self._intruder = Intruder(self, ROGUES) if self.chance.random() < 0.5 else None
        self.clients = [*self.sites, *([self._intruder] if self._intruder else [])]

    def _site(self, slot: int, index: int, last: LockingProcess | None = None) -> LockingProcess:
        """``last``: the run before it at its place."""
        number = next(self._numbers)
        place = last.place if last else self.chance.randbytes(8)
        if not self.writes_back:
            return LockingProcess(self, index, number, place)
        return QueueingSite(self, index, number, place, self.diaries[slot], last.folder if last else MemoryJournal())

    # ---- what its parts ask

    @property
    def objects(self) -> list[int]:
        return sorted(
            obj for obj in self.oracles.objects if obj in self.files or len(self.oracles.established[obj]) > 1
        )

    def more_work(self) -> bool:
        return self._faults_on

    # ---- running it

    def run(self) -> None:
        for client in self.clients:
            client.start()
        self.clock.after(self._fault_every_s, self._fault)
        troubled = self.chance.sample(range(STEPS), self.chance.choice((1, 1, 2)))
        removal = self.chance.randrange(STEPS) if self.removes else None
        if self.plan.seed % 10 == 1:
            self._loops()
        for step in range(STEPS):
            if step == removal:
                self._remove_lock_file()
            if step in troubled:
                self._trouble(self.chance.choice(("outage",) if self.plan.seed % 12 == 7 else TROUBLES))
            else:
                self._step()
        if self.plan.seed % 9 == 0:
            self._break_by_hand()
        self._drain()
        self._sum_up()

    def _lock(self, like: Lock | None = None) -> Lock:
        """Of a new process."""
        chance = self.chance
        pid = next(self._numbers)
        uid = chance.choice((ALICE, ALICE, BOB)).uid
        if like is not None:
            return like._replace(owner=pid, pid=pid, uid=uid)
        kind = chance.choice((LockKind.RECORD,) * 4 + (LockKind.FLOCK, LockKind.FLOCK, LockKind.BOTH))
        start = chance.randrange(CELLS)
        start, end = (start, chance.choice((start + 1, start + 2, END))) if kind is LockKind.RECORD else (0, END)
        obj = self.files[chance.random() < 0.25]
        if self.removes:
            obj = self.files[kind is LockKind.FLOCK]
        return Lock(obj, pid, start, end, chance.random() < 0.75, kind, pid, uid=uid)

    def _record_lock(self) -> Lock:
        lock = self._lock()._replace(exclusive=True, start=0, end=END, kind=LockKind.RECORD)
        return lock._replace(obj=self.files[0]) if self.removes else lock

    def _remove_lock_file(self) -> None:
        """One program holds it, and others want it before and afterwards."""
        lock = self._record_lock()._replace(obj=self.files[1], kind=LockKind.FLOCK)
        holder = self.chance.choice(self.sites)
        remover = self.chance.choice(self.sites)

        async def remove() -> None:
            with contextlib.suppress(OSError, OutcomeUnknown):
                await remover.service.remove(CRED, ROOT, b"private")

        holder.run(lock, "wait", self.chance.choice((0.01, 2.0)))
        self._await_grant(lock)
        remover.begin(remove)
        for _ in range(3):
            self.chance.choice(self.sites).run(self._lock(lock), self.chance.choice(HOWS), 0.01)
            self._pass(self.chance.choice((0.0, 0.02, 0.5)))

    def _step(self) -> None:
        chance = self.chance
        site = self.chance.choice(self.sites)
        if chance.random() < 0.1:
            self._crowd(site)
        for _ in range(chance.choice((1, 2, 3))):
            site.run(self._lock(), chance.choice(HOWS), chance.choice((0, 0, 0.001, 0.05)), chance.choice((1, 1, 2)))
            site = chance.choice((site, *self.sites))
        if self._intruder and chance.random() < 0.5:
            self.clock.after(chance.choice((0.01, 0.1)), lambda: self._intruder.abuse(chance.choice(DEEDS)))
        self._pass(chance.choice((0.0, 0.02, 0.3, 1.0, 3.0)))

    def _crowd(self, site: LockingProcess) -> None:
        """Two programs hand a lock to each other while a third waits elsewhere.  A flock keeps turns out of it."""
        lock = self._record_lock()
        other = self.chance.choice(self.sites)
        first = self._lock(lock)
        other.run(self._lock(lock), "wait")
        site.run(self._lock(lock)._replace(kind=LockKind.FLOCK, exclusive=False), "flick", 0.3)
        self._pass(0.05)
        for each in (first, self._lock(lock)):
            site.run(each, "flick", 1e-6, rounds=8)
        self._await_grant(first)
        other.run(self._lock(lock), "wait")

    def _loops(self) -> None:
        """Two front ends queue up behind the third, and then lock in loops that last for several turns."""
        lock = self._record_lock()
        self.sites[0].run(lock, "flick", 0.5)
        self._await_grant(lock)
        for site in self.sites[1:] * 2:
            site.run(self._lock(lock), "flick", TURN_S / 200, rounds=24)
        self._until(lambda: not any(site.programs for site in self.sites), 10.0)

    def _await_grant(self, lock: Lock) -> None:
        self._until(lambda: any(attempt.lock is lock for attempt in self.journal.held()), 3.0)

    def _trouble(self, trouble: str) -> None:
        """It strikes a holder, and others want its lock meanwhile."""
        chance = self.chance
        site = self.chance.choice(self.sites)
        lock = self._lock()._replace(exclusive=True)
        seconds = chance.choice((3.0, 14.0, 21.0, LONG_S, LONG_S, LONG_S))
        if self.writes_back:
            lock = lock._replace(uid=ALICE.uid)
            site.begin(site.warm_up)
            self._until(site.has_diary, 3.0)
        site.run(lock, "wait", chance.choice((0.2, 10.0, 16.0, seconds + 1)))
        self._await_grant(lock)
        self._pass(chance.choice((0.0, 0.002, 0.5)))
        others = [other for other in self.sites if other is not site]
        if is_early := chance.random() < 0.4 or trouble == "outage":  # An outage matters if a question is open.
            chance.choice(others).run(self._lock(lock), "wait", 0.01)
            self._pass(chance.choice((0.05, 0.1) if trouble == "outage" else (0.01, 0.5, 5.5)))
        self.trace(f"trouble of {site.address} for {seconds} s: {trouble}")
        for attempt in self.journal.held() if self.writes_back else ():
            attempt.site.begin(partial(attempt.site.jot, attempt))
        site = self._strike(site, trouble, seconds)
        if self.writes_back and trouble == "restart":  # its journal comes late
            self._strike(site, "cut", seconds)
        elif trouble == "restart":  # The next run meets the claim of the last.
            site.run(self._lock(lock), "wait", 0.01)
        for _ in range(chance.choice((1, 2)) - is_early):
            chance.choice(others).run(self._lock(lock), chance.choice(HOWS[:5]), chance.choice((0.01, 0.01, 8.0)))
        self._pass(seconds - 0.5)
        if chance.random() < 0.5:
            site.run(self._lock(lock), chance.choice(HOWS), chance.choice((0.01, 3.0)))
        self._pass(1.0)

    def _break_by_hand(self) -> None:
        """The holder commits before it has heard of that, so only the replicas can stop it."""
        site, other = self.sites[:2]
        lock = self._record_lock()

        async def commit() -> None:
            with contextlib.suppress(OSError, OutcomeUnknown):
                await site.cache.commit(lock.obj)

        async def revoke(name: bytes) -> None:
            self.journal.forced.add(name)
            await ClaimClient(Core(), other.address.index).revoke(lock.obj, Claim(name), ALICE)
            self.clock.after(0, lambda: site.begin(commit))

        site.run(lock, "wait", 3.0)
        self._await_grant(lock)
        self._pass(0.5)
        for attempt in self.journal.held():
            if attempt.lock is lock:
                other.begin(partial(revoke, attempt.claim))
        self._pass(1.0)

    def _strike(self, site: LockingProcess, trouble: str, seconds: float) -> LockingProcess:
        """The site, or its successor."""
        if trouble in ("stall", "suspend"):
            site.stall(seconds, is_suspended=trouble == "suspend")
            site.troubled_until = self.clock.now + seconds
        elif trouble in ("cut", "deaf"):
            self._cut(site, seconds, is_deaf=trouble == "deaf")
            for other in self.sites:
                if other.address == site.address:
                    other.troubled_until = self.clock.now + seconds
        elif trouble == "outage":
            self.seen["outages"] += 1
            for other in self.sites:
                self._cut(other, seconds + 3 if other is site else seconds, is_deaf=False)
        elif trouble != "none":
            return self._kill(site, trouble)
        return site

    def _cut(self, site: LockingProcess, seconds: float, is_deaf: bool) -> None:
        for server in self.servers:
            ends = (server.address, site.address) if is_deaf else (site.address, server.address)
            self.network.block(*ends, seconds)

    def _kill(self, site: LockingProcess, trouble: str) -> LockingProcess:
        site.crash()
        heritage = [attempt for attempt in self.journal.held() if attempt.site is site and not attempt.is_broken]
        for attempt in self.journal.operations:
            if attempt.site is site and attempt.ended is None and attempt not in heritage:
                self.journal.end(attempt)
        successor = self._site(self.sites.index(site), site.address.index, None if trouble == "kill" else site)
        self.sites[self.sites.index(site)] = self.clients[self.clients.index(site)] = successor
        successor.start()
        if trouble == "grace":
            successor.reclaim(list({attempt.lock.pid: attempt for attempt in heritage}.values()))
        return successor

    def _until(self, is_done: Callable[[], bool], seconds: float) -> bool:
        end = self.clock.now + seconds
        while not is_done() and self.clock.now < end and self.clock.step():
            pass
        return is_done()

    def _drain(self) -> None:
        self.trace("faults stop")
        self._calm()
        if self.plan.mode == "liveness":
            self._stop_servers()
        if not self._until(lambda: not any(site.programs for site in self.sites), DRAIN_S):
            waiting = [str(one) for one in self.journal.operations if one.ended is None and one.site.up]
            raise Violation(f"liveness: these are not over: {waiting}")
        for site in self.sites:
            site.begin(site.locker.close)
        if not self._until(lambda: all(site.idle() for site in self.sites), DRAIN_S):
            raise Violation("liveness: a locker that is closed has tasks left")
        journal = self.journal
        for name in itertools.chain(*journal.claims.values()):
            if journal.owners.get(name) in self.sites and name not in journal.orphans:
                raise Violation(f"bounds: {journal.owners[name].address} is closed and has left a claim")
