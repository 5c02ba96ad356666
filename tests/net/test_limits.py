"""What one peer may take of the network layer: memory, and time before it has its turn."""

import itertools
import os
import select
import struct
from types import SimpleNamespace
from typing import Any

import pytest

from qunfs.net.limits import NetworkLimits
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.server.fair_scheduler import FairScheduler

pytestmark = pytest.mark.full


FRAME_MAX = DEFAULT_LIMITS.frame_bytes_max


def polls(*nodes: Any, times: int = 20) -> None:
    for _ in range(times):
        for node in nodes:
            node.poll()


def test_a_paused_connection_is_not_read_and_loses_nothing(bench: Any) -> None:
    server = bench.server()
    client = bench.client()
    at_client, at_server = bench.connect(client, server)
    at_server.pause(True)
    payloads = [i.to_bytes(4, "big") + bytes(20_000) for i in range(1000)]
    for payload in payloads:
        at_client.send(payload)
    at_server.send(b"still answered")
    bench.until(lambda: client.payloads == [b"still answered"], client, server)
    polls(client, server)
    assert server.payloads == []
    assert at_client.backlog() > 1_000_000, "the sender keeps what the socket does not take"
    at_server.pause(False)
    bench.until(lambda: len(server.payloads) == len(payloads), client, server)
    assert server.payloads == payloads
    assert not client.closed


def test_a_paused_connection_sends_all_it_has_to_a_slow_reader(bench: Any) -> None:
    server = bench.server()
    client = bench.client()
    at_client, at_server = bench.connect(client, server)
    at_client.pause(True)
    for i in range(40):
        at_server.send(i.to_bytes(4, "big"), bytes(200_000))
    server.poll()
    at_server.pause(True)
    at_client.pause(False)
    bench.until(lambda: len(client.payloads) == 40, client, server)
    assert at_server.backlog() == 0
    at_client.send(b"later")
    polls(client, server)
    assert server.payloads == []
    at_server.pause(False)
    bench.until(lambda: server.payloads == [b"later"], client, server)


def test_who_hangs_up_while_it_is_paused_wakes_nobody_and_is_heard_to_the_end(bench: Any) -> None:
    server = bench.server()
    client = bench.client()
    at_client, at_server = bench.connect(client, server)
    at_server.pause(True)
    at_client.send(b"last words")
    at_client.close("done")
    polls(client, server)
    ready = select.poll()
    ready.register(server.reactor.fileno(), select.POLLIN)
    assert ready.poll(50) == []
    assert server.closed == []
    at_server.pause(False)
    bench.until(lambda: server.closed, server)
    assert server.payloads == [b"last words"]
    at_server.pause(True)  # nothing happens to it any more


def test_a_peer_brings_no_more_tiny_frames_at_once_for_having_more_connections(bench: Any) -> None:
    server = bench.server()
    client = bench.client()
    ends = [bench.connect(client, server) for _ in range(32)]
    for at_client, _ in ends:
        for _ in range(5_000):
            at_client.send(b"tiny!")
        at_client.flush()
    server.poll()
    assert 0 < len(server.payloads) <= 32 * 16 * 1024 // 9  # TLS records are opened whole
    bench.until(lambda: len(server.payloads) == 32 * 5_000, client, server)


def test_incomplete_frames_of_many_connections_are_bounded_together(bench: Any) -> None:
    server = bench.server(network=NetworkLimits(input_bytes_max=1_700_000))
    bench.connect(honest := bench.client("client-2"), server)
    raws = [bench.raw(server, "client-1") for _ in range(4)]
    for raw in raws[1:]:
        raw.socket.setblocking(True)
        raw.send_plaintext(struct.pack(">I", FRAME_MAX) + os.urandom(200_000))
    polls(server)
    assert not server.closed
    raws[0].socket.setblocking(True)
    for _ in range(6):
        raws[0].send_plaintext((struct.pack(">I", FRAME_MAX) if _ == 0 else b"") + os.urandom(200_000))
        polls(server, times=10)
    bench.until(lambda: server.closed, server)
    assert [reason.split(" one of ")[1] for _, reason in server.closed] == ["4 connections"]
    assert not honest.closed
    assert server.reactor.input_of[server.closed[0][0].peer] == 3 * 200_004


def test_one_of_many_connections_brings_a_large_frame_in_few_wakeups(bench: Any) -> None:
    server = bench.server(network=NetworkLimits(input_bytes_max=1 << 20))
    client = bench.client()
    ends = [bench.connect(client, server) for _ in range(32)]
    ends[0][0].send(bytes(500_000))
    wakeups = itertools.count()
    bench.until(lambda: (next(wakeups), server.payloads)[1], client, server)
    assert next(wakeups) < 500_000 // 4096 // 2
    assert not server.closed


