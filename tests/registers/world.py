"""One simulated run: real clients and servers, liars, and a network that loses, repeats, reorders and is cut.

A synchronous network keeps its promise between correct ends: it loses messages only in one short outage.
"""

import math
from collections import Counter, defaultdict
from dataclasses import dataclass, replace
from random import Random

from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.store.interface import MemoryRows
from qunfs.registers.client import RegisterClient, Unsettled
from qunfs.registers.records import key_of
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table
from qunfs.registers.variants import Network, all_variants
from tests.registers.oracles import UNSETTLED, Operation, Violation, judge
from tests.support.register_liars import TEMPERS, Keys, Liars
from tests.support.simulated_clock import Clock

BOUND_S = 2.0
OUTAGE_MAX_S = 0.6
DELAY_MAX_S = 0.2
"""A round trip that is lost in an outage and made again stays within the bound."""
TIMEOUT_S = 600.0
OPERATIONS = 40
NAMES = (b"x", b"y")
CLIENTS = (1, 2)
VARIANTS = tuple(all_variants(1, 0, BOUND_S))
CONTROLS = ("a server less", "a liar more")


@dataclass(frozen=True)
class Plan:
    variant: str
    seed: int
    control: str | None = None


class Process:
    """A client process; several may have one client's name."""

    def __init__(self, world, number):
        self.world = world
        self.number = number
        self.client = world.chance.choice(CLIENTS)
        self.buffers = world.variant.n * world.chance.randint(1, 3) + world.chance.randrange(world.variant.n)
        self.machine = RegisterClient(world.variant, self.client, Keys(self.client), self.buffers)
        self.machine.wall_ns = world.clock.wall_ns(world.chance.uniform(-300, 300))
        self.is_alive = True
        self.open = {}
        self.delivering = []
        self._tick_at = math.inf
        self._rounds_began = {}
        for server in range(world.variant.n):
            self.machine.connected(server, world.clock.now)

    def begin(self, name, value):
        now = self.world.clock.now
        ticket = self.machine.submit_write(name, value, now) if value else self.machine.submit_read(name, now)
        self.open[ticket] = Operation(self.number, name, value is not None, value, now)
        self.world.operations.append(self.open[ticket])
        self.settle()

    def receive(self, server, payload):
        try:
            self.machine.receive(server, payload, self.world.clock.now)
        except MalformedMessage:
            if server in self.world.servers:
                raise
        self.settle()

    def settle(self):
        if not self.is_alive:
            return
        outgoing, completions = self.machine.take_output()
        for server, payload in outgoing:
            self.world.carry(self, server, self.world.serve, self, server, payload)
        for completion in completions:
            self._returned(self.open.pop(completion.ticket), completion)
        if outgoing:
            self._judge_buffers()
        due = self.machine.next_tick()
        if due is not None and due < self._tick_at:
            self._tick_at = due
            self.world.clock.after(due - self.world.clock.now + 1e-9, lambda: self._tick(due))

    def _tick(self, due):
        if due == self._tick_at and self.is_alive:
            self._tick_at = math.inf
            self._judge_self_timing()
            self.machine.tick(self.world.clock.now)
            self.settle()

    def _returned(self, operation, completion):
        world = self.world
        operation.returned = world.clock.now
        if isinstance(completion.error, Unsettled):
            operation.value = UNSETTLED
            world.seen["unsettled reads"] += 1
        elif completion.error is not None:
            raise Violation(f"liveness: {operation} is refused: {completion.error}")
        elif not operation.is_write:
            operation.value = completion.result
        elif world.variant.network is Network.UNRELIABLE:
            operation.complete = world.clock.now
        else:
            key = key_of(world.variant, operation.name)
            self.delivering.append((operation, key, self.machine.channels.under_way(key)))
            world.note_complete_writes()

    def _judge_buffers(self):
        """Theorem 6."""
        rounds = self.machine.rounds()
        if len(rounds) * self.world.variant.n > self.buffers:
            raise Violation(f"buffers: {len(rounds)} rounds at once with {self.buffers} buffers")
        for each in rounds:
            self._rounds_began.setdefault(each.number, self.world.clock.now)

    def _judge_self_timing(self):
        world = self.world
        for each in self.machine.rounds():
            if world.clock.now - self._rounds_began[each.number] >= world.variant.bound_s:
                world.seen["bounds waited for"] += 1
                if len(world.faulty) <= world.variant.theta:
                    raise Violation(f"self-timing: the bound is waited for with {len(world.faulty)} faulty servers")


