"""The rules of read leases, with real replicas and clients in simulated time (docs/internals/leases.md)."""

from dataclasses import replace

import pytest

from qunfs.objects.own_type_ids import FIRST_OWN
from qunfs.protocol.client import read_leases as held
from qunfs.protocol.model.messages import IncarnationsReply, LeaseNotice, LeaseRenewal
from qunfs.protocol.model.operation import Credentials
from qunfs.protocol.model.read_leases import PERMISSIONS, TERM_S, permissions_id, precedes
from qunfs.protocol.replica import read_leases as granted
from qunfs.protocol.replica.state_machine import Origin
from tests.protocol.leasing import ALL, A, B, Cluster, Mount
from tests.support.harness import RIGHTS, Process, appending, fetching
from tests.support.ledgers import permissions_at, unpack


@pytest.fixture
def cluster():
    return Cluster()


@pytest.fixture
def reader(cluster):
    cluster.reader.lease(A, B)
    return cluster.reader


@pytest.mark.parametrize("objects", [(B,), (1, B)])
def test_an_update_recalls_the_leases_on_its_objects_only(cluster, reader, objects):
    assert cluster.writer.write(*objects) < 0.005
    assert (reader.cached(A), reader.cached(B)) == (0, None)


def test_a_reader_that_is_cut_off_delays_one_update_until_its_term_is_over(cluster, reader):
    reader.deaf_to = ALL
    reader.keep_reading()
    assert cluster.writer.write(A) < 0.605
    assert reader.cached() is None


def test_a_dead_reader_costs_one_wait_for_all_objects(cluster, reader):
    reader.is_stopped = True
    assert cluster.writer.write(A) + cluster.writer.write(B) < 0.605


def test_an_idle_reader_costs_nothing_and_revalidates_all_in_one_round_trip(cluster, reader):
    cluster.wait(0.6)
    cluster.writer.write(A)
    assert cluster.count("updates_delayed_by_leases") == 0
    assert reader.cached(B) is None
    cluster.wait(0.002)
    assert (reader.cached(A), reader.cached(B)) == (None, 0)


def test_a_term_counts_from_the_renewal_and_not_from_its_reply(cluster, reader):
    cluster.wait(0.6)
    reader.reply_s = TERM_S + 0.1
    reader.cached()
    cluster.wait(TERM_S + 0.06)
    cluster.writer.write(A)
    cluster.wait(0.05)
    assert reader.cached() is None


def test_a_lost_recall_ends_the_leases(cluster, reader):
    cluster.wait(0.6)
    cluster.writer.write(A)
    reader.deaf_to = ALL
    reader.cached()
    cluster.wait(0.3)
    reader.deaf_to = ()
    reader.cached()
    cluster.wait(0.002)
    assert reader.cached() is None


def test_a_repeated_grant_is_ignored(cluster):
    reader = cluster.reader
    reader.deaf_to = ALL
    reader.ask(A)
    reader.deaf_to = ()
    for message in reader.missed:
        reader.receive(*message)
    cluster.writer.write(A)
    for message in reader.missed:
        reader.receive(*message)
    assert not any(grantor.versions for grantor in reader.client.leases._grantors)


def test_a_liar_and_a_server_that_misses_the_update_keep_no_lease_alive(cluster, reader):
    cluster.writer.client.disconnected(1, cluster.now)
    cluster.replicas[0].leases = granted.GrantedLeases(6, cluster.replicas[0].counters)
    cluster.writer.write(A)
    assert reader.cached() is None


def test_a_liar_cannot_end_a_lease(reader):
    reader.receive(0, LeaseNotice(1 << 40, (A,), b"", float("nan")).pack())
    assert reader.cached() == 0


def test_leases_need_terms_from_a_quorum(cluster, reader):
    cluster.down = {4, 5}
    reader.keep_reading()
    cluster.wait(0.6)
    assert reader.cached() is None


