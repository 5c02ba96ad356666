"""A rebuild ends, whatever liars, slow servers and clients do (docs/internals/lost-data.md, "Rebuilding").

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.  Four servers of which
one may be faulty, quorums of three, where nothing else is said.
"""

from dataclasses import replace

import pytest
import trio

from qunfs.maintenance.scan.lagging import refresh
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.ids import ROOT
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.history import (
    ZERO,
    Kind,
    LogicalTimestamp,
    method,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    TOMBSTONE,
    HistoryQuery,
    HistoryReply,
    QueryItem,
    Status,
    Sync,
    Type,
    pack_query,
)
from qunfs.protocol.model.parsing import number_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import mask_of, threshold
from qunfs.protocol.replica.admission import Rights, Squash
from qunfs.protocol.replica.replica_rebuild import WHOLE, Rebuild
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.protocol.adversaries.disk_steps import rebuilds_all_but_b
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import A, B, C
from tests.support.records import history_of, timestamp

METHOD = Kind.METHOD
BARRIER = Kind.BARRIER
COPY = Kind.COPY
READER = 7


def test_a_liar_that_lists_next_to_nothing_holds_nobody_up() -> None:
    """Nine servers, one of two faulty ones lies: it is the first to reply, says that there is more, and lists nothing.

    What is listed by a quorum would never get any further.
    """
    stage = Forgetting([A, B], b=1, t=2)
    stage.do(METHOD, [A, B], range(7), range(9))
    stage.lose(8)

    def lies(sender: int, _receiver: int, payload: bytes) -> bytes:
        if payload[0] != Type.HISTORY_REPLY or sender != 0:
            return payload
        return HistoryReply(True, ((1, b""),), more=True).pack(number_untrusted(payload))

    stage.go(5.0, lies)
    assert stage.is_whole(8)


