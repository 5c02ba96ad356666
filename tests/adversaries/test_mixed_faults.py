"""Schedules in which one rule is used against another one: liars with lives, late ones, and clients with quotas.

Each fails on the code that it was found in.  No more servers are faulty than may be, and liars have no one's keys but
their own.
"""

from collections.abc import Sequence
from dataclasses import replace
from random import Random

import pytest

from qunfs.objects import REGISTRY
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.disk_space import Room
from qunfs.protocol.model.history import ZERO, ZERO_HISTORY, Candidate, Kind, ObjectHistorySet, method
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import (
    Adopt,
    AskTurns,
    Begin,
    Culled,
    LivesReply,
    Query,
    QueryItem,
    Status,
    Type,
    UpdateReply,
    VouchReply,
)
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, Call, Operation
from qunfs.protocol.model.parsing import number_untrusted
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica.acceptance import accept
from qunfs.protocol.replica.admission import Squash
from qunfs.protocol.replica.life_numbers import LIFE_STEP, life_after
from qunfs.protocol.replica.state_machine import Origin, Replica, Send
from qunfs.protocol.store.held_object import HeldObject
from qunfs.protocol.store.interface import Changes, MemoryRows
from qunfs.protocol.store.version_tree import Version
from qunfs.protocol.store.versions import VersionStore
from tests.adversaries.alone_world import ALONE, CLIENTS, World
from tests.adversaries.forgetting import Forgetting, without
from tests.protocol.contention import FOUGHT_FOR, RIVAL, Site
from tests.protocol.scripted import CREDENTIALS, ISOLATED, RIGHTS, A, Scripted, altered
from tests.simulation.objects import LEDGER, SIMULATED, pack
from tests.support.records import method_at, timestamp

METHOD = Kind.METHOD


# ---- lives


class Teased(Forgetting):
    """Six servers, 5 lies, and has two of the others in turn hear of a new life of its.  What both have heard the
    other three must hear as well; but they have heard of so many that they may not, for up to five seconds.  As soon
    as they do there is the next one.
    """

    def __init__(self) -> None:
        self.said: set[bytes] = set()
        self.number = 0
        super().__init__([A], b=1, t=1)

    def mail(self, sender: int, _receiver: int, payload: bytes) -> bytes | None:
        """The liar says nothing but what it has thought of."""
        return payload if sender != 5 or payload in self.said else None

    def tease(self) -> None:
        """Begin another life, if all servers agree on the present one."""
        if len({self.replicas[server].greeting() for server in range(5)}) > 1:
            return
        heard = {server: self.replicas[server]._lives._heard[5].number for server in (0, 1)}
        self.number = life_after(max(*heard.values(), self.life(-60)), 0)
        self._say(min(heard, key=heard.__getitem__), Begin(self.number, 1, settled=True).pack(1))
        for server in heard:
            self._say(server, LivesReply((0, 0, 0, 0, 0, self.number - LIFE_STEP)).pack(0))

    def _say(self, server: int, payload: bytes) -> None:
        self.said.add(payload)
        self.post(5, server, payload)


def test_a_liar_does_not_keep_correct_servers_apart() -> None:
    """Clients hear of a life from the two that have noted it, and do not listen to the other three: for 98 % of the
    time nobody has a quorum.
    """
    stage, told = Teased(), dict.fromkeys(range(5), b"")
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(5), A)
    done = 0
    for step in range(350):
        stage.tease()
        stage.go(0.1, stage.mail)
        if step % 100 == 99:
            for server in range(5):
                stage.mark_time(server)
        for server in range(5):
            news = stage.replicas[server].greeting()
            if news != told[server]:
                told[server] = news
                client.receive(server, news, stage.now)
        client.tick(stage.now)
        _carry(stage, client)
        if client.completions:
            client.completions.clear()
            done += step >= 150
            client.submit_query([Call("ledger.fetch", ((A, LEDGER),), pack(None), CREDENTIALS)], stage.now)
    assert done > 100, "of 200 for which there was time"


