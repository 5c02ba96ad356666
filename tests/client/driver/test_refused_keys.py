"""Operations fail when the servers refuse the client's keys, and wait when servers are only down or behind."""

from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from qunfs.client.driver.base import ClientNetworkDriver
from qunfs.client.driver.client import QuClient
from qunfs.cluster import config_updates, create
from qunfs.net.tls import Peer
from qunfs.objects import REGISTRY
from qunfs.protocol.model.errors import KeysRefused
from qunfs.protocol.model.protocol_numbers import PROTOCOL
from tests.support.harness import appending

REFUSAL = "server 0 at host:1: TLS: tlsv1 alert unknown ca"


@pytest.fixture
async def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, autojump_clock: object) -> AsyncIterator[QuClient]:
    """A running client that calls no server."""
    monkeypatch.setattr(ClientNetworkDriver, "_dial", Mock())
    made = QuClient(create(tmp_path / "c", b=1, clients=["ann", "bob"]), "ann", REGISTRY)
    async with made.running():
        yield made


def refuse(client: QuClient, servers: Iterable[int], why: str = REFUSAL) -> None:
    for server in servers:
        client.on_dial_failed(Peer("server", server), why)


async def keeps_waiting(client: QuClient) -> bool:
    with trio.move_on_after(10) as scope:
        with pytest.raises(KeysRefused):
            await client.update(appending([60], b"entry"))
    return scope.cancelled_caught


async def test_only_refusals_that_leave_no_quorum_end_the_wait(client: QuClient) -> None:
    refuse(client, range(6), "Connection refused")
    refuse(client, [0])
    assert await keeps_waiting(client)
    refuse(client, [1])
    assert not await keeps_waiting(client)
    with trio.fail_after(10), pytest.raises(KeysRefused):
        await client.registers().read("name")
    refuse(client, [1], "Connection refused")
    assert await keeps_waiting(client)


async def test_new_keys_wait_until_the_servers_have_admitted_them_once(client: QuClient) -> None:
    client.take_over(config_updates.rotate_client(client.cluster.directory, "ann"))
    refuse(client, range(6))
    assert await keeps_waiting(client)
    for server in (0, 1):
        remote = {"shares_processors": False, "bytes_in": 0, "bytes_out": 0, "protocol": PROTOCOL}
        connection = Mock(peer=Peer("server", server), fileno=lambda: 0, **remote)
        client.on_connected(connection)
        client.on_closed(connection, REFUSAL)
    assert not await keeps_waiting(client)
