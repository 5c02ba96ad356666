"""Certificates that change while connections are up."""

from dataclasses import replace
from typing import Any

import pytest

from qunfs.cluster import Cluster
from qunfs.net.tls import Peer, PeerDirectory, TlsIdentity
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


def _without(cluster: Cluster, name: str) -> PeerDirectory:
    left = tuple(client for client in cluster.clients if client.name != name)
    return replace(cluster, clients=left, version=2).peers


def test_only_who_is_not_known_any_more_is_cut_off(bench: Any) -> None:
    server = bench.server(0)
    stays = bench.client("client-1")
    goes = bench.client("client-2")
    kept, _ = bench.connect(stays, server)
    lost, _ = bench.connect(goes, server)
    server.reactor.renew(bench.cluster.server_tls(0), _without(bench.cluster, "client-2"))
    bench.until(lambda: goes.closed and server.closed, stays, goes, server)
    assert [connection for connection, _ in goes.closed] == [lost]
    kept.send(b"still here")
    bench.until(lambda: server.payloads, stays, server)
    assert server.payloads == [b"still here"]
    assert stays.closed == []
    refused = server.reactor.strangers_refused
    goes.reactor.dial(server.peer, "127.0.0.1", bench.ports[server.peer])
    bench.until(lambda: goes.dial_failures and server.reactor.strangers_refused > refused, goes, server)
    bench.connect(bench.client("client-3"), server)


def test_with_other_keys_of_its_own_a_server_is_called_anew(bench: Any) -> None:
    server = bench.server(0)
    client = bench.client()
    bench.connect(client, server)
    swapped = {Peer("server", 0): bench.cluster.servers[1].certificate_der}
    swapped |= {Peer("client", one.index): one.certificate_der for one in bench.cluster.clients}
    other = bench.cluster.server_tls(1)
    server.reactor.renew(TlsIdentity(server.peer, other.certificate, other.key), PeerDirectory(swapped), everyone=True)
    bench.until(lambda: client.closed, client, server)
    client.reactor.dial(server.peer, "127.0.0.1", bench.ports[server.peer])
    bench.until(lambda: client.dial_failures, client, server)
    client.reactor.renew(bench.cluster.client_tls(), PeerDirectory(swapped))
    bench.connect(client, server)


def test_keys_that_cannot_be_used_change_nothing(bench: Any) -> None:
    server = bench.server(0)
    client = bench.client("client-2")
    bench.connect(client, server)
    one = bench.cluster.server_tls(0)
    two = bench.cluster.server_tls(1)
    with pytest.raises(LocalError, match="unusable as TLS certificate and key"):
        server.reactor.renew(TlsIdentity(one.peer, one.certificate, two.key), _without(bench.cluster, "client-2"))
    bench.connect(client, server)
    assert client.closed == []


def test_who_calls_says_which_version_it_goes_by(bench: Any) -> None:
    newer = bench.node(bench.cluster.client_tls("client-1"), peers=replace(bench.cluster, version=7).peers)
    at_client, at_server = bench.connect(newer, bench.server(0))
    assert (at_client.file_version, at_server.file_version) == (None, 7)
