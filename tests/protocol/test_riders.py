"""The rules of docs/internals/protocol.md, "Riders", each with a scripted order of messages."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from qunfs.maintenance.scan.replica_status import UPDATES, ReplicaStatus
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.disk_space import SpaceLevel
from qunfs.protocol.model.errors import MalformedMessage, OperationRefused
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.lease import MARK_KEY, new_lease
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import AskTurns, Enqueue, JointEnqueue, QueryReply, Reply, Status, Type, Update
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, Operation
from qunfs.protocol.model.parsing import parse_reply_untrusted, parse_to_server_untrusted
from qunfs.protocol.model.private_ids import HASH_BITS, PRIVATE_RANGES
from qunfs.protocol.model.protocol_numbers import PROTOCOL, PROTOCOL_END, RIDERS
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.model.riders import BEFORE_NAMES, RIDERS_MAX, can_share_record, name_of, object_in, split_names
from qunfs.protocol.replica.state_machine import Origin, Send
from tests.simulation.offers import offer_in
from tests.support.harness import CREDENTIALS, RIGHTS, Harness, appending
from tests.support.ledgers import LEDGER, NOTHING, SIMULATED, entries, pack, unpack

HOME = 60
NEW = 61
OTHER = 66
FRONT = 1
RIDER = 2
CALLER = 3
"""The number of the real client.  The tests speak for all others."""
LAST = 9
ALL = range(6)
FAR = 1_000
"""A ticket beyond every logical time in these tests."""
CONFINED = replace(RIGHTS, volume=HOME)
READ_ONLY = replace(RIGHTS, read_write=False)
BEFORE_RIDERS = replace(DEFAULT_LIMITS, protocol=RIDERS - 1)
FAILING = replace(appending([HOME], b"caller"), argument=pack((b"caller", (1,))))
"""An append that fails now, and succeeds after one other."""


def _registry() -> Registry:
    """Return the ledgers' methods, with an append that must run alone.  Confined clients may use them all."""
    registry = Registry()
    registry.stays_within = lambda *_: True
    append = SIMULATED.find("ledger.append", 1)
    for method in (append, replace(append, name="ledger.alone", alone=True), SIMULATED.find("ledger.fetch", 1)):
        registry.register(method)
    return registry


def _origin(client: int, link: int = 1) -> Origin:
    return Origin(False, client, link)


