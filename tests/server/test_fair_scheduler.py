"""Turns: what one principal sends takes no more than its share of the time from the others."""

import math
from collections import Counter, deque
from collections.abc import Callable, Iterable
from math import inf, nextafter
from typing import Any

import pytest

from qunfs.net.tls import Peer
from qunfs.server.fair_scheduler import ALONE_AFTER_S, FINISH_S, LONG_TURN_S, STORE_S_PER_BYTE, TURN_S, FairScheduler

pytestmark = pytest.mark.pure  # connections are played

FLOODER = Peer("client", 1)
QUIET = Peer("client", 2)
SERVER = Peer("server", 3)
ROUND_TRIP_S = 0.0003


class Wire:
    """A connection: what its peer sends waits in ``socket`` until it is read."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.socket: deque[tuple[float, bytes]] = deque()
        """When it arrives, and the frame: as many milliseconds of work as it says."""
        self.paused = False

    def pause(self, paused: bool) -> None:
        self.paused = paused

    def send(self, *costs_ms: float, at: float = 0.0) -> None:
        self.socket += [(at, str(cost).encode()) for cost in costs_ms]


class FakeServer:
    """The reactor and the server around turns, on a clock that only work and sleep move."""

    def __init__(self, frames_per_wakeup: int = 100) -> None:
        self.now = 1000.0
        self.turns = FairScheduler(self, lambda: self.now, lambda: self.now)  # type: ignore[arg-type]
        self.wires: list[Wire] = []
        self.per_wakeup = frames_per_wakeup
        self.served: list[tuple[Wire, bytes]] = []
        self.batches: list[int] = []
        self.spent: Counter[Peer] = Counter()
        self.on_answer: Callable[[Wire], None] = lambda wire: None

    def connect(self, peer: Peer) -> Wire:
        wire = Wire(peer)
        self.wires.append(wire)
        self.turns.on_connected(wire)  # type: ignore[arg-type]
        return wire

    def hang_up(self, wire: Wire) -> None:
        self.wires.remove(wire)
        self.turns.on_closed(wire, "gone")  # type: ignore[arg-type]

    # the reactor

    def poll(self, timeout_s: float) -> None:
        batch = self._arrived()
        if not batch:
            coming = [wire.socket[0][0] for wire in self.wires if wire.socket and not wire.paused]
            self.now = max(nextafter(self.now, inf), min([self.now + timeout_s, *coming]))
            batch = self._arrived()
        if batch:
            self.turns.on_frames(batch)  # type: ignore[arg-type]

    def _arrived(self) -> list[tuple[Wire, bytes]]:
        batch = []
        for wire in self.wires:
            left = 0 if wire.paused else self.per_wakeup
            while left and wire.socket and wire.socket[0][0] <= self.now:
                batch.append((wire, wire.socket.popleft()[1]))
                left -= 1
        return batch

    # the server

    def on_frames(self, batch: Iterable[Any]) -> None:
        served = []
        for wire, cost_ms in batch:
            self.now += float(cost_ms) / 1000
            self.spent[wire.peer] += float(cost_ms) / 1000
            served.append((wire, cost_ms))
        self.served += served
        self.batches.append(len(served))
        for wire, _ in served:
            self.on_answer(wire)

    def on_connected(self, connection: object) -> None: ...

    def on_closed(self, connection: object, reason: str) -> None: ...

    # those who play

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            self.turns.poll(self, end - self.now)

    def closed_loop(self, wire: Wire, cost_ms: float = 0.05) -> list[float]:
        """Have a client ask anew whenever it is answered; how long each answer takes is told."""
        waits: list[float] = []
        asked = self.now
        before = self.on_answer

        def answered(answered: Wire) -> None:
            nonlocal asked
            before(answered)
            if answered is wire:
                waits.append(self.now - asked)
                asked = self.now + ROUND_TRIP_S
                wire.send(cost_ms, at=asked)

        self.on_answer = answered
        wire.send(cost_ms, at=asked)
        return waits


@pytest.fixture
def machine() -> FakeServer:
    return FakeServer()


def test_all_frames_of_several_who_send_little_are_one_batch(machine: FakeServer) -> None:
    for peer in (FLOODER, QUIET, SERVER):
        machine.connect(peer).send(*[0.05] * 30)
    machine.turns.poll(machine, 0.0)
    assert machine.batches == [90]
    assert not any(wire.paused for wire in machine.wires)


def test_who_is_alone_has_larger_batches_and_no_break(machine: FakeServer) -> None:
    wire = machine.connect(FLOODER)
    wire.send(*[0.05] * 20 * 1000 * 3)
    machine.run(2.9)
    assert machine.spent[FLOODER] == pytest.approx(2.9, abs=LONG_TURN_S)
    assert max(machine.batches) == 100
    machine.batches.clear()
    machine.per_wakeup = 1000
    machine.turns.poll(machine, 0.0)
    assert machine.batches == [pytest.approx(LONG_TURN_S / 0.00005, abs=1)]


def test_a_flood_of_tiny_frames_on_many_connections_leaves_a_quiet_client_prompt(machine: FakeServer) -> None:
    for _ in range(64):
        machine.connect(FLOODER).send(*[0.01] * 1_000)
    waits = machine.closed_loop(machine.connect(QUIET))
    machine.run(0.5)
    assert max(waits[1:]) <= 2 * TURN_S
    assert sum(waits) / len(waits) <= TURN_S
    assert machine.spent[FLOODER] > 0.4, "the rest is the flooder's"


@pytest.mark.full
@pytest.mark.parametrize("long_ms", [5.0, 50.0, 250.0])
def test_expensive_frames_cost_their_sender_as_much_time_as_the_others(machine: FakeServer, long_ms: float) -> None:
    for _ in range(8):
        machine.connect(FLOODER).send(*[long_ms] * 1000)
    waits = machine.closed_loop(machine.connect(QUIET))
    machine.run(10.0)
    assert max(waits) <= (long_ms + 1) / 1000
    assert machine.spent[FLOODER] <= 5.0 + 2 * long_ms / 1000
    assert len(waits) > 0.9 * 5.0 / (ROUND_TRIP_S + 0.00005), "in half of the time it is as if it were alone"


def test_expensive_frames_one_at_a_time_get_no_more(machine: FakeServer) -> None:
    machine.closed_loop(machine.connect(FLOODER), 50.0)
    waits = machine.closed_loop(machine.connect(QUIET))
    machine.run(10.0)
    assert machine.spent[FLOODER] <= 5.1
    assert len(waits) > 0.9 * 5.0 / (ROUND_TRIP_S + 0.00005)


def test_expensive_frames_of_who_is_alone_follow_each_other(machine: FakeServer) -> None:
    machine.connect(QUIET)
    machine.connect(FLOODER).send(*[50.0] * 1000)
    machine.run(10.0)
    assert machine.spent[FLOODER] >= 10.0


def test_all_who_always_have_something_share_alike_whatever_they_send(machine: FakeServer) -> None:
    """The first one has many connections, the second one long frames; the server is just busy."""
    for _ in range(20):
        machine.connect(FLOODER).send(*[0.02] * 5_000)
    machine.connect(QUIET).send(*[20.0] * 1000)
    machine.connect(SERVER).send(*[0.05] * 40_000)
    machine.run(3.0)
    assert machine.spent == {peer: pytest.approx(1.0, abs=0.1) for peer in (FLOODER, QUIET, SERVER)}


def test_nothing_more_is_read_of_who_has_frames_waiting_until_they_are_served(machine: FakeServer) -> None:
    wires = [machine.connect(FLOODER) for _ in range(3)]
    other = machine.connect(QUIET)
    for wire in wires:
        wire.send(*[0.1] * 1000)
    machine.turns.poll(machine, 0.0)
    late = machine.connect(FLOODER)
    late.send(0.1)
    assert [wire.paused for wire in machine.wires] == [True, True, True, False, True]
    while wires[0].paused:
        assert sum(len(wire.socket) for wire in wires) == 3 * 900
        assert not other.paused
        machine.turns.poll(machine, 0.0)
    assert len(machine.served) == 300
    assert not any(wire.paused for wire in machine.wires)
    machine.run(1.0)
    assert len(machine.served) == 3001


def test_frames_of_a_connection_keep_their_order(machine: FakeServer) -> None:
    sent = {}
    for peer in (FLOODER, FLOODER, QUIET):
        wire = machine.connect(peer)
        costs = [0.1 + i / 1e6 for i in range(1000)]
        wire.send(*costs)
        sent[wire] = [str(cost).encode() for cost in costs]
    machine.run(1.0)
    for wire, frames in sent.items():
        assert [frame for served, frame in machine.served if served is wire] == frames


def test_what_is_to_be_stored_counts_as_time(machine: FakeServer) -> None:
    machine.connect(FLOODER).socket += [(0.0, b"0.05" + b"0" * 60_000)] * 100
    machine.run(0.1)
    assert set(machine.batches) == {math.ceil(TURN_S / (60_000 * STORE_S_PER_BYTE + 0.00005))}


def test_who_calls_again_has_what_it_had_before_waiting(machine: FakeServer) -> None:
    """Hanging up empties no queue, and no new connection is read before the old frames are through."""
    for _ in range(10):
        wire = machine.connect(FLOODER)
        wire.send(*[1.0] * 100)
        machine.turns.poll(machine, 0.0)
        machine.hang_up(wire)
    assert sum(len(principal.frames) for principal in machine.turns._waiting) <= 100


def test_a_stop_serves_what_has_been_read(machine: FakeServer) -> None:
    wires = [machine.connect(peer) for peer in (FLOODER, QUIET)]
    for wire in wires:
        wire.send(*[0.1] * 300)
    machine.turns.poll(machine, 0.0)
    assert len(machine.served) < 200
    machine.turns.finish(machine)
    assert len(machine.served) == 200, "and nothing that is still in the sockets"
    assert all(wire.paused for wire in wires)


def test_a_stop_does_not_wait_for_a_flood(machine: FakeServer) -> None:
    machine.connect(FLOODER).send(*[100.0] * 100)
    machine.turns.poll(machine, 0.0)
    began = machine.now
    machine.turns.finish(machine)
    assert machine.now - began <= FINISH_S + 0.1


def test_company_ends_long_turns_at_once(machine: FakeServer) -> None:
    machine.connect(FLOODER).send(*[0.2] * 10_000)
    machine.per_wakeup = 1000
    machine.run(ALONE_AFTER_S + 0.1)
    waits = machine.closed_loop(machine.connect(QUIET))
    machine.run(0.5)
    assert max(waits) <= LONG_TURN_S + 0.001
    assert max(waits[1:]) <= 2 * TURN_S


def test_who_is_put_off_is_not_read_for_so_long_and_others_do_not_notice(machine: FakeServer) -> None:
    flood = machine.connect(FLOODER)
    flood.send(*[0.05] * 100_000)
    waits = machine.closed_loop(machine.connect(QUIET))
    machine.run(0.1)
    machine.turns.put_off(FLOODER)
    spent = machine.spent[FLOODER]
    served = len(waits)
    machine.run(0.95)
    assert machine.spent[FLOODER] == spent
    assert flood.paused
    assert len(waits) - served > 0.9 * 0.95 / (ROUND_TRIP_S + 0.00005)
    machine.run(0.2)
    assert machine.spent[FLOODER] > spent
    machine.turns.put_off(Peer("client", 77))  # who has gone meanwhile


def test_who_goes_on_at_once_is_put_off_for_longer_each_time_and_who_mends_its_ways_is_not(machine: FakeServer) -> None:
    machine.closed_loop(machine.connect(FLOODER))

    def silence() -> float:
        """For how long it is not served after being put off."""
        machine.turns.put_off(FLOODER)
        machine.turns.put_off(FLOODER)  # by what is served before that is noticed
        began = machine.now
        spent = machine.spent[FLOODER]
        while machine.spent[FLOODER] == spent:
            machine.run(0.05)
        return machine.now - began

    assert [silence() for _ in range(6)] == pytest.approx([1, 2, 4, 8, 8, 8], abs=0.2)
    machine.run(8.1)
    assert silence() == pytest.approx(1, abs=0.2)