def _carry(stage: Forgetting, client: Client) -> None:
    """Have the five correct servers answer what a client asks them, as long as it asks."""
    while client.rpc.outgoing:
        outgoing, client.rpc.outgoing = client.rpc.outgoing, []
        for server, payload in outgoing:
            for reply in stage.deliver(server, Origin(False, ISOLATED, 2), payload) if server < 5 else ():
                client.receive(server, reply, stage.now)


@pytest.mark.parametrize(("b", "t"), [(1, 2), (2, 2)])
def test_a_liar_that_takes_back_what_it_says_of_lives_has_nobody_wait(b: int, t: int) -> None:
    """Server 2 is silent, and the last one lies: every 20 ms it tells the client of another life, or takes that back.
    Each time the client listens to it again, and gives those that it has asked their time anew: it never asks another
    server in the place of the silent one.
    """
    quorums = threshold(b, t)
    world, liar = World(quorums, [quorums.n - 1], silent=[2]), quorums.n - 1
    client, says = world.newcomer(), [(0,) * quorums.n, (*(0,) * liar, 77)]

    def change() -> None:
        says.reverse()
        client.receive(liar, LivesReply(says[0]).pack(), world.clock.now)
        world._flush(client)
        if world.clock.now < 5.0:
            world.clock.after(0.02, change)

    change()
    _, seconds = world.run("append", [A])
    assert seconds < 1.0


def test_what_a_server_said_in_an_earlier_life_is_held_against_nobody() -> None:
    """Server 0 refuses what 3 shows, for no reason.  It loses its disk, and is honest in its new life.  Later 1 lies
    and does the same.  A client takes both together, and has found out that 3 lies, for as long as it runs.
    """
    stage = Forgetting([A], b=1, t=1)
    stage.do(METHOD, [A], range(5), range(6))
    client = stage.reader(range(6), A)
    _carry(stage, client)
    for liar in (0, 1):
        name = b"by %d" % liar
        stage.oracles.touched[name] = (A,)
        client.submit_update(Call("ledger.append", ((A, LEDGER),), pack((name, None)), CREDENTIALS, A), stage.now)
        while len(client.completions) < 2 + liar:
            asked, client.rpc.outgoing = sorted(client.rpc.outgoing, key=lambda item: item[0] != liar), []
            for server, payload in asked:
                replies = stage.deliver(server, Origin(False, ISOLATED, 2), payload)
                if server == liar and payload[0] == Type.UPDATE:
                    refusal = UpdateReply(Status.CULLED, culled=(Culled(A, 3, False),))
                    replies = [refusal.pack(number_untrusted(payload))]
                for reply in replies:
                    client.receive(server, reply, stage.now)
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


# ---- liars that agree with who is wrong


