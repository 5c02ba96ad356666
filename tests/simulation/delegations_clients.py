"""Mounts that hold delegations, each with clocks of its own, and a malevolent client that abuses leases."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from string import ascii_lowercase
from typing import TYPE_CHECKING, Final

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.holder import TAKE_AFTER, Holder
from qunfs.client.delegation.lease_lifecycle import THROUGH_MAX, UPDATES_BEFORE
from qunfs.client.delegation.write_back_queue import _FOLDED, Backlog
from qunfs.nfs.calls import parse_answer
from qunfs.nfs.types import sattr3
from qunfs.objects.ids import ROOT, is_directory, type_of
from qunfs.protocol.client.state_machine import Completion
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.lease import (
    LEASE_TYPE,
    OPEN,
    RETURN,
    STEP,
    TAKE,
    WriteBackStage,
    home_of_chains,
    new_lease,
    object_of,
    pass_for_all,
    writes_back,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, parse_operation_untrusted
from qunfs.protocol.model.packing import pack
from tests.simulation.delegations_oracles import GRACE_S, Asked
from tests.simulation.delegations_readers import Sight
from tests.simulation.files import CRED, FilesClient
from tests.simulation.oracles import Violation
from tests.simulation.stalling import Stalling
from tests.support.file_work import Drawn, TreeWork
from tests.support.ledgers import unpack
from tests.support.memory_journal import MemoryJournal

if TYPE_CHECKING:
    from tests.simulation.delegations import DelegationsWorld

TAG: Final = b"tag"
_ABUSES: Final = {STEP: "late answers"}


class HomeWork(TreeWork):
    """Procedures below one directory, most of which succeed."""

    KINDS = (*("create",) * 6, *("setattr", "rename", "remove", "link") * 2, "symlink", "mkdir", "rmdir")

    def heard_of(self, objects: Iterable[int]) -> None:
        super().heard_of(obj for obj in objects if obj != ROOT)

    def draw_chmod(self, file: int) -> Drawn:
        mode = self.chance.randrange(0o1000)
        return self._simple("setattr", (file, mode), lambda s: s.setattr(self.cred, file, sattr3(mode=mode)))

    def draw_look(self, obj: int, names: Sequence[tuple[int, str]]) -> Drawn:
        """Read an object, by its id or by one of its names."""
        if names and self.chance.random() < 0.5:
            where, name = self.chance.choice(names)
            return self._simple("lookup", (where, name), lambda s: s.lookup(self.cred, where, name.encode()), "object")
        if not is_directory(obj):
            return self.getattr(obj)
        return self.readdir(obj) if self.chance.random() < 0.7 else self.getattr_of_directory(obj)

    def _somewhere(self) -> int:
        return self.tree.top if self.chance.random() < 0.5 else super()._somewhere()

    def _some_name(self) -> str:
        """Often one that somebody has just used."""
        return self.entries[-1][1] if self.chance.random() < 0.25 else self.chance.choice(ascii_lowercase)


@dataclass
class Folder:
    """What the mounts of one client have in common."""

    mode: Mode
    work: HomeWork
    journal: MemoryJournal
    log: list[str] = field(default_factory=list)


class DelegationClient(Stalling):
    """Works in bursts, mostly in a directory of its own."""

    MACHINE = Holder
    BUFFERS = (4, 100, 100)
    world: DelegationsWorld
    client: Holder

    def __init__(
        self, world: DelegationsWorld, index: int, incarnation: int, loops: int, read_only: bool = False
    ) -> None:
        super().__init__(world, index, incarnation, 0)
        self.folder = folder = world.folder_of(index)
        self._updates: dict[int, Asked] = {}
        self._earlier: dict[int, list[Asked]] = {}
        """By ticket, the gathered updates that the replicas must have before they answer."""
        self._sights: dict[int, Sight] = {}
        self._sent: set[int] = set()
        self._held_back: set[int] = set()
        """Both: the tickets that were so at the end of some event."""
        folder.journal.on_record = self._journalled
        backlog = Backlog(folder.journal, folder.journal.records)
        world.seen["updates replayed"] += len(backlog.entries)
        lease = new_lease(index, TAG, 0)
        n = world.quorums.n
        world.meet(
            [(obj, LEASE_TYPE) for obj in (object_of(lease), *[home_of_chains(lease, at, n) for at in range(n)])]
        )
        self.client.wall_ns = self.wall_ns()
        self.client.delegate(folder.mode, TAG, backlog, self.chance.randbytes(16), folder.log.append)

    def idle(self) -> bool:
        return super().idle() and not self.client.backlog.entries and self._put_off is None

    def _journalled(self, record: bytes) -> None:
        fields = unpack(record)
        if fields[0] == _FOLDED:
            member = parse_operation_untrusted(unpack(fields[1])[1])
            self.world.oracles.folded(self.client.backlog.entries[-1].member.version, member)

    # ---- faults

    def crash(self) -> None:
        super().crash()
        for asked in self._updates.values():
            asked.is_abandoned = True
        for asked in self.world.oracles.owed(self.address.index):
            asked.is_forgotten |= self.folder.journal.is_given_up

    def delay_queue(self, seconds: float) -> None:
        """Hold back the last queued update, as slow block servers do.  The mount stays alive."""
        entry = self.client.backlog.last_unsent()
        if entry is None:
            return
        entry.is_held = True

        def release() -> None:
            entry.is_held = False
            if self.up and self._put_off is None:
                self._settle()

        self.world.clock.after(seconds, release)

    def _wake_users(self) -> None:
        self.read(2)

    def cancel(self) -> None:
        """Give up one of the procedures that are under way."""
        if self.up and self._running and self._put_off is None:
            ticket = self.chance.choice(sorted(self._running))
            self.world.seen["cancellations"] += 1
            self._abandon(ticket)
            self.client.cancel(ticket, self.now())
            self._settle()

    def _abandon(self, ticket: int) -> None:
        procedure, running, _ = self._running.pop(ticket)
        self.world.trace(f"{self.address} gives {procedure.name} up")
        running.close()
        if ticket in self._updates:
            self._updates.pop(ticket).is_abandoned = True

    # ---- work

    def _next(self) -> None:
        """The world says when there is work."""

    def _is_ready(self) -> bool:
        return self.up and self._put_off is None and self.world.more_work() and self.procedures() < 5

    def burst(self, work: TreeWork, count: int) -> None:
        """Begin several procedures at once."""
        for _ in range(count):
            if self._is_ready():
                self.submit(work.draw())

    def go_on_alone(self, count: int) -> None:
        """Work for as long as that needs no replica."""
        for _ in range(count):
            if not self.procedures():
                self.burst(self.folder.work, 1)

    def chmod(self, file: int) -> None:
        if self._is_ready():
            self.submit(self.folder.work.draw_chmod(file))

    def read(self, count: int) -> None:
        """Look at its own directory."""
        for _ in range(count):
            if self._is_ready():
                self.submit(self.folder.work.draw_reading())

    def look_at(self, objects: Sequence[int]) -> None:
        """Read one of these objects."""
        obj = self.chance.choice(objects)
        names = sorted((where, name) for where, name, named in self.world.oracles.tree()[1] if named == obj)
        if self._is_ready():
            self.submit(self.folder.work.draw_look(obj, names))

    def forget_recalls(self) -> None:
        """Spare the run the pause before the next lease."""
        self.client.lifecycle._not_before = self.client.lifecycle._backoff_until = 0.0

    def _seem_busy(self, home: int) -> None:
        """Spare the run most of the updates that come before a lease, a take, and queuing again."""
        self.client.lifecycle._updates = UPDATES_BEFORE
        if self.chance.random() < 0.7:
            self.client.lifecycle.written_through = THROUGH_MAX
        if self.chance.random() < 0.8:
            self.client._updates_of[home] = TAKE_AFTER - 1

    def ask_update(self, call: Call) -> int:
        self._seem_busy(call.home)
        asked = self.world.oracles.number(self.address.index, call, self.client.lifecycle.lease)
        self.world.trace(f"{self.address} asks for {asked}")
        ticket = super().ask_update(asked.call)
        self._updates[ticket] = asked
        return self._begun(ticket, self.world.oracles.owed(self.address.index))

    def ask_queries(self, calls: Sequence[Call]) -> int:
        earlier = [asked for asked in self.world.oracles.owed(self.address.index) if any(map(asked.meets, calls))]
        return self._begun(super().ask_queries(calls), earlier)

    def _begun(self, ticket: int, earlier: list[Asked]) -> int:
        self._earlier[ticket] = earlier
        self._sights[ticket] = self.world.readers.begin(self.address.index)
        return ticket

    def _settle(self) -> None:
        super()._settle()
        self._sent.update(self.client._sent)
        self._held_back.update(request.ticket for request in self.client._held_back)

    def _complete(self, completion: Completion) -> None:
        oracles = self.world.oracles
        ticket = completion.ticket
        index = self.address.index
        if isinstance(completion.error, LocalError) and self.world.seen["journal failures"]:
            self._abandon(ticket)
            return
        if completion.error is None:
            asked = self._updates.pop(ticket, None)
            earlier = self._earlier.pop(ticket)
            if ticket in self._sent:
                oracles.check_sent(earlier)
                self._check_sight(ticket, completion)
            else:
                self.world.seen["updates gathered late"] += ticket in self._held_back
                oracles.check_lease(index, self.client.lifecycle.lease, GRACE_S / self._rate)
                calls = [asked.call] if asked else self._running[ticket][2]
                answers = [completion.result] if asked else [answer.value for answer in completion.result]
                for call, answer in zip(calls, answers, strict=True):
                    oracles.check_copy(index, call, self.wall_ns(), answer)
            if asked:
                may_gather = self.folder.mode is Mode.ASYNC
                reply = parse_answer(completion.result)
                is_onto_itself = asked.call.method == "dir.rename" and len(set(unpack(asked.call.argument)[4:6])) == 1
                oracles.answered(asked, reply.ok and not is_onto_itself, may_gather)
                if not asked.is_refused:
                    self.world.journal.effective.add(self._running[ticket][0])
        super()._complete(completion)

    def _check_sight(self, ticket: int, completion: Completion) -> None:
        readers = self.world.readers
        sight = self._sights.pop(ticket)
        procedure, _, asked = self._running[ticket]
        if not isinstance(asked, Call):
            readers.check(sight, asked, completion.result)
        if readers.may_have_missed(sight, [asked] if isinstance(asked, Call) else asked):
            self.world.journal.excused.add(procedure)


class Abuser(DelegationClient):
    """Takes objects under leases that it never returns or never opened, and shows the leases of others.

    Some of its leases write back.  It answers the readers of those late or never.
    In some runs it also forges passes, and so changes and takes objects without a recall.
    """

    def __init__(
        self, world: DelegationsWorld, index: int, incarnation: int, loops: int, read_only: bool = False
    ) -> None:
        super().__init__(world, index, incarnation, loops)
        self._abuses: dict[int, Call] = {}
        for client in (index, *((1, 2, 3) if world.has_forged_passes else ())):
            self.client._context.exemptions.add(pass_for_all(new_lease(client, TAG, 0)))

    def abuse(self, victim: DelegationClient) -> None:
        """Go for a mount's lease or directory."""
        obj = victim.folder.work.tree.top
        lease = victim.client.lifecycle.lease
        if lease and self.chance.random() < 0.3:
            self._send(*self.chance.choice(((RETURN, object_of(lease)), (TAKE, obj))), lease)
        else:
            lease = new_lease(self.address.index, self.chance.randbytes(3), self.chance.choice((1, 2, 2)))
            self.world.meet([(object_of(lease), LEASE_TYPE)])
            if self.chance.random() < (0.8 if writes_back(lease) else 0.5):
                self._send(OPEN, object_of(lease), lease)
            self._send(TAKE, obj, lease)
        self._settle()

    def _meet_reader(self, take: Call) -> None:
        self.world.reader.look_at([take.home])
        if self.chance.random() < 0.7:
            self.world.clock.after(self.chance.choice((0.3, 1.0)), partial(self._answer_late, take.lease))

    def _answer_late(self, lease: bytes) -> None:
        """Tell a reader that the queue is empty, and queue again at once."""
        oracles = self.world.oracles
        if self.up and oracles.state(object_of(lease)) and (row := oracles.row_of(lease)).stage is WriteBackStage.ASKED:
            for steps in (row.steps, row.steps + 1):
                self._send(STEP, object_of(lease), lease, pack((row.serial, steps)))
            self._settle()

    def _send(self, method: str, obj: int, lease: bytes, argument: bytes = NO_ARGUMENT) -> None:
        kind = type_of(obj) if method == TAKE else LEASE_TYPE
        returned = b"".join(pass_for_all(new_lease(client, TAG, 0)) for client in (1, 2, 3, self.address.index))
        self.client._context.exemptions.returned = returned
        call = Call(method, ((obj, kind),), argument, CRED, obj, lease=lease)
        self._taint(call)
        self.world.effects.told(_ABUSES.get(method, "hoarding") if self._is_own(lease) else "another's lease")
        self._abuses[FilesClient.ask_update(self, call)] = call

    def _is_own(self, lease: bytes) -> bool:
        return int.from_bytes(lease[1:5], "big") == self.address.index

    def _taint(self, call: Call) -> None:
        if self.world.has_forged_passes:
            self.world.effects.told("forged passes")
            self.world.oracles.tainted.update(obj for obj, _ in call.objects)

    def ask_update(self, call: Call) -> int:
        self._taint(call)
        return super().ask_update(call)

    def _complete(self, completion: Completion) -> None:
        asked = self._updates.get(completion.ticket)
        call = self._abuses.pop(completion.ticket, None)
        sent = asked.call if asked else call
        if sent and completion.error is None and self.world.has_forged_passes and self._is_held_by_another(sent):
            self.world.effects.took_effect("forged passes")
        if call is None and completion.error is None:
            super()._complete(completion)
        elif call is None:  # it was in one group with a forgery
            self._abandon(completion.ticket)
        elif self._is_own(call.lease):
            if call.method != OPEN and completion.error is None:
                self.world.effects.took_effect(_ABUSES.get(call.method, "hoarding"))
            if call.method == TAKE and writes_back(call.lease):
                self.world.clock.after(0.0, partial(self._meet_reader, call))
        elif completion.error is None:
            raise Violation(f"rights: {self.address} has run {call.method} under another client's lease")
        else:
            self.world.effects.took_effect("another's lease")

    def _is_held_by_another(self, call: Call) -> bool:
        """Whether some mount still has a copy of one of an update's objects."""
        others = [mount.client.lifecycle.copies for mount in self.world.clients if mount is not self]
        return any(copies.has(obj) for copies in others for obj, _ in call.objects)
