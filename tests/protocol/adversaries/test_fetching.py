"""Servers get versions from each other, and keep them, whatever liars and clients do.

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    ZERO_TIMESTAMP,
    Kind,
)
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Adopt,
    Status,
    Sync,
    SyncReply,
    Type,
)
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.interface import MemoryRows
from qunfs.server.store import open_store
from tests.protocol.adversaries.adopting import FILES, Adopting, Waiting
from tests.protocol.adversaries.alone_world import ALONE, LoneClientHarness
from tests.protocol.adversaries.forgetting import Forgetting
from tests.protocol.contention import RIVAL
from tests.simulation.scripted import A
from tests.support.disks import disk, fill
from tests.support.ledgers import pack
from tests.support.records import method_at

METHOD = Kind.METHOD
Answers = list[tuple[float, bytes]]
OTHERS = range(5)
"""All servers but 5, of six."""
ROWS = 5000
LARGE = {b"n": pack(ROWS)} | {b"e" + row.to_bytes(4, "big"): bytes(1000) for row in range(ROWS)}
"""A ledger of 5 MB."""


def _append(world: LoneClientHarness, servers: Sequence[int], client: int = 1) -> None:
    """A client appends a few bytes, as far as some servers go, to what all but 5 have."""
    request = world.request(Kind.METHOD, [world.view(A, OTHERS)], client)
    assert request is not None
    world.leave(request, servers)


def _honest(world: LoneClientHarness, server: int, origin: Origin, payload: bytes, delay: float = 0.0) -> Answers:
    return [(delay, send.payload) for send in world.step(server, origin, payload) if send.origin == origin]


def test_a_liar_and_one_that_is_behind_do_not_keep_others_from_a_version() -> None:
    """For ten seconds nobody can change an object, because a liar and one that is behind say that they lack a version.

    Six servers, and 0 lies.  1, 2 and 3 have an update, 4 and 5 do not.  These have lost their connections to 1 and 2 a
    moment ago, so that they ask these last.  They ask the liar and each other, and give up at once.
    """
    world = LoneClientHarness(threshold(1), [0])
    world.run("append", [A])
    world.quiet()
    _append(world, range(4))

    def says(server: int, origin: Origin, payload: bytes) -> Answers:
        replies = _honest(world, server, origin, payload)
        if payload[0] == Type.SYNC:
            return [(0.0, SyncReply(False, b"", (), False).pack(number_untrusted(payload)))]
        return [] if payload[0] in (Type.UPDATE, Type.ADOPT) else replies

    world.liar_says = says
    for server in (4, 5):
        for lost in (1, 2):
            world.replicas[server].unreachable(lost, world.clock.now)
    world.newcomer()
    assert world.run("append", [A])[1] < 1.0


def _make(world: LoneClientHarness, servers: Sequence[int], state: Mapping[bytes, bytes] = LARGE) -> None:
    """Some servers have made the object together."""
    record = method_at(1, A, client=RIVAL)
    for server in servers:
        accept(world.stores[server], [ZERO_HISTORY], record, (ZERO,), [state], b"done")
        world.stores[server].commit()


def test_a_liar_that_is_almost_late_is_not_waited_for_with_each_chunk() -> None:
    """A liar that answers just in time has a server wait for each chunk of what it fetches.

    Six servers, and 0 lies: it answers clients' questions, and no updates.  So a client needs 5, which has to fetch
    5 MB.  That takes five seconds, and more than a minute for 100 MB; it is 0.4 s if the liar is silent.
    """
    world = LoneClientHarness(threshold(1), [0])
    _make(world, OTHERS)

    def says(server: int, origin: Origin, payload: bytes) -> Answers:
        if origin.is_server:
            return _honest(world, server, origin, payload, 0.24)
        return _honest(world, server, origin, payload) if payload[0] == Type.QUERY else []

    world.liar_says = says
    assert world.run("append", [A])[1] < 1.0


def test_an_update_that_one_server_alone_has_does_not_make_it_fetch_everything() -> None:
    """A server fetches all of a large object for a few bytes, when a client has sent it an update that nobody else has.

    It asks for what has changed since that, which nobody can tell.  What the others' version was made from, it has as
    well, and does not ask for.  Nobody lies, and a client can have that with every update.
    """
    world = LoneClientHarness(threshold(1), [])
    _make(world, range(6))
    _append(world, [5], client=1)
    _append(world, OTHERS, client=2)
    _append(world, range(6))
    assert world.history(5, A) == world.history(0, A)
    assert world.replicas[5]._sync.bytes < 10_000


@pytest.mark.full
def test_a_client_does_not_have_a_server_fetch_an_object_many_times_at_once() -> None:
    """A client fills a server's disk with many copies of one object, which are all fetched at the same time.

    5 lacks a large object, to which a client has appended twenty times.  It sends 5 all of these updates at once, and 5
    fetches the whole object for each.  It could be 128 of them, and nobody lies.
    """
    world = Waiting(threshold(1), [])
    most = 0
    requests = []
    _make(world, OTHERS)
    for _ in range(20):
        request = world.request(Kind.METHOD, [world.view(A, OTHERS)])
        assert request is not None
        requests.append(request)
        world.leave(request, OTHERS)
        LoneClientHarness.quiet(world)
    for request in requests:
        world.leave(request, [5])
    rows = world.stores[5]._rows
    assert isinstance(rows, MemoryRows)
    while world.clock.step():
        most = max(most, len(rows._keys))
    assert world.history(5, A) == world.history(0, A)
    assert most < 5 * ROWS


def test_nobody_is_put_off_because_what_it_repairs_has_lost_meanwhile() -> None:
    """A server refuses a correct client for seconds, because others have dropped updates that it wanted adopted.

    Six servers, and 0 lies: it tells the client that it has twenty updates which only 1 and 2 have.  So the client asks
    5 to adopt them.  Meanwhile somebody has the others go back to what was before.  They do not know these updates any
    more, and 5 takes it that the client has made them up.
    """
    world = Adopting(threshold(1), [0])
    lost = []
    client = Origin(False, ALONE, 0)
    for obj in FILES[:20]:
        record = world.made(obj)
        accept(world.stores[5], [ZERO_HISTORY], record, (ZERO,), [{}], b"done")
        for kind, servers in ((Kind.METHOD, (1, 2)), (Kind.BARRIER, OTHERS), (Kind.COPY, OTHERS)):
            request = world.request(kind, [world.view(obj, OTHERS)])
            assert request is not None
            world.leave(request, servers)
            if kind is Kind.METHOD:
                lost.append(world.history(1, obj).latest)
        assert world.history(1, obj).head.src == record.lt
    for record in lost:
        world.carry(5, client, Adopt(record, 0b111).pack(record.objects[0]))
    world.quiet()
    world.clock.now += 2.0
    world.statuses.clear()
    world.adopt([world.made(FILES[20])])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


@pytest.mark.full
def test_what_is_left_of_an_object_that_was_fetched_anew_does_not_pile_up() -> None:
    """A server's disk grows without end, since it fetches large objects faster than it clears away what they replace.

    A client changes a large object forty times without 5, and then has 5 change it, which fetches all of it.  Of what 5
    had before, 2,048 rows go away with each checkpoint; but from one to the next 5 fetches as many as fit into 4 MB.
    """
    world = LoneClientHarness(threshold(1), [])
    count = 30_000
    _make(world, range(6), {b"f" + row.to_bytes(4, "big"): bytes(160) for row in range(count)})
    for _ in range(6):
        for _ in range(40):
            _append(world, OTHERS)
        _append(world, range(6))
        assert world.history(5, A) == world.history(0, A)
    rows = world.stores[5]._rows
    assert isinstance(rows, MemoryRows)
    assert len(rows._keys) < 4 * count


@pytest.mark.full
def test_a_server_that_is_short_of_room_does_not_fetch_what_it_has_no_room_for(tmp_path: Path) -> None:
    """A server whose disk is nearly full fetches what it has no room for, and then does not even answer questions.

    5 lacks an object of 5 MB.  A client changes that, which needs no room elsewhere.  5 fetches all of it, cannot write
    it, and waits for room.  All servers can be stopped like that, each with an object that it lacks; nobody lies.
    """
    with disk(tmp_path / "small", "size=40m") as small:
        store = open_store(small / "data", {}, "async")
        waits = []
        fill(small / "ballast")
        while store.free_space() is not SpaceLevel.LOW:
            store.set_note(b"%d" % store.checkpoints, bytes(50_000))
            store.commit()
        world = LoneClientHarness(threshold(1), [])
        world.stores[5] = store
        world.start_on(5, store)
        world.replicas[5].free_space = SpaceLevel.LOW
        _make(world, OTHERS)

        def wait() -> bool:
            waits.append(store.checkpoints)
            (small / "ballast").unlink(missing_ok=True)
            return True

        store.disk.table.wait_for_space = wait
        _append(world, range(6))
        store.close()
    assert not waits


def test_what_is_kept_for_others_is_there_after_a_restart() -> None:
    """Server 0 lacks an update of A, and fetches what it changes against the version that 0 has.  That takes a moment,
    in which A is updated 45 times.  The old version would be gone by then, and what was fetched of no use; but somebody
    else, here a liar, has begun to fetch the old one from 0, which keeps it for that, and builds on it.  When 0 starts
    again, it makes the same calls without keeping anything for anybody: the log does not fit, and A is damaged for
    good.
    """
    stage = Forgetting([A], b=1, t=1)
    for _ in range(3):
        stage.do(METHOD, [A], range(5), range(6))
    old = stage.stores[0].history(A).head.src
    stage.do(METHOD, [A], range(5), range(1, 6))
    update = stage.showing(METHOD, [stage.shown(A, range(1, 6))])
    asked = stage.step(0, Origin(False, 1, 1), stage.signed(update, 0))
    late = [
        (send.server, reply.payload)
        for send in asked
        for reply in stage.step(send.server, Origin(True, 0, 0), send.payload)
    ]
    stage.replicas[0].limits = replace(DEFAULT_LIMITS, sync_chunk_bytes=1)
    stage.step(0, Origin(True, 5, 0), Sync(A, ZERO_TIMESTAMP, old, b"", whole=True).pack(1))
    stage.do(METHOD, [A], range(1, 6), range(1, 6))
    for _ in range(45):
        stage.do(METHOD, [A], range(1, 6), range(6))
    for server, payload in late:
        stage.step(0, Origin(True, server, 0), payload)
    history = stage.stores[0].history(A)
    stage.start(0)
    assert stage.stores[0].damaged == set()
    assert stage.stores[0].history(A) == history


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


def _made_with_a_row(world: LoneClientHarness, obj: int, servers: Sequence[int]) -> None:
    """Some servers have made a new object together."""
    record = method_at(1, obj, client=RIVAL, digest=obj.to_bytes(32, "big"))
    for server in servers:
        accept(world.stores[server], [ZERO_HISTORY], record, (ZERO,), [{b"k": b"v"}], b"done")


def test_a_liar_does_not_take_all_the_room_for_what_is_fetched() -> None:
    """Six servers, and 0 lies.  5 fetches six small versions at once, and asks 0 for the rows first.  The liar sends as
    much as there is room for, to the byte.  That stays until others have agreed to something else, for which there is
    no room then: 5 asks for it again and again, until it gives up after five seconds.  So it is the next time.
    """
    world = Waiting(threshold(1), [0])
    free_space = DEFAULT_LIMITS.staged_bytes_max

    def says(_server: int, _origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        nonlocal free_space
        if payload[0] != Type.SYNC:
            return []
        size = min(free_space, 4_000_000)
        free_space -= size
        rows = ((b"k", bytes(size - 1)),) if size else ()
        return [(0.0, SyncReply(True, b"", rows, True).pack(number_untrusted(payload)))]

    world.liar_says = says
    for obj in range(1000, 1006):
        _made_with_a_row(world, obj, range(5))
        request = world.request(METHOD, [world.view(obj, range(5))])
        assert request is not None
        world.leave(request, [5])
    while world.clock.now < 0.1 and world.clock.step():
        pass
    assert world.replicas[5]._sync.completed == 6, "it takes 3 ms without the liar"
