"""Operations that cannot finish end with an error, and those that still can keep waiting and record why."""

from collections.abc import Collection, Sequence
from copy import deepcopy
from random import Random

import pytest

from qunfs.protocol.client import repair
from qunfs.protocol.client.loss_check import shows_loss
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.client.state_machine import Client, Completion
from qunfs.protocol.model.classify import setup
from qunfs.protocol.model.errors import OutcomeUnknown, QunfsError, UnknownMethod, Unrepairable, cause_of
from qunfs.protocol.model.history import Kind
from qunfs.protocol.model.messages import SignedHistory, Status
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.quorum import QuorumSystem, threshold
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.scripted import ISOLATED, A, B, C, Scripted
from tests.support.harness import Harness, appending, fetching


class Servers(Harness):
    """Correct replicas whose disks can be copied, and which can lose their methods."""

    def __init__(self, quorums: QuorumSystem | None = None) -> None:
        self.disks: dict[int, MemoryRows] = {}
        self.sessions = 0
        super().__init__(quorums or threshold(1), clients=(1, 2))

    def start(self, server: int) -> Replica:
        return self.start_on(server, VersionStore(self.disks.setdefault(server, MemoryRows()), self.genesis))

    def drop_methods(self, servers: Collection[int]) -> None:
        for server in servers:
            signer = self.authenticators[server]
            self.replicas[server] = Replica(server, self.quorums, signer, Registry(), self.stores[server], self.rights)

    def client(self, index: int = 1) -> Client:
        self.sessions += 1
        client = self.new_client(Identity(index, self.sessions.to_bytes(16)), Random(self.sessions))
        self.connect(client, [server for server in range(self.quorums.n) if server not in self.down])
        return client

    def run(self, client: Client, index: int = 1, steps: int = 400) -> Completion | None:
        """Carry messages until an operation ends, or return None if it keeps waiting."""
        for _ in range(steps):
            if client.completions:
                return client.completions.pop()
            if not self.exchange(client, lambda to, payload: self.deliver(to, Origin(False, index, 1), payload)):
                self.pass_time(client)
                for server in set(self.replicas).difference(self.down):
                    self.spread(server, self.tick(server))
        return None

    def append(self, client: Client, objects: Sequence[int] = (A,), index: int = 1) -> Completion | None:
        self.operations += 1
        client.submit_update(appending(objects, b"%d" % self.operations), self.now)
        return self.run(client, index)

    def fetch(self, client: Client, obj: int = A) -> Completion | None:
        client.submit_query([fetching([obj])], self.now)
        return self.run(client)


def gone_back(moments: Sequence[int], work: Sequence[Sequence[int]] = ((A,),) * 20) -> Servers:
    """Return servers each of which has its disk from after that many updates of ``work``."""
    servers = Servers()
    client = servers.client(2)
    copies = {}
    for done, objects in enumerate(work, 1):
        servers.append(client, objects, 2)
        copies |= {server: deepcopy(servers.disks[server]) for server, at in enumerate(moments) if at == done}
    servers.disks = copies
    for server in copies:
        servers.start(server)
    return servers


def succeeds(done: Completion | None) -> bool:
    return done is not None and done.error is None


def errors_on(servers: Servers, objects: Sequence[int]) -> list[QunfsError | None]:
    """Read and update each object, and return the errors.  Fail if an operation keeps waiting."""
    errors = []
    for obj in objects:
        for done in (servers.fetch(servers.client(), obj), servers.append(servers.client(), (obj,))):
            assert done is not None
            errors.append(cause_of(done.error))
    return errors


# ---- repairs


@pytest.mark.parametrize("moments", [(3, 6, 9, 12, 15, 18), (4, 4, 4, 12, 18, 4), (18, 4, 4, 4, 12, 4)])
def test_an_object_of_servers_that_went_back_to_different_moments_gives_an_error(moments: Sequence[int]) -> None:
    servers = gone_back(moments)
    client = servers.client()
    for done in (servers.append(client), servers.fetch(servers.client()), servers.append(client)):
        assert done is not None
        assert isinstance(cause_of(done.error), Unrepairable)
    assert succeeds(servers.append(client, (B,)))


@pytest.mark.parametrize("seed", range(8))
def test_no_operation_waits_for_ever_whatever_the_moments(seed: int) -> None:
    chance = Random(seed)
    work = [chance.sample((A, B, C), chance.randint(1, 3)) for _ in range(12)]
    servers = gone_back([chance.randint(1, len(work)) for _ in range(6)], work)
    assert all(error is None or isinstance(error, Unrepairable) for error in errors_on(servers, (A, B, C)))


def test_one_server_that_is_ahead_and_one_that_is_down_are_waited_for() -> None:
    servers = gone_back((18, 4, 4, 4, 4, 4))
    servers.down = {5}
    client = servers.client()
    assert servers.append(client) is None
    assert not client.is_overtaken()
    servers.down = set()
    client.connected(5, servers.now)
    assert succeeds(servers.run(client))


