"""The client's rules against model servers, in a time of their own."""

import contextlib
import errno
import random
from collections import Counter

import pytest

from qunfs.client.blocks.request_queue import OVERTAKES_MAX, WINDOW, BlockJob
from qunfs.net.blocks import messages
from qunfs.net.blocks.messages import GET, PUT, BlockStatus, Usage
from qunfs.net.blocks.placing import believed_denial, believed_refusal, preference, usable_space
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.quorum import threshold
from tests.support.block_dispatch import LIES, WAITS, SimulatedDispatch
from tests.support.block_samples import SEEDS, blocks_of


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("b", "t"), [(0, 0), (0, 1), (1, 1), (1, 2), (2, 2), (3, 4)])
def test_faulty_servers_cause_no_error_and_no_loss(seed, b, t):
    world = SimulatedDispatch(seed, b, t)
    stored = {}
    faulty = world.rng.sample(world.servers, t)
    for turn in range(20):
        world.faults |= {server: world.rng.choice([*LIES, "any", None]) for server in faulty[:b]}
        world.faults |= {server: "silent" for server in faulty[b:] if world.rng.random() < 0.1}
        blocks = blocks_of(turn, world.rng.choice([1, 3, 30]), 20)
        assert world.put(blocks) == [None] * len(blocks)
        assert all(len(world.holders(name) - set(faulty)) > b for name in blocks)
        stored |= blocks
        names = world.rng.choices(list(stored), k=8)
        assert world.get(names) == [stored[name] for name in names]
    assert world.get([bytes(32)]) == errno.EIO
    assert {finding.server for finding in world.client.evidence.findings()} <= set(faulty)


@pytest.mark.full
@pytest.mark.parametrize("lie", LIES)
def test_a_liar_costs_no_wait_per_block(lie):
    world = SimulatedDispatch()
    world.faults[2] = lie
    began = world.now
    for name, block in blocks_of(0, 500, 20).items():
        assert world.put({name: block}) == [None]
        assert world.get([name]) == [block]
    assert world.now - began < 4


def test_blocks_go_where_they_belong_and_reads_are_spread():
    world = SimulatedDispatch()
    blocks = blocks_of(0, 600, 20)
    world.put(blocks), world.get(blocks)
    assert all(world.holders(name) == set(preference(name, 6)[:3]) for name in blocks)
    assert all(70 < world.requests[server, GET] < 130 for server in world.servers)
    assert preference(bytes(31) + b"\x64", 6) == [4, 1, 5, 0, 2, 3]


@pytest.mark.parametrize(
    ("faults", "outcome"),
    [
        (["full"] * 3, [None]),
        (["forbids", *["full"] * 3], errno.ENOSPC),
        (["silent", *["full"] * 3], errno.ENOSPC),
        (["slow", *["full"] * 3], [None]),
        (["full", *["forbids"] * 5], errno.EACCES),
        (["full", *["silent"] * 3], WAITS),
    ],
)
def test_when_a_put_fails(faults, outcome):
    world = SimulatedDispatch()
    world.faults = dict(enumerate(faults))
    assert world.put(blocks_of(0, 1)) == outcome


def test_a_block_is_gone_only_when_that_is_certain():
    world = SimulatedDispatch()
    blocks = blocks_of(0, 1)
    world.stores[0] = blocks
    world.faults = {0: "slow"}
    assert world.get(blocks) == list(blocks.values())
    world.faults = {0: "silent", 1: "silent"}
    assert world.get(blocks) == WAITS


def test_a_failing_disk_is_no_denial():
    world = SimulatedDispatch()
    world.faults[0] = "disk"
    assert world.run([BlockJob(GET, bytes(32), b"", [0], direct=True)]) == errno.EIO
    assert world.run([BlockJob(GET, bytes(32), b"", [1], direct=True)]) == [None]


def test_one_liar_does_not_choose_the_error():
    quorums = threshold(1)
    assert (
        believed_refusal(quorums, [BlockStatus.FORBIDDEN, BlockStatus.FULL, BlockStatus.OVER_QUOTA]) is BlockStatus.FULL
    )
    assert believed_denial(quorums, [BlockStatus.DISK_FAILED, *[BlockStatus.MISSING] * 4]) is BlockStatus.MISSING
    assert believed_denial(quorums, [BlockStatus.DISK_FAILED, BlockStatus.MISSING] * 3) is BlockStatus.DISK_FAILED


def test_a_liar_with_a_backlog_cannot_hold_an_error_back():
    world = SimulatedDispatch()
    world.faults[0] = "slow"
    world.put(blocks_of(0, 200, 20))
    world.faults |= dict.fromkeys(range(1, 6), "full")
    assert world.put(blocks_of(1, 1)) == errno.ENOSPC


