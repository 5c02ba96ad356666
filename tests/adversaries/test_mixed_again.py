"""More schedules in which one rule is used against another one, and honest servers and clients pay for it.

Each fails on the code that it was found in.  No more servers are faulty than may be, and liars have no one's keys but
their own.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

import pytest

from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.model.authenticator import column
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.errors import NoRoom
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, Kind, ObjectHistorySet, method
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Adopt,
    LivesReply,
    Query,
    QueryItem,
    Status,
    StatusQuery,
    SyncReply,
    Type,
    UpdateReply,
    VouchReply,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, Call
from qunfs.protocol.model.parsing import number_untrusted, parse_reply_untrusted
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.admission import Squash
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.adversaries.alone_world import ALONE, CLIENTS, LATENCY_S, NotDone, World, bound
from tests.adversaries.forgetting import Forgetting
from tests.protocol.contention import RIVAL
from tests.protocol.scripted import CREDENTIALS, ISOLATED, RIGHTS, A, Scripted, altered
from tests.simulation.objects import LEDGER, pack
from tests.support.records import history_of, method_at, timestamp, view_of

METHOD = Kind.METHOD
FILES = range(60, 1860, 6)
"""Three hundred objects that server 5 of six is asked for last."""


# ---- servers that are further away than others


class Apart(World):
    """Six servers, some of them so many seconds further away; 0 refuses all updates at once, as one does that learns
    anew what it has lost.
    """

    def __init__(self, further: Mapping[int, float]) -> None:
        self.further = further
        super().__init__(threshold(1), [0])
        self.liar_says = self._refuses

    def _carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        more = self.further.get(server, 0.0) + (self.further.get(origin.principal, 0.0) if origin.is_server else 0.0)
        super()._carry(server, origin, payload, delay + more)

    def _refuses(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if payload[0] in (Type.UPDATE, Type.ADOPT):
            return [(0.0, UpdateReply(Status.BUSY).pack(number_untrusted(payload)))]
        return [(0.0, send.payload) for send in self.step(server, origin, payload) if send.origin == origin]


@pytest.mark.parametrize("further", [{5: 0.015}, {4: 0.03, 5: 0.03}, {5: 0.1}], ids=["15 ms", "two", "100 ms"])
def test_updates_are_done_with_servers_that_are_further_away(further: Mapping[int, float]) -> None:
    """Server 0 refuses, so that it takes all others.  Who replied much later than others a moment ago is not waited
    for, though it replies every time: each phase ends without it, and no update is ever done.
    """
    world = Apart(further)
    for _ in range(3):
        world.run("append", [A], most=bound(world.quorums, [A]))


def test_who_answers_a_question_of_its_own_is_not_late() -> None:
    """Mounts ask each server now and then how it is.  Nobody else is asked the same, so that no reply takes long in
    comparison; but whoever takes more than 10 ms, as all do that are in another place, counts as late for two seconds.
    """
    world = World(threshold(1), [])
    client = world.newcomer()
    client.submit_question(3, StatusQuery(), 0.0)
    (payload,) = [payload for server, payload in client.rpc.outgoing if server == 3]
    (send,) = world.step(3, Origin(False, ALONE, 1), payload)
    client.receive(3, send.payload, 0.02)
    assert client.rpc.silent(0.02) == []


def test_a_silent_liar_is_not_forgiven_for_what_it_says_of_lives() -> None:
    """Six servers, one lies: it answers nothing.  When it is late it tells of another life and takes that back at once.
    So it can be reached anew, is asked again as if it had never been late, and each update waits for it.
    """
    world = World(threshold(1), [0])
    news = [(0.0493, LivesReply(numbers).pack()) for numbers in ((77, 0, 0, 0, 0, 0), (0,) * 6)]
    world.liar_says = lambda _server, _origin, _payload: news
    world.newcomer()
    assert sum([world.run("append", [A])[1] for _ in range(50)]) < 0.5


# ---- honest servers that are said to lie


def test_who_refused_the_macs_of_a_server_in_an_earlier_life_does_not_lie() -> None:
    """Server 0 lies: its MACs for 3 do not hold, and 3 says so.  It loses its disk, and is honest in its new life.
    Later 1 lies in the same way.  A client takes both together: 3 disagrees with more than can lie, so it lies.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.client()
    for server in range(6):
        client.connected(server, stage.now)
    for liar in (0, 1):
        name = b"by %d" % liar
        stage.oracles.touched[name] = (A,)
        client.submit_update(Call("ledger.append", ((A, LEDGER),), pack((name, None)), CREDENTIALS, A), stage.now)
        while len(client.completions) < 1 + liar:
            asked, client.rpc.outgoing = client.rpc.outgoing, []
            for server, payload in asked:
                for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload):
                    told = reply
                    if server == liar:
                        vector = stage.authenticators[liar].tags(A, stage.stores[liar].history(A)).vector
                        told = reply.replace(column(vector, 3), bytes(len(column(vector, 3))))
                    client.receive(server, told, stage.now)
            stage.now += 0.05
            client.tick(stage.now)
        if liar == 0:
            client.disconnected(0, stage.now)
            stage.lose(0)
            stage.go(2.0)
            client.connected(0, stage.now)
            for server in range(6):
                client.receive(server, stage.replicas[server].greeting(), stage.now)
    assert not [found for found in client.findings() if found.server == 3 and found.proof]


