"""Dead objects shrink to a tombstone, and nobody misses them (docs/internals/lost-data.md, "Dead objects")."""

from dataclasses import replace

import msgpack
import pytest

from qunfs.nfs.calls import parse_answer
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.update_batching import Group, as_member
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import MalformedMessage, NoSpace, OutcomeUnknown
from qunfs.protocol.model.history import Kind, ReplicaHistory, method
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import TOMBSTONE, HistoryQuery, Status
from qunfs.protocol.model.operation import CHAIN, GROUP, VOID, Code
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.graveyard import (
    ALL,
    FILE,
    FIVE,
    HOUR_S,
    OTHER,
    Graveyard,
    altering_recalls,
    call,
    creating,
    getting,
    linking,
    removing,
    touching,
)

OK = nfsstat3.NFS3_OK
STALE = nfsstat3.NFS3ERR_STALE


@pytest.fixture
def yard() -> Graveyard:
    return Graveyard()


def together(yard: Graveyard, kind: str, *calls: Call) -> Call:
    group = Group()
    for one in calls:
        assert group.add(as_member(one, yard.wall_ns, DEFAULT_LIMITS.protocol), one.fresh)
    return group.call(kind)


def reaped_at_one(yard: Graveyard) -> None:
    """Servers 0 to 4 have closed the file, server 5 has missed its removal, and only server 4 has reaped it."""
    yard.remove()
    yard.sweep(FIVE)
    assert (yard.closed(), yard.reaped()) == ([0, 1, 2, 3], [4])


# ---- replicas


def test_a_replica_that_is_alone_reaps_without_going_through_its_live_objects() -> None:
    """No reply moves it on, so each page of them would take a tick."""
    yard = Graveyard(threshold(0))
    yard.send(yard.request(removing(FILE, b"f"), [0]), [0])
    yard.now += HOUR_S
    for number in range(1, 200):
        yard.send(yard.request(creating(OTHER + 6 * number, b"%d" % number), [0]), [0])
    yard.replicas[0].hurry()
    yard.run(0, seconds=1.5)
    assert (yard.reaped(), yard.replicas[0].status()["burial_passes"]) == ([0], 1)


def test_a_removed_file_is_reaped_everywhere_and_a_live_one_is_not(yard) -> None:
    assert yard.update(creating(OTHER, b"g")).ok
    yard.send(yard.request(removing(FILE, b"f"), range(1, 6)), range(1, 6))
    for _ in range(30):
        yard.now += HOUR_S / 10
        for server in ALL:
            yard.spread(server, yard.replicas[server].sweep(yard.now, yard.wall_ns))
            yard.run(server)
    assert yard.reaped() == [1, 2, 3, 4, 5]
    yard.now += 24 * HOUR_S
    yard.spread(0, yard.replicas[0].sweep(yard.now, yard.wall_ns))
    yard.run(0)
    assert (yard.reaped(), yard.reaped(OTHER), yard.reaped(ROOT)) == ([*ALL], [], [])


def test_nothing_is_closed_before_its_time(yard) -> None:
    yard.remove(then_s=HOUR_S - 100)
    yard.update(creating(OTHER, b"g"))
    yard.sweep([*ALL, *ALL])
    assert (yard.closed(), yard.reaped()) == ([], [])


def test_a_removal_that_may_still_lose_closes_nothing(yard) -> None:
    yard.remove(at=range(4))
    yard.sweep([*ALL, *ALL])
    assert (yard.closed(), yard.reaped()) == ([], [])


def test_nothing_is_reaped_before_a_quorum_has_closed_it(yard) -> None:
    yard.remove()
    yard.sweep([0, 1, 2, 3] * 2)
    assert (yard.closed(), yard.reaped()) == ([0, 1, 2, 3], [])


def test_a_liar_reaps_nothing(yard) -> None:
    yard.lies[5] = altering_recalls(histories=((FILE, TOMBSTONE),), closed=(FILE,))
    yard.sweep(FIVE)
    assert yard.reaped() == []