@pytest.mark.full
def test_objects_that_cannot_be_settled_are_not_in_the_way_of_others() -> None:
    """A client has left so many objects half done that they are never all asked for at once."""
    stuck = [1000 + i for i in range(264)]
    stage = Forgetting([*stuck, 5000], b=0, t=1)
    for at in range(0, len(stuck), 8):
        stage.do(METHOD, stuck[at : at + 8], range(3), [2])
        stage.do(BARRIER, stuck[at : at + 8], range(3), range(3))
    stage.do(METHOD, [5000], range(3), [2])
    stage.do(BARRIER, [5000], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    stage.do(COPY, [5000], range(3), range(3))
    stage.go(2.0)
    assert stage.knows(3, 5000)


def test_a_liar_that_mimics_a_late_server_does_not_keep_others_from_learning() -> None:
    """Server 8 never learns A, which all others hold, since a liar shows the same old base as a server that was down
    for forty updates, and nobody else has that version any more.

    Nine servers, of which one lies and one has lost its disk, as two may.
    """
    stage = Forgetting([A], b=1, t=2)
    for _ in range(2):
        stage.do(METHOD, [A], range(7), range(9))
    for _ in range(40):
        stage.do(METHOD, [A], range(1, 8), range(1, 9))
    stage.do(METHOD, [A], range(1, 8), [1, 2, 3])  # its client stops there, and another one repairs
    stage.do(BARRIER, [A], range(7), range(9))
    stage.do(COPY, [A], range(7), range(9))
    late = stage.stores[0].history(A).wire
    stage.lose(8)

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if sender == 6 and payload[0] == Type.HISTORY_REPLY:
            return HistoryReply(True, ((A, late),)).pack(number_untrusted(payload))
        return payload

    stage.go(30.0, mail)
    assert stage.is_whole(8)


def test_servers_that_were_down_and_reply_first_do_not_keep_others_from_learning() -> None:
    """Nobody lies, and server 8 never learns A, which all others hold: it goes by 6 and 7, which reply first, and asks
    others for the old version that only these two still have as their base.

    Nine servers, two may be faulty: 6 and 7 were down for forty updates, and 0 to 5 are a little farther away.
    """
    stage = Forgetting([A], b=1, t=2)
    up = (0, 1, 2, 3, 4, 5, 8)
    for _ in range(2):
        stage.do(METHOD, [A], range(7), range(9))
    for _ in range(40):
        stage.do(METHOD, [A], up, up)
    stage.do(METHOD, [A], up, [0, 1, 2])  # its client stops there, and another one repairs
    stage.do(BARRIER, [A], range(1, 8), range(9))
    stage.do(COPY, [A], range(1, 8), range(9))
    stage.lose(8)
    late: list[tuple[int, bytes]] = []
    arrived: set[tuple[int, bytes]] = set()

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.HISTORY_REPLY or sender in (6, 7) or (sender, payload) in arrived:
            return payload
        late.append((sender, payload))
        return None

    for _ in range(300):
        stage.go(0.1, mail)
        for sender, payload in late:
            stage.post(sender, 8, payload)
        arrived.update(late)
        late.clear()
    assert stage.is_whole(8)


@pytest.mark.pure
def test_a_server_that_lacks_one_object_tells_others_of_the_rest() -> None:
    """Server 5 learns nothing at all, since server 4 still lacks one object, and so tells nobody of any other.

    Six servers, one may be faulty: a client has left A half done, 4 has lost its disk and learnt everything else, and
    later 5 loses its own.  It waits for 4, unless it has an earlier release.
    """
    stage = Forgetting([A, B], b=1, t=1)
    for obj in (A, B):
        stage.do(METHOD, [obj], range(5), range(6))
    stage.do(METHOD, [A], range(5), [0, 1, 2])
    stage.do(BARRIER, [A], range(5), range(6))
    stage.lose(4)
    stage.go(5.0)
    assert stage.knows(4, B)
    stage.lose(5)
    stage.go(2.0)
    assert stage.replicas[5].lacks_data == "empty"
    stage.replicas[5]._startup._can_be_rebuilt = lambda: True
    stage.go(30.0)
    assert stage.knows(5, B)


@pytest.mark.full
def test_a_client_that_may_only_read_does_not_keep_a_server_from_learning() -> None:
    """Server 5 does not learn A, however often others change it, since a client that may only read puts it under a
    barrier each time.

    The client needs nobody's help: it shows one server's history from before the last change.  Six servers, one may be
    faulty.
    """
    stage = Forgetting([A], b=1, t=1)
    for replica in stage.replicas.values():
        replica._rights = {**replica._rights, READER: Rights(False, Squash.ALL, (1, 1 << 31), (1, 1 << 31))}

    def change() -> None:
        if stage.held(A)[0].latest.kind is BARRIER:
            stage.do(COPY, [A], range(5), range(5))
        before = stage.held(A)[4]
        stage.do(METHOD, [A], range(5), range(5))
        shown = {**stage.held(A), 4: before}
        del shown[5]
        barrier = stage.showing(BARRIER, [stage.of(A, shown, None)], client=READER)
        assert stage.send(barrier, range(5)) == [Status.ACCEPTED] * 5

    change()
    change()
    stage.lose(5)
    for _ in range(40):
        stage.go(0.5)
        change()
    assert stage.knows(5, A)


@pytest.mark.full
def test_a_server_does_not_write_again_and_again_what_it_cannot_learn(monkeypatch: pytest.MonkeyPatch) -> None:
    """Server 5 writes the list of all objects that it cannot learn to its disk twice a second, though nothing changes.

    A client can leave millions of files half done: the list is then a hundred megabytes, and 5 gets to nothing else.
    """
    objects = range(100, 150)
    stage = Forgetting(objects, b=1, t=1)
    for obj in objects:
        stage.do(METHOD, [obj], range(5), [0, 1, 2])
        stage.do(BARRIER, [obj], range(5), range(5))
    stage.lose(5)
    stage.go(5.0)
    written: list[int] = []
    store = stage.stores[5]
    set_note = store.set_note

    def noted(name: bytes, value: bytes, can_wait: bool = False) -> None:
        written.append(len(value))
        set_note(name, value, can_wait)

    monkeypatch.setattr(store, "set_note", noted)
    stage.go(10.0)
    assert sum(written) <= 10 * len(objects)


def test_what_a_client_has_fetched_counts_for_learning() -> None:
    """A version that a server fetches for a client's update also serves its rebuild.

    Server 3 has rebuilt A, but not B.  A client's update of A makes it fetch a version that it also needs in order to
    rebuild B, whose latest update is on {A, B}.
    """
    stage = rebuilds_all_but_b()
    stage.do(COPY, [B], range(3), range(3))
    stage.do(METHOD, [A], range(3), range(3))
    update = stage.showing(METHOD, [stage.shown(A, range(3))])
    stage.do(METHOD, [A, B], range(3), [0, 1])
    for send in stage.step(3, Origin(False, 1, 1), stage.signed(update, 3)):
        stage.post(3, send.server, send.payload)

    def slow(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """What is fetched of A takes a second."""
        if sender != 3 or payload[0] != Type.SYNC:
            return payload
        _, question = parse_to_server_untrusted(payload, 0)
        return None if isinstance(question, Sync) and question.obj == A else payload

    stage.go(1.0, slow)
    stage.go(20.0)
    for obj in (A, B):  # if it has accepted the update, y waits for who uses the objects
        stage.finish(stage.reader(range(4), obj))
    stage.go(5.0)
    assert stage.is_whole(3)


def test_what_an_object_is_learnt_with_may_change() -> None:
    """Server 3 could not learn B together with A when y on {A, B} was half accepted; that has lost, and another update
    of {B, C} is half accepted now.  It goes on asking for A and B, which is in vain, though it would learn B and C
    together if it were started again.
    """
    stage = rebuilds_all_but_b((A, B, C))
    stage.do(COPY, [B], range(3), range(3))
    stage.do(METHOD, [A, B], range(3), [0, 1])
    barrier = stage.showing(BARRIER, [stage.shown(A, [0, 2, 3])])
    stage.take(barrier, [3])
    stage.go(2.0)
    stage.take(barrier, [0, 2])
    stage.do(COPY, [A], [0, 2, 3], range(4))
    stage.do(METHOD, [B, C], range(3), [0, 1])
    stage.go(20.0)
    assert stage.is_whole(3)


def test_a_client_that_asks_all_the_time_keeps_no_server_from_learning() -> None:
    """A client goes on asking server 3 for B, which cannot be learnt, at least once in a round trip between servers.
    What clients want comes first each time, so that 3 never looks at C again, which somebody has settled.
    """
    stage = Forgetting([A, B, C], b=0, t=1)
    for obj in (B, C):
        stage.do(METHOD, [obj], range(3), [2])
        stage.do(BARRIER, [obj], range(3), range(3))
    stage.lose(3)
    stage.go(2.0)
    query = pack_query(5, (QueryItem((B,), (b"",), want_auth=True),))

    def asks(_sender: int, receiver: int, payload: bytes) -> bytes:
        if receiver == 3 and payload[0] == Type.HISTORY_REPLY:
            stage.step(3, Origin(False, 1, 1), query)
        return payload

    stage.go(1.0, asks)
    stage.do(COPY, [C], range(3), range(3))
    stage.go(5.0, asks)
    assert stage.knows(3, C)


def test_what_all_have_accepted_is_learnt_though_each_has_another_base() -> None:
    """Six servers, one may be faulty.  A lying client has v on {A, B}, which is established, copied on A four times,
    each time at one server only, and then at all.  Nothing is half done, and all show that copy, but each with another
    base: no two histories are alike, so that server 5 never learns A, however often clients read it.
    """
    stage = Forgetting([A, B], b=1, t=1)
    stage.do(METHOD, [A, B], range(5), range(6))
    stage.do(METHOD, [A], range(5), [4])
    for server in range(4):
        stage.do(BARRIER, [A], range(5), range(6))
        stage.do(COPY, [A], range(5), [server])
    stage.do(BARRIER, [A], range(5), range(6))
    last = stage.do(COPY, [A], range(5), range(6))
    assert all(history.latest == last for history in stage.held(A).values())
    stage.lose(5)
    for _ in range(5):
        stage.go(1.0)
        stage.finish(stage.reader(range(5), A))
    assert stage.is_whole(5)


@pytest.mark.parametrize("claim", [b"", TOMBSTONE], ids=["damaged", "reaped"])
def test_a_server_learns_from_slow_ones_where_a_liar_does_without_everything(claim) -> None:
    """Nine servers, one of two faulty ones lies, and says at once that it does without any object.  The seven that are
    well make a quorum, but one of them takes 0.4 s to reply: server 8 waits for no more than 0.25 s, asks again, and
    counts no reply to what it has asked before.  It never learns anything.
    """
    stage = Forgetting([A], b=1, t=2)
    stage.do(METHOD, [A], range(7), range(9))
    stage.lose(8)
    late: list[tuple[float, bytes]] = []
    arrived: set[bytes] = set()

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if payload[0] != Type.HISTORY_REPLY or sender not in (0, 7) or payload in arrived:
            return payload
        if sender == 0:
            return HistoryReply(True, ((A, claim),)).pack(number_untrusted(payload))
        late.append((stage.now + 0.4, payload))
        return None

    for _ in range(60):
        stage.go(0.1, mail)
        while late and late[0][0] <= stage.now:
            _, payload = late.pop(0)
            arrived.add(payload)
            stage.post(7, 8, payload)
    assert stage.is_whole(8)


def test_what_clients_ask_for_comes_first_after_they_have_asked_for_much_that_was_learnt() -> None:
    """Clients ask a server that learns for 256 objects, which it learns in their turn before it is that of what clients
    want.  They stay on the list of these, which is full from then on: nothing that anybody asks for comes first again.
    """
    store = VersionStore(MemoryRows(), {}, DEFAULT_LIMITS)
    rebuild = Rebuild(threshold(0, 1), store, lambda *_: True, 0, (), 0)
    for obj in range(1, 257):
        rebuild.want(obj)
    rebuild.rebuilt_to = 256
    asked_for: set[int] = set()
    for _ in range(4):
        rebuild._choose(0.0)
        rebuild.want(1000)
        asked_for.update(rebuild._ids)
    assert asked_for == {1000}


def test_a_server_that_learns_does_not_ask_without_a_pause() -> None:
    """Seven servers, two may be faulty.  A client has left y on {A, B} half done at 0, 1 and 2, and z on {B, C} at 3, 4
    and 5, and puts A and C under barriers.  Server 6 finds now y and now z on B, as the first five reply: each time it
    is to be learnt with another object than before, which it asks for at once, as fast as the others can reply.
    """
    stage = Forgetting([A, B, C], b=0, t=2)
    for obj in (A, B, C):
        stage.do(METHOD, [obj], range(5), range(7))
    y = stage.showing(METHOD, [stage.shown(obj, range(5)) for obj in (A, B)])
    z = stage.showing(METHOD, [stage.shown(obj, range(5)) for obj in (B, C)])
    stage.take(y, [0, 1, 2])
    stage.take(z, [3, 4, 5])
    stage.do(BARRIER, [A], range(5), range(6))
    stage.do(BARRIER, [C], range(1, 6), range(6))
    stage.lose(6)
    asked = 0

    def first_five(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        nonlocal asked
        asked += payload[0] == Type.HISTORY_QUERY
        last = 5 * (number_untrusted(payload) % 2) if payload[0] == Type.HISTORY_REPLY else None
        return None if sender == last else payload

    stage.go(2.0, first_five)
    assert asked < 200


def test_what_has_lost_is_no_measure_of_what_can_be_learnt() -> None:
    """A has had many updates, and B one.  Two clients meet at {A, B}: server 0 accepts the one's update, 1 the other's,
    both later than anything on A, and server 3 asks what they have of B.  Both lose to a copy on A and are gone from B,
    of which there is nothing half done any more.  3 goes on looking for something on B as late as what has lost, and B
    would have to be updated as often as A before there is.
    """
    stage = Forgetting([A, B], b=0, t=1)
    for _ in range(50):
        stage.do(METHOD, [A], range(3), range(4))
    stage.do(METHOD, [B], range(3), range(4))
    updates = [stage.showing(METHOD, [stage.shown(obj, range(3)) for obj in (A, B)], client) for client in (1, 2)]
    for server, update in enumerate(updates):
        stage.take(update, [server])
    stage.lose(3)
    stage.go(1.0)
    for kind in (BARRIER, COPY):
        stage.do(kind, [A], range(3), range(3))
    for _ in range(10):
        stage.do(METHOD, [B], range(3), range(3))
        stage.go(1.0)
    assert stage.is_whole(3)


def test_an_object_that_is_updated_all_the_time_can_be_learnt() -> None:
    """A is a large directory, of which servers send each other a part at a time, here an entry, and somebody updates it
    as often as a part is sent.  The others keep 32 versions that nothing stands on any more: when server 3 has got half
    of one, it is gone, and 3 begins anew with another, for as long as the updates go on.
    """
    stage = Forgetting([A], b=0, t=1)
    for _ in range(10):
        stage.do(METHOD, [A], range(3), range(4))
    for server in range(3):
        stage.replicas[server].limits = replace(DEFAULT_LIMITS, sync_chunk_bytes=1)
    stage.lose(3)
    updates = 0

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes:
        nonlocal updates
        if (sender, payload[0]) == (3, Type.SYNC) and updates < 60 and not stage.knows(3, A):
            stage.do(METHOD, [A], range(3), range(3))
            updates += 1
        return payload

    while updates < 60 and not stage.knows(3, A):
        stage.go(0.1, mail)
    assert updates < 60


def test_nobody_is_waited_for_where_a_liar_lists_next_to_nothing_and_others_suffice() -> None:
    """Twelve servers, three may be faulty: 11 learns, 10 is down, and 0 lies, and lists one object at a time.  Nine are
    left that are well, a quorum, and reply at once.  11 waits for 10 all the same, with each page longer, up to eight
    seconds: for half a million objects some four hours.
    """
    quorums = threshold(1, 3)
    store = VersionStore(MemoryRows(), {})
    fetched: list[tuple[int, LogicalTimestamp]] = []

    def fetch(obj: int, version: LogicalTimestamp, _hosts: int, _now: float) -> bool:
        store.add_version(obj, version, ZERO.lt, {b"key": b"value"}, b"")
        fetched.append((obj, version))
        return True

    rebuild = Rebuild(quorums, store, fetch, 0, (), 0)
    page = 8
    now = 0.0
    lt = timestamp(1)
    everything = [(obj, history_of(ZERO, method(lt, (obj,), (ZERO.lt,))).wire) for obj in range(1, 5 * page)]
    while rebuild.rebuilt_to != WHOLE:
        rebuild.go_on(mask_of(range(11)), now)
        asked = rebuild.outgoing
        rebuild.outgoing = []
        for server, payload in asked:
            number, question = parse_to_server_untrusted(payload, 0)
            assert isinstance(question, HistoryQuery)
            listed = tuple(everything[question.after : question.after + page])
            has_more = question.after + page < len(everything)
            if server == 0:
                listed = ((question.after + 1, b""),)
                has_more = True
            if server != 10:
                rebuild.on_reply(server, number, HistoryReply(True, listed, has_more))
        now += 0.0 if asked or fetched else 0.25
        while fetched:
            rebuild.fetched(*fetched.pop())
    assert now < 2.0


@pytest.mark.full
def test_what_is_no_part_of_the_namespace_is_settled_too_for_who_learns() -> None:
    """A client has left a counter half done, which any client can make under an id that no file can have, and was
    removed.  A server that learns needs somebody to use it.  "qunfs rebuild" does so with everything but such objects,
    and waits for ever.
    """
    used: list[int] = []

    class Core(QueryUpdate):
        """Takes note of the objects that are read or changed."""

        async def query(self, *calls: Call) -> list[Answer]:
            used.extend(obj for call in calls for obj, _ in call.objects)
            return [Answer(b"", None) for _ in calls]

        async def update(self, call: Call) -> bytes:
            used.extend(obj for obj, _ in call.objects)
            return b""

    trio.run(refresh, Core(), [A, ROOT], lambda _done, _of: None)
    assert sorted(used) == [ROOT, A]


def test_the_scan_reads_no_siblings_of_an_object_that_is_rebuilt() -> None:
    """A loaded tree has nine objects in each update, and the scan meets each of them long after the first."""
    read: set[int] = set()

    class Store:
        def history(self, obj):
            read.add(obj)
            return history

    history = history_of(ZERO, method(timestamp(1), (A, B, C), (ZERO.lt,) * 3))
    rebuild = Rebuild(threshold(0, 1), Store(), lambda *_: True, 0, (), 0)
    rebuild.go_on(0b111, 0.0)
    for server, payload in rebuild.outgoing:
        rebuild.on_reply(server, number_untrusted(payload), HistoryReply(True, ((A, history.wire),), more=True))
    rebuild.go_on(0b111, 0.0)
    assert (rebuild.rebuilt_to, read) == (A, {A})