def test_only_a_few_connections_of_a_peer_are_read_at_once_and_none_starves(bench: Any) -> None:
    server = bench.server(network=NetworkLimits(connections_read_per_wakeup=4))
    client = bench.client()
    at_other, _ = bench.connect(bench.client("client-2"), server)
    ends = [bench.connect(client, server)[0] for _ in range(16)]

    def all_are_heard() -> bool:
        for number, end in enumerate([*ends, at_other]):
            end.send(b"%d" % number)
            end.flush()
        return len(set(server.payloads)) == 17

    bench.until(all_are_heard, server)
    assert max(len({connection for connection, _ in batch}) for batch in server.batches) == 4 + 1


def test_small_backlogs_of_many_connections_are_bounded_together(bench: Any) -> None:
    """No connection reaches the size of a batch."""
    most = 4 << 20
    server = bench.server(network=NetworkLimits(output_bytes_max=most))
    client = bench.client()
    slow = [bench.connect(client, server)[1] for _ in range(32)]
    while not any(connection.closed for connection in slow):
        assert sum(connection.backlog() for connection in slow) <= most + (1 << 20)
        for connection in slow:
            connection.send(bytes(16 * 1024))
        server.reactor.flush()


def test_output_for_many_connections_is_bounded_together(bench: Any) -> None:
    network = NetworkLimits(output_batch_bytes=64 * 1024, output_bytes_max=24 * 1024 * 1024)
    server = bench.server(network=network)
    client = bench.client()
    slow = [bench.connect(client, server)[1] for _ in range(12)]
    while not any(connection.closed for connection in slow):
        assert sum(connection.backlog() for connection in slow) <= 25 * 1024 * 1024
        for connection in slow:
            connection.send(bytes(64 * 1024))
    assert max(connection.backlog() for connection in slow) < 2 * FRAME_MAX


@pytest.mark.parametrize("bench", ["tcp"], indirect=True)
def test_many_who_call_at_once_are_let_in_by_and_by(bench: Any) -> None:
    server = bench.server(network=NetworkLimits(accepts_per_wakeup_max=2, handshake_steps_per_wakeup=3))
    at_client, _ = bench.connect(client := bench.client("client-2"), server)
    callers = [bench.raw(server) for _ in range(20)]
    seen = 0
    for _ in range(5):
        at_client.send(b"in between")
        client.reactor.flush()
        bench.until(lambda seen=seen: len(server.payloads) > seen, server)
        seen = len(server.payloads)
    waiting = len(server.reactor._inbound)
    assert waiting < len(callers)
    bench.until(lambda: len(server.reactor._inbound) == len(callers), server)


def test_a_flood_in_turns_over_sockets_is_answered_whole_and_in_order(bench: Any) -> None:
    """Each look at the clock is half a turn later: two frames of a peer are served at once."""
    server = bench.server()
    flooder = bench.client("client-1")
    quiet = bench.client("client-2")
    ticks = itertools.count()
    turns = FairScheduler(
        SimpleNamespace(
            on_connected=server.on_connected,
            on_closed=server.on_closed,
            on_frames=lambda batch: server.on_frames(list(batch)),
        ),  # type: ignore[arg-type]
        lambda: next(ticks) / 1000,
        lambda: next(ticks) / 1000,
    )
    server.reactor._handler = turns
    server.poll = lambda: turns.poll(server.reactor, 0.001)
    server.react = server.echo
    ends = [bench.connect(flooder, server)[0] for _ in range(3)]
    at_quiet, _ = bench.connect(quiet, server)
    sent = {end: [b"%d" % i for i in range(1000)] for end in ends}
    for end, payloads in sent.items():
        for payload in payloads:
            end.send(payload)
    flooder.reactor.flush()
    for asked in range(1, 50):
        at_quiet.send(b"?")
        quiet.reactor.flush()
        before = len(server.batches)
        bench.until(lambda asked=asked: len(quiet.payloads) == asked, server, quiet)
        assert len(server.batches) - before <= 5
    assert len(server.payloads) < 1000, "the flood goes on"
    bench.until(lambda: len(flooder.payloads) == 3000, server, flooder)
    for end, payloads in sent.items():
        assert [payload for batch in flooder.batches for other, payload in batch if other is end] == payloads
    assert not server.closed
