"""The rules that simulated runs, whose clients are correct and whose values are few, do not reach."""

from contextlib import closing, suppress
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from qunfs import cluster
from qunfs.cluster.signatures import ClientSignatures
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import LocalError, MalformedMessage, OperationRefused
from qunfs.protocol.store.interface import MemoryRows
from qunfs.registers import messages
from qunfs.registers.channels import ReliableChannels
from qunfs.registers.client import RegisterClient, Unsettled
from qunfs.registers.limits import READ_TRIES, WINDOW
from qunfs.registers.records import VARIANT_BYTES, key_of, latest_time, new_record
from qunfs.registers.rounds import Round
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table, cost
from qunfs.registers.value_selection import record_read, time_to_exceed
from qunfs.registers.variants import a_masking, all_variants, self_timed_masking, u_dissemination, u_masking
from qunfs.server.registers import RegisterService
from tests.support.register_liars import Keys
from tests.support.simulated_clock import WALL_ORIGIN_NS as NOW

SIGNED = u_dissemination(1)
X = key_of(SIGNED, b"x")
Y = key_of(SIGNED, b"y")


def record(time, value=b"v", writer=1, key=X, signer=None):
    return new_record(key, time, writer, value, Keys(signer or writer))


def store(server, stored, client=1, key=X, wall_ns=NOW):
    return messages.parse_reply_untrusted(server.step(client, messages.pack_store(1, key, stored), wall_ns))[1]


@pytest.fixture
def server():
    """Each client may have one small register."""
    return RegisterServer(Table(MemoryRows()), (1, 2), Keys(), cost(X, len(record(1))) + 10)


def test_the_sizes_are_the_papers():
    variants = all_variants(3, 1, 1.0).values()
    sizes = [(v.n, v.read_quorum(), v.read_quorum(True), v.write_quorum()) for v in variants]
    assert sizes == [(7, 4, 4, 0), (10, 7, 7, 0), (10, 7, 7, 7), (13, 10, 10, 10), (5, 4, 2, 0), (8, 7, 5, 0)]
    assert len({key_of(variant, b"x") for variant in variants}) == 6


@pytest.mark.parametrize("arguments", [(-1, 0, 1.0), (1, 2, 1.0), (1, 0, 0.0), (1, 0, float("nan")), (40, 0, 1.0)])
def test_numbers_that_make_no_variant(arguments):
    with pytest.raises(LocalError):
        self_timed_masking(*arguments)


def test_there_is_always_a_later_time_to_write_at(server):
    assert store(server, record(2**64 - 1)) == messages.TOO_EARLY
    last = latest_time(NOW)
    assert store(server, record(last)) == messages.OK
    assert store(server, record(last + 1)) == messages.TOO_EARLY
    assert store(server, record(last + 1), wall_ns=NOW + 1000) == messages.OK


def test_clients_believe_just_the_times_that_some_correct_server_takes():
    at_a_fast_clock = latest_time(NOW + 600 * 10**9)
    records = [record(2**64 - 1), record(at_a_fast_clock), record(1)]
    assert time_to_exceed(SIGNED, X, records, Keys(), NOW) == at_a_fast_clock
    assert record_read(SIGNED, X, records, Keys(), NOW) == records[1]


def test_a_bad_signature_keeps_no_write_out(server):
    store(server, record(9, writer=2, signer=3), client=2)
    store(server, record(2))
    store(server, record(1))
    assert server.table.record(X) == record(2)


def test_what_a_correct_server_has_something_newer_than_is_not_read():
    revoked = record(2, signer=3)
    assert record_read(SIGNED, X, [revoked, revoked, record(1)], Keys(), NOW) is None


def test_who_may_write_what(server):
    assert store(server, record(1, writer=3), client=3) == messages.READ_ONLY
    for wrong in (record(1, writer=2), record(1) + b"more"):
        with pytest.raises(MalformedMessage):
            store(server, wrong)
    assert server.table.record(X) == b""


def test_a_register_counts_against_its_last_writer(server):
    assert [store(server, record(1)), store(server, record(2))] == [messages.OK] * 2
    assert store(server, record(3, bytes(20))) == store(server, record(1, key=Y), key=Y) == messages.OVER_QUOTA
    assert store(server, record(3, writer=2), client=2) == store(server, record(1, key=Y), key=Y) == messages.OK


def test_a_full_disk_takes_what_does_not_grow(server):
    store(server, record(1))
    server.is_full = True
    assert [store(server, record(2, b"vv")), store(server, record(2))] == [messages.DISK_FULL, messages.OK]


def test_only_what_is_stored_counts_as_acknowledged():
    storing = Round(SIGNED, 1, messages.pack_store(1, X, record(1)), 0.0)
    for each, status in enumerate((messages.OK, messages.OK, messages.TOO_EARLY, messages.DISK_FULL)):
        storing.note(each, status, b"")
    assert (storing.is_complete(), storing.is_refused()) == (False, False)
    storing.note(2, messages.DISK_FULL, b"")
    assert storing.is_refused()


def test_the_bound_passes_only_while_the_client_listens():
    reading = Round(self_timed_masking(1, 0, 1.0), 1, messages.pack_question(messages.READ, 1, X), 0.0)
    for now in range(10, 200, 10):
        reading.tick(float(now))
    while reading.needed() == 3:
        reading.tick(now := reading.next_tick())
    assert (reading.needed(), now) == (2, 191.0)


