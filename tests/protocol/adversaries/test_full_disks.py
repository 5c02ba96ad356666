"""Nobody fills the room that is kept for removals, and clients are told the truth about it.

Each test tells what would go wrong without the rule.  No more servers are faulty than may be.
"""

from collections import Counter
from random import Random

from qunfs.objects import REGISTRY
from qunfs.objects.ids import COUNTER_TYPE
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import NoSpace
from qunfs.protocol.model.history import (
    ZERO,
    ZERO_HISTORY,
    Kind,
    ObjectHistorySet,
)
from qunfs.protocol.model.messages import (
    IncarnationsReply,
    Status,
)
from qunfs.protocol.model.methods import Method, MethodClass, Registry
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID
from qunfs.protocol.model.quorum import threshold
from tests.protocol.adversaries.adopting import FILES
from tests.protocol.adversaries.alone_world import LoneClientHarness, bound
from tests.protocol.adversaries.forgetting import Forgetting
from tests.simulation.scripted import ISOLATED, A, Scripted, altered
from tests.support.harness import CREDENTIALS
from tests.support.ledgers import pack
from tests.support.records import history_of, method_at, view_of

METHOD = Kind.METHOD


def test_a_new_life_does_not_make_disks_full() -> None:
    """Seven servers, two may be faulty: 0 is short of room, 6 has lost its disk, and 1 is the first to tell a client of
    the life that 6 begins.  For the moment until others have told it the same, the client reaches no quorum, takes that
    for full disks, and tells its user that there is no room.
    """
    stage = Forgetting([A], b=0, t=2)
    client = Client(Identity(ISOLATED, bytes(16)), stage.quorums, REGISTRY, Random(7).random)
    client.wall_ns = stage.wall_ns
    for server in range(7):
        client.connected(server, stage.now)
    client.receive(0, IncarnationsReply((0,) * 7, is_short=True).pack(), stage.now)
    stage.lose(6)
    stage.go(2.0)
    stage.greet(client, [1])
    client.submit_update(Call("dir.mkdir", ((A, "dir"),), pack(None), CREDENTIALS, A), stage.now)
    assert [done.error for done in client.completions] == []


def test_a_liar_and_one_full_disk_do_not_make_all_disks_full() -> None:
    """Nine servers: 6 is short of room, and 8 lies that it is too.  It begins another life, of which 7 has not told the
    client yet: the others are a quorum, but not without 6.  In that moment the client tells its user that there is no
    room, though seven servers have some.  The liar can have that moment every five seconds.
    """
    client = Client(Identity(ISOLATED, bytes(16)), threshold(1, 2), REGISTRY, Random(7).random)
    for server in range(9):
        client.connected(server, 0.0)
        client.receive(server, IncarnationsReply((0,) * 9, is_short=server in (6, 8)).pack(), 0.0)
    for server in range(7):
        client.receive(server, IncarnationsReply((*(0,) * 8, 77), is_short=server == 6).pack(), 0.0)
    client.submit_update(Call("dir.mkdir", ((A, "dir"),), pack(None), CREDENTIALS, A), 0.0)
    assert [done.error for done in client.completions] == []


def test_nobody_fills_the_room_that_is_left_for_removals() -> None:
    """A disk takes nothing new any more, so that people can remove something.  Updates that change nothing are taken,
    also of objects that do not exist: each leaves some 5 KB, and after 300 of them nobody can remove anything.  A few
    are needed to make sure that nothing comes of what had begun.
    """
    files = tuple(range(100, 114))
    world = Scripted(files, liar=False)
    world.replicas[0].free_space = SpaceLevel.LOW
    statuses = []
    for obj in files:
        operation = altered(world.operation((obj,)), method=VOID, argument=NO_ARGUMENT)
        request = Request(METHOD, 1, operation.session, operation, (ObjectHistorySet(obj, ()),))
        statuses += world.send(request, [0])
    assert statuses == [Status.ACCEPTED] * 10 + [Status.BUSY] * 4


def _low(objects: tuple[int, ...]) -> Scripted:
    world = Scripted(objects)
    for replica in world.replicas.values():
        replica.free_space = SpaceLevel.LOW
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
        replica.free_space = SpaceLevel.LOW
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
    world.replicas[0].free_space = SpaceLevel.LOW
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
    world = LoneClientHarness(threshold(1), [])
    client = world.newcomer()
    client._context.registry = REGISTRY
    for replica in world.replicas.values():
        replica.free_space = SpaceLevel.LOW
        replica._registry = REGISTRY
    client.submit_update(Call("load.put", ((A, "file"),), pack(None), CREDENTIALS, A, fresh=frozenset((A,))), 0.0)
    for server in range(6):
        client.receive(server, IncarnationsReply((0,) * 6, is_short=True).pack(), 0.0)
    while not client.completions:
        world.flush(client)
        assert client.rpc.counters["round_trips"] < bound(world.quorums, [A])
        world.go_on(client)
    assert isinstance(client.completions[0].error, NoSpace)


def test_who_has_begun_to_make_something_is_told_that_there_is_no_room_while_a_server_is_down() -> None:
    """Six servers, and 5 is down.  A client makes an object that is its own home.  Only 0 has room for it; the others
    refuse, and say that they are short.  To make sure that nothing comes of it the client issues an update that changes
    nothing.  What 0 has accepted has to be repaired first, and that is refused as well, since only one server has the
    object: the client goes on for ever.
    """
    world = LoneClientHarness(threshold(1), [], silent=[5])
    registry = Registry()
    registry.register(Method("make", 1, MethodClass.UPDATE, lambda _views, _context: b"made", grows=True))
    client = world.newcomer()
    client._context.registry = registry
    for server, replica in world.replicas.items():
        replica._registry = registry
        replica.free_space = SpaceLevel.LOW if server else SpaceLevel.ENOUGH
    client.submit_update(Call("make", ((A, "file"),), NO_ARGUMENT, CREDENTIALS, A, fresh=frozenset((A,))), 0.0)
    is_told = False
    while not client.completions:
        world.flush(client)
        if not is_told and world.history(0, A) != ZERO_HISTORY:
            is_told = True
            for server in range(1, 5):
                client.receive(server, IncarnationsReply((0,) * 6, is_short=True).pack(), world.clock.now)
        assert client.rpc.counters["round_trips"] < bound(world.quorums, [A])
        world.go_on(client)
    assert is_told
    assert isinstance(client.completions[0].error, NoSpace)


def test_nobody_fills_the_room_that_is_left_by_changing_what_others_have_room_for() -> None:
    """Server 0 takes nothing new, the others do.  A client makes files there and then changes each, at 0 as well, which
    fetches it for that.  It takes ten new objects a second of each client, whatever it is asked to do with them.
    """
    files = tuple(range(60, 74))
    world = Scripted(files, liar=False)
    statuses = Counter[Status | None]()
    world.replicas[0].free_space = SpaceLevel.LOW
    for obj in files:
        assert world.send(world.request(METHOD, (obj,)), range(1, 6)) == [Status.ACCEPTED] * 5
        statuses.update(world.send(world.request(METHOD, (obj,), range(1, 6)), [0]))
    assert statuses[Status.ACCEPTED] <= 10
