"""A replica fetches its damaged objects again (docs/internals/lost-data.md, "Repairing damaged objects")."""

from types import SimpleNamespace

import pytest

from qunfs.admin.salvage import dated, origin_of
from qunfs.maintenance.dump.version_choice import Disk
from qunfs.protocol.model.history import ZERO_HISTORY, ReplicaHistory, method
from qunfs.protocol.model.messages import TOMBSTONE, Status, Type
from qunfs.protocol.replica import sibling_records
from qunfs.protocol.replica.startup_state import HAS_PAST
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.layout import HEADER, REAPED, STATE, key_of
from tests.protocol.adversaries.damage import ALL, BARRIER, BESIDE_A, COPY, FIVE, METHOD, Damage
from tests.protocol.adversaries.forgetting import without
from tests.simulation.scripted import A, B


@pytest.fixture
def stage() -> Damage:
    return Damage()


@pytest.mark.parametrize("b", [0, 1])
def test_servers_repair_different_objects_at_once(b) -> None:
    stage = Damage(b)
    for server, obj in enumerate(stage.objects):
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
    stage.restart(0)
    stage.go(3.0, without(5))
    status = stage.replicas[0].status()
    assert (stage.knows(0, A), stage.knows(0, B), status["damaged_objects"], "stage" in status) == (0, 1, 1, 0)
    stage.go(3.0)
    assert stage.held(A)[0].head == stage.first[A]


def test_a_lone_server_erases_nothing() -> None:
    stage = Damage(b=0, t=0)
    stage.damage(0, A)
    assert (stage.stores[0].damaged, stage.is_whole(0)) == ({A}, True)


def test_rows_that_no_peer_can_supply_stay_and_hold_up_no_other_repair(stage) -> None:
    stage.stores[0].checkpoint()
    rows = dict(stage.rows[0].scan(key_of(STATE, A), key_of(STATE, A + 1)))
    for server in FIVE:
        stage.damage(server, A)
    stage.go(1.0)
    stage.damage(0, B)
    stage.go(3.0)
    stage.sweep(0)
    assert {stage.rows[0].get(key) == value for key, value in rows.items()} == {True}
    assert (stage.knows(0, B), stage.replicas[0].counters["damage_repairs"]) == (True, 2)


@pytest.mark.parametrize("skew_s", [-86400.0, 86400.0])
def test_a_repair_waits_for_a_wrong_clock_to_be_corrected(stage, skew_s) -> None:
    stage.skews[0] = skew_s
    stage.damage(0, A)
    stage.go(1.0)
    assert stage.knows(0, B)
    stage.skews[0] = 0.0
    stage.sweep(0)
    stage.go(1.0)
    assert stage.knows(0, A)


def test_repairs_go_on_after_all_clocks_were_set_back(stage) -> None:
    def set_clocks(skew_s: float) -> None:
        for server in ALL:
            stage.skews[server] = skew_s

    set_clocks(30 * 86400.0)
    stage.damage(0, A)
    stage.go(1.0)
    set_clocks(0.0)
    for repairs in (2, 3):
        stage.damage(0, A)
        stage.go(1.0)
        assert (stage.knows(0, A), stage.knows(0, B)) == (False, True), "the peers would not confirm it yet"
        stage.go(10.0)
        stage.sweep(0)
        stage.go(1.0)
        assert (stage.knows(0, A), stage.replicas[0].counters["damage_repairs"]) == (True, repairs)


def since_empty(stage: Damage) -> tuple[int, int]:
    status = stage.replicas[0].status()
    return status["empty_in_incarnation"], status["repairs_since_empty"]


def test_a_store_remembers_when_it_was_empty_and_its_repairs(stage) -> None:
    assert since_empty(stage) == (0, 0)
    for _ in range(2):
        stage.damage(0, A)
        stage.go(1.0)
    stage.restart(0)
    assert since_empty(stage) == (0, 2)
    stage.lose(0)
    stage.go(6.0)
    rebuilt = stage.replicas[1].status()["lives"][0][0]
    assert since_empty(stage) == (rebuilt, 0)
    stage.damage(0, A)
    assert stage.stores[0].note(b"since empty") == rebuilt.to_bytes(8, "big") + bytes(7) + b"\x01"


