"""The rules of qunfs/protocol/replica/abandoned_record_limit.py."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.scan_reports import abandoning, abandoning_lines
from qunfs.base.steps import text_of
from qunfs.client.delegation.caching_client import Mode
from qunfs.objects.ids import FIRST_COUNTER, ROOT
from qunfs.protocol.model.classify import Request
from qunfs.protocol.model.history import ZERO_HISTORY, Kind, ObjectHistorySet
from qunfs.protocol.model.lease import OPEN, new_lease, object_of
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import NO_ARGUMENT, VOID, Operation
from qunfs.protocol.replica import abandoned_record_limit
from qunfs.protocol.replica.state_machine import Origin
from qunfs.protocol.store.versions import VersionStore
from tests.simulation.scripted import with_barrier_at
from tests.support.delegation_calls import DIR, USER, chmod, create, file, remove
from tests.support.delegation_harness import QUORUMS, USERS, DelegationHarness
from tests.support.records import view_of

pytestmark = pytest.mark.pure

FEW = 10
ABANDONER = 3


@pytest.fixture(autouse=True)
def _small_allowance(monkeypatch):
    monkeypatch.setattr(abandoned_record_limit, "ALLOWANCE", FEW)


def _update(stage, obj, method=VOID, kind="attr", lease=b""):
    session = obj.to_bytes(16)
    operation = Operation(
        (obj,), (kind,), method, DEFAULT_LIMITS.protocol, NO_ARGUMENT, USER, stage.wall_ns, obj, session, 1, lease=lease
    )
    return Request(Kind.METHOD, ABANDONER, session, operation, (ObjectHistorySet(obj, ()),))


def _open_lease(stage, number):
    lease = new_lease(ABANDONER, number.to_bytes(3), 1)
    return _update(stage, object_of(lease), OPEN, "lease", lease)


def _barrier(stage, number):
    """Server 5 has made up a record."""
    obj = file(number)
    histories = {**dict.fromkeys(range(4), ZERO_HISTORY), 5: with_barrier_at(ZERO_HISTORY, 1, obj)}
    return Request(Kind.BARRIER, ABANDONER, bytes(16), None, (view_of(obj, histories),))


WAYS = {
    "void": lambda stage, number: _update(stage, file(number)),
    "own type": lambda stage, number: _update(stage, (5 << 61) + number, kind="own"),
    "counter": lambda stage, number: _update(stage, file(number), "counter.increment", "counter"),
    "wrong type": lambda stage, number: _update(stage, file(number), "counter.increment", "attr"),
    "lease": _open_lease,
    "barrier": _barrier,
}


def _taken(stage, way, numbers, servers=(0,)):
    """On how many ids the first of some servers has a record, after they were sent a request for each."""
    requests = [way(stage, number) for number in numbers]
    for request in requests:
        for server in servers:
            stage.deliver(server, Origin(False, ABANDONER, 99), stage.signed(request, server))
    return sum(stage.history(servers[0], request.views[0].obj) != ZERO_HISTORY for request in requests)


def _counted(stage, client):
    return [sum(n for who, n, _ in one.status()["litter"] if who == client) for one in stage.replicas.values()]


@pytest.mark.parametrize("way", WAYS)
def test_a_client_has_an_allowance_and_then_one_id_a_second(stage, way):
    stage.rights[ABANDONER] = replace(USERS, read_write=way != "barrier")
    assert _taken(stage, WAYS[way], range(1, 30)) == FEW
    stage.now += 3
    assert _taken(stage, WAYS[way], range(30, 60)) == 3


def test_a_restart_gives_no_new_allowance(stage):
    _taken(stage, WAYS["void"], range(1, 30))
    stage.replicas[0].announce_start(stage.now)
    stage.commit(0)
    stage.start_on(0, VersionStore(stage.stores[0]._rows, stage.genesis))
    assert _taken(stage, WAYS["void"], range(30, 60)) == 0


def test_a_clock_that_is_set_back_stops_nobody_for_long(stage):
    _taken(stage, WAYS["void"], range(1, 30))
    stage.skews[0] = -500
    assert _taken(stage, WAYS["void"], [30]) == 0
    stage.now += 10
    assert _taken(stage, WAYS["void"], [31]) == 1


def test_real_objects_cost_nothing_even_if_they_are_removed_at_once(stage):
    holder = stage.holder(Mode.ASYNC)
    for number in range(10, 10 + 3 * FEW):
        assert holder.do(create(DIR, b"brief", file(number))).ok
        assert holder.do(remove(DIR, b"brief", file(number))).ok
    assert holder.flush().error is None
    assert max(_counted(stage, 1)) == 1, "its lease object"
    counters = range(FIRST_COUNTER, FIRST_COUNTER + 3 * FEW)
    assert _taken(stage, lambda _, obj: _update(stage, obj, "counter.increment", "counter"), counters) == 3 * FEW


def test_a_repair_costs_nothing_at_a_replica_that_has_missed_the_object(stage):
    def repair(stage, number):
        return stage.showing(Kind.BARRIER, [stage.view(file(number), range(5))], ABANDONER)

    _taken(stage, WAYS["void"], range(1, FEW + 1), servers=(1, 2))
    _taken(stage, WAYS["void"], range(30, 60))
    assert _taken(stage, repair, range(1, FEW + 1)) == FEW


def test_a_creation_that_comes_after_all_is_paid_back(stage):
    _taken(stage, _barrier, [1], servers=range(5))
    assert _counted(stage, ABANDONER) == [1, 1, 1, 1, 1, 0]
    assert stage.other.do(create(ROOT, b"new", file(1))).ok
    assert _counted(stage, ABANDONER)[1:5] == [0] * 4


def _fail_in_groups(stage, rounds, succeeding=lambda _number: chmod(ROOT, 0o777)):
    """Each group has an update that succeeds, and three creations that fail."""
    assert stage.other.do(create(ROOT, b"taken", file(999))).ok
    for number in range(rounds):
        calls = [succeeding(number), *[create(ROOT, b"taken", file(1 + 3 * number + place)) for place in range(3)]]
        assert [stage.other.reply(one).ok for one in stage.other.queue(ROOT, *calls)] == [True, False, False, False]


def test_a_correct_client_beyond_its_allowance_is_only_slowed(stage):
    began = stage.now
    _fail_in_groups(stage, 8)
    assert max(_counted(stage, 2)) > FEW
    assert stage.now - began > max(_counted(stage, 2)) - FEW - 3


def test_creations_that_fail_beside_a_change_of_names_cost_nothing(stage):
    _fail_in_groups(stage, 8, lambda number: create(ROOT, b"%d" % number, file(500 + number)))
    assert (max(_counted(stage, 2)), stage.other.counters["groups"]) == (0, 8)


def test_a_client_that_abandons_records_holds_up_nobody_else(stage):
    _taken(stage, WAYS["void"], range(100, 130), servers=range(6))
    began = stage.now
    _fail_in_groups(stage, 2)
    assert stage.now - began < 0.1


def test_status_names_a_client_on_the_word_of_two_replicas_for_a_while(monkeypatch):
    monkeypatch.setattr(abandoned_record_limit, "ALLOWANCE", 1000)
    stage = DelegationHarness()
    clients = [SimpleNamespace(index=ABANDONER, name="guest")]
    cluster = SimpleNamespace(clients=clients, quorums=QUORUMS, directory=Path("c"))

    def named():
        answers = [stage.replicas[server].status() for server in range(4)]
        return abandoning(ClusterStatus(cluster, [*answers, None, {"litter": [1, (3, "x", 2), (3,)]}]), stage.wall_ns)

    _taken(stage, WAYS["void"], range(1, 600))
    _taken(stage, WAYS["void"], range(1, 500), servers=(1,))
    assert named() == {}
    _taken(stage, WAYS["void"], range(500, 511), servers=(1,))
    assert named() == {ABANDONER: 510}
    lines = abandoning_lines(cluster, named(), lambda *steps: text_of(steps, cluster.directory))
    assert lines[1].endswith("qunfs client remove c guest")
    stage.now += 86400
    assert named() == {}


def test_a_clock_that_was_far_ahead_leaves_no_debt(stage):
    stage.set_clocks(365 * 86400)
    _taken(stage, WAYS["void"], [1], servers=(0, 1))
    stage.set_clocks(0)
    assert _taken(stage, WAYS["void"], range(2, 30)) == FEW
    stage.replicas[1].sweep(stage.now, stage.wall_ns)
    assert [until < stage.wall_ns for _, _, until in stage.replicas[1].status()["litter"]] == [True]