class Stage(Harness):
    """Six replicas whose queue for HOME has FRONT at the front.  Messages arrive at once."""

    def __init__(self, genesis=NOTHING) -> None:
        super().__init__(threshold(1), _registry(), genesis, clients=range(1, LAST + 1))
        self.told: dict[tuple[int, int], list[bytes]] = {}
        """Map from a client and a server to the messages that the client has got from it."""
        self.join(FRONT, ticket=0)

    def tell(self, server: int, send: Send) -> None:
        self.told.setdefault((send.origin.principal, server), []).append(send.payload)
        super().tell(server, send)

    def reply(self, client: int, server: int = 0, objects: tuple[int, ...] = (HOME,)) -> Reply:
        """Return a server's last reply to a client."""
        return parse_reply_untrusted(self.told[client, server][-1], (objects,), 6)[1]

    def update(self, entry: bytes, objects: tuple[int, ...] = (HOME,), **fields: Any) -> Operation:
        """Return an append in a new session, with some fields replaced."""
        self.operations += 1
        usual = {
            "types": (LEDGER,) * len(objects),
            "method": "ledger.append",
            "version": PROTOCOL,
            "argument": pack((entry, None)),
            "credentials": CREDENTIALS,
            "client_time": self.wall_ns,
            "home": objects[0],
            "session": self.operations.to_bytes(16),
            "sequence": 1,
        }
        return Operation(objects, **usual | fields)

    def join(self, client: int, ticket: int = 5, servers: Iterable[int] = ALL, obj: int = HOME) -> None:
        for server in servers:
            self.carry(server, _origin(client), Enqueue((obj,), ticket, obj, 500).pack(1))

    def leave(self, client: int, ticket: int = 0, servers: Iterable[int] = ALL) -> None:
        for server in servers:
            self.carry(server, _origin(client), Enqueue((HOME,), ticket, HOME, 0).pack(0))

    def offer(self, update: Operation | None = None, client: int = RIDER, servers: Iterable[int] = ALL) -> bytes:
        """Have a client offer an update, and return the offer's name."""
        update = update or self.update(b"rider %d" % client)
        request = JointEnqueue(Enqueue((update.home,), 2 + client, HOME, 500), (), update)
        for server in servers:
            self.carry(server, _origin(client), request.pack(1))
        return name_of(client, update)

    def send(self, client: int, update: Operation, objects: tuple[int, ...], servers: Iterable[int]) -> list[Status]:
        """Send a METHOD on the histories of servers 1 to 5, and return how each of ``servers`` takes it."""
        views = tuple(self.view(obj, range(1, 6)) for obj in objects)
        return self.send_request(Request(Kind.METHOD, client, update.session, update, views), servers)

    def send_request(self, request: Request, servers: Iterable[int]) -> list[Status]:
        statuses = []
        for server in servers:
            self.carry(server, _origin(request.client), self.signed(request, server))
            replies = [payload for payload in self.told[request.client, server] if payload[0] == Type.UPDATE_REPLY]
            objects = tuple(view.obj for view in request.views)
            statuses.append(parse_reply_untrusted(replies[-1], (objects,), 6)[1].status)
        return statuses

    def run(
        self,
        *names: bytes,
        servers: Iterable[int] = (0,),
        objects: tuple[int, ...] = (),
        client: int = FRONT,
        **fields: Any,
    ) -> list[Status]:
        """Send an append with these riders."""
        objects = objects or tuple(sorted({HOME, *map(object_in, names)}))
        return self.send(client, self.update(b"front", riders=b"".join(names), **fields), objects, servers)

    def listed(self, version: int = PROTOCOL) -> list[bytes]:
        """Let another client with an offer take the front at server 0, and return the names in its call."""
        self.join(LAST, FAR)
        request = JointEnqueue(Enqueue((HOME,), 1, HOME, 500), (), self.update(b"next", version=version))
        self.carry(0, _origin(8), request.pack(1))
        self.leave(FRONT)
        return split_names(self.reply(8).results[0].answer.partition(BEFORE_NAMES)[2])

    def rows(self, obj: int = HOME, server: int = 0) -> dict[bytes, bytes]:
        return dict(self.stores[server].open(obj, self.history(server, obj).head.src).scan())

    def entries(self, obj: int = HOME, server: int = 0) -> tuple[bytes, ...]:
        return entries(self.rows(obj, server))


# ---- replicas


def test_riders_run_after_the_front_in_the_order_of_their_names() -> None:
    stage = Stage()
    first = stage.offer(stage.update(b"first", (HOME, NEW)), client=4)
    second = stage.offer(stage.update(b"second"))
    assert stage.run(first, second) == [Status.ACCEPTED]
    assert (stage.entries(), stage.entries(NEW)) == ((b"front", b"first", b"second"), (b"first",))
    rides = [stage.reply(client).results[0].followed for client in (4, RIDER)]
    assert [(ride.obj, unpack(ride.answer)) for ride in rides] == [(NEW, ("ok", (1, 0))), (HOME, ("ok", (2,)))]
    assert {ride.lt for ride in rides} == {stage.history(0, HOME).head.lt}


def test_a_status_counts_riders_among_the_updates() -> None:
    stage = Stage()
    stage.run(stage.offer(), stage.offer(client=4))
    status = ReplicaStatus(stage.replicas[0].counters)
    assert sum(map(status.count, UPDATES)) == 3


def test_a_rider_is_remembered_in_the_session_of_its_own_client() -> None:
    stage = Stage()
    update = stage.update(b"rider")
    stage.run(stage.offer(update), servers=ALL)
    assert stage.send(RIDER, update, (HOME,), [0]) == [Status.ANSWERED]
    assert unpack(stage.reply(RIDER).answer) == ("ok", (1,))


def test_the_same_update_of_another_client_has_another_name() -> None:
    """Otherwise one timestamp would stand for two states, since the session object names the client."""
    stage = Stage()
    update = stage.update(b"rider")
    name = stage.offer(update, servers=[0])
    stage.offer(update, client=4, servers=[1])
    assert stage.run(name, servers=[0, 1]) == [Status.ACCEPTED, Status.BUSY]


