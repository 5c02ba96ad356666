"""Mounts that can be cut off, paused and killed, and the updates that their users make."""

from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from types import coroutine
from typing import TYPE_CHECKING, Any, Final

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.commit_timestamps import NEVER, oldest_stamp, stamped
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.write_back_queue import Backlog, QueuedUpdate
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import createmode3, nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.contents import COMMIT
from qunfs.objects.ids import is_directory
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.client.update_batching import as_member
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError
from qunfs.protocol.model.lease import LEASE_S
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from tests.simulation.clients import ClientNode
from tests.simulation.files import CRED
from tests.simulation.network import Link
from tests.simulation.outages_oracles import MAKING, Place, Told, Update
from tests.support.memory_journal import MemoryJournal

if TYPE_CHECKING:
    from tests.simulation.outages import OutagesWorld

TAG: Final = b"tag"
STORING_S: Final = 0.005
"""How long block servers take."""
WINDOW_S: Final = 590.0
"""No correct server refuses a clock that is off by less."""
Task = Coroutine[int, Any, None]
"""It yields the ticket that it waits for."""


@dataclass
class Folder:
    """What outlives the process of a mount: its journal, its log, and its machine's clock."""

    mode: Mode
    journal: MemoryJournal = field(default_factory=MemoryJournal)
    log: list[str] = field(default_factory=list)
    reports: int = 0
    """The updates that have gone wrong since the journal was last empty."""
    places: dict[int, Place] = field(default_factory=dict)
    """Where its users believe objects to be."""
    behind_s: float = 0.0


@coroutine
def _result_of(ticket: int) -> Generator[int, Any, Any]:
    return (yield ticket)


class _Over(Exception):
    """A procedure has sent its update.  It must not start over on other objects, of which no oracle knows."""


class _Core(QueryUpdate):
    """The update core of one procedure.  It does what the driver of a mount does, and tells the oracles."""

    index = None

    def __init__(self, mount: OutageClient, update: Update | None = None) -> None:
        self._mount = mount
        self._update = update
        self.index = mount.address.index
        self.removed = mount.client.removed

    async def query(self, *calls: Call) -> list[Answer]:
        answers: list[Answer] = await _result_of(self._mount.holder().submit_query(calls, self._mount.now()))
        return answers

    async def update(self, call: Call) -> bytes:
        mount = self._mount
        update = self._update
        if update is None:
            return await self._send(call, False)
        if update.ended is not None:
            raise _Over
        if update.kind in MAKING:
            (update.obj,) = call.fresh
        mount.world.oracles.begin(update)
        try:
            answer = await self._send(call, update.kind == "append")
        except QunfsError as error:
            mount.tell(update, Told.NOTHING if isinstance(error, OperationGivenUp) else Told.NOT_RUN, repr(error))
            raise
        reply = parse_answer(answer)
        mount.tell(update, Told.RAN if reply.ok else Told.NOT_RUN, reply.status.name)
        return answer

    async def _send(self, call: Call, appends: bool) -> bytes:
        holder = self._mount.holder()
        now = self._mount.now()
        answer = None
        if call.method == COMMIT and self._update is not None:
            number = b"%d" % self._update.number
            answer = holder.write_back_here(call, now, {number: number}, number * appends)
        return answer or await _result_of(holder.submit_update(call, now))


class _Repeating(_Core):
    """The update core for an append that others have overtaken: its commit replaces the first of the queue."""

    async def query(self, *calls: Call) -> list[Answer]:
        answers: list[Answer] = await _result_of(self._mount.holder().submit_ahead(calls[0], self._mount.now()))
        return answers

    async def update(self, call: Call) -> bytes:
        holder = self._mount.holder()
        first = holder.backlog.entries[0]
        holder.backlog.repeat(
            as_member(call, holder.wall_ns, DEFAULT_LIMITS.protocol, first.member.lease), first.blocks or {}
        )
        raise _Over


