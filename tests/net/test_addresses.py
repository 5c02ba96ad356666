"""Host names with several addresses, which may change.  All that are dialled are on loopback."""

import socket

import pytest

from qunfs.admin.health.replicas import NO_NAME_SERVICE, cause_of
from qunfs.net import dialling, listeners, name_lookups
from qunfs.net.limits import DEFAULT_NETWORK_LIMITS
from qunfs.net.reactor import STALL_CHECK_S, TOO_MANY
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError
from tests.support.cuts import deafen
from tests.support.reactors import PeerFactory

NAME = "server.test"
SERVER = Peer("server", 0)
FOREIGN = "192.0.2.1"
FAULTS = ("refused", "unusable", "dropped", "mute", "another server")


@pytest.fixture
def bench(cluster):
    bench = PeerFactory(cluster)
    with bench.stack:
        yield bench


@pytest.fixture
def records(monkeypatch):
    """Provide the list of NAME's addresses, each as a family and a socket address."""
    found = []
    real = socket.getaddrinfo

    def getaddrinfo(host, port, **options):
        if host != NAME or options["flags"] & socket.AI_NUMERICHOST:
            return real(host, port, **options)
        if not found:
            raise socket.gaierror(socket.EAI_AGAIN, "no answer")
        return [(family, socket.SOCK_STREAM, 0, "", address) for family, address in found]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(name_lookups, "_known", {})
    return found


def at(host="127.0.0.1", port=0):
    return socket.AF_INET, (host, port)


def faulty(bench, fault):
    if fault == "unusable":
        return socket.AF_UNSPEC, ("127.0.0.1", 0)
    if fault == "another server":
        return at(port=bench.ports[Peer("server", 1)])
    sock = bench.stack.enter_context(socket.socket())
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind(("127.0.0.1", 0))
    if fault != "refused":
        sock.listen()
    if fault == "dropped":
        deafen(sock)
    return at(*sock.getsockname())


def dial(bench):
    """Return a client that has dialled NAME, and whose first address has had its head start."""
    client = bench.client()
    client.reactor.dial(SERVER, NAME, 0)
    bench.until(lambda: all(one.has_begun() for one in client.reactor._handshakes), client)
    bench.now += STALL_CHECK_S
    client.poll()
    return client


def outcome(bench, client, *servers):
    bench.until(lambda: client.calls, client, *servers)
    assert (client.reactor._handshakes, client.reactor._dials) == ({}, {})
    assert len(client.reactor._callbacks) == 2 + len(client.connected)
    return client.calls


@pytest.mark.parametrize("is_first", [False, True])
@pytest.mark.parametrize("faults", [*((fault,) for fault in FAULTS), FAULTS, ("refused",) * 20], ids=lambda f: f[-1])
def test_a_client_finds_the_address_that_works(bench, records, faults, is_first):
    servers = bench.server(0), bench.server(1)
    records += [faulty(bench, fault) for fault in faults]
    records.insert(0 if is_first else len(records), at(port=bench.ports[SERVER]))
    assert outcome(bench, dial(bench), *servers) == ["connected"]


def test_two_addresses_that_work_give_one_connection(bench, records):
    server = bench.server(0)
    records += [at(port=bench.ports[SERVER]), at(port=server.reactor.listen("127.0.0.1", 0))]
    assert outcome(bench, dial(bench), server) == ["connected"]
    bench.until(lambda: not server.reactor._handshakes, server)
    assert server.calls == ["connected"]


def test_a_silent_address_does_not_hide_a_restart(bench, records):
    records += [faulty(bench, "refused"), faulty(bench, "dropped")]
    client = dial(bench)
    bench.until(lambda: len(client.reactor._handshakes) == 1, client)
    server = bench.server(0, port=records[0][1][1])
    bench.now += STALL_CHECK_S
    assert outcome(bench, client, server) == ["connected"]


