"""A server that is given another's address waits until nothing at the other can run any more."""

import socket
import subprocess
from ipaddress import ip_address

import pytest
import trio

from qunfs.nfsd import new_addresses
from qunfs.nfsd.arrival_times import RECENT_S
from qunfs.nfsd.connections import Connections
from qunfs.nfsd.new_addresses import AddressWatcher
from qunfs.nfsd.rpc import Dispatcher, Program
from qunfs.nfsd.server import listen
from tests.support.nfs_host import machine_apart
from tests.support.nlm_client import NSM, Client

pytestmark = [pytest.mark.full, pytest.mark.waiting_clock]


MOVED = ip_address("192.0.2.1")
OTHER = ip_address("192.0.2.2")


async def test_all_but_loopback_are_new_at_the_start(autojump_clock):
    addresses = AddressWatcher()
    now = trio.current_time()
    assert addresses.old_at(MOVED) == now + RECENT_S
    assert addresses.old_at(ip_address("::1")) <= now


async def test_a_server_that_may_not_ask_the_kernel_says_so(monkeypatch, caplog):
    def refuse():
        raise PermissionError

    monkeypatch.setattr(new_addresses, "_subscribe", refuse)
    await AddressWatcher().watch()
    assert "allow this process AF_NETLINK" in caplog.text


async def test_no_call_is_read_until_then(nursery):
    until = trio.current_time() + 0.2
    served = []

    async def serve(_call):
        served.append(trio.current_time())
        return b""

    with listen("127.0.0.1", 0, socket.SOCK_STREAM) as listener:
        connections = Connections(Dispatcher([Program(*NSM, {1: serve})]), lambda _: True)
        nursery.start_soon(connections.serve, listener, {ip_address("127.0.0.1"): until}.get)
        await Client(listener.getsockname()[1]).call(NSM, 1)
        nursery.cancel_scope.cancel()
    assert served[0] >= until


def test_the_kernel_tells_of_an_address(tmp_path):
    async def watch():
        addresses = AddressWatcher()
        async with trio.open_nursery() as nursery:
            await nursery.start(addresses.watch)
            first = addresses.old_at(OTHER)
            before = trio.current_time()
            command = [*machine.prefix, "busybox", "ip", "address", "add", str(MOVED), "dev", "lo"]
            await trio.run_process(command, stdin=subprocess.DEVNULL)
            assert addresses.old_at(MOVED) > before + RECENT_S
            assert addresses.old_at(OTHER) == first
            nursery.cancel_scope.cancel()

    with machine_apart(tmp_path) as machine:
        machine.ask(watch)
