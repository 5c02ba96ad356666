"""What ``status`` says while this machine's name servers are slow or dead.  Every name stands for loopback."""

import socket
import threading

import pytest

from qunfs import cluster
from qunfs.admin.health.collect import collect_servers
from qunfs.cluster.cluster_creation import free_addresses
from qunfs.net import name_lookups
from qunfs.protocol.model.errors import LocalError


@pytest.fixture
def made(tmp_path, monkeypatch):
    monkeypatch.setattr(name_lookups, "_known", {})
    return cluster.create(tmp_path / "c", b=0, clients=1, addresses=[("server.test", free_addresses(1)[0][1])])


def with_name_server(monkeypatch, reply):
    real = name_lookups.look_up
    monkeypatch.setattr(
        name_lookups, "look_up", lambda host, port, flags: real(host, port, flags) if flags else reply(real, port)
    )


def test_a_lookup_does_not_use_up_a_servers_time(made, monkeypatch):
    first = iter([True])
    over = threading.Event()

    def slowly(real, port):
        over.wait(0.6 if next(first, False) else None)
        return real("127.0.0.1", port)

    with_name_server(monkeypatch, slowly)
    try:
        assert collect_servers(made, seconds=0.5).status.cause(0) == "refused"
    finally:
        over.set()


@pytest.mark.parametrize("hangs", [False, True])
def test_a_dead_name_service_is_blamed_on_this_machine(made, monkeypatch, hangs):
    over = threading.Event()

    def never(_real, _port):
        over.wait(None if hangs else 0)
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    with_name_server(monkeypatch, never)
    monkeypatch.setattr(name_lookups, "WAIT_S_MAX", 0.1)
    try:
        with pytest.raises(LocalError, match=r"server\.test"):
            collect_servers(made, seconds=0.1)
    finally:
        over.set()