def _displace_after_a_call(stage: Stage) -> None:
    stage.leave(FRONT)
    stage.join(FRONT, ticket=0)


def _fill_disks(stage: Stage) -> None:
    stage.replicas[0].free_space = SpaceLevel.LOW


ENDINGS: dict[str, Callable[[Stage], object]] = {
    "called": _displace_after_a_call,
    "called, and left": lambda stage: (_displace_after_a_call(stage), stage.leave(RIDER, ticket=FAR)),
    "left": lambda stage: stage.leave(RIDER),
    "left at this time": lambda stage: stage.leave(RIDER, ticket=2),
    "disconnected": lambda stage: stage.replicas[0].disconnected(_origin(RIDER), stage.now),
    "rider read-only": lambda stage: stage.rights.update({RIDER: READ_ONLY}),
    "rider removed": lambda stage: stage.rights.pop(RIDER),
    "rider confined": lambda stage: stage.rights.update({RIDER: CONFINED}),
    "front confined": lambda stage: stage.rights.update({FRONT: CONFINED}),
    "little space": _fill_disks,
}


def _after_one_record() -> Stage:
    stage = Stage()
    stage.run(servers=ALL)
    stage.join(FRONT, ticket=0)
    return stage


@pytest.mark.parametrize("ending", ENDINGS)
def test_an_offer_that_may_no_longer_run_refuses_only_the_record_that_names_it(ending: str) -> None:
    stage = _after_one_record()
    name = stage.offer()
    ENDINGS[ending](stage)
    assert stage.run(name) == [Status.BUSY]
    assert stage.run() == [Status.ACCEPTED]
    assert stage.entries() == (b"front", b"front")


def test_a_replica_that_lags_still_runs_the_offer_of_a_rider_that_has_left() -> None:
    stage = _after_one_record()
    name = stage.offer()
    stage.leave(RIDER, ticket=3)
    assert stage.run(name) == [Status.ACCEPTED]


@pytest.mark.parametrize(("has_run", "status"), [(False, Status.ACCEPTED), (True, Status.BUSY)], ids=["new", "run"])
def test_a_replica_runs_an_offer_once_even_if_that_record_loses(has_run: bool, status: Status) -> None:
    stage = Stage()
    name = stage.offer()
    stage.leave(RIDER, ticket=FAR)
    stage.run(*[name] * has_run)
    for _ in range(2):
        stage.run(servers=range(1, 6))
    assert stage.run(name) == [status]


def test_a_rider_is_not_called_even_if_nobody_was_at_the_front() -> None:
    """Its client would take the call for the promise that the offer has not run.  In turns, a front needs no place."""
    stage = Stage()
    stage.carry(0, _origin(FRONT), AskTurns((HOME,), True).pack(0))
    name = stage.offer()
    stage.leave(FRONT)
    assert stage.run(name) == [Status.ACCEPTED]
    for _ in range(20):
        stage.now += 0.1
        stage.dispatch(0, stage.tick(0))
    assert len(stage.told[RIDER, 0]) == 1


def test_an_offer_does_not_run_while_its_call_is_waiting_to_be_sent() -> None:
    """A closed connection leaves calls to the next step, and a replica that lags bars nobody."""
    stage = Stage()
    stage.run(servers=range(1, 6))
    assert stage.run(bytes(32) + HOME.to_bytes(8)) == [Status.BUSY]  # Server 0 fetches the version that it lacks.
    name = stage.offer(servers=[0])
    stage.replicas[0].disconnected(_origin(FRONT), stage.now)
    assert stage.run(name, client=LAST) == [Status.BUSY]


def _for_another_object(stage: Stage) -> bytes:
    stage.join(FRONT, ticket=0, obj=OTHER)
    return stage.offer(stage.update(b"rider", (OTHER,)))