class Overtaken(World):
    """Nine servers: 1 is wrong about something and refuses updates for it, and 0 lies and says the same.

    Somebody else's update is done everywhere just before each of the first four of the client's.
    """

    def __init__(self, wrong_clock: bool) -> None:
        self.met: set[int] = set()
        self.ahead_s = 700.0 if wrong_clock else 0.0
        super().__init__(threshold(1, 2), [0])
        self.liar_says = self._agrees

    def step(self, server: int, origin: Origin, payload: bytes) -> list[Send]:
        number = number_untrusted(payload)
        if payload[0] == Type.UPDATE and number not in self.met and len(self.met) < 4:
            self.met.add(number)
            for store in self.stores.values():
                latest = store.history(A).latest
                record = method(latest.lt._replace(time=latest.lt.time + 1), (A,), (latest.lt,))
                accept(store, [store.history(A)], record, (latest,), [{}], b"done")
        wall_ns = self.clock.wall_ns(self.ahead_s if server < 2 else 0.0)
        return self.replicas[server].step(origin, payload, self.clock.now, wall_ns)

    def _agrees(self, server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        """No later than honest servers reply."""
        self._send(server, self.step(server, origin, payload))
        return []


def test_nobody_is_told_that_its_clock_is_wrong_by_a_liar_and_one_other() -> None:
    """Two that refuse the client's time are more than can lie.  Where others are in its way, it takes them for the
    reason, gives up after three times, and tells its user to set a clock that is right.
    """
    world = Overtaken(wrong_clock=True)
    _made(world, (A,), range(9))
    world.run("append", [A])


def test_nobody_is_refused_by_a_liar_and_one_that_knows_older_rights() -> None:
    """Server 1 has not got the file yet by which the client may write.  Where others are in its way once, the client
    takes what these two say for the answer, and its user is told that this is not allowed.
    """
    world = Overtaken(wrong_clock=False)
    _made(world, (A,), range(9))
    for server in (0, 1):
        world.replicas[server]._rights = dict.fromkeys(range(1, CLIENTS), replace(RIGHTS, read_write=False))
    world.run("append", [A])


def test_nobody_is_refused_a_look_by_a_liar_and_one_that_knows_older_rights() -> None:
    """The same for who reads, and nobody else is there: seven servers answer, and two say that the client may not act
    for this user.  It looks at these first, and two are more than can lie.
    """
    world, obj = World(threshold(1, 2), [0]), 63
    _made(world, (obj,), range(9))
    for server in (0, 1):
        world.replicas[server]._rights = dict.fromkeys(range(1, CLIENTS), replace(RIGHTS, squash=Squash.ROOT))
    world.run("fetch", [obj])


def test_a_liar_and_one_full_disk_do_not_make_all_disks_full() -> None:
    """Nine servers: 6 is short of room, and 8 lies that it is too.  It begins another life, of which 7 has not told the
    client yet: the others are a quorum, but not without 6.  In that moment the client tells its user that there is no
    room, though seven servers have some.  The liar can have that moment every five seconds.
    """
    client = Client(Identity(ISOLATED, bytes(16)), threshold(1, 2), REGISTRY, Random(7).random)
    for server in range(9):
        client.connected(server, 0.0)
        client.receive(server, LivesReply((0,) * 9, is_short=server in (6, 8)).pack(), 0.0)
    for server in range(7):
        client.receive(server, LivesReply((*(0,) * 8, 77), is_short=server == 6).pack(), 0.0)
    client.submit_update(Call("dir.mkdir", ((A, "dir"),), pack(None), CREDENTIALS, A), 0.0)
    assert [done.error for done in client.completions] == []


# ---- liars that are slow on purpose


def test_a_liar_that_is_almost_late_is_not_waited_for_each_time() -> None:
    """Six servers, one lies.  A silent one costs a client 50 ms every two seconds.  This one says the truth, a little
    later each time: the client finds that round trips take long, gives all servers more time, and never notices
    anything.
    """
    world, delays = World(threshold(1), [0]), [0.045 * 1.05**times for times in range(60)]

    def says(server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        delay = delays.pop(0) if len(delays) > 1 else delays[0]
        return [(delay, send.payload) for send in world.step(server, origin, payload) if send.origin == origin]

    world.liar_says = says
    world.newcomer()
    assert _seconds(world) < 0.5


def test_a_silent_liar_is_not_waited_for_because_it_says_something_else() -> None:
    """Six servers, one lies: it never answers, and repeats the reply to the first question all the time, for which it
    is forgiven that it was late.  Each update waits for 50 ms.
    """
    world, replies = World(threshold(1), [0]), []

    def says(server: int, origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        if not replies:
            replies.extend([send.payload for send in world.step(server, origin, payload)])
            repeat()
        return []

    def repeat() -> None:
        client.receive(0, replies[0], world.clock.now)
        if world.clock.now < 6.0:
            world.clock.after(0.001, repeat)

    world.liar_says = says
    client = world.newcomer()
    assert _seconds(world) < 0.5


def test_who_was_late_a_moment_ago_is_not_waited_for_again() -> None:
    """Six servers, 2 says nothing.  The client knows that, and asks it last.  But where the replies of the others
    settle nothing, as of files that one of them lacks, it asks 2 as well and gives it 50 ms each time.
    """
    world = World(threshold(1), [], silent=[2])
    files = range(60, 180, 6)
    for obj in files:
        _made(world, (obj,), range(5))
    world.newcomer()
    assert sum([world.run("fetch", [obj])[1] for obj in files]) < 0.5, "it is 0.12 s if 2 hangs up"


def _seconds(world: World) -> float:
    """How long fifty updates of a client take that is alone: without a liar a twentieth of a second."""
    return sum([world.run("append", [A])[1] for _ in range(50)])


# ---- servers that are down, and nobody lies


class Answering(Forgetting):
    """Servers also answer clients later, when they have asked each other."""

    def __init__(self) -> None:
        self.told: list[tuple[int, bytes]] = []
        super().__init__([A], b=1, t=1)

    def _post(self, sender: int, sends: Sequence[Send]) -> None:
        self.told += [(sender, send.payload) for send in sends if send.origin is not None and not send.origin.is_server]
        super()._post(sender, sends)


def test_what_rebuilt_servers_hold_is_read_at_once_while_another_is_down() -> None:
    """Three servers have lost their disks and learnt all, one after the other.  They do not know what an update of A
    was answered, so that too few can vouch for it.  Now 2 is down, and a client needs 5, which has missed that update:
    5 asks the others for five seconds, and then for five more.  So it is with each file that nobody has used since.
    """
    stage = Answering()
    stage.do(METHOD, [A], range(5), range(5))
    for server in (0, 1, 3):
        stage.lose(server)
        stage.go(2.0)
        assert stage.is_whole(server)
    client, began = stage.reader([0, 1, 3, 4, 5], A), stage.now
    stage.told.clear()
    while not client.completions:
        while client.rpc.outgoing or stage.told:
            asked, client.rpc.outgoing = client.rpc.outgoing, []
            for server, payload in asked:
                stage._post(server, stage._step(server, Origin(False, ISOLATED, 2), payload))
            told, stage.told = stage.told, []
            for server, payload in told:
                client.receive(server, payload, stage.now)
        stage.go(0.1, without(2))
        client.tick(stage.now)
    assert stage.now - began < 2.0


# ---- clients, and what others are refused because of them


def test_who_prolongs_the_turns_of_others_does_not_use_them_up() -> None:
    """A client may have 256 objects go by turns.  It has fought with a rival for as many, one after the other, and
    that rival goes on asking for turns there.  So the client gets none for the next one, and the rival keeps it from
    that for ever.
    """
    replica, wall_ns = Site().replicas[0], 1_700_000_000 * 10**9
    contested: list[int] = []

    def ask(client: int, objects: list[int], now: float) -> None:
        payload = AskTurns(tuple(objects), True).pack(0)
        replica.step(Origin(False, client, 1), payload, now, wall_ns + int(now * 1e9))

    for step in range(256):
        contested.append(10_000 + step)
        ask(1, contested[-1:], step * 0.5)
        if step % 10 == 9:
            for at in range(0, len(contested), 8):
                ask(RIVAL, contested[at : at + 8], step * 0.5)
            replica.tick(step * 0.5, wall_ns + int(step * 0.5e9))
    ask(1, [FOUGHT_FOR], 128.0)
    assert FOUGHT_FOR in replica._taking_turns.contests


def _made(world: World, objects: tuple[int, ...], servers: range) -> Candidate:
    """Some servers have made new objects together."""
    count = len(objects)
    lt = timestamp(1, client=RIVAL, digest=objects[0].to_bytes(32, "big"))
    record = method(lt, objects, (ZERO.lt,) * count)
    for server in servers:
        store = world.stores[server]
        accept(store, [ZERO_HISTORY] * count, record, (ZERO,) * count, [{} for _ in objects], b"done")
    return record


def test_a_client_with_much_to_read_is_served_while_a_server_is_down() -> None:
    """Nobody lies.  Servers 0 to 4 have a hundred files, and 2 is down, so that it takes 5 to read them.  A client
    that reads them all at once has 5 adopt what the others have.  It takes that for a flood and does not read what
    the client sends for a second, for two, four and eight: half a minute for what takes a quarter of a second.
    """
    world = World(threshold(1), [], silent=[2])
    for obj in range(60, 660, 6):
        adopt = Adopt(_made(world, (obj,), range(5)), 0b11011)
        world.step(5, Origin(False, ALONE, 1), adopt.pack(obj))
    assert not world.replicas[5].patience.lost


def test_who_repairs_what_others_have_left_is_no_flood() -> None:
    """A malevolent client has left updates of fifty files half done, each together with seven ids that nobody has
    ever used.  Whoever reads these files has to read all eight objects to repair them, twice at least: correct
    servers take that for questions about nothing, and do not serve it any more.
    """
    world = World(threshold(1), [])
    client = Origin(False, ALONE, 1)
    for _ in range(2):
        for obj in range(60, 360, 6):
            objects = (obj, *range(10_000 + 8 * obj, 10_007 + 8 * obj))
            if not world.stores[5].history(obj).latest.objects:
                _made(world, (obj,), range(6))
            world.step(5, client, Query((QueryItem(objects, (b"",) * 8, want_auth=True),)).pack(obj))
    assert not world.replicas[5].patience.lost


class Walking(VersionStore):
    """Counts the versions that it has to look at on the way to older ones."""

    walked = 0

    def _changes_of(self, known: HeldObject, version: Version) -> Changes:
        self.walked += 1
        return super()._changes_of(known, version)


def test_one_question_does_not_take_all_the_time_of_a_server() -> None:
    """A client asks for old versions of eight objects of its own, 256 times in one message.  For each the server goes
    back over all changes since.  With extended attributes of 64 KB, 148 KB have it serve nobody for 15 seconds.
    """
    world, store, objects = World(threshold(1), []), Walking(MemoryRows(), {}), tuple(range(100, 108))
    replica = Replica(0, world.quorums, world.authenticators[0], SIMULATED, store, {1: RIGHTS})
    oldest = b""
    for obj in objects:
        before = ZERO
        for time in range(1, 34):
            record = method_at(time, obj, on=before)
            accept(store, [store.history(obj)], record, (before,), [{b"x": b"%d" % time}], b"done")
            before = record
        oldest += store.kept(obj)[-2].pack()
    store.checkpoint()
    operation = Operation(objects, (LEDGER,) * 8, "ledger.fetch", 1, pack(None), CREDENTIALS)
    items = (QueryItem(objects, (b"",) * 8, operation.wire, oldest),) * 256
    replica.step(Origin(False, 1, 1), Query(items).pack(1), 0.0, world.clock.wall_ns())
    assert store.walked < 10_000, "some tenths of a second at most"


def test_nobody_fills_the_room_that_is_left_for_removals() -> None:
    """A disk takes nothing new any more, so that people can remove something.  Updates that change nothing are taken,
    also of objects that do not exist: each leaves some 5 KB, and after 300 of them nobody can remove anything.  A few
    are needed to make sure that nothing comes of what had begun.
    """
    files = tuple(range(100, 114))
    world = Scripted(files, liar=False)
    world.replicas[0].room = Room.LOW
    statuses = []
    for obj in files:
        operation = altered(world.operation((obj,)), method=VOID, argument=NO_ARGUMENT)
        request = Request(METHOD, 1, operation.session, operation, (ObjectHistorySet(obj, ()),))
        statuses += world.send(request, [0])
    assert statuses == [Status.ACCEPTED] * 10 + [Status.BUSY] * 4


def test_a_liar_does_not_fill_the_memory_of_who_asks_it() -> None:
    """Nine servers, 8 lies and 7 is down.  A client has server 0 adopt what nobody has.  For five seconds that asks
    all others again and again, and the liar vouches for another answer each time, as long as a message can be.  All
    are kept: 70 MB for each request, where all that is fetched may take 16.
    """
    world, most = World(threshold(1, 2), [8], silent=[7]), 0
    record = method_at(1, A, client=RIVAL)
    answers = iter(range(1_000))

    def says(_server: int, _origin: Origin, payload: bytes) -> list[tuple[float, bytes]]:
        answer = next(answers).to_bytes(4, "big") + bytes(2 << 20)
        return (
            [(0.0, VouchReply(record.wire, answer).pack(number_untrusted(payload)))] if payload[0] == Type.VOUCH else []
        )

    world.liar_says = says
    world._carry(0, Origin(False, RIVAL, 0), Adopt(record, 1 << 8).pack(1))
    while world.clock.step():
        jobs = world.replicas[0]._sync._jobs.values()
        most = max(most, sum([len(vote) for job in jobs for vote in job.votes]))
    assert most <= DEFAULT_LIMITS.staged_bytes_max