# ---- clients that are refused because of others


class Adopting(World):
    """A client has server 5 adopt what the others have, and nothing else happens."""

    def __init__(self, quorums: QuorumSystem, liars: Sequence[int] = (), silent: Sequence[int] = ()) -> None:
        self.statuses: Counter[Status] = Counter()
        self.cut_until = 0.0
        """Nothing gets from one server to another before."""
        super().__init__(quorums, liars, silent)

    def _carry(self, server: int, origin: Origin, payload: bytes, delay: float = LATENCY_S) -> None:
        wait = max(0.0, self.cut_until - self.clock.now) if origin.is_server else 0.0
        super()._carry(server, origin, payload, delay + wait)

    def _told(self, _server: int, send: Send) -> None:
        reply = parse_reply_untrusted(send.payload, ((number_untrusted(send.payload),),), self.quorums.n)[1]
        assert isinstance(reply, UpdateReply)
        self.statuses[reply.status] += 1

    def adopt(self, records: Sequence[Candidate]) -> None:
        """Ask for all of these at once."""
        for record in records:
            self._carry(5, Origin(False, ALONE, 0), Adopt(record, 0b11011).pack(record.objects[0]))

    def made(self, obj: int, after: Candidate = ZERO) -> Candidate:
        """Servers 0 to 4 have made another version of an object."""
        lt = timestamp(after.lt.time + 1, client=RIVAL, digest=obj.to_bytes(32, "big"))
        record = method(lt, (obj,), (after.lt,))
        for server in range(5):
            store = self.stores[server]
            accept(store, [store.history(obj)], record, (after,), [{}], b"done")
        return record


def test_nobody_is_put_off_for_long_because_servers_were_cut_off_for_a_second() -> None:
    """Server 2 is down, and a client that reads thirty files has 5 adopt them.  For a second no server reaches another
    one.  5 takes it that nobody has any of this and refuses the client for a quarter of a minute; of a hundred files it
    is most of one, and whoever goes on asking is taken for a flood.
    """
    world = Adopting(threshold(1), silent=[2])
    records = [world.made(obj) for obj in FILES[:30]]
    world.cut_until = 1.0
    world.adopt(records)
    world.quiet()
    world.clock.now = 5.0
    world.statuses.clear()
    world.adopt(records[:1])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


def test_nobody_is_put_off_because_others_change_what_it_reads() -> None:
    """Server 2 is down, and a client that reads some files has 5 adopt them.  Another client goes on
    writing them: when 5 asks the others, they are two versions further.  It counts that as if nobody had ever had any
    of it.
    """
    world = Adopting(threshold(1), silent=[2])
    records = [world.made(obj) for obj in FILES[:20]]
    for record in records:
        world.made(record.objects[0], world.made(record.objects[0], record))
    world.adopt(records)
    world.quiet()
    world.clock.now = 2.0
    world.statuses.clear()
    world.adopt([world.made(FILES[20])])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