def test_what_is_said_under_other_incarnations_reaps_nothing(yard) -> None:
    yard.remove()
    yard.sweep(range(4))
    yard.lies[0] = altering_recalls(incarnations=(0, 0, 0, 10_000_000, 0, 0))
    yard.replicas[4].store.set_history(FILE, yard.history(0, FILE))
    yard.sweep([4])
    assert (yard.closed(), yard.reaped()) == (FIVE, [])


def test_an_old_update_does_not_bring_a_reaped_file_back(yard) -> None:
    old = yard.request(touching(FILE))
    yard.remove()
    yard.sweep(FIVE * 2)
    yard.now -= HOUR_S
    assert [reply.status for reply in yard.send(old, ALL)] == [Status.BUSY] * 5 + [Status.ACCEPTED]
    assert yard.query(getting(FILE))[0].status is STALE


@pytest.mark.parametrize("renewed", [False, True])
def test_a_directory_goes_on_without_the_reaped_file_of_its_last_update(yard, renewed) -> None:
    """Server 4 has a part in the removal and in the reaping, and then falls silent."""
    yard.remove(then_s=0)
    if renewed:  # a joint copy is left half done on top
        views = [yard.view(obj, (0, 1, 2, 3, 5)) for obj in (ROOT, FILE)]
        yard.send(yard.showing(Kind.BARRIER, views), FIVE)
        views = [yard.view(obj, FIVE) for obj in (ROOT, FILE)]
        assert {reply.status for reply in yard.send(yard.showing(Kind.COPY, views), FIVE)} == {Status.ACCEPTED}
    yard.now += HOUR_S
    yard.sweep(FIVE * 2)
    assert yard.reaped() == FIVE
    yard.down = {4}
    assert yard.update(creating(OTHER, b"f")).ok


def test_a_repair_lets_go_of_a_sibling_that_is_reaped_meanwhile(yard) -> None:
    yard.remove()
    yard.down = {4}
    client = yard.client()
    ticket = yard.begin(client, creating(OTHER, b"g"))
    while not any(FILE in phase.objects[0] for phase in client.rpc._phases.values()):
        assert yard.exchange(client, yard.ask)
    yard.down = set()
    yard.sweep(FIVE * 2)
    yard.down = {4}
    assert yard.reaped() == FIVE
    assert parse_answer(yard.finish(client, ticket)).ok


def test_nothing_builds_on_a_final_version(yard) -> None:
    yard.remove(then_s=0)
    group = together(yard, GROUP, creating(OTHER, b"g"), linking(FILE, b"h"))
    for update in (group, call(VOID, (FILE,), None)):
        assert {(reply.status, reply.code) for reply in yard.send(yard.request(update), FIVE)} == {
            (Status.ANSWERED, Code.GONE)
        }
    with pytest.raises(NoSpace):
        yard.update(call(VOID, (FILE,), None))


def test_a_replica_that_missed_a_removal_takes_it_from_an_update_without_effect(yard) -> None:
    yard.remove()
    yard.send(yard.request(call("fsck.refresh", (FILE,), None)), ALL)
    yard.down = {0}
    yard.sweep([*ALL, *ALL])
    assert yard.reaped() == [1, 2, 3, 4, 5]


def test_leaving_out_a_live_object_changes_nothing(yard) -> None:
    """Its name would be dropped, as that of a missing object."""
    unbinding = call("fsck.unbind", (ROOT, FILE), (ROOT, b"f", FILE, 0, b""))
    replies = yard.send(yard.request(unbinding, leaving_out=[FILE]), FIVE)
    assert {(reply.status, reply.code) for reply in replies} == {(Status.ANSWERED, Code.GONE)}


def test_the_home_cannot_be_left_out(yard) -> None:
    with pytest.raises(MalformedMessage):
        yard.send(yard.request(linking(FILE, b"g"), leaving_out=[ROOT]), [0])


