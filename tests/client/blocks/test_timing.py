"""Block transfers over slow and unequal links, in simulated time."""

import pytest

from qunfs.client.blocks.request_queue import TIMEOUT_S, BlockJob
from qunfs.net.blocks.messages import GET, PUT
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.net.blocks.placing import preference
from tests.support.block_links import MBIT, LinkedDispatch
from tests.support.block_samples import blocks_of


def stored(world, count, size=BLOCK_BYTES):
    blocks = blocks_of(0, count, size)
    world.stores = [dict(blocks) for _ in world.servers]
    return blocks


def transfer(world, kind, blocks, only=None):
    """Transfer blocks, and return the simulated time that it took."""
    began = world.now
    jobs = [
        BlockJob(kind, name, block if kind == PUT else b"", only or preference(name, 6), direct=bool(only))
        for name, block in blocks.items()
    ]
    assert world.run(jobs) == [None if kind == PUT else block for block in blocks.values()]
    return world.now - began


@pytest.mark.parametrize("count", [1, 12])
@pytest.mark.parametrize("only", [None, [0]], ids=["any", "one"])
@pytest.mark.parametrize("kind", [GET, PUT], ids=["get", "put"])
def test_a_slower_link_carries_no_more_bytes(kind, only, count):
    for mbit in (50, 5, 0.5):
        world = LinkedDispatch(mbit, [0.02] * 6)
        transfer(world, kind, stored(world, count), only)
        world.rest(10)
        assert world.bytes < 1.2 * count * BLOCK_BYTES * (3 if kind == PUT and not only else 1)
        assert not world.client.evidence.findings()


@pytest.mark.parametrize("kind", [GET, PUT])
def test_a_server_behind_a_thin_link_completes_its_own_transfers(kind):
    world = LinkedDispatch()
    world.server_rates[0] = 2 * MBIT
    transfer(world, kind, stored(world, 24), [0])
    assert world.bytes < 1.2 * 24 * BLOCK_BYTES
    assert not world.client.evidence.findings()


def test_slow_disks_everywhere_cause_no_extra_copies():
    world = LinkedDispatch()
    world.work_s.update(dict.fromkeys(world.servers, 3))
    world.put(blocks_of(0, 1))
    assert sum(map(len, world.stores)) == 3


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_gets_of_one_block_share_a_transfer(is_cancelled):
    world = LinkedDispatch(2)
    blocks = stored(world, 3)
    ahead = world.client.submit([BlockJob(GET, name, b"", [0]) for name in blocks], world.now)
    world.rest(1.5)
    tickets = {world.client.submit([BlockJob(GET, name, b"", [0])], world.now): name for name in blocks}
    if is_cancelled:
        world.client.cancel(ahead, world.now)
    world.rest(10)
    results = {tickets[one.ticket]: one.result[0] for one in world.client.take_output()[1] if one.ticket != ahead}
    assert results == blocks
    assert is_cancelled or world.requests[0, GET] == 3


@pytest.mark.parametrize("round_trips_s", [[0.04, 0.041] * 3, [0.001, 0.03, 0.08] * 2])
def test_gets_go_to_the_nearest_copy_and_puts_stay_in_place(round_trips_s):
    world = LinkedDispatch(round_trips_s=round_trips_s)
    for name, block in blocks_of(0, 100).items():
        preferred = preference(name, 6)[:3]
        nearest = min(preferred, key=lambda server: round(round_trips_s[server], 2))
        world.requests.clear()
        world.put({name: block}), world.get([name])
        assert (world.holders(name), world.requests[nearest, GET]) == (set(preferred), 1)


@pytest.mark.parametrize("kind", [GET, PUT])
@pytest.mark.parametrize(("round_trip_s", "work_s"), [(0.018, 0), (0.01, 0.008), (0.0001, 0.035)])
def test_a_slow_server_is_asked_last_even_if_it_seems_near(kind, round_trip_s, work_s):
    world = LinkedDispatch(round_trips_s=[round_trip_s, *[0.01] * 5])
    world.work_s[0] = work_s
    for name, block in stored(world, 300, 100).items():
        transfer(world, kind, {name: block})
    assert world.requests[0, kind] < 20


@pytest.mark.parametrize("kind", [GET, PUT])
@pytest.mark.parametrize("mbit", [0.001, 0.2, 1])
def test_a_server_that_trickles_is_passed_over_like_a_dead_one(kind, mbit):
    world = LinkedDispatch()
    blocks = stored(world, 1)
    world.server_rates[preference(*blocks, 6)[0]] = mbit * MBIT
    assert transfer(world, kind, blocks) < TIMEOUT_S[kind] + 0.1


def test_a_liar_that_seems_near_and_never_lags_does_not_attract_a_large_read():
    world = LinkedDispatch(round_trips_s=[0.0001, *[0.01] * 5])
    world.work_s[0] = 0.035
    names = list(stored(world, 640, 100))
    for start in range(0, len(names), 32):
        world.get(names[start : start + 32])
    assert world.requests[0, GET] < 40


def test_a_full_link_does_not_excuse_a_server_that_trickles():
    world = LinkedDispatch(40)
    name, *others = blocks = stored(world, 21)
    world.server_rates[0] = MBIT / 2
    world.client.submit([BlockJob(GET, one, b"", [s], direct=True) for one in others for s in (2, 3, 4)], world.now)
    assert world.run([BlockJob(GET, name, b"", [0, 1])]) == [blocks[name]]
    assert world.requests[1, GET] == 1


def test_last_copies_are_awaited_on_a_slow_link():
    world = LinkedDispatch(0.5)
    blocks = blocks_of(0, 16, BLOCK_BYTES)
    world.stores[0] = dict(blocks)
    world._at(world.now + 45, lambda: world.client.connected(5, world.now))  # This reconsiders all jobs.
    transfer(world, GET, blocks)


def test_a_transfer_to_one_server_is_not_overdue_while_it_advances():
    world = LinkedDispatch()
    world.server_rates[0] = MBIT
    jobs = [BlockJob(PUT, name, block, [0], direct=True) for name, block in blocks_of(0, 8, BLOCK_BYTES).items()]
    world.client.submit(jobs, world.now)
    world.rest(10)
    assert world.client.overdue(world.now)
    assert not world.client.overdue(world.now - 5)