def test_nobody_is_put_off_because_a_liar_has_filled_the_memory_for_answers() -> None:
    """Nine servers, 8 lies and 7 is down.  Another client has 5 adopt what nobody has, for which the liar vouches with
    answers that take all the memory there is, until 7 is late.  So those for what a correct client asks have no room.
    5 takes it that nobody has that either, and refuses this client for seconds.
    """
    world = Adopting(threshold(1, 2), [8], silent=[7])
    made_up = [method_at(1, obj, client=RIVAL) for obj in range(1000, 1008)]
    sizes = [2 << 20] * 7 + [(2 << 20) - 1]

    def says(_server: int, _origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if payload[0] != Type.VOUCH or not sizes:
            return []
        record = made_up[len(sizes) - 1]
        return [(0.0, VouchReply(record.wire, bytes(sizes.pop())).pack(number_untrusted(payload)))]

    world.liar_says = says
    records = [world.made(obj) for obj in FILES[:20]]
    for record in reversed(made_up):
        world._carry(5, Origin(False, RIVAL, 0), Adopt(record, 1 << 8).pack(1))
    world.clock.after(0.05, lambda: world.adopt(records))
    world.quiet()
    world.clock.now = 2.0
    world.statuses.clear()
    world.adopt([world.made(FILES[20])])
    world.quiet()
    assert world.statuses == {Status.ACCEPTED: 1}


def test_who_reads_a_large_tree_while_a_server_is_down_is_no_flood() -> None:
    """Server 2 is down, so that it takes 5, which has missed what the others have.  A client reads three hundred files
    at once: each twice at least until 5 has adopted it.  5 takes that for questions about what does not exist, gives no
    MACs, without which there is no quorum to show, and then does not serve the client any more.  So it is within a
    second when sixteen at a time are read.
    """
    world, client = World(threshold(1), [], silent=[2]), Origin(False, ALONE, 1)
    for _ in range(2):
        for obj in FILES:
            world.step(5, client, Query((QueryItem((obj,), (b"",), want_auth=True),)).pack(obj))
    assert not world.replicas[5].patience.lost


def test_who_may_not_read_is_told_so_though_others_have_left_updates_half_done() -> None:
    """Two servers have one update of a file and two another one, so that the client asks for the version before.  Who
    refuses says so of its latest version instead, and the client asks for ever.
    """
    world = World(threshold(1), [])
    world.run("append", [A])
    rivals = [world.request(METHOD, [world.view(A, range(5))], client) for client in (1, 2)]
    for request, servers in zip(rivals, ((0, 1), (2, 3)), strict=True):
        assert request is not None
        world.leave(request, servers)
    for replica in world.replicas.values():
        replica._rights = dict.fromkeys(range(1, CLIENTS), replace(RIGHTS, squash=Squash.ROOT))
    world.newcomer()
    with pytest.raises(NotDone, match="replicas refused the query"):
        world.run("fetch", [A], most=bound(world.quorums, [A]))


# ---- memory


class Waiting(World):
    """What malevolent clients send is under way at the same time."""

    def quiet(self) -> None:
        """Not yet."""


def test_a_liar_does_not_fill_the_memory_of_who_fetches_versions() -> None:
    """Nine servers, 0 lies and 1 is down.  A client has 5 fetch versions that it lacks, and names these two first.  The
    liar sends as much as a message can hold, whatever it was asked for, and 5 keeps that until 1 is late: half a
    gigabyte for each client, where all that is fetched may take 16 MB.
    """
    world, most = Waiting(threshold(1, 2), [0], silent=[1]), 0
    rows = tuple([(b"%d" % row, bytes(64_000)) for row in range(60)])
    world.liar_says = lambda _server, _origin, payload: (
        [(0.0, SyncReply(True, b"", rows, True).pack(number_untrusted(payload)))] if payload[0] == Type.SYNC else []
    )
    for obj in range(1000, 1006):
        record = method_at(1, obj, client=RIVAL, digest=obj.to_bytes(32, "big"))
        for server in {*range(9)} - {5}:
            accept(world.stores[server], [ZERO_HISTORY], record, (ZERO,), [{}], b"done")
        request = world.request(METHOD, [world.view(obj, (0, 1, 2, 3, 4, 6, 7))])
        assert request is not None
        world.leave(request, [5])
    while world.clock.step():
        chunks = [chunk for job in world.replicas[5]._sync._jobs.values() for chunk, _ in job.chunks.values()]
        most = max(most, sum([len(value or b"") for chunk in chunks for _, value in chunk]))
    assert most <= DEFAULT_LIMITS.staged_bytes_max


# ---- disks that are nearly full


def _low(objects: tuple[int, ...]) -> Scripted:
    world = Scripted(objects)
    for replica in world.replicas.values():
        replica.room = Room.LOW
    return world


def test_nobody_fills_the_room_that_is_left_with_counters() -> None:
    """Anybody may count, and counters are there as soon as somebody does: each is another object on a disk that takes
    nothing new any more.
    """
    world = _low((A,))
    operation = altered(world.operation((A,)), types=(COUNTER_TYPE,), method="counter.increment", argument=NO_ARGUMENT)
    request = Request(METHOD, 1, operation.session, operation, (ObjectHistorySet(A, ()),))
    assert world.send(request, [0]) == [Status.BUSY]


def test_nobody_fills_the_room_that_is_left_with_what_one_liar_has() -> None:
    """An object that is in one history of five counts as there.  A liar signs such a history of any id, and a client
    has all servers put a barrier on it.  They take a few: what somebody has begun may have to be settled.
    """
    files = tuple(FILES)[:14]
    world = Scripted(files)
    for replica in world.replicas.values():
        replica.room = Room.LOW
    statuses = []
    for obj in files:
        made_up = history_of(ZERO, method_at(5, obj, client=3))
        histories = {**dict.fromkeys(range(4), ZERO_HISTORY), 5: made_up}
        view = view_of(obj, histories)
        statuses += world.send(Request(Kind.BARRIER, 1, bytes(16), None, (view,)), [0])
    assert statuses == [Status.ACCEPTED] * 10 + [Status.BUSY] * 4


def test_nobody_fills_the_room_that_is_left_with_what_others_have_room_for() -> None:
    """Server 0 takes nothing new, the others do.  A client makes files there and has 0 adopt them, until it has no room
    to remove anything.  It takes a few: what people want to remove may be new to it.
    """
    files = tuple(FILES)[:14]
    world = Scripted(files, liar=False)
    world.replicas[0].room = Room.LOW
    statuses: Counter[Status] = Counter()
    for obj in files:
        assert world.send(world.request(METHOD, (obj,)), range(1, 5)) == [Status.ACCEPTED] * 4
        reply = world.adopt(world.history(1, obj).latest, 0)
        assert reply is not None
        statuses[reply.status] += 1
    assert statuses == {Status.ACCEPTED: 10, Status.BUSY: len(files) - 10}


def test_who_makes_an_object_of_its_own_is_told_that_there_is_no_room() -> None:
    """``qunfs load`` puts objects where there were none, and has each its own home.  The disks have been filled by
    something else since it began.  To make sure that nothing comes of it the client issues an update that changes
    nothing, of an object that does not exist.  That is refused as well, and it goes on for ever.
    """
    world = World(threshold(1), [])
    client = world.newcomer()
    client._context.registry = REGISTRY
    for replica in world.replicas.values():
        replica.room = Room.LOW
        replica._registry = REGISTRY
    client.submit_update(Call("load.put", ((A, "file"),), pack(None), CREDENTIALS, A, fresh=frozenset((A,))), 0.0)
    for server in range(6):
        client.receive(server, LivesReply((0,) * 6, is_short=True).pack(), 0.0)
    while not client.completions:
        world._flush(client)
        assert client.rpc.counters["round_trips"] < bound(world.quorums, [A])
        world.go_on(client)
    assert isinstance(client.completions[0].error, NoRoom)