def test_a_client_gets_no_list_of_objects(yard) -> None:
    with pytest.raises(MalformedMessage):
        yard.deliver(0, Origin(False, 1, 1), HistoryQuery(0, 10).pack(1))


@pytest.mark.parametrize("reapers", [[4], FIVE])
def test_a_server_that_lost_its_disk_rejoins_those_that_have_closed_or_reaped(yard, reapers) -> None:
    for server in ALL:
        yard.replicas[server].begin()
    for server in [*ALL, *ALL]:
        yard.run(server, 1.0)
    reaped_at_one(yard)
    yard.sweep(reapers)
    yard.start(3).begin()
    for _ in range(20):
        for server in ALL:
            yard.run(server, 0.5)
            yard.replicas[server].changes()
    assert "stage" not in yard.replicas[3].status()
    assert 3 in (yard.reaped() if len(reapers) > 1 else yard.closed())
    yard.sweep()
    assert yard.reaped() == [*ALL]


def test_a_rebuilding_server_takes_no_record_from_a_liar_that_has_closed(yard) -> None:
    """Server 0 shows the removal with other conditions.  A rebuilding server that held that would vouch for it."""
    for server in ALL:
        yard.replicas[server].begin()
    for server in [*ALL, *ALL]:
        yard.run(server, 1.0)
    reaped_at_one(yard)
    true = yard.history(0, FILE).base
    forged = method(true.lt, true.objects, true.lt_co, cur=(true.lt._replace(time=99),) * 2)
    yard.stores[0].set_history(FILE, ReplicaHistory((forged,)))
    yard.start(3).begin()
    for _ in range(20):
        for server in ALL:
            yard.run(server, 0.5)
            yard.replicas[server].changes()
    rebuilt = yard.history(3, FILE).base
    assert rebuilt != forged
    assert (rebuilt.segment, rebuilt.objects) == (true.segment, (FILE,))
    assert yard.query(getting(FILE))[0].status is STALE
    yard.sweep()
    assert yard.reaped() == [*ALL]


# ---- clients


def test_a_query_of_a_reaped_file_gets_the_answer_for_a_removed_one(yard) -> None:
    yard.update(creating(OTHER, b"g"))
    yard.send(yard.request(removing(FILE, b"f"), range(1, 6)), range(1, 6))
    before = yard.query(getting(FILE), getting(OTHER))
    yard.now += HOUR_S
    yard.sweep([*ALL, *ALL])
    after = yard.query(getting(FILE), getting(OTHER))
    assert yard.reaped() == [*ALL]
    assert [reply.status for reply in after] == [reply.status for reply in before] == [STALE, OK]


def test_a_dropped_request_beside_a_stopped_server_does_not_pass_for_a_slow_link(yard) -> None:
    yard.remove(ALL)
    yard.replicas[0].hurry()
    yard.down = {4, 5}
    yard.spread(0, yard.tick(0))
    yard.down = {5}
    yard.run(0, 10.0)
    assert yard.replicas[0].status()["burial_passes"] == 1


def test_one_tombstone_and_one_silent_server_hold_nobody_up(yard) -> None:
    reaped_at_one(yard)
    yard.down = {0}
    assert yard.query(getting(FILE))[0].status is STALE
    assert yard.update(touching(FILE)).status is STALE
    assert yard.update(linking(FILE, b"g")).status is STALE


def test_a_repair_does_not_go_on_from_old_histories_of_a_reaped_file(yard) -> None:
    """They are of servers 1 to 5.  With server 5 down, each barrier on the directory succeeds and allows no copy."""
    client = yard.client()
    assert not yard.update(linking(FILE, b"f"), client).ok
    yard.remove(at=ALL)
    yard.sweep([*ALL, *ALL])
    yard.down = {5}
    assert yard.update(touching(ROOT), client).ok
    yard.send(yard.request(creating(OTHER, b"g")), [1, 2])
    client._context.cache.forget(ROOT, 0)
    assert yard.update(linking(FILE, b"h"), client).status is STALE