def test_a_disk_that_returns_does_not_pass_for_the_empty_one(stage) -> None:
    def without_gossip(_sender, _receiver, payload):
        return None if payload[0] == Type.INCARNATIONS_REPLY else payload

    def only_gossip_with_0(sender, receiver, payload):
        return payload if payload[0] == Type.INCARNATIONS_REPLY and 0 in (sender, receiver) else None

    real = stage.rows[0]
    stage.put_back(0, MemoryRows())
    stage.go(2.0, without_gossip)
    stage.put_back(0, real)
    stage.go(2.0, only_gossip_with_0)  # It confirms the abandoned incarnation while it is still asking.
    stage.go(2.0, without_gossip)
    stage.go(6.0)
    assert stage.replicas[1].status()["lives"][0][0] > 0
    assert since_empty(stage) == (0, 0)


def test_a_repair_by_protocol_16_is_reported(stage) -> None:
    stage.stores[0].set_note(b"repaired", b"1")
    stage.commit(0)
    stage.restart(0)
    assert since_empty(stage) == (0, 1)


def test_the_search_skips_tombstones_and_reports_its_progress(stage, monkeypatch) -> None:
    monkeypatch.setattr(sibling_records, "_PAGE", 1)
    stage.stores[0].checkpoint()
    for number in range(100):
        stage.rows[0].put(key_of(REAPED, (1 << 61) + number), b"")
    stage.commit = lambda server: stage.stores[server].commit()
    stage.damage(0, A)
    stage.go(3.0, without(5))
    assert stage.replicas[0].status()["objects_searched"] == len(stage.objects)


def test_a_tombstone_does_not_hold_up_the_search() -> None:
    store = SimpleNamespace(unreaped_histories=lambda after, most: ([(A, TOMBSTONE)], False))
    assert sibling_records.SiblingRecords(store, True).search({B}, ())


def test_one_search_finds_all_bad_headers(stage, monkeypatch) -> None:
    monkeypatch.setattr(sibling_records, "_PAGE", 1)
    stage.stores[0].checkpoint()
    for obj in (B, BESIDE_A):
        stage.stores[0]._forget_object(obj)
        stage.rows[0].put(key_of(HEADER, obj), b"short")
        stage.oracles.damaged(0, obj)
    stage.commit = lambda server: stage.stores[server].commit()
    stage.damage(0, A)
    for _ in range(20):
        stage.go(0.1)
        stage.sweep(0)
    assert (stage.is_whole(0), stage.replicas[0].counters["damage_repairs"]) == (True, 2)


def test_a_disk_that_a_repair_needs_is_not_given_up() -> None:
    stage = Damage(b=0)
    newest = stage.do(METHOD, [A], range(3), range(3))
    disk = stage.rows[1]
    stage.damage(0, A)
    stage.put_back(1, MemoryRows())
    stage.go(3.0)
    assert stage.replicas[1].lacks_data
    stage.put_back(1, disk)
    stage.go(3.0)
    assert stage.held(A)[0].head == newest


def test_a_successor_rebuilds_the_rest_beside_an_object_that_is_beyond_repair() -> None:
    stage = Damage(b=0)
    stage.do(METHOD, [A], range(3), range(3))
    stage.damage(0, A)
    stage.lose(1)
    stage.stores[1].set_note(HAS_PAST, b"1")
    stage.go(3.0)
    assert (stage.knows(1, A), stage.knows(1, B)) == (False, True)


