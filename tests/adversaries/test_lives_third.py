"""More schedules against what docs/protocol.md says of "Lives" and "Learning anew".

Each fails on the code that it was found in.  Four servers of which one may be faulty, quorums of three, where nothing
else is said.  Whoever is slow for a moment is not cut off: what it was sent, or has sent, arrives late, or is lost with
a process that ends.
"""

from collections.abc import Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace

import trio

from qunfs.fsck.census import Census
from qunfs.fsck.lagging import refresh
from qunfs.objects.ids import ROOT
from qunfs.protocol.client.context import Question
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.evidence import Finding
from qunfs.protocol.model.history import ZERO, Kind, LogicalTimestamp, method
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import Begin, Listed, LivesReply, Recall, RecallReply, Reply, RollReply, Status, Type
from qunfs.protocol.model.operation import Answer, Call
from qunfs.protocol.model.parsing import parse_to_server_untrusted
from qunfs.protocol.model.quorum import mask_of, threshold
from qunfs.protocol.replica.learning import WHOLE, Learning
from qunfs.protocol.replica.startup import Outdated
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.adversaries.forgetting import Forgetting, announces, heard_by_one, without
from tests.adversaries.test_lives_mends import _carry, _greet, _read
from tests.protocol.scripted import CREDENTIALS, A, B
from tests.simulation.objects import LEDGER, pack
from tests.support.records import history_of, timestamp

METHOD, BARRIER, COPY = Kind.METHOD, Kind.BARRIER, Kind.COPY


def _appends(stage: Forgetting, servers: Sequence[int], *, fresh: bool = False) -> Client:
    """A correct client that reaches only some servers, and has begun to append "new" to A, or to make it with that."""
    client = stage.client()
    for server in servers:
        client.connected(server, stage.now)
    _greet(stage, client, servers)
    stage.oracles.touched[b"new"] = (A,)
    made = frozenset((A,)) if fresh else frozenset()
    call = Call("ledger.append", ((A, LEDGER),), pack((b"new", None)), CREDENTIALS, A, fresh=made)
    client.submit_update(call, stage.now)
    return client


def _starts_with(stage: Forgetting, server: int, rows: MemoryRows) -> None:
    """A server starts with another disk, on which there is less than it had accepted; it may find that out."""
    stage.oracles.lost(server)
    stage.oracles.void(server)
    stage.put_back(server, rows)
    stage.oracles.histories[server] = {obj: stage.stores[server].history(obj) for obj in stage.oracles.objects}
    try:
        stage.go(3.0)
    except Outdated:
        stage.lose(server)
        stage.go(3.0)


# ---- what is established