def test_a_silent_server_gets_one_window_and_is_given_up_when_asked_alone():
    world = SimulatedDispatch()
    world.faults[0] = "silent"
    world.put(blocks_of(0, 400, 20))
    assert world.requests[0, PUT] == WINDOW[PUT]
    assert world.run([BlockJob(GET, bytes(32), b"", [0], direct=True)]) == errno.EHOSTUNREACH


@pytest.mark.parametrize(("away_s", "result"), [(14, [None]), (16, errno.EHOSTUNREACH)])
def test_who_is_asked_alone_may_be_cut_off_for_as_long_as_it_may_be_quiet(away_s, result):
    world = SimulatedDispatch()
    world.client.await_return(0, world.now)
    world.client.disconnected(0, world.now)
    world.events = [(world.now + away_s, -1, 0, None)]
    assert world.run([BlockJob(GET, bytes(32), b"", [0], direct=True)]) == result


def test_hanging_up_again_and_again_gains_no_more_time():
    world = SimulatedDispatch()
    world.client.submit([BlockJob(GET, bytes(32), b"", [0], direct=True)], world.now)
    ended = []
    for second in range(16):
        world.client.await_return(0, world.now + second)
        world.client.disconnected(0, world.now + second)
        world.client.connected(0, world.now + second)
        ended += [(second, completion.result.errno) for completion in world.client.take_output()[1]]
    assert ended == [(15, errno.EHOSTUNREACH)]


@pytest.mark.parametrize("lie", [0, 2**63])
def test_a_liar_does_not_change_the_space(lie):
    told = [Usage(0, 0, 0, lie, lie, {}), *[Usage(0, 0, 0, 30, 90, {})] * 2]
    assert usable_space(threshold(1), 6, told) == (180, 60)
    assert usable_space(threshold(1), 6, told[:2]) is None


@pytest.mark.parametrize("seed", SEEDS)
def test_parsers_raise_nothing_but_malformed(seed):
    rng = random.Random(seed)
    taken = Counter()
    for _ in range(2000):
        body = rng.randbytes(rng.choice([1, 8, 32, 40, 44, 52, 88, rng.randrange(100)]))
        payload = (bytes((rng.randrange(4), rng.randrange(9))) + body)[: rng.choice([0, 1, 200, 200])]
        with contextlib.suppress(MalformedMessage):
            assert all(len(name) == 32 for name in messages.parse_request_untrusted(payload).names)
            taken["request"] += 1
        with contextlib.suppress(MalformedMessage):
            answer = messages.parse_reply_untrusted(payload)[2]
            taken[type(messages.parse_answer_untrusted(rng.randrange(7), bytes(40), answer))] += 1
    assert len(taken) == 3


def test_the_blocks_of_queued_commits_go_ahead_of_a_large_file():
    world = SimulatedDispatch(b=0, t=0)
    world.client.submit([BlockJob(PUT, b"large %d" % number, b"", [0]) for number in range(100)], world.now)
    queued = [BlockJob(PUT, b"queued %d" % number, b"", [0], has_priority=True) for number in range(10)]
    world.client.submit(queued, world.now + 5)
    heads = [head for head, _ in iter(lambda: world.client.next_request(0), None) if head[0] == PUT]
    assert {head[2:] for head in heads[:10]} == {job.name for job in queued}


def puts(world, label, count):
    return world.client.submit([BlockJob(PUT, b"%s %d" % (label, n), b"", [0]) for n in range(count)], world.now)


def send_one(world):
    """Send and acknowledge one put, as a slow link does, and return its name."""
    head = next(head for head, _ in iter(lambda: world.client.next_request(0), None) if head[0] == PUT)
    world.now += 0.02
    world.client.receive(0, bytes((PUT, BlockStatus.OK)), world.now)
    return head[2:]


def test_small_jobs_overtake_an_upload_however_long_it_has_run():
    world = SimulatedDispatch(b=0, t=0)
    puts(world, b"large", 300)
    for number in range(300):
        assert send_one(world) == b"large %d" % number
        world.client.cancel(puts(world, b"cancelled", 1), world.now)
        puts(world, b"first", 2), puts(world, b"second", 1)
        assert [send_one(world) for _ in range(3)] == [b"first 0", b"first 1", b"second 0"]


def test_a_stream_of_small_jobs_starves_neither_an_upload_nor_its_own_oldest():
    world = SimulatedDispatch(b=0, t=0)
    sent = []
    puts(world, b"large", 20)
    for number in range(20 * (OVERTAKES_MAX + 1)):
        puts(world, b"small %03d a" % number, 1), puts(world, b"small %03d b" % number, 1)
        sent.append(send_one(world))
    assert sent[OVERTAKES_MAX :: OVERTAKES_MAX + 1] == [b"large %d" % number for number in range(20)]
    small = [name for name in sent if name.startswith(b"small")]
    assert small == [b"small %03d %c 0" % (number, letter) for number in range(80) for letter in b"ab"]