@pytest.mark.parametrize(
    ("moments", "work"),
    [
        pytest.param((4, 10, 3, 4, 10, 3), "CBA CBA C CBA A CAB CAB CA ACB B", id="a source with one holder"),
        pytest.param((4, 4, 4, 7, 1, 8), "BC C A CA ABC BA B CBA", id="no step"),
        pytest.param((4, 5, 1, 2, 2, 2), "EA ED CBD BE E", id="refusals on different objects"),
    ],
)
def test_updates_of_several_objects_end_too(moments: Sequence[int], work: str) -> None:
    servers = gone_back(moments, [[A + "ABCDE".index(letter) for letter in word] for word in work.split()])
    assert any(isinstance(error, Unrepairable) for error in errors_on(servers, range(A, A + 5)))


@pytest.mark.parametrize("has_step", [False, True])
def test_histories_of_different_times_in_the_cache_are_no_loss(has_step: bool) -> None:
    """Three are from before other clients finished the repair and went on, and two from afterwards."""
    world = Scripted((A,), liar=False)
    client = world.client()
    world.connect(client)

    def cache(servers: Sequence[int]) -> None:
        for server in servers:
            client._context.cache.note((A,), (SignedHistory(world.history(server, A), b""),), 1 << server, {})

    world.send(world.request(Kind.METHOD, (A,)), range(5))
    world.send(world.request(Kind.METHOD, (A,)), (0, 1))
    world.send(world.request(Kind.BARRIER, (A,)), range(5))
    cache(range(5))
    stale = setup(world.quorums, world.request(Kind.COPY, (A,))).candidate
    for kind in (Kind.COPY, Kind.METHOD, Kind.METHOD):
        assert world.send(world.request(kind, (A,)), range(5)) == [Status.ACCEPTED] * 5
    cache((0, 1))
    client._submit(repair._check_for_loss(client._context, frozenset([A]), A, stale if has_step else None), world.now)
    done = world.drive(client, lambda server, payload: world._answer(server, ISOLATED, payload))
    assert done.error is None
    assert isinstance(done.result, repair.JointRead)


@pytest.mark.parametrize("lie", ["old", "new"])
def test_a_liar_and_a_server_that_lags_are_no_loss(lie: str) -> None:
    servers = Servers()
    client = servers.client()
    moments = []
    for _ in range(6):
        servers.append(client)
        moments.append(servers.history(0, A))
    old, present, new = moments[0], moments[2], moments[5]
    shown = {A: dict(enumerate([present] * 4 + [old, old if lie == "old" else new]))}
    assert not shows_loss(servers.quorums, shown, None, shown)


# ---- methods


def test_a_method_that_leaves_no_quorum_gives_an_error() -> None:
    servers = Servers()
    servers.drop_methods(range(6))
    done = servers.append(servers.client())
    assert done is not None
    assert isinstance(done.error, UnknownMethod)


def test_an_update_that_the_other_servers_have_accepted_is_in_doubt() -> None:
    servers = Servers()
    servers.drop_methods((0, 1))
    done = servers.append(servers.client())
    assert done is not None
    assert isinstance(done.error, OutcomeUnknown)
    assert isinstance(done.error.refusal, UnknownMethod)


def test_a_method_that_a_quorum_has_is_waited_for_and_the_server_without_it_is_named() -> None:
    servers = Servers()
    servers.drop_methods((3,))
    servers.down = {0}
    client = servers.client()
    assert servers.append(client) is None
    assert client.without_method() == 1 << 3
    assert not client.is_overtaken()
    servers.down = set()
    client.connected(0, servers.now)
    assert succeeds(servers.run(client))
    assert client.without_method() == 0


def test_more_than_t_servers_may_lack_a_method_if_the_others_are_a_quorum() -> None:
    servers = Servers(threshold(1, 1, 9))
    first = A % 9
    servers.drop_methods((first, first + 1))
    client = servers.client()
    assert succeeds(servers.fetch(client))
    assert succeeds(servers.append(client))


# ---- rivals


@pytest.mark.parametrize(("author", "holders", "is_blamed"), [(1, 5, True), (1, 1, False), (ISOLATED, 5, False)])
def test_others_are_blamed_only_for_records_that_a_correct_server_shows(
    author: int, holders: int, is_blamed: bool
) -> None:
    world = Scripted((A,), liar=False)
    client = world.client()
    world.connect(client, range(5))
    client.submit_update(world.appending((A,), b"first"), world.now)
    world.finish(client)
    world.send(world.request(Kind.METHOD, (A,), client=author), range(holders))
    client.submit_update(world.appending((A,), b"second"), world.now)
    world.exchange(client, lambda server, payload: world._answer(server, ISOLATED, payload))
    assert client.counters["retries"] == 1
    assert client.is_overtaken() == is_blamed
