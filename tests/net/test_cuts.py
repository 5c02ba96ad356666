"""A network that drops packets in silence: nobody sits out the pauses that TCP makes."""

import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

from qunfs.client.driver import base as driver
from qunfs.cluster import Cluster
from qunfs.net import name_lookups, reactor
from qunfs.net.connection import Connection
from qunfs.net.limits import NetworkLimits
from qunfs.net.tcp import CUT
from qunfs.net.tls import Peer
from qunfs.server import service
from tests.support.cuts import deafen, hear
from tests.support.reactors import HANG_SECONDS, PeerFactory

pytestmark = pytest.mark.long


@pytest.fixture
def bench(cluster: Cluster) -> Iterator[PeerFactory]:
    """TCP alone."""
    bench = PeerFactory(cluster)
    with bench.stack:
        yield bench


def looking(bench: PeerFactory, condition: Callable[[], object], *parties: Any) -> None:
    """Each wake-up looks for cuts; no handshake may be under way, for its time would be over at once."""

    def is_so() -> object:
        bench.now += 2 * reactor.STALL_CHECK_S
        return condition()

    bench.until(is_so, *parties)


class TcpInfo(NamedTuple):
    repeats: int
    probes: int
    doublings: int


def tcp_info(connection: Connection) -> TcpInfo:
    return TcpInfo(*connection._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 5)[2:])


def one_look(bench: PeerFactory, party: Any) -> None:
    bench.now += 2 * reactor.STALL_CHECK_S
    party.poll()


def test_cut_connections_end_whether_used_or_idle_and_one_that_is_not_read_stays(bench: PeerFactory) -> None:
    server = bench.server(0)
    client = bench.client()
    (used, far_used), (idle, far_idle), (unread, far_unread) = [bench.connect(client, server) for _ in range(3)]
    far_unread.pause(True)
    for _ in range(16):
        unread.send(bytes(1 << 20))
    deafen(far_used._socket)
    deafen(far_idle._socket)
    used.send(b"anybody there?")
    looking(bench, lambda: len(client.closed) >= 2, client)
    assert dict(client.closed) == {used: CUT, idle: CUT}
    assert unread.backlog()


def test_an_idle_connection_outlasts_a_few_lost_packets_and_a_full_one_ends_by_then(bench: PeerFactory) -> None:
    server = bench.server(0)
    client = bench.client()
    (idle, far_idle), (full, far_full) = [bench.connect(client, server) for _ in range(2)]
    for _ in range(16):
        full.send(bytes(1 << 20))
    bench.until(lambda: tcp_info(full).doublings and not tcp_info(full).repeats, client)
    deafen(far_idle._socket)
    deafen(far_full._socket)
    bench.until(lambda: tcp_info(idle).probes >= 3)
    if tcp_info(idle).probes < 5:  # unless this process was held up
        idle.end_if_cut()
        assert not idle.closed
    bench.until(lambda: tcp_info(full).probes >= 3)
    full.end_if_cut()
    assert full.closed


def test_who_waits_for_a_reply_hears_that_the_other_end_has_given_up(bench: PeerFactory) -> None:
    """Its own request has arrived, so that it has nothing to send again; and the other's farewell is lost."""
    server = bench.server(0)
    client = bench.client()
    near, far = bench.connect(client, server)
    assert near._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 1
    assert near._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == 1
    deafen(near._socket)
    far.send(b"the reply")
    looking(bench, lambda: server.closed, server)
    hear(near._socket)
    bench.until(lambda: client.closed, client)
    assert (server.closed[0][1], client.payloads) == (CUT, [])


def stalled_call(bench: PeerFactory) -> tuple[Any, Any, socket.socket, int]:
    """Server, client, the listening socket, and the port of a call that has not come through."""
    server = bench.server(0)
    client = bench.client()
    (listener,) = server.reactor._listeners[0].sockets.values()
    deafen(listener)
    client.reactor.dial(server.peer, "127.0.0.1", bench.ports[server.peer])
    (handshake,) = client.reactor._handshakes
    return server, client, listener, handshake._socket.getsockname()[1]


def test_a_call_without_answer_is_made_again_before_its_time_is_over(bench: PeerFactory) -> None:
    server, client, listener, first = stalled_call(bench)
    watched = len(client.reactor._callbacks)
    for _ in range(3):
        one_look(bench, client)
    deafen(listener, only_port=first)
    one_look(bench, client)
    bench.until(lambda: client.calls, client, server)
    assert (client.calls, len(client.reactor._callbacks)) == (["connected"], watched)


def test_the_first_call_still_counts_where_the_way_is_long(bench: PeerFactory) -> None:
    server, client, listener, first = stalled_call(bench)
    watched = len(client.reactor._callbacks)
    one_look(bench, client)
    deafen(listener, but_port=first)
    bench.until(lambda: client.calls, client, server)
    assert (client.calls, len(client.reactor._callbacks)) == (["connected"], watched)


def test_a_cut_in_the_middle_of_a_handshake_ends_it(bench: PeerFactory) -> None:
    client = bench.client()
    client.reactor.network = NetworkLimits(handshake_seconds_max=1e9)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client.reactor.dial(Peer("server", 0), *listener.getsockname())
        with listener.accept()[0] as accepted:
            deafen(accepted)
            looking(bench, lambda: client.dial_failures, client)
    assert client.dial_failures[0][1].endswith(CUT)


@pytest.mark.pure
def test_a_name_server_that_is_cut_off_holds_up_no_call(bench: PeerFactory, monkeypatch: pytest.MonkeyPatch) -> None:
    look_up = name_lookups.look_up
    answers = threading.Event()

    def by_name(host: str, port: int, flags: int) -> Any:
        if flags:
            return look_up(host, port, flags)
        answers.wait(2 * HANG_SECONDS)
        return look_up("127.0.0.1", port, 0)

    monkeypatch.setattr(name_lookups, "look_up", by_name)
    monkeypatch.setattr(name_lookups, "_known", {})
    server = bench.server(0)
    client = bench.client()
    bench.stack.callback(answers.set)
    answers.set()
    client.reactor.dial(server.peer, "replica.example", bench.ports[server.peer])
    bench.until(lambda: client.connected, client, server)
    answers.clear()
    client.reactor.dial(server.peer, "replica.example", bench.ports[server.peer])
    one_look(bench, client)
    bench.until(lambda: len(client.connected) == 2, client, server)


def test_the_pauses_of_clients_and_replicas_leave_time_to_go_on_within_two_seconds() -> None:
    assert min(driver._PUMP_MAX_S, service.IDLE_WAIT_S) > reactor.STALL_CHECK_S, "each of their wake-ups is to look"
    assert max(driver._PUMP_MAX_S, service.IDLE_WAIT_S) + driver.REDIAL_MAX_S <= 1.5
