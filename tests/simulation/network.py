"""The network: links between nodes that delay, lose, duplicate, stall and break.

A link keeps the order of its messages, as TCP does, unless the run's weather says otherwise.  What is on its way when a
link breaks is lost, except that requests may still arrive late: a server can read from a connection whose other end
has long gone.
"""

import math
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final, NamedTuple, Protocol

from tests.simulation.offers import offer_in
from tests.support.simulated_clock import Clock

BROKEN_NOTICE_S: Final = 0.002
SEGMENT: Final = 4096


class Address(NamedTuple):
    """A node: a client or server and its number; a restarted client is another incarnation."""

    kind: str
    index: int

    def __str__(self) -> str:
        return f"{self.kind[0]}{self.index}"


class Node(Protocol):
    """What the network asks of its ends."""

    address: Address

    def on_called(self, link: Link) -> None:
        """Another node has called this one."""

    def on_message(self, link: Link, payload: bytes) -> None:
        """A payload has come."""

    def on_broken(self, link: Link) -> None:
        """The link is gone."""


@dataclass
class Weather:
    """How bad the network is."""

    delay_s: float = 0.0005
    """The usual delay; actual ones are exponentially distributed around it."""
    loss: float = 0.0
    duplication: float = 0.0
    """Requests only: servers may see anything twice, while a client's replies come in order or not at all.

    Offers are exempt.  A real connection repeats no frame, and a client relies on knowing how often it has sent one.
    """
    straggling: float = 0.0
    """How often a message takes up to a second."""
    reordering: bool = False
    late_after_break: float = 0.3
    bytes_per_s: float = 0.0
    """If not 0, the rate of each node's uplink and downlink."""


class Wires:
    """Uplinks and downlinks with a byte rate.  Like TCP, they delay messages but neither lose nor reorder them."""

    def __init__(self, clock: Clock, bytes_per_s: Callable[[Hashable], float]) -> None:
        self._clock = clock
        self._bytes_per_s = bytes_per_s
        self._free_at: dict[tuple, float] = defaultdict(float)
        self._flows: dict[tuple, deque] = defaultdict(deque)
        self.carried: Counter[Hashable] = Counter()
        """Map from node to the bytes that have entered its links."""

    def send(self, sender: Hashable, receiver: Hashable, size: int, delay_s: float, arrive: Callable[[], None]) -> None:
        descend = partial(self._enter, (receiver, False, sender), size, arrive)
        self._enter((sender, True, receiver), size, partial(self._clock.after, delay_s, descend))

    def _enter(self, flow: tuple, size: int, done: Callable[[], None]) -> None:
        self.carried[flow[0]] += size
        self._flows[flow].append((size, done))
        if len(self._flows[flow]) == 1:
            self._transmit(flow, size)

    def _transmit(self, flow: tuple, left: int) -> None:
        """Send a connection's next segment.  Connections take turns, so each gets its share of the link."""
        queue = self._flows[flow]
        link = flow[:2]
        now = self._clock.now
        if left > 0:
            self._free_at[link] = max(now, self._free_at[link]) + min(left, SEGMENT) / self._bytes_per_s(flow[0])
            self._clock.after(self._free_at[link] - now, partial(self._transmit, flow, left - SEGMENT))
            return
        _, done = queue.popleft()
        if queue:
            self._clock.after(0, partial(self._transmit, flow, queue[0][0]))
        done()


@dataclass(eq=False)
class Link:
    """A connection between the node that opened it and the one that was called."""

    number: int
    caller: Node
    called: Node
    up: bool = True
    queues: dict[bool, deque[bytes]] = field(default_factory=lambda: {True: deque(), False: deque()})
    """By direction: True towards the called node."""

    def other(self, node: Node) -> Node:
        """The other end."""
        return self.called if node is self.caller else self.caller


class Network:
    """All links of a run."""

    def __init__(self, clock: Clock, chance: Random, weather: Weather) -> None:
        self._clock = clock
        self._chance = chance
        self.weather = weather
        self._blocked: dict[tuple[Address, Address], int] = {}
        self._next_number = 1
        self._wires = Wires(clock, lambda _: self.weather.bytes_per_s or math.inf)
        self.links: dict[int, Link] = {}
        self.distances_s: dict[Address, float] = {}
        """Map from each distant node to the delay that it adds to its messages, in any weather."""
        self.on_delivery: Callable[[Address, Address, bytes], None] | None = None
        self.notice_s: Callable[[Node], float] = lambda _: BROKEN_NOTICE_S
        """How long a node takes to notice that its link is broken."""

    def connect(self, caller: Node, called: Node) -> Link:
        """A new link; the caller has made sure that both ends are up and can reach each other."""
        link = Link(self._next_number, caller, called)
        self._next_number += 1
        self.links[link.number] = link
        called.on_called(link)
        return link

    def delay(self) -> float:
        """How long the next message takes."""
        if self._chance.random() < self.weather.straggling:
            return self._chance.random()
        return self._chance.expovariate(1 / self.weather.delay_s)

    def send(self, link: Link, sender: Node, payload: bytes) -> None:
        """Put a payload on its way."""
        if not link.up or self._chance.random() < self.weather.loss:
            return
        towards = sender is link.caller
        is_repeated = towards and self._chance.random() < self.weather.duplication
        copies = 2 if is_repeated and offer_in(payload) is None else 1
        far_s = sum(self.distances_s.get(end.address, 0.0) for end in (link.caller, link.called))
        for _ in range(copies):
            link.queues[towards].append(payload)
            arrive = partial(self._deliver, link, towards)
            if self.weather.bytes_per_s:
                delay_s = self.weather.delay_s + far_s
                self._wires.send(sender.address, link.other(sender).address, len(payload), delay_s, arrive)
            else:
                self._clock.after(self.delay() + far_s, arrive)

    def _deliver(self, link: Link, towards: bool) -> None:
        queue = link.queues[towards]
        if not queue:
            return
        sender, receiver = (link.caller, link.called) if towards else (link.called, link.caller)
        if link.up and self.blocked(sender.address, receiver.address):
            self._clock.after(0.02 + self.delay(), lambda: self._deliver(link, towards))
            return
        at = self._chance.randrange(len(queue)) if self.weather.reordering else 0
        payload = queue[at]
        del queue[at]
        if link.up or towards:
            receiver.on_message(link, payload)

    def break_link(self, link: Link) -> None:
        """Reset a connection."""
        if not link.up:
            return
        link.up = False
        del self.links[link.number]
        link.queues[False].clear()
        if self._chance.random() >= self.weather.late_after_break:
            link.queues[True].clear()
        for end in (link.caller, link.called):
            self._clock.after(self.notice_s(end), lambda end=end: end.on_broken(link))  # type: ignore[misc]

    # ---- partitions

    def blocked(self, sender: Address, receiver: Address) -> bool:
        """Whether messages in this direction stall now."""
        return self._blocked.get((sender, receiver), 0) > 0

    def block(self, sender: Address, receiver: Address, seconds: float) -> None:
        """Let messages in one direction stall for a while."""
        pair = (sender, receiver)
        self._blocked[pair] = self._blocked.get(pair, 0) + 1

        def heal() -> None:
            if pair in self._blocked:
                self._blocked[pair] -= 1

        self._clock.after(seconds, heal)

    def heal(self) -> None:
        """End all partitions and all bad weather."""
        self._blocked.clear()
        self.weather = Weather()