class RegisterRun:
    def __init__(self, plan):
        chance = self.chance = Random(f"{plan.variant} {plan.seed}")
        f = chance.choice((1, 1, 1, 1, 2, 2, 3, chance.randint(0, 5)))
        theta = chance.randint(0, f)
        liars = chance.choice((f, f, f, chance.randint(0, f)))
        if plan.control:
            f, theta = (2, 1) if "self-timed" in plan.variant else (1, 1)
            liars = f + (plan.control == "a liar more")
        variant = all_variants(f, theta, BOUND_S)[plan.variant]
        self.variant = replace(variant, n=variant.n - (plan.control == "a server less"))
        self.clock = Clock()
        self.seen = Counter()
        self.operations = []
        self.faulty = chance.sample(range(self.variant.n), liars)
        self._disks = {server: MemoryRows() for server in range(self.variant.n) if server not in self.faulty}
        self.servers = {server: self._boot(server) for server in self._disks}
        self._liars = Liars(chance, chance.choice(TEMPERS), self._held)
        self.processes = [Process(self, number) for number in range(chance.randint(2, 3))]
        self._is_synchronous = variant.network is Network.SYNCHRONOUS
        self._loss = 0.0 if self._is_synchronous else chance.choice((0.0, 0.05, 0.3))
        self._duplication = chance.choice((0.0, 0.2))
        self._delays = defaultdict(lambda: chance.choice((0.001, 0.001, 0.01, DELAY_MAX_S)))
        self._cut = Counter()
        self._outages = 0

    def run(self):
        """What was seen.  Raises Violation."""
        at = 0.0
        pace = self.chance.choice((0.01, 0.2, 2.0))
        for number in range(OPERATIONS):
            at += self.chance.choice((0.0, self.chance.expovariate(1 / pace)))
            self.clock.after(at, lambda number=number: self._work(number))
            if self.chance.random() < 0.15:
                self.clock.after(at + self.chance.expovariate(100), self._fault)
        while self.clock.now <= at and self.clock.step():
            pass
        self._finish()
        self.clock.now += 1e-6
        for process in self._alive():
            for name in NAMES:
                process.begin(name, None)
        self._finish()
        self.seen["reads held to the newest value"] = judge(self.operations, self.variant.self_verifying)
        self.seen["operations"] = len(self.operations)
        return self.seen

    def _finish(self):
        """Theorem 5, on a network that goes on losing messages."""
        end = self.clock.now + TIMEOUT_S
        while waiting := [p.open or p.delivering for p in self._alive() if p.open or p.delivering]:
            if self.clock.now > end or not self.clock.step():
                raise Violation(f"liveness: never done: {waiting[0]}")

    def _alive(self):
        return [process for process in self.processes if process.is_alive]

    def _work(self, number):
        value = b"%d" % number if self.chance.random() < 0.4 else None
        self.chance.choice(self._alive()).begin(NAMES[self.chance.random() < 0.3], value)

    # ---- servers

    def _boot(self, server):
        return RegisterServer(Table(self._disks[server]), CLIENTS, Keys())

    def _held(self, key):
        return [server.table.record(key) for server in self.servers.values()]

    def serve(self, process, server, payload):
        if server in self.faulty:
            replies = self._liars.replies(process.client, payload)
        else:
            replies = [self.servers[server].step(process.client, payload, self.clock.wall_ns())]
            if self.chance.random() < 0.002 and self._crash(server):  # before the commit
                return
            self.servers[server].table.commit()
            self.note_complete_writes()
        for reply in replies:
            self.carry(process, server, process.receive, server, reply)

    def note_complete_writes(self):
        """One that goes by reliable channels is complete when every correct server has it, or a newer one."""
        for process in self.processes:
            for operation, key, record in list(process.delivering):
                if min(self._held(key)) >= record:
                    operation.complete = self.clock.now
                    process.delivering.remove((operation, key, record))

    # ---- the network and its faults

    def carry(self, process, server, deliver, *arguments):
        link = (process.number, server)
        random = self.chance.random
        if random() < self._loss:
            return
        for _ in range(1 + (random() < self._duplication)):
            delay = random() * (0.0005 if server in self.faulty else self._delays[link])
            self.clock.after(delay, lambda: self._cut[link] or deliver(*arguments))

    def _fault(self):
        chance = self.chance
        process = self.chance.choice(self._alive())
        what = chance.random()
        if what < 0.45:
            self._crash(chance.choice(list(self.servers)))
        elif what < 0.9:
            servers = chance.sample(range(self.variant.n), chance.randint(1, self.variant.n))
            self.seen["partitions"] += self._outage([(process, server) for server in servers])
        elif what < 0.95:
            process.is_alive = False
            self.processes.append(Process(self, len(self.processes)))
            self.seen["client crashes"] += 1
        elif process.open:
            ticket = chance.choice(list(process.open))
            del process.open[ticket]
            process.machine.cancel(ticket, self.clock.now)
            process.settle()

    def _crash(self, server):
        if not self._outage([(process, server) for process in self._alive()]):
            return False
        self.servers[server] = self._boot(server)
        self.seen["server crashes"] += 1
        return True

    def _outage(self, links):
        if self._is_synchronous and self._outages:
            return False
        self._outages += 1
        for process, server in links:
            self._cut[process.number, server] += 1
            process.machine.disconnected(server, self.clock.now)
        longest = OUTAGE_MAX_S if self._is_synchronous else self.chance.choice((0.1, 5.0))
        self.clock.after(self.chance.uniform(0, longest), lambda: self._reconnect(links))
        return True

    def _reconnect(self, links):
        for process, server in links:
            self._cut[process.number, server] -= 1
            if not self._cut[process.number, server]:
                process.machine.connected(server, self.clock.now)
                process.settle()


def violation(plan):
    """What a run has broken, or None."""
    try:
        RegisterRun(plan).run()
    except Violation as error:
        return str(error)
    return None