RECORDS: dict[str, Callable[[Stage], list[Status]]] = {
    "unknown name": lambda stage: stage.run(stage.offer(), stage.offer(client=4, servers=[1])),
    "repeated name": lambda stage: stage.run(*[stage.offer()] * 2),
    "another object's offer": lambda stage: stage.run(_for_another_object(stage)),
    "failing rider": lambda stage: stage.run(stage.offer(stage.update(b"", argument=pack((b"rider", (7,)))))),
    "missing object": lambda stage: stage.run(stage.offer(stage.update(b"rider", (HOME, NEW))), objects=(HOME,)),
    "extra object": lambda stage: stage.run(stage.offer(), objects=(HOME, NEW)),
    "query": lambda stage: stage.run(stage.offer(stage.update(b"", method="ledger.fetch"))),
    "rider runs alone": lambda stage: stage.run(stage.offer(stage.update(b"rider", method="ledger.alone"))),
    "front runs alone": lambda stage: stage.run(stage.offer(), method="ledger.alone"),
    "rider of protocol 18": lambda stage: stage.run(stage.offer(stage.update(b"rider", version=RIDERS - 1))),
    "front of protocol 18": lambda stage: stage.run(stage.offer(), version=RIDERS - 1),
}


@pytest.mark.parametrize("record", RECORDS)
def test_a_record_that_breaks_a_rule_is_refused_whole(record: str) -> None:
    stage = Stage()
    assert RECORDS[record](stage) == [Status.BUSY]
    assert stage.entries() == ()
    assert (RIDER, 0) not in stage.told


def test_a_front_with_riders_omits_none_of_its_own_objects() -> None:
    stage = Stage()
    front = stage.update(b"front", (HOME, NEW), riders=stage.offer())
    with pytest.raises(MalformedMessage):
        stage.send(FRONT, front, (HOME,), [0])


def test_an_offer_beyond_its_senders_rights_is_refused_at_once_and_for_good() -> None:
    stage = Stage()
    stage.rights[RIDER] = READ_ONLY
    name = stage.offer()
    assert stage.reply(RIDER).status is Status.REFUSED
    stage.rights[RIDER] = RIGHTS
    assert stage.run(name) == [Status.BUSY]


def test_a_call_lists_no_offer_of_a_confined_client_and_none_that_has_failed() -> None:
    stage = Stage()
    stage.rights[RIDER] = CONFINED
    stage.offer()
    stage.run(stage.offer(stage.update(b"", argument=pack((b"rider", (7,)))), client=4))
    name = stage.offer(client=5)
    assert stage.listed() == [name]


@pytest.mark.parametrize("version", [RIDERS - 1, RIDERS])
def test_no_offer_runs_before_the_cluster_has_the_protocol(version: int) -> None:
    stage = Stage()
    stage.replicas[0].limits = BEFORE_RIDERS
    name = stage.offer(stage.update(b"rider", version=version))
    assert stage.run(name, version=version) == [Status.BUSY]
    assert stage.listed(RIDERS - 1) == []


@pytest.mark.parametrize("changes", [False, True], ids=["no-op", "append"])
def test_a_rider_disturbs_a_lease_only_by_its_own_writes(changes: bool) -> None:
    lease = new_lease(FRONT, b"tag", 2)
    stage = Stage({HOME: {MARK_KEY: lease}})
    fields = {} if changes else {"method": VOID, "argument": NO_ARGUMENT}
    name = stage.offer(stage.update(b"rider", passes=lease, **fields))
    assert stage.run(name, lease=lease) == [Status.ACCEPTED]
    assert (stage.rows()[MARK_KEY] != lease) == changes


UNSHARED: dict[str, Callable[[Stage], Operation]] = {
    "three objects": lambda stage: stage.update(b"", (HOME, NEW, OTHER)),
    "batch": lambda stage: stage.update(b"", members=(stage.update(b""),)),
    "long": lambda stage: stage.update(bytes(4_096)),
    "protocol 18": lambda stage: stage.update(b"", version=RIDERS - 1),
    "user-defined": lambda stage: stage.update(b"", version=PROTOCOL_END),
    "later since": lambda stage: stage.update(b"", since=stage.wall_ns + 1),
}


@pytest.mark.parametrize("update", UNSHARED)
def test_only_small_updates_of_the_present_protocol_share_a_record(update: str) -> None:
    stage = Stage()
    assert can_share_record(stage.update(b"", (HOME, NEW)))
    assert not can_share_record(UNSHARED[update](stage))


