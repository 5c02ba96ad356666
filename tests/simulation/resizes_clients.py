"""The processes of a resize run the production client.  Mounts follow to the new servers, and the keys do not."""

from collections.abc import Callable, Coroutine, Generator, Sequence
from functools import partial
from random import Random
from types import coroutine
from typing import TYPE_CHECKING, Any, Final

from qunfs.client.delegation.holder import Holder
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import BUFFERS, Client, Completion
from qunfs.protocol.model.call import Call
from tests.simulation.network import Address, Link
from tests.simulation.resizes_servers import KEYS, METHODS, OPEN, SEAL, ServerSet

if TYPE_CHECKING:
    from tests.simulation.resizes import ResizeWorld

REDIAL_S: Final = 0.03
FOLLOW_S: Final = 0.2

Program = Coroutine[Any, Any, None]


@coroutine
def sleep(seconds: float) -> Generator[float]:
    """Let a program rest."""
    yield seconds


class Process:
    """A process has connections to one set of servers."""

    def __init__(self, world: ResizeWorld, index: int, servers: ServerSet, machine: type[Client] = Client) -> None:
        self.world = world
        self.servers = servers
        self.address = Address("client", index)
        self.chance = Random(world.chance.random())
        identity = Identity(index, self.chance.randbytes(16))
        few = 2 * max(world.old.quorums.n, world.new.quorums.n)
        if not isinstance(self, ResizeClient):  # A tool asks single servers, and each silent one ties up an operation.
            few = max(few, (servers.quorums.t + 1) * servers.quorums.n)
        buffers = few if self.chance.random() < 0.5 and index not in KEYS else BUFFERS
        self.client = machine(identity, servers.quorums, METHODS, self.chance.random, world.limits, buffers)
        self.up = True
        self.sends_left: int | None = None
        """The process dies after so many more messages."""
        self.links: dict[int, Link] = {}
        self._then: dict[int, Callable[[Completion], None]] = {}
        self._tick_at: float | None = None
        self._dial_all()

    def now(self) -> float:
        """Return the monotonic time, and tell the client the wall clock."""
        self.client.wall_ns = self.world.clock.wall_ns()
        return self.world.clock.now

    def _dial_all(self) -> None:
        spread_s = self.chance.choice((1, 1, 10)) * self.world.delay_s
        for server in range(self.servers.quorums.n):
            if self.address.index not in (SEAL, OPEN) or server not in self.servers.unreached:
                self.world.clock.after(self.chance.random() * spread_s, partial(self._dial, self.servers, server))

    def _dial(self, servers: ServerSet, index: int) -> None:
        server = servers.servers[index]
        is_refused = not server.admits(self.address.index)
        is_in_vain = is_refused and (not servers.is_new or index in servers.unreached)
        if not self.up or servers is not self.servers or is_in_vain:
            return
        if is_refused or not server.up:
            self.world.clock.after(REDIAL_S, partial(self._dial, servers, index))
            return
        self.links[index] = servers.network.connect(self, server)
        self.client.connected(index, self.now())
        self.settle()

    def hang_up(self) -> None:
        """What the process has sent may still arrive."""
        links = self.links
        self.links = {}
        for link in links.values():
            self.servers.network.break_link(link)

    def end(self) -> None:
        self.up = False
        self.hang_up()

    def on_broken(self, link: Link) -> None:
        server = link.called.address.index
        if self.links.get(server) is link:
            del self.links[server]
            self.client.disconnected(server, self.now())
            self.world.clock.after(REDIAL_S * self.chance.random(), partial(self._dial, self.servers, server))
            self.settle()

    def on_message(self, link: Link, payload: bytes) -> None:
        server = link.called.address.index
        if self.up and self.links.get(server) is link:
            self.client.receive(server, payload, self.now())
            self.settle()

    def expect(self, ticket: int, then: Callable[[Completion], None]) -> None:
        self._then[ticket] = then

    def settle(self) -> None:
        """Send what is to be sent, hand out completions, and wake up in time."""
        while self.up:
            outgoing, completions = self.client.take_output()
            for server, payload in outgoing:
                self._send(server, payload)
            for completion in completions if self.up else ():
                self._then.pop(completion.ticket)(completion)
            if not completions:
                break
        due = self.client.next_tick()
        if due is not None and (self._tick_at is None or due < self._tick_at):
            self._tick_at = due
            self.world.clock.after(due - self.world.clock.now, partial(self._tick, due))

    def _send(self, server: int, payload: bytes) -> None:
        if self.sends_left == 0 and self.up:
            self.world.trace(f"{self.address} dies")
            self.world.seen["client crashes"] += 1
            self.up = False
        elif self.up and server in self.links:
            self.sends_left = self.sends_left and self.sends_left - 1
            self.servers.network.send(self.links[server], self, payload)

    def _tick(self, due: float) -> None:
        if self.up and due == self._tick_at:
            self._tick_at = None
            self.client.tick(self.now() + 1e-9)
            self.settle()


class ResizeClient(Process):
    """A mount runs programs, which yield what they ask for or how long they rest."""

    client: Holder

    def __init__(self, world: ResizeWorld, index: int, machine: type[Client] = Client) -> None:
        super().__init__(world, index, world.old, machine)
        self.programs = 0

    def run(self, program: Callable[[], Program]) -> None:
        if self.up:
            self.programs += 1
            self._wake(program())

    def _wake(self, program: Program) -> None:
        if self.up:
            self._resume(program, Completion(0, None, None))
            self.settle()

    def _resume(self, program: Program, done: Completion) -> None:
        try:
            asked: float | Call | Sequence[Call] = (
                program.throw(done.error) if done.error else program.send(done.result)
            )
        except StopIteration:
            self.programs -= 1
            return
        if isinstance(asked, float):
            self.world.clock.after(asked, partial(self._wake, program))
        elif isinstance(asked, Call):
            self.expect(self.client.submit_update(asked, self.now()), partial(self._resume, program))
        else:
            self.expect(self.client.submit_query(asked, self.now()), partial(self._resume, program))

    def follow(self) -> None:
        """Move as soon as the new servers are open."""
        world = self.world
        if not self.up:
            return
        if not world.new.is_open(self.address.index):
            world.clock.after(FOLLOW_S, self.follow)
            return
        world.trace(f"{self.address} moves")
        works = self.client._works.values()
        world.seen["requests under way at a move"] += any(work.phase is not None for work in works)
        world.seen["pauses at a move"] += any(work.wake_at is not None for work in works)
        self.hang_up()
        self.servers = world.new
        self.client.move(world.new.quorums, self.now())
        self._dial_all()
        self.settle()
