"""A replica fetches its damaged objects again (docs/internals/protocol.md, "Repairing damaged objects")."""

from dataclasses import replace

import pytest

from qunfs.protocol.model.history import ZERO_HISTORY, Kind
from qunfs.protocol.model.messages import Status
from tests.protocol.adversaries.forgetting import Forgetting, without
from tests.simulation.scripted import ISOLATED, A, B
from tests.support.harness import fetching

METHOD, BARRIER, COPY = Kind.METHOD, Kind.BARRIER, Kind.COPY
ALL, FIVE = range(6), range(5)
BESIDE_A = A + 12
"""An object with the same preferred quorum as A."""


class Damage(Forgetting):
    """Servers that have all accepted one update of each object."""

    def __init__(self, b: int = 1, t: int = 1) -> None:
        super().__init__([A, B, BESIDE_A], b, t)
        self.first = {obj: self.do(METHOD, [obj], range(self.quorums.q), self.benign) for obj in self.objects}

    def knows(self, server: int, obj: int) -> bool:
        return obj not in self.stores[server].damaged and super().knows(server, obj)

    def damage(self, server: int, obj: int, repair: bool = True) -> None:
        self.stores[server]._damage(obj)
        self.oracles.damaged(server, obj)
        if repair:
            self._post(server, self.replicas[server].sweep(self.now, self.wall_ns))
        self.commit(server)

    def batch(self) -> int:
        """Query two objects in one message, and return the number of answers."""
        client = self.client()
        self.connect(client, self.benign)
        client.submit_query([fetching([A]), fetching([BESIDE_A])], self.now)
        return len(self.result(client, lambda server, payload: self._answer(server, ISOLATED, payload)))


@pytest.fixture
def stage() -> Damage:
    return Damage()


@pytest.mark.parametrize("b", [0, 1])
@pytest.mark.parametrize("protocol", [15, 16])
def test_servers_repair_different_objects_at_once(b, protocol) -> None:
    stage = Damage(b)
    for server, obj in enumerate(stage.objects):
        stage.replicas[server].limits = replace(stage.replicas[server].limits, protocol=protocol)
        stage.damage(server, obj)
    stage.go(3.0)
    assert all(map(stage.is_whole, stage.benign))
    assert [stage.held(obj)[server].head for server, obj in enumerate(stage.objects)] == list(stage.first.values())


def test_a_forgotten_acceptance_counts_no_longer(stage) -> None:
    request = stage.showing(METHOD, [stage.shown(A, FIVE)], 1)
    late = {server: stage.signed(request, server) for server in (0, 1)}
    stage.take(request, [0])
    stage.damage(0, A)
    stage.go(3.0)
    assert stage.held(A)[0].head == stage.first[A]
    assert [stage._reply(server, 1, late[server], (A,)).status for server in late] == [Status.CULLED] * 2


def test_other_objects_are_served_while_a_repair_waits_across_a_crash(stage) -> None:
    stage.damage(0, A)
    stage.start(0)
    stage.go(3.0, without(5))
    status = stage.replicas[0].status()
    assert (stage.knows(0, A), stage.knows(0, B), status["damaged_objects"], "stage" in status) == (0, 1, 1, 0)
    stage.go(3.0)
    assert stage.held(A)[0].head == stage.first[A]


def test_a_lone_server_erases_nothing() -> None:
    stage = Damage(b=0, t=0)
    stage.damage(0, A)
    assert (stage.stores[0].damaged, stage.knows(0, B)) == ({A}, True)


def test_a_failing_disk_begins_few_incarnations(stage) -> None:
    for _ in range(8):
        stage.damage(0, A)
        stage.go(0.5)
    assert stage.replicas[0].counters["damage_repairs"] == 4


@pytest.mark.parametrize("second", ["disk", "row"])
def test_an_object_that_two_servers_lack_is_repaired(stage, second) -> None:
    newest = stage.do(METHOD, [A, B], FIVE, FIVE)
    stage.damage(0, A)
    stage.lose(1) if second == "disk" else stage.damage(1, A)
    stage.go(5.0)
    assert all(map(stage.is_whole, ALL))
    assert [stage.held(A)[server].head for server in (0, 1)] == [newest] * 2


def test_servers_that_lack_an_object_may_have_accepted_anything(stage) -> None:
    """Server 4 could be a liar that has completed the quorum."""
    stage.do(METHOD, [A], FIVE, range(4))
    stage.damage(0, A)
    stage.damage(1, A)
    stage.go(3.0)
    assert not stage.knows(0, A)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_record_on_a_kept_sibling_is_not_forgotten(stage, restarts) -> None:
    stage.do(METHOD, [A, B], FIVE, [0])
    stage.damage(0, A)
    if restarts:
        stage.start(0)
    stage.go(3.0)
    assert stage.replicas[0]._life.learning.some_unsettled() == (A, B)
    stage.do(METHOD, [A], range(1, 6), range(1, 6), client=2)
    stage.go(1.0)
    assert stage.is_whole(0)


@pytest.mark.parametrize("acceptors", [(2, 3, 4), (0, 1, 2, 3)], ids=["missed", "accepted"])
def test_an_update_that_no_quorum_can_finish_holds_up_no_repair(stage, acceptors) -> None:
    record = stage.do(METHOD, [A, B], FIVE, acceptors)
    barrier = stage.do(BARRIER, [A, B], FIVE, ALL)
    stage.damage(0, A)
    stage.damage(1, B)
    stage.go(3.0)
    for history in (stage.held(A)[0], stage.held(B)[1]):
        assert (history.latest, record in history) == (barrier, 0 in acceptors)


def test_a_repair_waits_for_read_leases(stage) -> None:
    leases = stage.replicas[0].leases
    stage.damage(0, A)
    leases.wait_out_unknown(stage.now + 3.0)
    stage.go(3.0)
    assert stage.held(A)[0] == ZERO_HISTORY
    stage.go(2.0)
    assert stage.is_whole(0)


@pytest.mark.parametrize("b", [0, 1])
def test_a_batch_of_queries_survives_damage_on_two_servers(b) -> None:
    stage = Damage(b)
    stage.damage(0, A, repair=False)
    stage.damage(1, BESIDE_A, repair=False)
    assert stage.batch() == 2


def test_a_batch_of_damaged_objects_still_gets_its_repairs() -> None:
    """With b = 0, one LATER could pass for a full reply, after which a client only asks again."""
    stage = Damage(b=0)
    for server, obj in enumerate((A, BESIDE_A)):
        stage.do(METHOD, [obj], range(3), [2, 3])
        stage.damage(server, obj, repair=False)
    assert stage.batch() == 2