def test_a_record_has_room_for_the_new_objects_of_all_its_riders() -> None:
    stage = Stage()
    clients = range(RIDER, RIDER + RIDERS_MAX)
    names = [stage.offer(stage.update(b"rider", (HOME, OTHER + client)), client) for client in clients]
    front = stage.update(b"front", (HOME, NEW), riders=b"".join(names))
    assert stage.send(FRONT, front, (HOME, NEW, *map(object_in, names)), [0]) == [Status.ACCEPTED]
    assert split_names(b"".join(names * 2)) == names


# ---- clients


class Caller:
    """A real client.  With ``queues``, it has met a crowd on HOME, and so joins the queue before its first attempt."""

    def __init__(self, stage: Stage, call: Call, queues: bool = True, **options: Any) -> None:
        self.stage = stage
        self.client = stage.new_client(Identity(CALLER, bytes(range(16))), Random(1), **options)
        self._carry = stage.attach(self.client, _origin(CALLER))
        self.offers: list[Operation] = []
        self.methods: list[str] = []
        """The method of each update that it has sent to a server."""
        self.late_for: Sequence[int] = ()
        """The servers for which the network holds back the first copy of an offer."""
        self._held: dict[int, bytes] = {}
        if queues:
            self.client._context.crowded.add(HOME)
        self.ticket = self.client.submit_update(call, stage.now)

    @property
    def name(self) -> bytes:
        return name_of(CALLER, self.offers[0])

    def _ask(self, server: int, payload: bytes) -> None:
        message = parse_to_server_untrusted(payload, CALLER)[1]
        if isinstance(message, Update) and message.request.operation is not None:
            self.methods.append(message.request.operation.method)
        if offer := offer_in(payload):
            self.offers.append(offer)
            if server in self.late_for and server not in self._held:
                self._held[server] = payload
                return
        self._carry(server, payload)

    def step(self) -> None:
        """Deliver the requests that the client has ready, or else wait for its next timer."""
        if not self.stage.exchange(self.client, self._ask):
            self.stage.pass_time(self.client)

    def result(self) -> Any:
        answer = self.stage.result(self.client, self._ask, self.ticket)
        self.stage.exchange(self.client, self._ask)
        return unpack(answer)

    def ambush(self) -> list[Status]:
        """Let the late copies arrive on an old connection, and have a malevolent front name the offer everywhere."""
        self.stage.join(LAST, ticket=0)
        for server, payload in self._held.items():
            self.stage.carry(server, _origin(CALLER, link=0), payload)
        return self.stage.run(self.name, servers=ALL, client=LAST)


def _waiting(call: Call | None = None, late_for: Sequence[int] = ()) -> tuple[Stage, Caller]:
    """Return a client that has just offered an update."""
    stage = Stage()
    caller = Caller(stage, call or appending([HOME], b"caller"))
    caller.late_for = late_for
    caller.step()
    assert len(caller.offers) == 6
    return stage, caller


def test_a_rider_is_done_without_a_request_of_its_own() -> None:
    stage, caller = _waiting()
    stage.run(caller.name, servers=range(5))
    assert caller.result() == ("ok", (1,))
    assert caller.methods == []


def test_the_front_names_only_the_offers_that_a_quorum_has_listed() -> None:
    stage, caller = _waiting()
    stage.offer()
    stage.offer(client=4, servers=range(4))
    stage.join(LAST, FAR)
    stage.leave(FRONT)
    assert caller.result() == ("ok", (0,))
    assert stage.entries() == (b"caller", b"rider 2")
    assert len(caller.methods) == 6


def test_the_front_goes_alone_after_a_rider_has_failed() -> None:
    stage, caller = _waiting()
    stage.offer(stage.update(b"", argument=pack((b"rider", (7,)))))
    stage.join(LAST, FAR)
    stage.leave(FRONT)
    assert caller.result() == ("ok", (0,))
    assert stage.entries() == (b"caller",)
    assert stage.reply(RIDER).results[0].followed is None