class OutageClient(ClientNode):
    """The production holder with its backlog.  Block servers are left out: a root stands for its contents."""

    MACHINE = Holder
    BUFFERS = (100,)
    world: OutagesWorld
    client: Holder

    def __init__(self, world: OutagesWorld, index: int, incarnation: int, folder: Folder) -> None:
        super().__init__(world, index, incarnation, 0)
        self.folder = folder
        self.is_deaf = self.is_cut_off = False
        self.under_way_now: list[Update] = []
        self._tasks: dict[int, Task] = {}
        self._missed_s = 0.0
        self._paused_at: float | None = None
        self._unaware_since = inf
        self._unaware_until = 0.0
        self._is_storing = False
        self._reported = 0
        backlog = Backlog(folder.journal, folder.journal.records)
        world.seen["updates replayed"] += len(backlog.entries)
        world.seen["replays after burials"] += any(world.oracles.graves.intersection(backlog.last_of))
        self.holder().delegate(folder.mode, TAG, backlog, self.chance.randbytes(16), self._log)

    def _log(self, line: str) -> None:
        self.world.trace(f"{self.address} logs: {line}")
        self.folder.log.append(line)

    def now(self) -> float:
        return self.world.clock.now - self._missed_s

    def wall_ns(self) -> int:
        return self.world.clock.wall_ns(self.skew_s - self.folder.behind_s)

    def holder(self) -> Holder:
        """The state machine, with the clock read for it."""
        self.client.wall_ns = self.wall_ns()
        return self.client

    def idle(self) -> bool:
        return not self._tasks and not self.client.backlog.entries

    def is_waiting(self) -> bool:
        """Whether a user waits for an answer."""
        return bool(self._tasks)

    def is_running(self) -> bool:
        return self.up and self._paused_at is None

    # ---- faults

    def cut_off(self) -> None:
        """Lose all connections, and what is on its way here."""
        self.is_cut_off = True
        for link in list(self._links.values()):
            self.world.network.break_link(link)

    def reconnect(self) -> None:
        self.is_deaf = self.is_cut_off = False
        self.start()

    def pause(self) -> None:
        """Stop the machine with both its clocks, as a hypervisor does."""
        self.world.trace(f"{self.address} is paused")
        self.world.seen["pauses"] += 1
        self.cut_off()
        self._paused_at = self.world.clock.now
        if self.now() > self._unaware_until:
            self._unaware_since = self.world.clock.events

    def resume(self) -> None:
        """Go on as if no time had passed.  So the mount may trust a lease that is long over."""
        if self._paused_at is not None:
            missed_s = self.world.clock.now - self._paused_at
            self._paused_at = None
            self.world.trace(f"{self.address} goes on, {missed_s:.0f} s behind")
            self._missed_s += missed_s
            self.folder.behind_s += missed_s
            for update in self.under_way_now:
                update.has_wrong_clock = self.folder.behind_s > WINDOW_S
            self._unaware_until = self.now() + LEASE_S
            for link in [link for link in self._links.values() if not link.up]:
                self.on_broken(link)
            self._tick()

    def crash(self) -> None:
        super().crash()
        for task in self._tasks.values():
            task.close()

    def _dial(self, server: int) -> None:
        if self.is_running() and not self.is_cut_off:
            self.holder()
            super()._dial(server)

    def on_broken(self, link: Link) -> None:
        if self.is_running():
            self.holder()
            super().on_broken(link)

    def on_message(self, link: Link, payload: bytes) -> None:
        if self.is_running() and not self.is_deaf:
            super().on_message(link, payload)

    def _tick(self) -> None:
        if self.is_running():
            self.holder()
            super()._tick()

    # ---- running procedures

    def _spawn(self, work: Coroutine[int, Any, Any], afterwards: Callable[[], None] = lambda: None) -> None:
        async def task() -> None:
            with suppress(QunfsError, _Over):
                await work
            afterwards()

        self._go_on(task(), Completion(0, None, None))
        self._settle()

    def _go_on(self, task: Task, completion: Completion) -> None:
        with suppress(StopIteration):
            ticket = task.send(completion.result) if completion.error is None else task.throw(completion.error)
            self._tasks[ticket] = task
            self._allowed[ticket] = 0

    def _complete(self, completion: Completion) -> None:
        self._go_on(self._tasks.pop(completion.ticket), completion)

    def _settle(self) -> None:
        super()._settle()
        folder = self.folder
        refused = self.client.sender.refused
        folder.reports = folder.reports + refused - self._reported
        self._reported = refused
        if not self.client.backlog.entries:
            self.world.oracles.drained(self.address.index, folder.reports, folder.log)
            folder.reports = 0
            folder.log = []
        elif not self._is_storing:
            self._see_to_blocks()

    def _service(self, core: _Core) -> MetadataService:
        return MetadataService(core, self.world.quorums.n, self.chance.getrandbits)

    # ---- what users do

    def take(self, obj: int) -> None:
        """Ask for a delegation, as a mount does for the entries that it expects to remove next."""
        self.world.trace(f"{self.address} takes {self.world.name_of(obj)}")
        self.world.oracles.takes(self.address.index, obj)
        self._spawn(self._service(_Core(self)).take(CRED, obj))

    def look_at(self, obj: int) -> None:
        self._spawn(self._service(_Core(self)).getattr(CRED, obj))

    def do(self, update: Update) -> None:
        """Begin an update."""
        self.under_way_now.append(update)
        update.has_wrong_clock = self.folder.behind_s > WINDOW_S
        self._spawn(self._run(self._service(_Core(self, update)), update), lambda: self.under_way_now.remove(update))

    async def _run(self, service: MetadataService, update: Update) -> None:
        kind = update.kind
        obj = update.obj
        places = update.places
        if kind == "create":
            await service.create(CRED, *places[0], createmode3.GUARDED, sattr3(mode=0o644))
        elif kind == "mkdir":
            await service.mkdir(CRED, *places[0], sattr3(mode=0o755))
        elif kind == "remove":
            await (service.rmdir if is_directory(update.victim) else service.remove)(CRED, *places[0], update.victim)
        elif kind in ("rename", "replace"):
            await service.rename(CRED, *places[0], *places[1], 0, obj, update.victim)
        elif kind == "chmod":
            await service.setattr(CRED, obj, sattr3(mode=update.number))
        elif self.world.has_local_contents:
            size = update.number if kind == "report" else 0
            store = bytes([self.address.index]) * len(REPLICATED)
            await service.setattr(CRED, obj, sattr3(size=size, mtime=update.number, wrote=size > 0, store=store))
        elif kind == "truncate" and self.chance.random() < 0.5:
            await service.setattr(CRED, obj, sattr3(size=0, mtime=update.number))
        else:
            await self._write(service, kind, obj, update.number)

    async def _write(self, service: MetadataService, kind: str, obj: int, number: int) -> None:
        """Commit contents in which each piece is one byte long."""
        status, attributes, old = await service.contents(CRED, obj)
        if status is not nfsstat3.NFS3_OK or attributes is None:
            return
        known = self.world.oracles.pieces
        if kind == "truncate":
            root = b""
            new = sattr3(size=0, mtime=number, store=REPLICATED)
        else:
            root = b"\0" + self.chance.randbytes(32)
            known[root] = (*known[old], number) if kind == "append" else (number,)
            new = sattr3(size=len(known[root]), wrote=True, store=REPLICATED)
        await service.commit(CRED, obj, new, (old, attributes.size), root, self.wall_ns())

    def tell(self, update: Update, told: Told, words: str) -> None:
        """Give a user the outcome of an update."""
        self.world.trace(f"{update} is answered: {words}")
        self.world.seen["outcomes unknown"] += told is Told.NOTHING
        if self.now() <= self._unaware_until:
            update.unaware_since = self._unaware_since
        self.world.oracles.end(update, told, words, self.folder.mode is Mode.ASYNC)
        if told is Told.RAN:
            self.folder.places.pop(update.victim, None)
            if update.obj and update.places:
                self.folder.places[update.obj] = update.places[-1]

    # ---- in place of the outbox

    def _see_to_blocks(self) -> None:
        """Store the blocks of queued commits, again when they have become old, and repeat an overtaken append."""
        holder = self.holder()
        commits = [entry for entry in holder.backlog.entries if entry.blocks is not None]
        for entry in commits:
            entry.is_held = entry.is_held or not holder.is_fresh(oldest_stamp([entry.member]))
        held = [entry for entry in commits if entry.is_held]
        if held and held[0].is_overtaken:
            self._is_storing = True
            self.world.seen["appends repeated"] += 1
            first = held[0]
            work = self._write(self._service(_Repeating(self)), "append", first.member.home, int(first.appended))
            self._spawn(work, lambda: self._let_go([first], NEVER))
        elif held and not self.is_cut_off:
            self._is_storing = True
            self.world.clock.after(STORING_S, lambda began=holder.wall_ns: self._stored(held, began))

    def _stored(self, commits: list[QueuedUpdate], began_ns: int) -> None:
        self._let_go(commits if self.is_running() and not self.is_cut_off else [], began_ns)
        if self.is_running():
            self._settle()

    def _let_go(self, commits: list[QueuedUpdate], stamp: int) -> None:
        """Replicas refuse a commit whose stamp is NEVER."""
        self._is_storing = False
        for entry in commits:
            entry.member = stamped(entry.member, stamp)
            entry.is_held = entry.is_overtaken and stamp != NEVER
            entry.is_overtaken = entry.is_held
