"""Old and new replicas of a resize, whose messages a test controls."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from random import Random
from typing import Any, Final

import trio
from trio.testing import MockClock

from qunfs.maintenance.mirror.copy_progress import CopyProgress
from qunfs.maintenance.resize.objects import ObjectMover
from qunfs.maintenance.scan.throttle import PauseRatio, no_pauses
from qunfs.objects.ids import ATTRIBUTES_TYPE
from qunfs.protocol.client.context import Question
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model import lease
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.change_feed_pages import ID_BYTES, OBJECT_BYTES, ChangeFeedPage
from qunfs.protocol.model.history import ZERO_HISTORY
from qunfs.protocol.model.messages import ChangeFeedReply, ChangeFeedRequest, Reply
from qunfs.protocol.model.operation import NO_ARGUMENT
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.simulation.files import CRED
from tests.simulation.resizes_files import two_files
from tests.simulation.resizes_ledgers import reading
from tests.simulation.resizes_servers import COPY, METHODS, MOVES
from tests.support.harness import Harness
from tests.support.ledgers import unpack

A, B = 6 << 40, 12 << 40
"""The preferred quorum of both ledgers leaves out old server 5."""
LEASE: Final = lease.new_lease(1, b"tag", 2)


class User:
    """This is a client whose messages arrive at once."""

    def __init__(self, servers: Harness, index: int) -> None:
        self.servers = servers
        self._origin = Origin(False, index, index)
        servers.operations += 1
        self.client = servers.new_client(Identity(index, servers.operations.to_bytes(16)), Random(index))
        servers.connect(self.client)

    def send(self, server: int, payload: bytes) -> list[bytes]:
        return self.servers.deliver(server, self._origin, payload)

    def finish(self, ticket: int) -> Any:
        self.client.wall_ns = self.servers.wall_ns
        return self.servers.result(self.client, self.send, ticket)

    def begin(self, call: Call) -> int:
        self.client.wall_ns = self.servers.wall_ns
        submit = self.client.submit_update if call.home else self.client.submit_query
        return submit(call if call.home else [call], self.servers.now)

    def do(self, call: Call) -> Any:
        return self.finish(self.begin(call))

    def fetch(self, *objects: int) -> tuple[tuple[bytes, ...] | None, ...]:
        return unpack(self.do(reading(objects))[0].value)

    def leave(self, call: Call, at: Collection[int]) -> int:
        """Have only some servers accept an update, and lose their replies.  Return its ticket."""
        self.fetch(*[obj for obj, _ in call.objects])
        ticket = self.begin(call)
        for server, payload in self.client.take_output()[0]:
            if server in at:
                before = self.servers.history(server, call.home)
                self.send(server, payload)
                assert self.servers.history(server, call.home) != before
        return ticket

    def move(self, new: Harness) -> None:
        new.now = self.servers.now
        self.servers = new
        self.client.wall_ns = new.wall_ns
        self.client.move(new.quorums, new.now)
        new.connect(self.client)


class Way(User):
    """The mover reaches a set this way.  ``tale`` may change a server's changes, and ``late`` servers take a second."""

    def __init__(self, servers: Harness, index: int = COPY) -> None:
        super().__init__(servers, index)
        self.late: Collection[int] = ()
        self.tale: Callable[[int, ChangeFeedPage], ChangeFeedPage | None] = lambda _server, changes: changes
        self.reads: list[int] = []
        self.after_read: Callable[[], None] = lambda: None

    def changes(self, server: int, cursor: bytes) -> ChangeFeedPage:
        return self.reply(server, ChangeFeedRequest(cursor)).changes

    def reply(self, server: int, question: Question) -> Reply:
        return parse_reply_untrusted(self.send(server, question.pack(1))[0])[1]

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        await trio.sleep(1.0 if server in self.late else 0.01)
        if server in self.servers.down:
            return None
        if not isinstance(question, ChangeFeedRequest):
            return self.reply(server, question)
        changes = self.tale(server, self.changes(server, question.cursor))
        return changes and ChangeFeedReply(changes)

    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        answers = self.finish(self.client.submit_recheck(kept, self.servers.now))
        self.reads += [one.obj for one in kept]
        self.after_read()
        return answers

    async def query(self, call: Call) -> list[Answer]:
        return self.do(call)

    async def update(self, call: Call) -> bytes:
        return self.do(call)


class ScriptedResize:
    """Six old servers move to one new server."""

    def __init__(self, genesis: dict[int, dict[bytes, bytes]] | None = None) -> None:
        genesis = genesis or two_files()[0]
        self.file = two_files()[1]
        self.old, self.new = (Harness(threshold(b), METHODS, genesis, clients=(1, 2)) for b in (1, 0))
        self.old.rights[COPY] = self.new.rights[COPY] = MOVES
        self.user = User(self.old, 1)
        self.way = Way(self.old)
        self.notes = CopyProgress(":memory:")
        self.begin_again()

    def begin_again(self) -> None:
        self.mover = ObjectMover(self.old.quorums, Way(self.new), self.notes, lambda _: None)

    def _run(self, step: Callable[..., Awaitable[Any]], *arguments: object) -> None:
        self.new.now = self.old.now
        trio.run(step, self.way, *arguments, clock=MockClock(autojump_threshold=0))

    def one_pass(self, timeout_s: float = 0.5, rests: PauseRatio = no_pauses) -> None:
        self._run(self.mover.one_pass, timeout_s, rests)

    def finish(self) -> None:
        self._run(self.mover.finish)

    def moved(self, *objects: int) -> tuple[tuple[bytes, ...] | None, ...]:
        """Finish, and return what a client finds at the new server."""
        self.finish()
        return User(self.new, 2).fetch(*objects)

    def reap(self, obj: int) -> None:
        self.old.now += self.old.replicas[0].limits.bury_after_s + 1
        for _ in range(3):
            for server, replica in self.old.replicas.items():
                replica.hurry()
                self.old.spread(server, replica.sweep(self.old.now, self.old.wall_ns))
                for _ in range(2):
                    self.old.spread(server, self.old.tick(server))
        assert all(store._is_reaped(obj) or store.history(obj) == ZERO_HISTORY for store in self.old.stores.values())

    def on_file(self, method: str, argument: bytes = NO_ARGUMENT, under: bytes = b"") -> Call:
        home = 0 if method == "attr.getattr" else self.file
        return Call(method, ((self.file, ATTRIBUTES_TYPE),), argument, CRED, home, lease=under)

    def delegate(self) -> None:
        obj = lease.object_of(LEASE)
        self.user.do(Call(lease.OPEN, ((obj, lease.LEASE_TYPE),), NO_ARGUMENT, CRED, obj, lease=LEASE))
        self.user.do(self.on_file(lease.TAKE, under=LEASE))


def _rows(servers: Harness, obj: int) -> dict[bytes, bytes]:
    return dict(servers.stores[0].open(obj, servers.history(0, obj).head.src).scan())


def _without(changes: ChangeFeedPage, obj: int) -> ChangeFeedPage:
    rows = [changes.rows[at : at + OBJECT_BYTES] for at in range(0, len(changes.rows), OBJECT_BYTES)]
    return changes._replace(rows=b"".join(row for row in rows if int.from_bytes(row[:ID_BYTES]) != obj))