def test_the_time_without_riders_doubles_with_each_failure_until_a_success() -> None:
    failures = 0
    alone_s = []
    for condition in [(7,), (7,), (7,), None, (7,)]:
        stage, caller = _waiting()
        context = caller.client._context
        context.rider_failures = failures  # Each attempt has a new stage, so that the queue has the same order.
        stage.offer(stage.update(b"", argument=pack((b"rider", condition))))
        stage.join(LAST, FAR)
        stage.leave(FRONT)
        called_at = stage.now
        caller.result()
        failures = context.rider_failures
        alone_s.append(max(0, context.alone_until - called_at))
    assert alone_s == pytest.approx([0.25, 0.5, 1, 0, 0.25])


@pytest.mark.parametrize("parts", [[range(4)], [range(3), range(3, 6)]], ids=["too few", "two records"])
def test_a_ride_counts_only_if_a_quorum_has_run_it_in_one_record(parts: list[range]) -> None:
    stage, caller = _waiting()
    views = (stage.view(HOME, range(5)),)
    for servers in parts:
        front = stage.update(b"front", riders=caller.name)
        stage.send_request(Request(Kind.METHOD, FRONT, front.session, front, views), servers)
    assert caller.client.completions == []
    stage.leave(FRONT)
    assert caller.result()[0] == "ok"
    assert caller.client.counters["rides"] == 0
    assert stage.entries().count(b"caller") == 1


def test_a_liar_cannot_choose_the_answer_of_a_ride() -> None:
    stage, caller = _waiting()

    def hear(server: int, payload: bytes) -> None:
        if server == 0:
            number, reply = parse_reply_untrusted(payload, ((HOME,),), 6)
            (result,) = reply.results
            payload = QueryReply((result._replace(followed=result.followed._replace(answer=pack("lie"))),)).pack(number)
        caller.client.receive(server, payload, stage.now)

    stage.listeners[_origin(CALLER)] = hear
    stage.run(caller.name, servers=ALL)
    assert caller.result() == ("ok", (1,))


def test_a_failure_needs_no_cancelling_if_a_quorum_has_declined_the_offer() -> None:
    stage, caller = _waiting(FAILING, late_for=[5])
    stage.leave(FRONT)
    assert caller.result() == ("no", (0,))
    assert VOID not in caller.methods
    assert caller.ambush().count(Status.ACCEPTED) == 1


@pytest.mark.parametrize("late_for", [[4, 5], ALL], ids=["two are silent", "all get it twice"])
def test_an_offer_in_doubt_never_runs_after_its_caller_is_told_of_a_failure(late_for: Sequence[int]) -> None:
    stage, caller = _waiting(FAILING, late_for)
    stage.leave(FRONT)
    assert caller.result() == ("no", (0,))
    assert Status.ACCEPTED not in caller.ambush()


@pytest.mark.parametrize(("carriers", "late_for"), [([0], [5]), ([0, 1], [])], ids=["one wait", "two waits"])
def test_a_server_that_has_run_an_offer_has_not_declined_it(carriers: list[int], late_for: list[int]) -> None:
    stage, caller = _waiting(FAILING, late_for)
    stage.run(caller.name, servers=carriers)
    stage.leave(FRONT)
    assert caller.result() == ("no", (0,))
    assert VOID in caller.methods


def test_the_doubt_that_two_waits_leave_adds_up() -> None:
    """Each wait leaves the offer at only one server.  With a liar, the two would make a repairable set."""
    stage, caller = _waiting(FAILING)
    stage.leave(FRONT, servers=range(5))
    stage.join(4, ticket=0, servers=[3, 4])
    caller.step()  # Its attempt is refused by half of the servers, so it leaves and joins again.
    stage.leave(4, servers=[3])
    caller.step()
    stage.leave(FRONT, servers=[5])
    assert caller.result() == ("no", (0,))
    stage.leave(4)
    assert caller.ambush().count(Status.ACCEPTED) <= 1


def test_an_offer_that_runs_just_before_its_cancellation_is_reported_as_done() -> None:
    stage, caller = _waiting(FAILING, late_for=ALL)
    stage.leave(FRONT)
    while not caller.methods:
        caller.step()
    assert caller.ambush() == [Status.ACCEPTED] * 6
    assert caller.result() == ("ok", (1,))