def test_a_liar_makes_no_file_seem_gone(yard) -> None:
    """The client's histories are outdated, so that its first attempt fails."""
    client = yard.client()
    assert yard.update(touching(FILE), client).ok
    assert yard.update(touching(FILE)).ok
    yard.stores[1].reap(FILE)
    assert yard.update(touching(FILE), client).ok
    assert client.counters["inquests"]


@pytest.mark.parametrize("is_reaped", [False, True])
def test_updates_that_name_a_dead_file_answer_as_ever(yard, is_reaped) -> None:
    yard.remove(at=ALL)
    yard.sweep([*ALL, *ALL] if is_reaped else ())
    assert yard.update(creating(FILE, b"g")).status is nfsstat3.RETRY
    assert yard.update(removing(FILE, b"f")).status is nfsstat3.NFS3ERR_NOENT
    client = yard.client()
    group = together(yard, GROUP, linking(FILE, b"h"), creating(OTHER, b"f"))
    answers = msgpack.unpackb(yard.finish(client, yard.begin(client, group)))
    assert [parse_answer(answer).status for _, answer in answers] == [STALE, OK]
    assert yard.update(removing(FILE, b"f")).result == (OTHER, 0)
    for first, done in ((touching(OTHER), 1), (touching(FILE), 0)):
        chain = together(yard, CHAIN, first, touching(FILE), touching(OTHER))
        count, _, refusal = msgpack.unpackb(yard.finish(client, yard.begin(client, chain)))
        assert (count, parse_answer(refusal).status) == (done, STALE)


def test_a_repeated_removal_gets_its_first_answer_after_reaping(yard) -> None:
    numbered = replace(removing(FILE, b"f"), session=b"s" * 16, sequence=1, since=yard.wall_ns)
    assert yard.update(numbered).ok
    yard.now += HOUR_S
    yard.sweep([*ALL, *ALL])
    assert yard.reaped() == [*ALL]
    assert yard.update(numbered).ok


def test_a_liar_and_a_fast_clock_take_no_answer_away() -> None:
    yard = Graveyard(threshold(1, 2))
    liar = FILE % yard.quorums.n
    fast = (FILE + 1) % yard.quorums.n
    client = yard.client()
    assert yard.update(touching(FILE), client).ok
    ticket = yard.begin(client, touching(FILE))
    for server, payload in client.take_output()[0]:
        yard.ask(server, payload)
    assert all(yard.update(call).ok for call in (touching(FILE), touching(FILE), removing(FILE, b"f")))
    for server in range(yard.quorums.n):
        yard.start_on(server, yard.stores[server])
        client.disconnected(server, yard.now)
    yard.skews[fast] = 2 * HOUR_S
    yard.sweep([fast])
    yard.stores[liar].reap(FILE)
    yard.commit(liar)
    yard.connect(client)
    assert parse_answer(yard.finish(client, ticket)).ok


def test_an_update_that_may_have_run_on_a_reaped_home_is_not_told_that_it_failed(yard) -> None:
    client = yard.client()
    assert yard.update(touching(FILE), client).ok
    ticket = yard.begin(client, touching(FILE))
    lost = [yard.ask(server, payload) for server, payload in client.take_output()[0]]
    assert len(lost) == 5
    yard.update(removing(FILE, b"f"))
    yard.now += HOUR_S
    yard.sweep([*ALL, *ALL])
    client.wall_ns = yard.wall_ns
    with pytest.raises(OutcomeUnknown):
        yard.finish(client, ticket)


def test_a_new_update_of_a_reaped_home_is_stale_although_its_histories_are_cached(yard) -> None:
    client = yard.client()
    assert yard.update(touching(FILE), client).ok
    yard.update(removing(FILE, b"f"))
    yard.now += HOUR_S
    yard.sweep([*ALL, *ALL])
    assert yard.update(touching(FILE), client).status is STALE
    assert client.counters["method"] == 2
