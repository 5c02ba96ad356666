"""Burial beside stale caches, old and lost disks, wrong clocks and floods (lost-data.md, "Dead objects")."""

from copy import deepcopy

import pytest

from qunfs.nfs.calls import changes_of
from qunfs.nfs.types import nfsstat3, sattr3
from qunfs.objects.ids import COUNTER_TYPE, ROOT
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import setup
from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown
from qunfs.protocol.model.history import Kind, ReplicaHistory
from qunfs.protocol.model.messages import HistoryQuery, Status
from qunfs.protocol.model.operation import NO_ARGUMENT
from qunfs.protocol.model.parsing import parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from qunfs.protocol.replica.startup import Outdated, Stage
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.versions import VersionStore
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
    removing,
    touching,
)

DIRECTORY = (1 << 62) + 1
"""Its preferred quorum is server 5 and servers 0 to 3."""
CLIENT = Origin(False, 1, 1)


def let_start(yard: Graveyard) -> None:
    for _ in range(20):
        for server in yard.stores:
            yard.run(server, 0.5)
            yard.replicas[server].changes()


def started(quorums=None) -> Graveyard:
    yard = Graveyard(quorums)
    for server in yard.stores:
        yard.replicas[server].begin()
    let_start(yard)
    return yard


def accepted(yard: Graveyard, kind: Kind, objects, shown, to) -> None:
    request = yard.showing(kind, [yard.view(obj, shown) for obj in objects])
    assert {reply.status for reply in yard.send(request, to)} == {Status.ACCEPTED}


def test_what_a_server_showed_before_it_went_down_ties_no_directory_to_a_buried_file() -> None:
    """A link has lost.  Server 4 still holds it, and the client remembers it of server 5: it looks repairable."""
    yard = Graveyard(threshold(0, 1, 6))
    others = (0, 1, 2, 3, 5)
    making = call("dir.mkdir", (ROOT, DIRECTORY), (ROOT, b"d", DIRECTORY, changes_of(sattr3())), [DIRECTORY])
    yard.send(yard.request(making), ALL)
    yard.send(yard.request(call("dir.link", (DIRECTORY, FILE), (FILE, DIRECTORY, b"g"))), [4, 5])
    client = yard.client()
    assert yard.query(getting(DIRECTORY), client=client)[0].ok
    accepted(yard, Kind.BARRIER, [FILE], others, others)
    accepted(yard, Kind.COPY, [FILE], others, others)
    yard.send(yard.request(removing(FILE, b"f"), others), others)
    yard.now += HOUR_S
    yard.sweep([*ALL, *ALL])
    assert yard.reaped() == [*ALL]
    yard.down = {5}
    client.disconnected(5, yard.now)
    assert yard.update(touching(DIRECTORY), client).ok


@pytest.mark.parametrize("server", [0, 5], ids=["took part", "missed it"])
def test_a_copy_of_a_disk_from_before_it_closed_an_object_is_found_out(server) -> None:
    """Nothing is accepted meanwhile.  Such copies, put back one by one, would leave the directory without its proof."""
    yard = started()

    def announce_start() -> None:
        yard.spread(server, yard.replicas[server].announce_start(yard.now))
        let_start(yard)

    yard.remove()
    announce_start()
    yard.stores[server].checkpoint()
    rows = deepcopy(yard.stores[server]._rows)
    if server == 0:
        yard.sweep([server])
    else:
        yard.send(yard.request(call("fsck.refresh", (FILE,), None)), [server])
    assert yard.closed() == [server]
    announce_start()
    yard.start_on(server, VersionStore(rows, yard.genesis)).begin()
    with pytest.raises(Outdated):
        let_start(yard)


def test_a_learner_that_a_liar_tells_the_earliest_record_of_a_removal_takes_no_copy_of_its_rival() -> None:
    """One barrier allowed copies of both.  The learner forgets the one that it accepted, but not the lives in MACs."""
    yard = started()
    removal = yard.request(removing(FILE, b"f"))
    first = setup(yard.quorums, removal).candidate
    rival = next(r for _ in range(99) if setup(yard.quorums, r := yard.request(touching(FILE))).candidate.lt > first.lt)
    yard.send(removal, range(3))
    yard.send(rival, range(3, 6))
    accepted(yard, Kind.BARRIER, [ROOT, FILE], FIVE, ALL)
    held_back = yard.signed(yard.showing(Kind.COPY, [yard.view(FILE, range(1, 6))]), 3)
    accepted(yard, Kind.COPY, [ROOT, FILE], FIVE, FIVE)
    yard.now += HOUR_S
    yard.sweep(range(3))
    yard.stores[0].set_history(FILE, ReplicaHistory((first,)))
    yard.start(3).begin()
    let_start(yard)
    (rebuilt,) = yard.history(3, FILE).records
    assert rebuilt.segment == first.segment
    assert rebuilt.lt < yard.history(1, FILE).base.current(FILE), "it has forgotten the barrier"
    (reply,) = yard.deliver(3, CLIENT, held_back)
    assert parse_reply_untrusted(reply, ((FILE,),), 6)[1].status is Status.CULLED
    assert yard.query(getting(FILE))[0].status is nfsstat3.NFS3ERR_STALE


