"""Schedules in which liars and clients use what was added last: lives, what is fetched and kept, room, and new starts.

Each fails on the code that it was found in.  No more servers are faulty than may be, liars have no one's keys but their
own, and clocks are no further apart than they may be.
"""

import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.net.tls import Peer
from qunfs.protocol.model.authenticator import Authenticator, column
from qunfs.protocol.model.classify import Request, Setup
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.errors import NoRoom
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    Candidate,
    Kind,
    ObjectHistorySet,
    ReplicaHistory,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Begin,
    LivesReply,
    Status,
    SyncReply,
    Type,
    UpdateReply,
    pack_update,
    pack_update_body,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, Call, Method, MethodClass, Operation, Registry
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.life_numbers import LIFE_STEP
from qunfs.protocol.replica.object_sync import answer_sync
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.protocol.store.interface import MemoryRows, Redo
from qunfs.protocol.store.versions import VersionStore
from qunfs.server.service import Service, Stumbled
from qunfs.server.store import open_store
from tests.adversaries.alone_world import World, bound
from tests.adversaries.forgetting import Forgetting, announces, without
from tests.protocol.contention import RIVAL
from tests.protocol.scripted import CREDENTIALS, A, Scripted
from tests.support.records import method_at

METHOD = Kind.METHOD


# ---- what servers fetch from each other


def test_a_liar_does_not_keep_everybody_from_fetching_anything() -> None:
    """Six servers, and 0 lies: whenever it is asked for rows, it sends their digest, which is right, and no rows.
    Others agree to the digest, and the first of those who gave it is asked for the rows once more: that is the liar
    again, as fast as it can reply.  No version is ever fetched, and 5, which has lost its disk, never learns anything.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.lose(5)

    def mail(sender: int, _receiver: int, payload: bytes) -> bytes | None:
        if sender != 0 or payload[0] != Type.SYNC_REPLY:
            return payload
        number, reply = parse_reply_untrusted(payload)
        assert isinstance(reply, SyncReply)
        return SyncReply(reply.known, reply.digest, (), reply.more).pack(number)

    stage.go(8.0, mail)
    assert stage.is_whole(5)


class _Waiting(World):
    """What clients send is under way at the same time."""

    def quiet(self) -> None:
        """Not yet."""


def test_a_liar_does_not_take_all_the_room_for_what_is_fetched() -> None:
    """Six servers, and 0 lies.  5 fetches six small versions at once, and asks 0 for the rows first.  The liar sends as
    much as there is room for, to the byte.  That stays until others have agreed to something else, for which there is
    no room then: 5 asks for it again and again, until it gives up after five seconds.  So it is the next time.
    """
    world, room = _Waiting(threshold(1), [0]), DEFAULT_LIMITS.staged_bytes_max

    def says(_server: int, _origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        nonlocal room
        if payload[0] != Type.SYNC:
            return []
        size = min(room, 4_000_000)
        room -= size
        rows = ((b"k", bytes(size - 1)),) if size else ()
        return [(0.0, SyncReply(True, b"", rows, True).pack(number_untrusted(payload)))]

    world.liar_says = says
    for obj in range(1000, 1006):
        _make(world, obj, range(5))
        request = world.request(METHOD, [world.view(obj, range(5))])
        assert request is not None
        world.leave(request, [5])
    while world.clock.now < 0.1 and world.clock.step():
        pass
    assert world.replicas[5]._sync.completed == 6, "it takes 3 ms without the liar"


def _make(world: World, obj: int, servers: Sequence[int]) -> None:
    """Some servers have made a new object together."""
    record = method_at(1, obj, client=RIVAL, digest=obj.to_bytes(32, "big"))
    for server in servers:
        accept(world.stores[server], [ZERO_HISTORY], record, (ZERO,), [{b"k": b"v"}], b"done")


def test_no_more_versions_are_kept_once_nobody_fetches_any() -> None:
    """Somebody has fetched a large object in two parts, and has all of it.  While that went on, more versions of all
    objects were kept than else; but so they are from then on, until the server starts again: a thousand for each.
    """
    store = VersionStore(MemoryRows(), {}, DEFAULT_LIMITS)
    record = _changed(store, ZERO, {b"x": b"1", b"y": b"1"})
    part, has_more = store.difference(A, ZERO_TIMESTAMP, record.lt, b"", 1)
    assert has_more
    store.commit()
    _, has_more = store.difference(A, ZERO_TIMESTAMP, record.lt, part[-1][0], 1)
    assert not has_more
    store.commit()
    for _ in range(200):
        record = _changed(store, record, {b"x": b"%d" % record.lt.time})
    assert len(store.kept(A)) <= DEFAULT_LIMITS.versions_kept_per_object + DEFAULT_LIMITS.records_per_history_max


def _changed(store: VersionStore, before: Candidate, changes: Redo) -> Candidate:
    record = method_at(before.lt.time + 1, A, on=before)
    accept(store, [store.history(A)], record, (before,), [changes], b"done")
    store.commit()
    return record


# ---- lives


def test_a_liar_does_not_keep_servers_apart_whose_clocks_are_apart() -> None:
    """Six servers, one lies, and the clocks of 0 and 1 are 100 s ahead of the others.  The liar has begun a life as
    late as the others believe.  It tells 0 and 1 of the next one, which has just begun by their clocks, and both note
    it.  The others hear of it from these two; but by their clocks it is of another time, of which they take one life in
    ten seconds.  As soon as they have, the liar begins the next: nobody has a quorum any more, for as long as it likes.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in (0, 1):
        stage.start(server, 100.0)
        stage.go(2.0)
    said: set[bytes] = set()
    number, agreed = stage.life(60), 0
    for step in range(400):
        if len({stage.replicas[server].greeting() for server in range(5)}) == 1:
            agreed += 1
            news = Begin(number, 1, settled=True).pack(1), LivesReply((0, 0, 0, 0, 0, number)).pack(0)
            said.update(news)
            for server in range(5) if step == 0 else (0, 1):
                for payload in news:
                    stage.post(5, server, payload)
            number += LIFE_STEP
        stage.go(0.1, lambda sender, _, payload: payload if sender != 5 or payload in said else None)
    assert agreed > 200, "of 400 times"