@pytest.mark.parametrize("repair", ["adopted", "copy"])
def test_a_repair_recalls_too(cluster, reader, repair):
    """Three servers accept an update, which leaves the reader its lease from the other three."""
    reader.client.disconnected(0, cluster.now)
    reader.ask(A)
    cluster.writer.ask(A)
    cluster.down = {3, 4, 5}
    cluster.writer.client.disconnected(5, cluster.now)
    cluster.writer.client.submit_update(appending([A], b"x"), cluster.writer.now())
    cluster.writer.go_on()
    cluster.wait(0.01)
    cluster.writer.is_stopped = True
    cluster.down = ()
    assert reader.cached() == 0
    if repair == "copy":
        for replica in cluster.replicas.values():
            replica._adoption_rate.charge(3, 0, 1e9, cluster.now)
    reader.keep_reading()
    other = Mount(cluster, 3)
    other.client.disconnected(5, cluster.now)
    assert unpack(other.ask(A).result[0].value) == ((b"x",),)
    assert cluster.count(repair)
    assert reader.cached() is None


def test_an_object_that_has_just_changed_is_not_leased(cluster, reader):
    cluster.writer.write(A)
    reader.ask(A)
    assert reader.cached() is None
    cluster.wait(granted.QUIET_S)
    reader.lease(A)


def test_the_only_writer_leases_what_it_has_just_changed(cluster, reader):
    for count in (1, 2):
        reader.write(A)
        reader.ask(A)
        assert reader.cached() == count
    assert cluster.count("lease_recalls") == 0
    cluster.writer.write(A)
    assert reader.cached() is None


def test_writers_that_take_turns_get_no_lease(cluster, reader):
    cluster.writer.write(A)
    reader.write(A)
    reader.write(A)
    reader.ask(A)
    assert reader.cached() is None
    cluster.wait(granted.QUIET_S)
    reader.write(A)
    reader.lease(A)


def test_an_own_update_returns_the_lease_without_a_recall(cluster, reader):
    reader.write(A)
    assert (reader.cached(), cluster.count("lease_recalls")) == (None, 0)


@pytest.mark.parametrize("is_overtaken", [False, True])
def test_a_grant_that_crosses_an_own_update_does_not_outlive_it(cluster, is_overtaken):
    mount = cluster.reader
    mount.lease(A)
    if is_overtaken:
        mount.request_s = 0.02
    else:
        mount.client.submit_query([fetching([A])], mount.now())
    ticket = mount.client.submit_update(appending([A], b"x"), mount.now())
    mount.go_on()
    if is_overtaken:
        mount.request_s = 0.0005
        mount.lease(A)
    mount.finish(ticket)
    assert mount.cached() is None


def permissions(mount, *, asks=False):
    """Return the permissions of A that the leases show, or None."""
    if asks:
        mount.ask(A, method=PERMISSIONS)
    answer = mount.client.leased_answer(replace(fetching([A]), method=PERMISSIONS), mount.now())
    mount.go_on()
    return answer and answer.value


@pytest.mark.parametrize("writer", ["writer", "reader"])
def test_a_lease_on_permissions_lasts_until_they_change(cluster, writer):
    getattr(cluster, writer).write(A)
    assert permissions(cluster.reader, asks=True) == permissions_at(1)
    getattr(cluster, writer).write(A)
    assert (permissions(cluster.reader), cluster.count("lease_recalls")) == (permissions_at(2), 0)
    getattr(cluster, writer).write(A)
    assert permissions(cluster.reader) is None
    cluster.wait(granted.QUIET_S)
    assert permissions(cluster.reader, asks=True) == permissions_at(3) != permissions_at(2)


def test_a_lease_on_permissions_answers_no_other_query(cluster):
    assert permissions(cluster.reader, asks=True)
    cluster.writer.write(A)
    cluster.reader.ask(A)
    assert cluster.reader.cached() is None