def test_a_silent_address_does_not_delay_the_servers_own_refusal(bench, records):
    server = bench.server(0)
    server.reactor.gate = lambda peer: TOO_MANY
    records += [faulty(bench, "dropped"), at(port=bench.ports[SERVER])]
    assert outcome(bench, client := dial(bench), server) == ["dial failed"]
    assert cause_of(client.dial_failures[0][1]) == TOO_MANY


@pytest.mark.parametrize("faults", [("refused", "unusable"), ("unusable", "refused"), ("refused", "dropped")])
def test_a_dial_fails_once_and_with_the_most_informative_reason(bench, records, faults):
    records += [faulty(bench, fault) for fault in faults]
    client = dial(bench)
    if "dropped" in faults:
        bench.now += DEFAULT_NETWORK_LIMITS.handshake_seconds_max
    assert outcome(bench, client) == ["dial failed"]
    assert cause_of(client.dial_failures[0][1]) == cause_of("Connection refused")


def test_many_addresses_take_few_descriptors(bench, records):
    records += [faulty(bench, "dropped") for _ in range(30)]
    assert len(dial(bench).reactor._handshakes) == dialling._PARALLEL_MAX


def listening(server):
    return sorted(sock.getsockname()[0] for sock in server.reactor._listeners[0].sockets.values())


def test_a_server_listens_on_all_its_own_addresses(bench, records):
    records += [at(FOREIGN), faulty(bench, "unusable"), at("127.0.0.2"), at("127.0.0.3"), at("127.0.0.2")]
    server = bench.node(bench.cluster.server_tls(0))
    client = bench.client()
    port = server.reactor.listen(NAME, 0)
    assert listening(server) == ["127.0.0.2", "127.0.0.3"]
    for host in listening(server):
        client.reactor.dial(SERVER, host, port)
    bench.until(lambda: len(client.calls) == 2, client, server)
    assert not client.dial_failures


@pytest.mark.parametrize("hosts", [[FOREIGN], ["127.0.0.2", "127.0.0.1"]])
def test_a_server_does_not_start_without_an_address_or_with_one_in_use(bench, records, hosts):
    server = bench.server(0)
    records += map(at, hosts)
    with pytest.raises(LocalError):
        server.reactor.listen(NAME, bench.ports[SERVER])


def test_a_server_follows_its_name_but_always_keeps_an_address(bench, records):
    def after_change_to(*hosts):
        records[:] = map(at, hosts)
        for _ in range(2):
            bench.now += listeners._LOOK_UP_EVERY_S
            server.poll()
            server.reactor._listeners[0]._lookup.join()
        return listening(server)

    records.append(at("127.0.0.2"))
    server = bench.node(bench.cluster.server_tls(0))
    port = server.reactor.listen(NAME, 0)
    assert after_change_to() == after_change_to(FOREIGN) == ["127.0.0.2"]
    assert after_change_to("127.0.0.3") == ["127.0.0.3"]
    records[:] = [at("127.0.0.3", port)]
    assert outcome(bench, dial(bench), server) == ["connected"]


def test_a_dial_does_not_wait_again_for_a_slow_name_server(bench, records, monkeypatch):
    server = bench.server(0)
    client = bench.client()
    name_lookups._known[NAME, 0] = name_lookups.Lookup([at(port=bench.ports[SERVER])], "", is_slow=True)
    monkeypatch.setattr(name_lookups, "_run", lambda *_: None)
    client.reactor.dial(SERVER, NAME, 0)
    assert outcome(bench, client, server) == ["connected"]


def test_a_lookup_that_never_ends_is_not_the_servers_time_out(bench, records, monkeypatch):
    monkeypatch.setattr(name_lookups, "_run", lambda *_: None)
    (client := bench.client()).reactor.dial(SERVER, NAME, 0)
    assert name_lookups.is_awaited((NAME, 0))
    bench.now += DEFAULT_NETWORK_LIMITS.handshake_seconds_max
    assert outcome(bench, client) == ["dial failed"]
    assert cause_of(client.dial_failures[0][1]) == NO_NAME_SERVICE