def test_salvage_takes_a_disk_under_repair_for_current_and_damaged(stage) -> None:
    def judged() -> Disk:
        return dated(stage.quorums, [(Disk(s, s), origin_of(stage.stores[s], 6)) for s in ALL])[0]

    stage.damage(0, A)
    assert judged() == Disk(0, 0, is_current=True, is_damaged=True)
    stage.go(1.0)
    assert judged() == Disk(0, 0, is_current=True, is_damaged=False)


def test_the_note_of_a_repair_keeps_its_bytes(stage) -> None:
    stage.damage(0, A)
    assert [stage.stores[server].note(b"repaired") for server in (0, 1)] == [b"1", b""]


def test_a_batch_is_answered_around_a_damaged_object(stage) -> None:
    stage.damage(0, A, repair=False)
    assert (stage.batch(), stage.replicas[0].counters["damaged_refused"]) == (2, 0)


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
        stage.restart(0)
    stage.go(3.0)
    assert stage.replicas[0]._startup.rebuild.some_unsettled() == (A, B)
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
        assert history.latest.lt >= barrier.lt
        assert (history.latest.kind, record in history) == (BARRIER, 0 in acceptors)


def test_holders_of_an_update_get_it_back_under_a_barrier(stage) -> None:
    record = stage.do(METHOD, [A, B], FIVE, range(3))
    stage.do(BARRIER, [A, B], FIVE, ALL)
    stage.damage(0, A)
    stage.damage(1, B)
    stage.go(3.0)
    assert (stage.held(A)[0].head, stage.held(B)[1].head) == (record, record)


@pytest.mark.pure
def test_a_record_that_the_sibling_drops_meanwhile_is_not_restored(stage) -> None:
    record = stage.do(METHOD, [A, B], FIVE, range(3))
    stage.damage(0, A)
    rebuild = stage.replicas[0]._startup.rebuild
    planned = []
    take_over = rebuild._take_over
    rebuild._take_over = planned.append
    while not planned:
        stage.go(0.1)
    assert planned[-1][A].history.head == record
    stage.stores[0].set_history(B, ReplicaHistory([stage.first[B]]))
    take_over(planned[-1])
    assert not stage.knows(0, A)


@pytest.mark.pure
@pytest.mark.parametrize("attempts", range(3))
def test_replies_from_before_a_sibling_moved_on_are_not_used(stage, attempts) -> None:
    record = stage.do(METHOD, [A, B], FIVE, range(3))
    stage.damage(0, A)
    rebuild = stage.replicas[0]._startup.rebuild
    planned = []

    def take_page() -> None:
        del rebuild._take_page
        rebuild._siblings._history = lambda _: ReplicaHistory([method(record.lt._replace(time=9), (B,), (record.lt,))])
        rebuild._attempts[A] = attempts
        rebuild._siblings.awaited[A] = [B]
        rebuild._take_page()
        planned.append(len(rebuild._plans))
        rebuild._take_over = lambda _: None

    rebuild._take_page = take_page
    stage.go(1.0)
    assert planned == [0]


def test_an_old_copy_on_another_sibling_holds_up_no_repair(stage) -> None:
    for kind, acceptors in ((METHOD, range(3)), (BARRIER, ALL), (COPY, ALL)):
        stage.do(kind, [A, B], FIVE, acceptors)
    record = stage.do(METHOD, [A, BESIDE_A], FIVE, range(3), client=2)
    stage.damage(0, A)
    stage.damage(1, BESIDE_A)
    stage.go(3.0)
    assert stage.held(A)[0].head == record


def test_a_finished_update_is_repaired_without_a_barrier(stage) -> None:
    record = stage.do(METHOD, [A, B], FIVE, FIVE)
    stage.damage(0, A)
    stage.go(3.0)
    assert stage.held(A)[0].latest == record


def test_a_server_gets_its_own_record_back_from_a_sibling(stage) -> None:
    record = stage.do(METHOD, [A, B], FIVE, range(3))
    stage.damage(0, A)
    stage.damage(1, B)
    stage.go(3.0)
    assert (stage.held(A)[0].head, stage.held(B)[1].head) == (record, record)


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