def test_an_object_whose_id_is_that_of_a_lease_on_permissions_has_none(cluster):
    """The id of a user-defined object is such a one, and its rows must not be parsed as a directory's."""
    file = permissions_id(FIRST_OWN + A)
    cluster.reader.write(file)
    cluster.reader.lease(file)
    for _ in range(3):
        cluster.writer.write(FIRST_OWN + A)
    assert cluster.count("lease_recalls") == 0


def test_a_change_of_permissions_waits_for_a_reader_that_is_cut_off(cluster):
    for _ in range(2):
        cluster.writer.write(A)
    assert permissions(cluster.reader, asks=True)
    cluster.reader.deaf_to = ALL
    cluster.writer.write(A)
    assert permissions(cluster.reader) is None


def test_request_numbers_wrap_around():
    assert [precedes(*pair) for pair in ((1, 2), (2, 1), (2, 2), (2**32 - 1, 1), (1, 2**32 - 1))] == [1, 0, 0, 1, 0]


def test_restarted_servers_wait_out_the_terms_that_they_forgot(cluster, reader):
    reader.is_stopped = True
    for server in ALL:
        cluster.start_on(server, cluster.stores[server]).begin()
    cluster.wait(0.1)
    cluster.writer.write(A)
    assert reader.cached() is None


def test_a_successor_rebuilds_nothing_while_its_predecessor_s_terms_run(cluster):
    cluster.writer.write(A)
    cluster.start(0).begin()
    cluster.wait(TERM_S)
    assert cluster.replicas[0].status()["stage"] == "learning"
    assert cluster.history(0, A) != cluster.history(1, A)
    cluster.until(lambda: cluster.history(0, A) == cluster.history(1, A))


def test_a_new_incarnation_ends_the_leases_of_the_old_one(reader):
    for server in range(1, 6):
        reader.receive(server, IncarnationsReply((7, 0, 0, 0, 0, 0)).pack())
    assert [A in grantor.versions for grantor in reader.client.leases._grantors[:2]] == [False, True]


def test_a_closed_connection_keeps_its_term_and_is_then_forgotten(cluster, reader):
    for replica in cluster.replicas.values():
        replica.disconnected(reader.origin, cluster.now)
        replica.sweep(cluster.now, cluster.wall_ns)
    cluster.writer.write(A)
    assert reader.cached() is None
    for replica in cluster.replicas.values():
        replica.sweep(cluster.now, cluster.wall_ns)
        assert (replica.status()["read_leases"], replica.leases._readers) == (0, {})


def test_a_new_connection_has_none_of_the_old_leases(cluster, reader):
    cluster.wait(0.6)
    for server in ALL:
        reader.client.disconnected(server, cluster.now)
    cluster.writer.write(A)
    Process.__init__(reader, cluster, reader.client, Origin(False, 2, 99))
    reader.keep_reading()
    cluster.wait(2)
    assert reader.cached() is None


def test_nobody_waits_for_a_reader_that_has_finished(cluster, reader):
    reader.client.leases.close()
    assert reader.cached() is None
    assert cluster.writer.write(A) < 0.005


# ---- rights


def test_an_answer_serves_only_its_own_user(reader):
    assert reader.cached(credentials=Credentials(7, 7)) is None


def test_a_refused_query_earns_no_lease(cluster):
    cluster.rights[2] = replace(RIGHTS, uids=(5, 6))
    assert cluster.reader.ask(A).error is not None
    assert not any(replica.leases.count for replica in cluster.replicas.values())


@pytest.mark.parametrize("rights", [None, replace(RIGHTS, uids=(5, 6))], ids=["removed", "narrowed"])
def test_leases_end_with_the_rights(cluster, reader, rights):
    cluster.rights[2] = rights
    reader.keep_reading()
    cluster.wait(TERM_S)
    assert reader.cached() is None