def test_every_server_has_the_whole_bound_to_reply_in():
    client = RegisterClient(self_timed_masking(2, 1, 0.01), 1, Keys(1))
    client.submit_read(b"x", 0.0)
    assert len(client.take_output()[0]) == 6


@pytest.mark.parametrize("agree_at", [2, READ_TRIES, None])
def test_a_read_without_witnesses_asks_again_but_not_for_ever(agree_at):
    client = RegisterClient(a_masking(1), 1, Keys(1))
    client.submit_read(b"x", 0.0)
    for attempt in range(1, (agree_at or READ_TRIES) + 1):
        outgoing, completions = client.take_output()
        assert not completions
        for each, payload in outgoing:
            _, number, key, _, _ = messages.parse_request_untrusted(payload)
            held = record(9 if attempt == agree_at else each, key=key)
            client.receive(each, messages.pack_reply(number, messages.OK, held), attempt - 0.5)
        client.tick(float(attempt))
    (done,) = client.take_output()[1]
    assert done.result == b"v" if agree_at else isinstance(done.error, Unsettled)


def test_channels_keep_the_newest_write_of_each_register_and_no_more_than_they_may():
    outgoing = []
    channels = ReliableChannels(2, outgoing, cost(X, len(record(1))))
    for time in (*range(2, 101), 1):
        channels.send(time, X, record(time), 0.0)
        channels.acknowledged(0, time, 0.0)
    assert sum(to == 1 for to, _ in outgoing) == WINDOW
    with pytest.raises(OperationRefused, match=r"wait for the servers \[1\]"):
        channels.send(101, Y, record(1, key=Y), 0.0)
    outgoing.clear()
    channels.resend(1, 0.0)
    assert outgoing == [(1, messages.pack_store(100, X, record(100)))]
    channels.acknowledged(1, 100, 0.0)
    assert channels.lacking(100) == []
    channels.send(102, Y, record(1, key=Y), 0.0)


@pytest.mark.full
@pytest.mark.pure
def test_a_write_is_on_the_disk_before_it_is_acknowledged(tmp_path):
    made = cluster.create(tmp_path, b=0)
    made.data_directory(0).mkdir()
    service = RegisterService(made, 0, "sync")
    told = []
    connection = SimpleNamespace(peer=Peer("client", 1), send=lambda _: told.append(service.fsyncs()))
    for time in (1, 2):
        service.take(connection, messages.pack_store(time, X, record(time)), 0.0, NOW)
    before = service.fsyncs()
    service.answer(0.0)
    service.close()
    assert told == [before + 1] * 2


@pytest.mark.pure
def test_the_table_is_scanned_for_foreign_registers_only_once():
    rows = Mock(wraps=MemoryRows())
    own = (b"x",)
    table = Table(rows)
    assert not table.has_other_than(own)
    for key, expected in ((X, False), (Y, True), (X, True)):
        table.put(key, record(1, key=key))
        table.commit()
        assert table.has_other_than(own) is expected
    assert rows.scan.call_count == 1
    assert Table(rows).has_other_than(own)


@pytest.mark.full
def test_a_signature_is_of_one_client_and_one_message(tmp_path):
    made = cluster.create(tmp_path, b=0)
    signature = ClientSignatures(made, "client-1").sign(b"m")
    reader = ClientSignatures(made)
    assert reader.verifies(1, b"m", signature)
    for wrong in ((2, b"m", signature), (99, b"m", signature), (1, b"n", signature), (1, b"m", signature[:9])):
        assert not reader.verifies(*wrong)


@pytest.mark.full
@pytest.mark.parametrize("variant", [SIGNED, u_masking(1)])
def test_damaged_messages_raise_nothing_but_malformed_message(server, variant):
    chance = Random(1)
    client = RegisterClient(variant, 1, Keys(1))
    completed = 0

    def damaged(payload):
        at = chance.randrange(len(payload))
        changed = payload[:at] + chance.randbytes(chance.randrange(3)) + payload[at + 1 :]
        return chance.choice((payload, payload, payload[:at], changed))

    for second in map(float, range(1000)):
        client.submit_read(b"x", second) if second % 2 else client.submit_write(b"x", b"v", second)
        client.tick(second)
        outgoing, completions = client.take_output()
        completed += len(completions)
        for each, payload in outgoing:
            with suppress(MalformedMessage):
                client.receive(each, damaged(server.step(1, damaged(payload), NOW)), second)
    assert completed > 500


@pytest.mark.parametrize(("squash", "status"), [("none", messages.OK), ("root", messages.READ_ONLY)])
def test_only_admin_clients_record_missing_blocks(tmp_path, squash, status):
    made = cluster.create(tmp_path, b=0)
    made.data_directory(0).mkdir()
    key = X[:VARIANT_BYTES] + b"contents/missing"
    with closing(
        RegisterService(replace(made, clients=(replace(made.client(), squash=squash),)), 0, "async")
    ) as service:
        reply = service._reply(1, messages.pack_store(1, key, record(1, key=key)), 0.0, NOW)
    assert messages.parse_reply_untrusted(reply)[1] == status
