"""Each kind of malevolent client does to replicas what it says."""

from random import Random

import pytest

from qunfs.bench.adversary import attacks
from qunfs.bench.adversary.attacks import BURST, ITEMS, KINDS, OF_READERS, Attack
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.read_leases import TERM_S
from qunfs.protocol.replica.state_machine import Origin
from tests.bench.adversary.in_memory import READER, READS, TARGET, WRITER, InMemory
from tests.support.confined import CLIENT, VolumeHarness, empty


def begun(kind: str, client: int = WRITER) -> tuple[InMemory, Attack]:
    """An attacker that has read the histories of a counter, which has gone on since."""
    world = InMemory()
    world.increment()
    attack = KINDS[kind](client, world.quorums, TARGET, Random(3))
    world.strike(attack)
    world.increment()
    return world, attack


@pytest.mark.parametrize("client", [WRITER, READER])
def test_a_barrier_goes_onto_the_object_in_each_round(client: int) -> None:
    world, attack = begun("barriers", client)
    world.strike(attack, 2)  # the first may go by what is out of date, and learns
    for _ in range(5):
        before = world.history(0).latest.lt
        world.strike(attack)
        assert all(world.history(server).latest.kind is Kind.BARRIER for server in range(6))
        assert world.history(0).latest.lt > before


@pytest.mark.parametrize("client", [WRITER, READER])
def test_copies_are_begun_and_never_finished(client: int) -> None:
    world, attack = begun("copies", client)
    copies = []
    for _ in range(30):
        before = world.count("copy")
        world.strike(attack)
        copies.append(world.count("copy") - before)
    assert sum(copies) > 10
    assert max(copies) < world.quorums.q


def test_methods_are_always_stale() -> None:
    world, attack = begun("stale-methods")
    for _ in range(3):
        fails = world.count("fails")
        assert world.strike(attack) == 6
        assert world.count("fails") >= fails + world.quorums.q  # whoever has missed the last increment may take one
    assert attack.accepted <= 6 - world.quorums.q


def test_updates_are_left_half_done() -> None:
    world, attack = begun("half-updates")
    holders = []
    for _ in range(10):
        world.strike(attack)
        newest = max(world.history(server).latest.lt for server in range(6))
        holders.append(sum(world.history(server).latest.lt == newest for server in range(6)))
        if newest.client == WRITER:
            break
    assert newest.client == WRITER
    assert 0 < holders[-1] < world.quorums.q
    assert world.increment() is not None


@pytest.mark.parametrize("kind", ["forged-tickets", "stepping-aside"])
@pytest.mark.parametrize("client", [WRITER, READER])
def test_the_front_of_the_queue_is_taken_and_not_used(kind: str, client: int) -> None:
    world = InMemory()
    world.strike(KINDS[kind](client, world.quorums, TARGET, Random(3)), world.quorums.n)  # A reader's time is soon up.
    assert {replica._contention.queue.fronts[TARGET].client for replica in world.replicas.values()} == {client}
    assert world.count("method") == 0


def test_leases_are_hoarded_at_two_servers_until_they_give_no_more_terms() -> None:
    world = VolumeHarness(rows=empty(), b=1)
    world.rights[CLIENT] = READS
    attack = KINDS["hoarded-leases"](CLIENT, world.quorums, TARGET, Random(3))
    for link in range(5):
        attack.wall_ns += int(TERM_S / 2 * 1e9)
        for server, payload in attack.round():
            for reply in world.deliver(server, Origin(False, CLIENT, link), payload):
                attack.receive(server, reply)
    assert [replica.leases.count for replica in world.replicas.values()] == [0, 0, 5, 5, 0, 0]
    attack.wall_ns += int(1.01 * TERM_S * 1e9)
    assert {server for server, _ in attack.round()} == {4, 5}


def test_neighbours_increment_counters_of_their_own() -> None:
    world, attack = begun("neighbours")
    before = world.history(0)
    accepted = attack.accepted
    for _ in range(5):
        assert world.strike(attack) == world.quorums.q
    assert attack.accepted == accepted + 5 * world.quorums.q
    assert world.history(0) == before


def test_floods_do_not_wait_and_change_nothing() -> None:
    for kind in ("tiny-frames", "unknown-ids", "parked-requests"):
        world, attack = begun(kind)
        before = [world.history(server) for server in range(6)]
        assert world.strike(attack) == 6 * BURST
        assert not attack.awaits_replies
        assert [world.history(server) for server in range(6)] == before


def test_tiny_frames_are_tiny_and_unknown_ids_many() -> None:
    _, attack = begun("tiny-frames")
    assert {len(payload) for _, payload in attack.round()} == {6}
    world, attack = begun("unknown-ids")
    before = world.count("queries")
    world.strike(attack)
    assert world.count("queries") - before == 6 * BURST * ITEMS


def test_requests_are_parked_while_replicas_ask_each_other() -> None:
    world, attack = begun("parked-requests")
    server, payload = attack.round()[0]
    sends = world.step(server, Origin(False, WRITER, 1), payload)
    assert sends
    assert all(send.origin is None for send in sends)  # questions to others, and no reply yet
    assert world.replicas[server].busy()


def test_what_is_not_understood_is_ignored() -> None:
    _, attack = begun("barriers")
    known = dict(attack.newest)
    for nonsense in (b"", b"\x00", bytes(40)):
        attack.receive(0, nonsense)
    assert attack.newest == known
    assert set(OF_READERS) <= set(attacks.KINDS)