def test_another_user_s_queries_do_not_keep_a_forbidden_answer_alive(cluster, reader):
    reader.keep_reading()
    for replica in cluster.replicas.values():
        replica._rights = {2: replace(RIGHTS, uids=(5, 6))}
        cluster.wait(TERM_S)
        reader.ask(A, credentials=Credentials(5, 5))
    assert reader.cached() is None


# ---- costs and limits


def test_a_far_mount_loses_its_leases_but_others_with_its_keys_do_not(cluster, reader):
    far = Mount(cluster, 2)
    objects = range(60, 300, 6)
    far.lease(*objects)
    far.request_s = far.reply_s = 0.075
    far.keep_reading()
    reader.keep_reading()
    assert sum(cluster.writer.write(obj) for obj in objects) < 0.45
    assert far.cached(objects[-1]) is None
    cluster.wait(1)
    assert reader.cached() == 0


def test_a_far_mount_that_keeps_leasing_leaves_budget_for_others_with_its_keys(cluster, reader):
    far = Mount(cluster, 2)
    far.request_s = far.reply_s = 0.075
    far.keep_reading()
    for obj in range(60, 180, 6):
        far.ask(obj)
        cluster.writer.write(obj)
    reader.ask(A)
    cluster.wait(0.2)
    assert reader.cached(A) == 0


@pytest.mark.parametrize("connections", [1, 256])
@pytest.mark.parametrize("ack_s", [0.02, 9])
def test_a_hoarder_gets_its_share_of_a_fifth_at_each_replica(cluster, connections, ack_s):
    leases = granted.GrantedLeases(6, cluster.replicas[0].counters)
    now = 0.0
    waited_s = 0.0
    for obj in range(1, 6000):
        origin = obj % connections
        began = now
        leases.renew(origin, 2, RIGHTS, LeaseRenewal(0, now), now)
        leases.grant(origin, obj, [(obj, b"")], now)
        while leases.recall([obj], "writer", obj, now):
            now += 0.02
            leases.renew(origin, 2, RIGHTS, LeaseRenewal(1 << 60 if now - began >= ack_s else 0, now), now)
        assert now - began < 0.6
        waited_s = waited_s + now - began
        now = now + 0.05
    assert 0 < 6 * waited_s / now < 0.2


def _far_readers(cluster, count, objects_of, are_one_client=False):
    """Return mounts, 20 to 100 ms away, that have leased some objects once and keep reading A."""
    readers = [Mount(cluster, 4 if are_one_client else 4 + number) for number in range(count)]
    for number, reader in enumerate(readers):
        reader.lease(A, *objects_of(number))
        reader.request_s = reader.reply_s = 0.05 - 0.04 * number / count
        reader.keep_reading()
    return readers


@pytest.mark.full
@pytest.mark.parametrize("are_apart", [False, True], ids=["the same objects", "each its own"])
@pytest.mark.parametrize("count", [1, 20])
def test_readers_that_have_listed_once_cost_a_writer_two_round_trips(count, are_apart):
    cluster = Cluster(30)
    objects = range(60, 1260, 6)
    waited_s = 0.0
    readers = _far_readers(cluster, count, lambda number: objects[number::count] if are_apart else objects)
    for obj in objects:
        waited_s += cluster.writer.write(obj) - 0.002
        cluster.wait(0.1)
    # Readers that hold the same objects are awaited together.
    assert waited_s < 2 * (sum(2 * reader.reply_s for reader in readers) if are_apart else 0.1) + 0.2
    cluster.wait(waited_s * 6 / 0.075 * are_apart)  # Separate delays exceed the bursts, and must be repaid.
    for reader in readers:
        reader.ask(A)
    assert [reader.cached(A) for reader in readers] == [0] * count