@pytest.mark.parametrize(
    "later", [FAILING, appending([OTHER, HOME], b"later")], ids=["that fails", "with another session object"]
)
def test_an_offer_that_was_given_up_never_runs_after_a_later_update(later: Call) -> None:
    """Neither of these leaves a higher sequence number in the offer's session object."""
    stage, caller = _waiting(late_for=ALL)
    stage.leave(FRONT)
    caller.client.cancel(caller.ticket, stage.now)
    caller.ticket = caller.client.submit_update(later, stage.now)
    caller.result()
    assert Status.ACCEPTED not in caller.ambush()


def test_an_offer_that_was_given_up_is_cancelled_once_the_rights_are_back() -> None:
    stage, caller = _waiting(late_for=ALL)
    stage.leave(FRONT)
    caller.client.cancel(caller.ticket, stage.now)
    rights = stage.rights[CALLER]
    later = appending([OTHER, HOME], b"later")
    stage.rights[CALLER] = READ_ONLY
    caller.ticket = caller.client.submit_update(replace(later, home=OTHER), stage.now)
    with pytest.raises(OperationRefused):
        caller.result()
    stage.rights[CALLER] = rights
    caller.ticket = caller.client.submit_update(replace(later, home=OTHER), stage.now)
    caller.result()
    assert Status.ACCEPTED not in caller.ambush()


def test_an_offer_that_its_session_has_superseded_holds_up_no_later_update() -> None:
    stage, caller = _waiting(late_for=ALL)
    stage.leave(FRONT)
    caller.client.cancel(caller.ticket, stage.now)
    offer = caller.offers[0]
    newer = stage.update(b"newer", session=offer.session, sequence=offer.sequence + 1)
    assert stage.send(CALLER, newer, (HOME,), ALL) == [Status.ACCEPTED] * 6
    caller.ticket = caller.client.submit_update(appending([HOME], b"later"), stage.now)
    assert caller.result() == ("ok", (1,))
    assert VOID in caller.methods
    assert not caller.client._context.offers
    assert Status.ACCEPTED not in caller.ambush()


def test_a_refusal_stays_a_refusal() -> None:
    stage = Stage()
    stage.rights[CALLER] = READ_ONLY
    caller = Caller(stage, appending([HOME], b"caller"))
    with pytest.raises(OperationRefused):
        caller.result()
    assert caller.offers


UNOFFERED: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "fenced": ({"only_if": lambda: True}, {}),
    "numbered by its caller": ({"session": b"s" * 16, "sequence": 7, "is_first_try": True}, {}),
    "two known objects": ({"objects": ((HOME, LEDGER), (OTHER, LEDGER))}, {}),
    "protocol 18": ({}, {"limits": BEFORE_RIDERS}),
}


@pytest.mark.parametrize("update", UNOFFERED)
def test_some_updates_wait_without_an_offer(update: str) -> None:
    fields, options = UNOFFERED[update]
    caller = Caller(Stage(), replace(appending([HOME], b"caller"), **fields), **options)
    caller.step()
    assert (caller.client.counters["waits in queue"], caller.offers) == (1, [])


def test_an_update_that_may_create_its_private_session_object_is_not_offered() -> None:
    """The no-op could not cancel it."""
    private = PRIVATE_RANGES[0] << HASH_BITS | HOME
    stage = Stage()
    stage.join(LAST, ticket=0, obj=private)
    caller = Caller(stage, appending([private], b"caller", fresh=[private]), queues=False)
    while not caller.client.counters["waits in queue"]:
        caller.step()
    caller.step()
    assert caller.offers == []


@pytest.mark.parametrize("accepting", [0, 3])
def test_an_update_that_may_have_run_is_not_offered(accepting: int) -> None:
    """A wait that leaves no doubt about the offer would be taken to show that the update has not run."""
    stage = Stage()
    stage.leave(FRONT, servers=range(accepting))
    caller = Caller(stage, appending([HOME], b"caller", fresh=[HOME]), queues=False)
    while not caller.client.counters["waits in queue"]:
        caller.step()
    caller.step()
    assert bool(caller.offers) == (accepting == 0)