def test_a_liar_does_not_have_a_server_live_in_a_time_gone_by() -> None:
    """Six servers, one lies, and the clock of 3 is five minutes behind.  The liar tells 3 of a later life of its own
    that began ten minutes ago by the other clocks, and by that of 3 five minutes ago.  3 goes by it at once, and nobody
    else takes it for a new one: it serves nobody for five minutes, and with the liar silent nobody has a quorum.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.start(3, -300.0)
    stage.go(2.0)
    assert stage.is_whole(3)
    window_us = DEFAULT_LIMITS.client_time_window_ns // 1000 + LIFE_STEP
    early = (stage.wall_ns // 1000 - window_us) // LIFE_STEP * LIFE_STEP
    stage.post(5, 3, LivesReply((0, 0, 0, early, 0, 0)).pack(0))
    stage.go(0.1)
    stage.go(20.0, without(5))
    assert stage.is_whole(3)


def test_a_server_with_a_slow_clock_does_not_stay_with_a_life_that_nobody_hears_of() -> None:
    """Nobody lies.  Server 5 has lost its disk, and its clock is 595 s behind.  The life that it begins is one that the
    others would take for a new one for a few seconds more, in which they do not hear of it.  By its own clock it has
    just begun: so 5 waits for ten minutes before it begins another.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    stage.lose(5)
    stage.start(5, -595.0)
    stage.go(30.0, lambda sender, _, payload: None if sender == 5 and announces(payload) else payload)
    stage.go(60.0)
    assert stage.is_whole(5)


# ---- disks that are nearly full


def test_who_has_begun_to_make_something_is_told_that_there_is_no_room_while_a_server_is_down() -> None:
    """Six servers, and 5 is down.  A client makes an object that is its own home.  Only 0 has room for it; the others
    refuse, and say that they are short.  To make sure that nothing comes of it the client issues an update that changes
    nothing.  What 0 has accepted has to be repaired first, and that is refused as well, since only one server has the
    object: the client goes on for ever.
    """
    world, registry = World(threshold(1), [], silent=[5]), Registry()
    registry.register(Method("make", 1, MethodClass.UPDATE, lambda _views, _context: b"made", grows=True))
    client = world.newcomer()
    client._context.registry = registry
    for server, replica in world.replicas.items():
        replica._registry = registry
        replica.room = Room.LOW if server else Room.ENOUGH
    client.submit_update(Call("make", ((A, "file"),), NO_ARGUMENT, CREDENTIALS, A, fresh=frozenset((A,))), 0.0)
    is_told = False
    while not client.completions:
        world._flush(client)
        if not is_told and world.history(0, A) != ZERO_HISTORY:
            is_told = True
            for server in range(1, 5):
                client.receive(server, LivesReply((0,) * 6, is_short=True).pack(), world.clock.now)
        assert client.rpc.counters["round_trips"] < bound(world.quorums, [A])
        world.go_on(client)
    assert is_told
    assert isinstance(client.completions[0].error, NoRoom)