def test_two_disks_that_have_counted_as_many_starts_are_not_alike() -> None:
    """Server 3 starts twice, and stops each time before anybody has heard of that.  It goes on with a copy of its disk
    from before, which lacks nothing, accepts an update, and has the others note that.  By then it has counted as many
    starts as on the first disk: when that is put back a day later, it passes for all that 3 knew.  The update that a
    client was told of is lost.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    rows = deepcopy(stage.rows[3])
    for _ in range(2):
        stage.start(3)
        stage.go(0.1, lambda sender, _, payload: None if sender == 3 and announces(payload) else payload)
    first = stage.rows[3]
    stage.put_back(3, rows)
    stage.go(2.0)
    assert stage.is_whole(3)
    client = _appends(stage, [0, 1, 3])
    _carry(stage, client, [0, 1, 3])
    assert client.completions
    for _ in range(3):
        stage.mark_time(3)
        stage.go(10.0)
    _starts_with(stage, 3, first)
    assert _read(stage, [0, 2, 3], A) == [(b"x1", b"new")]


def test_the_disk_of_another_server_is_not_taken_for_its_own() -> None:
    """The disk of server 3 is lost, and somebody copies that of 2 to it, so that it has less to fetch.  Both had
    started as often, as servers do that work together.  So 3 takes for its own past what 2 had accepted, and has
    forgotten what only it had: an update that a client was told of is lost.
    """
    stage = Forgetting([A, B], b=0, t=1)
    for obj in (A, B):
        stage.do(METHOD, [obj], range(3), range(4))
    client = _appends(stage, [0, 1, 3])
    _carry(stage, client, [0, 1, 3])
    assert client.completions
    stage.do(METHOD, [B], range(3), range(3))
    for _ in range(3):
        for server in range(4):
            stage.mark_time(server)
        stage.go(10.0)
    _starts_with(stage, 3, deepcopy(stage.rows[2]))
    assert _read(stage, [0, 2, 3], A) == [(b"x1", b"new")]


def test_a_disk_on_which_a_life_was_given_up_is_old_when_its_server_has_lived_it() -> None:
    """The disk of server 3 is not mounted when it starts, three times: it begins a life in the empty directory below,
    and only 0 hears of it.  Then it has its disk again.  Before it has heard from enough what they know of it, it hears
    of that life, and goes on under its number, as if it had never started in it.  Next day the disk is not mounted
    again: 3 takes up what is in the directory below, in the same life, and what it has accepted on its disk still
    counts.  A client is told that its update is done, and it is lost.
    """
    stage = Forgetting([A], b=0, t=1)
    disk = stage.rows[3]
    stage.put_back(3, MemoryRows())
    stage.go(0.2, heard_by_one(3, 0))
    for _ in range(2):
        stage.start(3)
        stage.go(0.2, heard_by_one(3, 0))
    below = stage.rows[3]
    stage.put_back(3, disk)
    late: list[bytes] = []

    def slow(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """What 0 and 2 reply to server 3 takes a while."""
        if (receiver, payload[0]) != (3, Type.BEGIN_REPLY) or sender == 1:
            return payload
        late.extend([payload] if sender == 2 else [])
        return None

    stage.go(0.1, lambda sender, receiver, payload: slow(sender, receiver, payload) if sender else None)
    stage.go(1.5, slow)
    stage.post(2, 3, late[0])
    stage.go(0.1, lambda sender, receiver, payload: payload if payload == late[0] else slow(sender, receiver, payload))
    stage.go(3.0)
    assert stage.is_whole(3)
    client = _appends(stage, [0, 1, 3], fresh=True)
    _carry(stage, client, [3])
    for _ in range(3):
        stage.mark_time(3)
        stage.go(10.0)
    client.disconnected(3, stage.now)
    _starts_with(stage, 3, below)
    _greet(stage, client, [0, 1])
    client.tick(stage.now)
    _carry(stage, client, [0, 1])
    assert not client.completions or _read(stage, [0, 2, 3], A) == [(b"new",)]


# ---- lists of objects


def test_a_file_is_there_while_its_removal_is_half_done() -> None:
    """Six servers, one may be faulty: 4 is down.  All but 5 have a file; 0, 1 and 2 have accepted its removal, whose
    client is gone, and which loses as soon as somebody reads it without one of these.  Four servers list the file,
    which is more than can lie, but only one says that anything is left of it: a dump does without it.
    """
    file = (1 << 61) + 5
    before, after = [timestamp(time) for time in (1, 2)]
    lists = [(Listed(file, after, False),)] * 3 + [(Listed(file, before, True),), None, ()]
    there: list[int] = []

    class Replicas:
        """What they list."""

        async def ask(self, server: int, _question: Question, _timeout_s: float) -> Reply | None:
            listed = lists[server]
            return None if listed is None else RollReply(Status.ANSWERED, listed)

        def findings(self) -> list[Finding]:
            return []

    trio.run(Census(Replicas(), threshold(1), lambda _: None).take, there.extend)
    assert there == [file]


# ---- servers that never become whole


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
    updates = [stage.ask(METHOD, [stage.shown(obj, range(3)) for obj in (A, B)], client) for client in (1, 2)]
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
    quorums, store = threshold(1, 3), VersionStore(MemoryRows(), {})
    fetched: list[tuple[int, LogicalTimestamp]] = []

    def fetch(obj: int, version: LogicalTimestamp, _hosts: int, _now: float) -> bool:
        store.add_version(obj, version, ZERO.lt, {b"key": b"value"}, b"")
        fetched.append((obj, version))
        return True

    learning, page, now = Learning(quorums, store, fetch, 0, (), 0), 8, 0.0
    lt = timestamp(1)
    everything = [(obj, history_of(ZERO, method(lt, (obj,), (ZERO.lt,))).wire) for obj in range(1, 5 * page)]
    while learning.learnt_to != WHOLE:
        learning.go_on(mask_of(range(11)), now)
        asked, learning.outgoing = learning.outgoing, []
        for server, payload in asked:
            number, question = parse_to_server_untrusted(payload, 0)
            assert isinstance(question, Recall)
            listed = tuple(everything[question.after : question.after + page])
            has_more = question.after + page < len(everything)
            if server == 0:
                listed, has_more = ((question.after + 1, b""),), True
            if server != 10:
                learning.told(server, number, RecallReply(True, listed, has_more))
        now += 0.0 if asked or fetched else 0.25
        while fetched:
            learning.fetched(*fetched.pop())
    assert now < 2.0


def test_what_is_no_part_of_the_namespace_is_settled_too_for_who_learns() -> None:
    """A client has left a counter half done, which any client can make under an id that no file can have, and was
    removed.  A server that learns needs somebody to use it.  "qunfs rebuild" does so with everything but such objects,
    and waits for ever.
    """
    used: list[int] = []

    class Core:
        """Takes note of the objects that are read or changed."""

        async def query(self, *calls: Call) -> list[Answer]:
            used.extend(obj for call in calls for obj, _ in call.objects)
            return [Answer(b"", None) for _ in calls]

        async def update(self, call: Call) -> bytes:
            used.extend(obj for obj, _ in call.objects)
            return b""

    trio.run(refresh, Core(), [A, ROOT], lambda _done, _of: None)
    assert sorted(used) == [ROOT, A]


# ---- clients that wait for ever


def test_a_life_that_only_one_server_has_noted_does_not_outlast_it() -> None:
    """Server 3 starts without its disk and begins a life, of which 0 hears first, and tells its clients.  At once 3 has
    its disk again, and is whole before it hears from 0.  Then 0 loses its own disk, with what it was about to tell
    the others.  It learns all anew; everybody is well, and nobody knows of that life but a client, which listens to no
    server any more.
    """
    stage = Forgetting([A], b=0, t=1)
    stage.do(METHOD, [A], range(3), range(4))
    client = stage.client()
    for server in range(4):
        client.connected(server, stage.now)
    disk = stage.rows[3]
    stage.put_back(3, MemoryRows())
    stage.go(0.2, heard_by_one(3, 0))
    _greet(stage, client, [0])
    client.disconnected(3, stage.now)
    stage.put_back(3, disk)
    stage.go(0.1, without(0))
    client.disconnected(0, stage.now)
    stage.lose(0)
    stage.go(3.0)
    assert all(stage.is_whole(server) for server in range(4))
    for server in (0, 3):
        client.connected(server, stage.now)
    _greet(stage, client, range(4))
    call = Call("ledger.fetch", ((A, LEDGER),), pack(None), CREDENTIALS)
    client.submit_query([call], stage.now)
    stage.finish(client)


def test_what_one_server_has_noted_is_noted_by_all_when_others_forget_that_they_have_heard_it() -> None:
    """Six servers, one may be faulty.  5 starts without its disk and begins a life: 0 and 1 hear of it, and 1, which is
    the first to hear that 0 has, notes it.  At once 5 has its disk again, and is whole before it hears from these; it
    does not know of that life.  Then 0 loses its own disk, with what it was about to tell the others, and learns all
    anew.  Now 1 tells everybody, and nobody else does: one may lie.  It takes nobody's MACs for good, and when 2 is
    down no client is served.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    disk = stage.rows[5]
    stage.put_back(5, MemoryRows())

    def two_hear(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """All that is said of lives is on its way yet, but what 5 tells 0 and 1, and 0 tells 1."""
        has_come = (sender, receiver) in ((5, 0), (5, 1), (0, 1))
        return payload if has_come or not announces(payload) else None

    stage.go(0.2, two_hear)
    stage.put_back(5, disk)
    stage.go(0.1, without(0))
    stage.lose(0)
    stage.go(20.0)
    assert all(stage.is_whole(server) for server in range(6))
    stage.finish(stage.reader([0, 1, 3, 4, 5], A))


def test_a_liar_does_not_keep_others_from_hearing_what_it_has_told_some() -> None:
    """Six servers, one lies, and everything else is well.  It has begun as many lives as it may at once; from then on
    each server hears of one every five seconds.  It tells 0 and 1 of a late one, which they note with its word for it,
    and the others of earlier ones, again and again.  These use up what they may hear, so that they never take the word
    of 0 and 1: no quorum takes the same MACs, and no client is served for as long as the liar likes.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    told: set[tuple[int, bytes]] = set()

    def tell(server: int, payload: bytes) -> None:
        told.add((server, payload))
        stage.post(5, server, payload)

    def mail(sender: int, receiver: int, payload: bytes) -> bytes | None:
        """Of server 5 only the lies."""
        return None if sender == 5 and (receiver, payload) not in told else payload

    for life in range(20):
        for server in range(5):
            tell(server, Begin(stage.life(life - 50), 1, settled=True).pack(1))
    stage.go(4.5, mail)
    client, latest = stage.client(), stage.life(55)
    for life in range(20, 120):
        for server in range(5):
            tell(server, Begin(latest if server < 2 else stage.life(life - 50), 1, settled=True).pack(1))
        for server in range(2):
            tell(server, LivesReply((0, 0, 0, 0, 0, latest)).pack(0))
        stage.go(0.1, mail)
        if life == 40:
            client = stage.reader(range(5), A)
        _greet(stage, client, range(5))
        client.tick(stage.now)
        _carry(stage, client, range(5))
    assert client.completions


def test_a_question_of_a_liar_stops_no_server() -> None:
    """Six servers, one lies: it asks each of the others for the objects after the last one that there can be.  The id
    that they look for does not fit into eight bytes, and all of them stop.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    for server in range(5):
        with suppress(MalformedMessage):
            stage._step(server, Origin(True, 5, 0), Recall((1 << 64) - 1, 1).pack(1))
    stage.finish(stage.reader(range(5), A))