def test_an_update_begun_by_a_fast_clock_is_not_told_that_it_failed_after_it_ran() -> None:
    """The clock is set right after the first attempt.  The replies to the second are lost."""
    yard = Graveyard()
    client = yard.client()
    assert yard.update(touching(FILE), client).ok
    before = yard.history(1, FILE)
    client.wall_ns = yard.wall_ns + int(24 * HOUR_S * 1e9)
    ticket = client.submit_update(touching(FILE), yard.now)
    client.wall_ns = yard.wall_ns
    while yard.history(1, FILE) == before:
        for server, payload in client.take_output()[0]:
            for reply in yard.ask(server, payload):
                if yard.history(server, FILE) == before:
                    client.receive(server, reply, yard.now)
    assert yard.update(removing(FILE, b"f")).ok
    yard.now += HOUR_S
    yard.sweep([*ALL, *ALL])
    client.wall_ns = yard.wall_ns
    with pytest.raises(OutcomeUnknown):
        yard.finish(client, ticket)


def test_a_question_about_one_object_has_a_learner_look_at_no_others(monkeypatch) -> None:
    """Any client may ask it, as often as it likes."""
    yard = Graveyard()
    yard.replicas[0].begin()
    startup = yard.replicas[0]._unfinished_startup
    store = yard.stores[0]
    looked = []
    startup.stage = Stage.REBUILDING
    startup.rebuild.rebuilt_to = (1 << 64) - 1
    startup.rebuild.unsettled.update(dict.fromkeys(range(OTHER, OTHER + 100)))
    history = store.history
    monkeypatch.setattr(store, "history", lambda obj: looked.append(obj) or history(obj))
    (reply,) = yard.deliver(0, CLIENT, HistoryQuery(0, 2, (FILE, OTHER)).pack(1))
    assert set(looked) == {FILE, OTHER}
    assert parse_reply_untrusted(reply)[1].histories == ((FILE, history(FILE).wire), (OTHER, b""))


@pytest.mark.parametrize(
    "changes",
    [{"known": False}, {"histories": (), "closed": ()}, {"closed": (FILE,)}, {"more": True}, {"incarnations": ()}],
    ids=str,
)
def test_odd_replies_of_a_liar_neither_bury_nor_hold_up(changes) -> None:
    yard = Graveyard()
    yard.update(creating(OTHER, b"g"))
    yard.send(yard.request(removing(OTHER, b"g"), range(1, 6)), ALL)
    yard.now += HOUR_S
    yard.lies[1] = altering_recalls(**changes)
    yard.sweep([*ALL, *ALL])
    assert (yard.reaped(OTHER), yard.reaped()) == ([*ALL], [])
    assert yard.update(touching(OTHER)).status is nfsstat3.NFS3ERR_STALE
    assert yard.update(touching(FILE)).ok


SYSTEMS = {
    "b=0": threshold(0, 1),
    "b=2": threshold(2),
    "t=2 b=1": threshold(1, 2),
    "groups": recursive_threshold([(0, 1), (0, 1)]),
}


@pytest.mark.full
@pytest.mark.parametrize("buriers", ["one", "all"])
@pytest.mark.parametrize("name", SYSTEMS)
def test_a_dead_file_stays_dead_and_its_directory_alive_through_lost_disks_and_faults(name, buriers) -> None:
    """Three that have closed it lose their disks in turn.  Then t of them fail: the liars show the file as it was."""
    quorums = SYSTEMS[name]
    yard = started(quorums)
    closers = quorums.completion(0)
    alive = [deepcopy(yard.stores[server]) for server in closers]
    yard.send(yard.request(removing(FILE, b"f"), closers), closers)
    yard.now += HOUR_S
    yard.sweep(closers if buriers == "one" else closers * 2)
    assert yard.reaped() == (closers[-1:] if buriers == "one" else sorted(closers))
    for server in closers[:3]:
        yard.now += 30
        yard.start(server).begin()
        let_start(yard)
        assert "stage" not in yard.replicas[server].status()
        assert server in yard.closed() + yard.reaped()
    for server in closers[: quorums.b]:
        yard.replicas[server].store = yard.replicas[server]._reader.store = alive[server]
        yard.lies[server] = altering_recalls(histories=(), closed=())
    yard.down = set(closers[quorums.b : quorums.t])
    client = yard.client()
    for server in set(yard.stores) - yard.down:
        client.receive(server, yard.replicas[server].greeting(), yard.now)
    assert yard.query(getting(FILE), client=client)[0].status is nfsstat3.NFS3ERR_STALE
    assert yard.update(creating(FILE, b"g"), client).status is nfsstat3.RETRY
    assert yard.update(creating(OTHER, b"f"), client).ok


def test_a_buried_file_is_no_counter_that_was_never_touched() -> None:
    yard = Graveyard()
    yard.remove(ALL)
    yard.sweep([*ALL, *ALL])
    assert yard.reaped() == [*ALL]
    with pytest.raises(OperationRefused):
        yard.query(Call("counter.fetch", ((FILE, COUNTER_TYPE),), NO_ARGUMENT, getting(FILE).credentials))