def test_nobody_fills_the_room_that_is_left_by_changing_what_others_have_room_for() -> None:
    """Server 0 takes nothing new, the others do.  A client makes files there and then changes each, at 0 as well, which
    fetches it for that.  It takes ten new objects a second of each client, whatever it is asked to do with them.
    """
    files = tuple(range(60, 74))
    world, statuses = Scripted(files, liar=False), Counter[Status | None]()
    world.replicas[0].room = Room.LOW
    for obj in files:
        assert world.send(world.request(METHOD, (obj,)), range(1, 6)) == [Status.ACCEPTED] * 5
        statuses.update(world.send(world.request(METHOD, (obj,), range(1, 6)), [0]))
    assert statuses[Status.ACCEPTED] <= 10


# ---- servers that stumble


class _Stumbling(Replica):
    """There is something that it was not made for in what client 1 wants done."""

    def _accept(
        self, made: Setup, own: list[ReplicaHistory], redo: list[Redo], answer: bytes, adopted: bool = False
    ) -> UpdateReply:
        raise KeyError("who would have thought of that")


class _Link:
    """Stands for a connection."""

    closed, file_version = False, None

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.sent: list[bytes] = []

    def send(self, payload: bytes) -> None:
        self.sent.append(payload)


def test_who_sends_what_a_client_s_request_waits_for_is_not_shunned_for_that(tmp_path: Path) -> None:
    """Four servers.  Server 0 stumbles over a request of a client's, for which it has to fetch a version first.  It
    runs it when that has come from server 1: so it takes nothing of 1 for a minute, and goes on serving the client,
    which sends the same again.  After two of these it reaches no quorum, and neither do the others, which do the same.
    """
    made = cluster.create(tmp_path / "c", b=0, t=1, clients=1, addresses=[("127.0.0.1", 9 + i) for i in range(4)])
    record = method_at(1, A)
    others = VersionStore(MemoryRows(), {})
    accept(others, [ZERO_HISTORY], record, (ZERO,), [{b"k": b"v"}], b"done")
    history = others.history(A)
    macs = [column(Authenticator(i, made.pair_keys(i)).tags(A, history).vector, 0) for i in (1, 2, 3)]
    operation = Operation((A,), ("file",), VOID, 1, NO_ARGUMENT, CREDENTIALS, time.time_ns(), A, bytes(16), 1)
    request = Request(METHOD, 1, operation.session, operation, (ObjectHistorySet(A, ((history, 0b1110),)),))
    store = open_store(made.data_directory(0), {})
    service = Service(made, 0, store, "sync", _Stumbling)
    try:
        links = [_Link(Peer("server", i)) for i in (1, 2, 3)]
        client = _Link(Peer("client", 1))
        for link in (*links, client):
            service.on_connected(link)
        service.on_frames([(client, pack_update(7, pack_update_body(request), b"".join(macs)))])
        (asked,) = [link for link in links if link.sent]
        number, question = parse_to_server_untrusted(asked.sent[0], 0)
        with pytest.raises(Stumbled) as stumbled:
            service.on_frames([(asked, answer_sync(others, question, DEFAULT_LIMITS).pack(number))])
        assert stumbled.value.peer == client.peer
    finally:
        service.close()
        store.close(clean=False)


# ---- liars that are late on purpose


def test_a_liar_that_answers_one_question_late_is_not_waited_for_each_time() -> None:
    """Six servers, and 5 lacks some files.  2 lies: it answers each question when it is asked the next one.  So it has
    always said something since it was late, and the client gives it 50 ms for each file; it is 6 ms if 2 is silent.
    """
    world, late = World(threshold(1), [2]), list[bytes]()

    def says(server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        replies = [send.payload for send in world.step(server, origin, payload) if send.origin == origin]
        if not origin.is_server:
            replies, late[:] = late[:], replies
        return [(0.0, reply) for reply in replies]

    world.liar_says = says
    files = range(60, 180, 6)
    for obj in files:
        _make(world, obj, range(5))
    world.newcomer()
    assert sum([world.run("fetch", [obj])[1] for obj in files]) < 0.5