@pytest.mark.full
def test_a_reader_beside_a_slow_steady_writer_has_leases_on_what_does_not_change():
    cluster = Cluster(30)
    objects = range(60, 660, 6)
    hits = []
    (reader,) = _far_readers(cluster, 1, lambda _: objects)
    for obj in objects:
        cluster.writer.write(obj)
        cluster.wait(0.5)
        hits.append(reader.cached(A) == 0)
        reader.ask(A)
    assert all(hits[20:])


@pytest.mark.full
def test_a_far_reader_that_follows_a_changing_object_has_leases_on_the_others():
    cluster = Cluster(30)
    hits = []
    (reader,) = _far_readers(cluster, 1, lambda _: [B])
    for _ in range(20):
        cluster.writer.write(B)
        for _ in range(4):
            cluster.wait(0.4)
            hits.append(reader.cached(A) == 0)
            reader.ask(A, B)
    assert sum(hits) > 0.8 * len(hits)


def test_one_change_now_and_then_leaves_a_far_reader_its_other_leases():
    cluster = Cluster(30)
    objects = range(60, 84, 6)
    (reader,) = _far_readers(cluster, 1, lambda _: objects)
    for obj in objects:
        cluster.writer.write(obj)
        cluster.wait(10)
    assert reader.cached(A) == 0


