"""Transactions on real replicas."""

from itertools import permutations

import pytest
import trio
import trio.testing

import qunfs
from qunfs.api.own_types.execution import CallOutcome
from qunfs.protocol.model.packing import pack
from tests.support.bank import account, balances, open_account, transfer, who_calls

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = qunfs.create_cluster(tmp_path_factory.mktemp("api") / "c")
    try:
        qunfs.start_cluster(made, types=[account], durability="async")
        yield made
    finally:
        qunfs.stop_cluster(made)


async def test_only_the_owner_transfers(cluster):
    ann, bob = cluster.clients[:2]
    names = list("abcdefgh")
    async with qunfs.connect(cluster, ann.name) as owner, qunfs.connect(cluster, bob.name) as other:
        assert (await other.call(who_calls, "a"))[0] == bob.index
        for name in names:
            await owner.call(open_account, name)
        with pytest.raises(qunfs.MethodError, match="PermissionError"):
            await other.call(transfer, names, 1)
        assert await owner.call(transfer, names, 1) == 93
        assert await other.call(balances, names) == [93, *[101] * 7]
        for wrong in ([], ["a", "a"], [*names, "i"]):
            with pytest.raises(ValueError, match="different objects"):
                await owner.call(transfer, wrong, 1)
        with pytest.raises(TypeError):
            await owner.call(transfer, "ab", 1)


async def test_a_clients_transactions_in_opposite_orders_all_end(cluster, monkeypatch):
    async def at_once(_invocation):
        await trio.lowlevel.checkpoint()
        return CallOutcome(0, result=pack(None))

    async with qunfs.connect(cluster) as client, trio.open_nursery() as nursery:
        monkeypatch.setattr(client, "_watched", at_once)
        for pair in permutations("xyz", 2):
            nursery.start_soon(client.call, transfer, pair, 5)
        await trio.testing.wait_all_tasks_blocked()
        assert not nursery.child_tasks


async def test_a_transfer_takes_one_query_and_one_update_even_for_a_new_client(cluster):
    costs = []
    for number in range(8):
        pair = [f"from {number}", f"to {number}"]
        async with qunfs.connect(cluster) as client:
            for name in pair:
                await client.call(open_account, name)
        async with qunfs.connect(cluster) as client:
            await client.call(who_calls, "connected")
            for _ in range(3):
                before = client._core.statistics()["round_trips"]
                await client.call(transfer, pair, 1)
                costs.append(client._core.statistics()["round_trips"] - before)
    assert costs == [2] * 24