@pytest.mark.parametrize("readers", [1, 20, 200])
def test_all_readers_together_get_a_tenth_however_often_they_lease(cluster, readers):
    """Each object has one reader, which answers after 0.1 s.  It may do so at another moment at each replica."""
    leases = granted.GrantedLeases(6, cluster.replicas[0].counters)
    now = 0.0
    waits = []
    for obj in range(1, 20_000):
        origin = obj % readers
        began = now
        leases.renew(origin, origin, RIGHTS, LeaseRenewal(1 << 60, now), now)
        leases.grant(origin, obj, [(obj, b"")], now)
        if leases.recall([obj], "writer", obj, now):
            now += 0.1
            leases.renew(origin, origin, RIGHTS, LeaseRenewal(1 << 60), now)
        waits.append(now - began)
        now += 0.5
    lasting = waits[len(waits) // 2 :]
    assert 0 < 6 * sum(lasting) / (sum(lasting) + 0.5 * len(lasting)) < 0.1


@pytest.mark.full
@pytest.mark.parametrize("are_one_client", [False, True])
def test_readers_that_keep_listing_share_one_burst(are_one_client):
    cluster = Cluster(30)
    objects = range(60, 1560, 6)
    waited_s = 0.0
    readers = _far_readers(cluster, 16, lambda _: objects[:20], are_one_client)
    began = cluster.now
    for place, obj in enumerate(objects):
        reader = readers[place % len(readers)]
        reader.client.submit_query([fetching([one]) for one in objects[place : place + 20]], reader.now())
        reader.go_on()
        waited_s += cluster.writer.write(obj) - 0.002
        cluster.wait(0.025)
    assert 0 < waited_s < 0.1 * (cluster.now - began)


@pytest.mark.parametrize(
    ("debtors", "asker", "changes", "is_refused"),
    [
        pytest.param([3, 4, 5], 2, 8, True, id="three clients"),
        pytest.param([2, 2, 2], 2, 8, True, id="its own client"),
        pytest.param([3, 4] * 5, 2, 8, False, id="two other clients"),
        pytest.param([3, 4, 5], 6, 8, False, id="it has delayed nobody"),
        pytest.param([3, 4, 5], 2, 0, False, id="few changes"),
    ],
)
def test_whose_debts_cost_a_reader_new_leases(cluster, debtors, asker, changes, is_refused):
    leases = granted.GrantedLeases(6, cluster.replicas[0].counters)
    now = 0.0
    leases.renew((asker, 1), asker, RIGHTS, LeaseRenewal(0, now), now)
    for obj, (client, ack_s) in enumerate([(2, 0.02), *((client, 0.09) for client in debtors)], 1):
        origin = (client, obj)
        leases.renew(origin, client, RIGHTS, LeaseRenewal(0, now), now)
        leases.grant(origin, 1, [(obj, b"")], now)
        leases.recall([obj], "writer", obj, now)
        now += ack_s
        leases.renew(origin, client, RIGHTS, LeaseRenewal(9), now)
    for obj in range(changes):
        leases.recall([50 + obj], "writer", obj, now)
    leases.renew((asker, 1), asker, RIGHTS, LeaseRenewal(9, now), now)
    leases.grant((asker, 1), 2, [(99, b"")], now)
    assert leases.count == (not is_refused)


def test_a_flood_of_renewals_does_not_recount_the_debts_each_time(cluster):
    leases = granted.GrantedLeases(6, cluster.replicas[0].counters)
    leases.renew("reader", 2, RIGHTS, LeaseRenewal(0, 0.0), 0.0)
    leases.grant("reader", 1, [(A, b"")], 0.0)
    assert leases.recall([A], "writer", 1, 0.0)
    recounts = set()
    for step in range(1000):
        leases.renew("flood", 3, RIGHTS, LeaseRenewal(0), step * 1e-4)
        recounts.add(leases._repaid_at)
    assert len(recounts) < 15


@pytest.mark.parametrize("event", ["tick", "sweep", "renew"])
def test_a_pause_of_the_replica_is_not_charged_to_readers(cluster, event):
    leases = granted.GrantedLeases(6, cluster.replicas[0].counters)
    leases.renew("reader", 2, RIGHTS, LeaseRenewal(0, 0.0), 0.0)
    leases.grant("reader", 1, [(A, b"")], 0.0)
    assert leases.recall([A], "writer", 1, 0.0)
    if event != "renew":
        getattr(leases, event)(60.0)
    leases.renew("reader", 2, RIGHTS, LeaseRenewal(9), 60.0)
    for origin in ("reader", "another with its keys"):
        leases.renew(origin, 2, RIGHTS, LeaseRenewal(9, 63.0), 63.0)
        assert leases._readers[origin].until > 63.5


def _write_beside_a_dead_reader(cluster, obj):
    dead = Mount(cluster, 2)
    dead.ask(obj)
    dead.deaf_to = ALL
    return cluster.writer.write(obj)


def test_a_hoarder_cannot_overdraw_its_burst(cluster):
    assert 0.5 < sum(_write_beside_a_dead_reader(cluster, obj) for obj in range(60, 90, 6)) < 0.7


def test_a_shortened_term_ends_first_at_the_reader(cluster):
    _write_beside_a_dead_reader(cluster, B)
    cluster.wait(4)
    reader = Mount(cluster, 2)
    reader.lease(A)
    reader.deaf_to = ALL
    assert cluster.writer.write(A) < 0.3
    assert reader.cached(A) is None


@pytest.mark.pure
@pytest.mark.parametrize(("limit", "value"), [("LEASES_MAX", 16), ("_TOTAL_MAX", 32)])
def test_a_replica_recalls_old_leases_to_stay_within_its_limits(cluster, reader, monkeypatch, limit, value):
    monkeypatch.setattr(granted, limit, value)
    for obj in range(60, 600, 6):
        reader.ask(obj)
        assert cluster.replicas[0].leases.count <= 16 + 3
    assert cluster.replicas[0].counters["lease_recalls"] == 3, "a scan makes room only once"
    cluster.wait(granted._EVICT_EVERY_S)
    for _ in range(2):
        reader.ask(594)
    assert (reader.cached(A), reader.cached(594)) == (None, 0)
    cluster.writer.lease(A)


@pytest.mark.pure
def test_a_client_drops_old_answers_to_stay_within_its_limit(reader, monkeypatch):
    monkeypatch.setattr(held, "_BYTES_MAX", 3 * held._BYTES_PER_ANSWER)
    reader.lease(18)
    assert (reader.cached(A), reader.cached(B)) == (None, 0)
