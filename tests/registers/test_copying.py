"""Listing registers and catching up: the services of several replicas in one process, on a controlled clock."""

import shutil
from collections import deque
from dataclasses import replace
from random import Random
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.cluster import resizing
from qunfs.cluster.register_rights import RegisterRights
from qunfs.cluster.resize_gate import ResizeGate
from qunfs.cluster.signatures import ClientSignatures
from qunfs.net.tls import Peer
from qunfs.protocol.model.errors import MalformedMessage
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.replica import startup_state
from qunfs.protocol.store.interface import MemoryRows
from qunfs.protocol.store.versions import VersionStore
from qunfs.registers import messages
from qunfs.registers.copy_client import CopyClient
from qunfs.registers.limits import PAGE_BYTES, TIMEOUT_S
from qunfs.registers.listing import Coverage
from qunfs.registers.messages import Page, pack_page, parse_page_untrusted
from qunfs.registers.records import key_of, new_record
from qunfs.registers.server import RegisterServer
from qunfs.registers.table import Table, cost
from qunfs.registers.value_selection import record_to_copy
from qunfs.registers.variants import a_dissemination, all_variants, u_dissemination, u_masking
from qunfs.server.register_catch_up import RegisterCatchUp
from qunfs.server.registers import REOPEN_S, RegisterService
from tests.support.register_liars import Keys
from tests.support.simulated_clock import WALL_ORIGIN_NS as NOW

pytestmark = pytest.mark.pure

SIGNED = u_dissemination(1)
X = key_of(SIGNED, b"x")
CLIENT = Peer("client", 1)


class Servers:
    """``liars`` maps a server to the function that gives its page after a key, or None for silence."""

    def __init__(self, made):
        self.made = made
        self.now = 0.0
        self.liars = {}
        self.lacks_data = set()
        self.running = {}
        self.stores = {server: VersionStore(MemoryRows(), {}) for server in range(made.n)}
        self._messages = deque()
        self._signer = ClientSignatures(made, "client-1")
        for server in range(made.n):
            made.data_directory(server).mkdir()
            self.stores[server].set_note(startup_state.OWN, b"has begun")
            self.start(server)
        self.run()

    def _link(self, server, peer):
        return SimpleNamespace(
            peer=Peer("server", peer),
            send=lambda payload: self._messages.append((server, peer, payload)),
        )

    def start(self, server):
        service = RegisterService(self.made, server, "async")
        catch_up = RegisterCatchUp(self.made, server, self.stores[server], service)
        self.running[server] = SimpleNamespace(service=service, catch_up=catch_up)
        for peer in set(range(self.made.n)) - {server}:
            catch_up.connected(self._link(server, peer))

    def stop(self, server):
        self.running.pop(server).service.close()

    def lose(self, server):
        self.stop(server)
        shutil.rmtree(self.made.registers_directory(server))
        self.start(server)

    def damage(self, damage, *servers):
        for server in servers:
            self.stop(server)
            damage(self.made.registers_directory(server))
        for server in servers:
            self.start(server)

    def run(self, seconds=1.0):
        for _ in range(int(seconds * 20)):
            self.now += 0.05
            for server, one in self.running.items():
                if self.now % 1 < 0.05:
                    one.catch_up.check_files()
                if self.now >= one.catch_up.due:
                    one.catch_up.step(self.now, NOW, server in self.lacks_data)
            while self._messages:
                self._deliver(*self._messages.popleft())

    def _deliver(self, sender, server, payload):
        if server not in self.running:
            return
        if payload[0] == messages.PAGE:
            self.running[server].catch_up.receive(self._link(server, sender), payload)
        elif server not in self.liars:
            self.running[server].service.take(self._link(server, sender), payload, self.now, NOW)
            self.running[server].service.answer(self.now)
        elif page := self.liars[server](payload[1:]):
            self._messages.append((server, sender, pack_page(page)))

    def ask(self, server, payload):
        replies = []
        service = self.running[server].service
        service.take(SimpleNamespace(peer=CLIENT, send=replies.append), payload, self.now, NOW)
        service.answer(self.now)
        return messages.parse_reply_untrusted(replies[0]) if replies else None

    def write(self, key, servers, value=b"v", time=1):
        record = new_record(key, time, 1, value, self._signer)
        for server in servers:
            assert self.ask(server, messages.pack_store(1, key, record))[1] == messages.OK
        return record

    def read(self, server, key=X):
        """Return the server's record, or None if it does not answer."""
        reply = self.ask(server, messages.pack_question(messages.READ, 1, key))
        return reply and reply[2]

    def lacks(self, server):
        return self.running[server].catch_up.status(self.now).get("lacks_registers")


@pytest.fixture
def servers(tmp_path):
    made = Servers(cluster.create(tmp_path, b=1, clients=2))
    yield made
    for server in list(made.running):
        made.stop(server)


def forgets(after):
    return Page(after, [], True, True)


def never_ends(after):
    key = key_of(SIGNED, b"%09d" % (int(after[4:] or 0) + 1))
    return Page(after, [(key, new_record(key, 1, 1, bytes(PAGE_BYTES), Keys(1)))], False, True)


def forges(after):
    keys = sorted([X, key_of(u_masking(1), b"x")])
    return Page(after, [(key, new_record(key, 9, 1, b"forged", Keys(1))) for key in keys], True, True)


def test_all_variants_survive_the_loss_of_each_disk_in_turn(servers):
    written = {}
    for variant in all_variants(1, 0, 1.0).values():
        for number in range(3):
            key = key_of(variant, b"%d" % number)
            written[key] = variant.n, servers.write(key, range(variant.write_quorum() or variant.n), bytes(40_000))
    for server in range(4):
        servers.lose(server)
        servers.run(0.05)
        assert (servers.read(server), servers.lacks(server)) == (None, "copying")
        servers.run(2.0)
        assert servers.lacks(server) is None
        for key, (n, record) in written.items():
            assert servers.read(server, key) == (record if server < n else b"")


@pytest.mark.parametrize("lie", [forgets, never_ends, forges, lambda _: None])
def test_a_liar_neither_hides_nor_forges_nor_stalls(servers, lie):
    masked = key_of(u_masking(1), b"x")
    records = [servers.write(X, (0, 1, 2)), servers.write(masked, range(5))]
    servers.liars[3] = lie
    servers.lose(0)
    servers.run(2 * TIMEOUT_S)
    assert [servers.read(0), servers.read(0, masked)] == records
    assert servers.read(0, key_of(SIGNED, b"%09d" % 1)) == b""


def test_a_slow_server_is_awaited_although_the_others_seem_enough(servers):
    record = servers.write(X, (0, 1, 2))
    servers.liars[1] = forgets
    servers.stop(2)
    servers.lose(0)
    servers.run(TIMEOUT_S / 2)
    assert servers.read(0) is None
    servers.start(2)
    servers.run(TIMEOUT_S)
    assert servers.read(0) == record


def test_a_peer_that_lacks_registers_too_is_no_witness(servers):
    record = servers.write(X, (0, 1, 2))
    servers.stop(2)
    servers.lose(0)
    servers.lose(1)
    servers.run(3 * TIMEOUT_S)
    assert [servers.read(0), servers.read(1)] == [None, None]
    servers.start(2)
    servers.run(TIMEOUT_S)
    assert [servers.read(0), servers.read(1)] == [record, record]


def test_servers_that_have_all_lost_their_registers_do_not_wait_for_each_other(servers):
    servers.write(X, range(4))
    for server in range(4):
        servers.lose(server)
    servers.run()
    assert [servers.read(server) for server in range(4)] == [b""] * 4


def test_a_variant_stays_unanswered_until_enough_of_its_servers_are_heard(servers):
    key = key_of(u_masking(1), b"x")
    record = servers.write(key, (0, 1, 2, 4))
    servers.stop(2)
    servers.stop(4)
    servers.lose(0)
    servers.run(2 * TIMEOUT_S)
    assert (servers.read(0), servers.read(0, key)) == (b"", None)
    servers.start(2)
    servers.start(4)
    servers.run(2 * TIMEOUT_S)
    assert servers.read(0, key) == record


def test_a_restart_does_not_end_a_partial_copy(servers):
    servers.write(X, range(4))
    servers.lose(0)
    servers.running[0].service._open()
    servers.stop(0)
    servers.start(0)
    servers.run(0.05)
    assert servers.read(0) is None


def test_an_old_copy_of_the_registers_catches_up(servers):
    servers.write(X, range(4))
    servers.stop(0)
    record = servers.write(X, (1, 2, 3), b"newer", 2)
    servers.start(0)
    servers.run()
    assert servers.read(0) == record


def test_registers_that_are_deleted_while_the_server_runs_are_copied_again(servers):
    record = servers.write(X, range(4))
    shutil.rmtree(servers.made.registers_directory(0))
    servers.running[0].catch_up.check_files()
    servers.run()
    assert servers.read(0) == record
    assert servers.running[0].service.has_files()


def garbage(directory):
    (directory / "data.mdb").write_bytes(b"garbage" * 5000)


def emptied(directory):
    (directory / "data.mdb").write_bytes(b"")


def without_database(directory):
    (directory / "data.mdb").unlink()


def without_log(directory):
    (directory / "journal").unlink()


def zeroed_log(directory):
    (directory / "journal").write_bytes(bytes((directory / "journal").stat().st_size))


def set_aside(servers, server):
    return list(servers.made.registers_directory(server).glob("old*"))


@pytest.mark.parametrize("is_applied", [False, True])
@pytest.mark.parametrize("damage", [garbage, emptied, without_database, without_log, zeroed_log])
def test_damaged_registers_heal_and_never_read_as_older(servers, damage, is_applied):
    servers.write(X, range(4))
    record = servers.write(X, (0, 1, 2), b"newer", 2)
    if is_applied:
        servers.running[0].service._server.table.checkpoint()
    servers.liars[1] = forgets
    servers.damage(damage, 0)
    for _ in range(int(3 * TIMEOUT_S * 20)):
        servers.run(0.05)
        reply = servers.ask(0, messages.pack_question(messages.READ, 1, X))
        assert reply is None or reply[1] == messages.OUT_OF_ORDER or reply[2] == record
    assert (servers.read(0), servers.lacks(0)) == (record, None)


def test_damage_that_a_running_server_meets_heals(servers):
    record = servers.write(X, range(4))
    servers.running[0].service._server.table._set(b"u1", b"not a number")
    assert servers.ask(0, messages.pack_store(1, key_of(SIGNED, b"y"), record)) is None
    reopened = servers.running[0].service._page(b"", servers.now + REOPEN_S)
    assert not parse_page_untrusted(reopened).is_whole, "no peer may give up its files for these"
    servers.run(3.0)
    assert (servers.read(0), servers.lacks(0), len(set_aside(servers, 0))) == (record, None, 1)


def test_a_value_that_the_disk_has_changed_is_copied_again(servers):
    record = servers.write(X, range(4))
    servers.running[0].service._server.table.put(X, record[:-1] + b"w")
    servers.running[0].catch_up.begin_anew()
    servers.run()
    assert servers.read(0) == record


def test_a_crash_after_damaged_files_are_set_aside_does_not_hide_the_loss(servers, monkeypatch):
    servers.write(X, range(4))
    servers.damage(garbage, 0)
    store = servers.stores[0]
    steps = []
    monkeypatch.setattr(store, "commit", lambda: steps.append(store.note(b"registers")))
    monkeypatch.setattr(servers.running[0].service, "set_aside", lambda _now: steps.append("set aside"))
    servers.run(3.0)
    assert steps[steps.index("set aside") - 1] == b"lost"


@pytest.mark.parametrize("lost", [(), (1, 2)])
def test_damaged_files_stay_while_too_few_peers_could_replace_them(servers, lost):
    record = servers.write(X, (0, 1, 2))
    damaged = {0, 1, 2} - set(lost)
    servers.running[0].service._server.table.checkpoint()
    servers.damage(without_log, *damaged)
    for server in lost:
        servers.lose(server)
    servers.run(4 * TIMEOUT_S)
    assert [(servers.lacks(server), set_aside(servers, server)) for server in damaged] == [("log damaged", [])] * len(
        damaged
    )
    for server in damaged:
        servers.damage(lambda _: None, server)
        servers.running[server].catch_up.accept_loss(servers.now)
    servers.run(2 * TIMEOUT_S)
    assert [servers.read(server) for server in range(3)] == [record] * 3


def test_the_only_copy_is_set_aside_only_once_its_loss_is_accepted(tmp_path):
    servers = Servers(cluster.create(tmp_path, b=0, clients=2))
    key = key_of(u_dissemination(0), b"x")
    servers.write(key, [0])
    servers.damage(garbage, 0)
    servers.run(2 * TIMEOUT_S)
    assert (servers.lacks(0), set_aside(servers, 0)) == ("log damaged", [])
    servers.damage(lambda _: None, 0)
    servers.running[0].catch_up.accept_loss(servers.now)
    servers.run()
    assert (servers.read(0, key), servers.lacks(0), len(set_aside(servers, 0))) == (b"", None, 1)
    servers.stop(0)


def accept_loss(servers, *which):
    for server in which:
        servers.damage(lambda _: None, server)
        servers.running[server].catch_up.accept_loss(servers.now)


def asked(servers, key):
    """Return server 0's status and record."""
    return servers.ask(0, messages.pack_question(messages.READ, 1, key))[1:]


@pytest.mark.parametrize("damage", [garbage, without_log, shutil.rmtree])
def test_a_lost_only_copy_is_an_error_until_it_is_written_or_given_up(servers, damage):
    one, other = (key_of(u_dissemination(0), name) for name in (b"one", b"other"))
    servers.write(one, [0])
    servers.write(other, [0])
    servers.damage(damage, 0)
    servers.run(3.0)
    servers.damage(lambda _: None, 0)
    servers.run()
    assert (asked(servers, one), asked(servers, X)) == ((messages.OUT_OF_ORDER, b""), (messages.OK, b""))
    record = servers.write(one, [0])
    assert (asked(servers, one), asked(servers, other)) == ((messages.OK, record), (messages.OUT_OF_ORDER, b""))
    accept_loss(servers, 0)
    servers.run()
    assert (asked(servers, one), asked(servers, other)) == ((messages.OK, record), (messages.OK, b""))


@pytest.mark.parametrize(("note", "status"), [(b"none", messages.OK), (b"lost", messages.OUT_OF_ORDER)])
def test_the_stored_note_on_only_copies_keeps_its_meaning(servers, note, status):
    servers.stop(0)
    servers.stores[0].set_note(b"registers without copies", note)
    servers.start(0)
    servers.run()
    assert asked(servers, key_of(u_dissemination(0), b"x")) == (status, b"")


def test_a_single_server_reports_deleted_registers_until_their_loss_is_accepted(tmp_path):
    servers = Servers(cluster.create(tmp_path, b=0, clients=2))
    servers.write(key := key_of(u_dissemination(0), b"x"), [0])
    servers.lose(0)
    servers.run()
    assert (asked(servers, key), servers.lacks(0)) == ((messages.OUT_OF_ORDER, b""), "log damaged")
    accept_loss(servers, 0)
    servers.run()
    assert (asked(servers, key), servers.lacks(0)) == ((messages.OK, b""), None)
    servers.stop(0)


@pytest.mark.parametrize("is_killed", [False, True])
def test_after_an_accepted_loss_a_server_catches_up_before_it_answers(servers, is_killed):
    record = servers.write(X, (0, 1, 2))
    servers.damage(without_log, 0)
    accept_loss(servers, 0)
    if is_killed:
        servers.damage(lambda _: None, 0)
    servers.run(0.05)
    assert servers.read(0) is None
    servers.run()
    assert servers.read(0) == record


def test_servers_that_all_accept_a_loss_do_not_wait_for_a_dead_one(servers):
    record = servers.write(X, range(4))
    servers.stop(3)
    servers.damage(without_log, 0, 1)
    accept_loss(servers, 0, 1, 2)
    servers.run(2 * TIMEOUT_S)
    assert [servers.read(server) for server in range(3)] == [record] * 3


def test_two_damaged_servers_heal_from_the_other_two(servers):
    record = servers.write(X, (0, 1, 2))
    servers.damage(garbage, 0, 1)
    servers.run(4 * TIMEOUT_S)
    assert [(servers.read(server), servers.lacks(server)) for server in (0, 1)] == [(record, None)] * 2


def test_only_the_latest_damaged_files_are_kept(servers):
    servers.write(X, range(4))
    for damage in (without_log, garbage):
        servers.damage(damage, 0)
        servers.run(3.0)
    (kept,) = set_aside(servers, 0)
    assert (kept / "data.mdb").read_bytes().startswith(b"garbage")


def test_a_move_that_a_crash_has_interrupted_is_finished(servers):
    def half_moved(directory):
        garbage(directory)
        (directory / "old.part").mkdir()
        (directory / "data.mdb").rename(directory / "old.part/data.mdb")

    record = servers.write(X, range(4))
    servers.stores[0].set_note(b"registers", b"lost")
    servers.damage(half_moved, 0)
    servers.run(3.0)
    (kept,) = set_aside(servers, 0)
    assert (servers.read(0), kept.name, (kept / "data.mdb").read_bytes()[:7]) == (record, "old1", b"garbage")


@pytest.mark.parametrize("disk", ["empty", "older"])
def test_a_server_does_not_answer_from_a_doubtful_disk(servers, disk):
    servers.stop(0)
    if disk == "empty":
        servers.stores[0] = VersionStore(MemoryRows(), {})
    else:
        servers.lacks_data.add(0)
    servers.start(0)
    servers.run()
    assert servers.read(0) is None


def test_a_server_that_never_had_registers_waits_for_nobody(servers):
    for server in range(6):
        servers.stop(server)
    servers.start(0)
    servers.run(0.05)
    assert (servers.read(0), servers.lacks(0)) == (b"", None)


@pytest.fixture(scope="module")
def rights(tmp_path_factory):
    """Client 2 is no admin client."""
    made = cluster.create(tmp_path_factory.mktemp("c"), b=0, clients=2)
    return RegisterRights(replace(made, clients=(made.clients[0], replace(made.clients[1], squash="root"))))


def test_a_liar_and_a_malevolent_client_get_nothing_copied_that_servers_refuse(rights):
    key = key_of(SIGNED, b"contents/missing")
    right = new_record(key, 1, 1, b"set", Keys(1))
    for wrong in (new_record(key, 2, 2, b"", Keys(2)), new_record(key, 2**64 - 1, 1, b"", Keys(1))):
        assert record_to_copy(SIGNED, key, [wrong, right, b""], Keys(), rights, NOW) == (right, True)


def test_too_many_liars_cannot_invent_writers_with_quotas_of_their_own(rights):
    key = key_of(u_masking(1), b"x")
    invented = new_record(key, 1, 99, b"", Keys(99))
    assert record_to_copy(u_masking(1), key, [invented] * 2, Keys(), rights, NOW)[0] == b""


def test_a_value_whose_key_is_gone_does_not_become_unwritten(rights):
    revoked = new_record(X, 1, 1, b"v", Keys(3))
    assert record_to_copy(SIGNED, X, [revoked, revoked, b""], Keys(), rights, NOW) == (revoked, False)


def test_a_value_that_cannot_be_verified_replaces_no_other(servers):
    record = servers.write(X, (0, 3))
    for server in (1, 2):
        servers.ask(server, messages.pack_store(1, X, new_record(X, 9, 1, b"badly signed", Keys(1))))
    servers.running[0].catch_up.begin_anew()
    servers.run()
    assert servers.read(0) == record


def test_copies_count_against_their_writers_quota_and_never_go_back():
    keys = [key_of(variant, name) for variant in (u_masking(1), SIGNED) for name in (b"a", b"b")]
    records = [new_record(key, 2, 2, bytes(1000), Keys(2)) for key in keys]
    server = RegisterServer(Table(MemoryRows()), (1, 2), Keys(), cost(keys[2], len(records[2])))
    assert list(map(server.adopt, keys, records, strict=False)) == [messages.OK, messages.OVER_QUOTA] * 2
    server.adopt(keys[0], new_record(keys[0], 1, 1, b"older", Keys(1)))
    assert server.table.record(keys[0]) == records[0]


def test_only_the_copy_key_of_a_resize_writes_for_others(tmp_path):
    old, new = resizing.begin(cluster.create(tmp_path, b=0).directory, threshold(0, 0), None).sets()
    store = messages.pack_store(1, X, new_record(X, 1, 2, b"v", Keys(2)))
    for made, is_open in ((old, False), (new, False), (new, True)):
        made.data_directory(0).mkdir(exist_ok=True)
        gate = ResizeGate(made, 0)
        if is_open:
            gate.let_in(Peer("client", new.resize.open.index))
        service = RegisterService(made, 0, "async", {index: one.granted for index, one in gate.admitted.items()})
        for client in (1, *(key.index for key in new.resize.keys)):
            if made is new and not is_open and client == new.resize.copy.index:
                assert service._reply(client, store, 0.0, NOW) == messages.pack_reply(1, messages.OK)
            else:
                with pytest.raises(MalformedMessage):
                    service._reply(client, store, 0.0, NOW)
        service.close()


def test_a_table_lists_logged_and_applied_rows_once_each():
    rows = MemoryRows()
    table = Table(rows)
    written = {}
    for number in range(30):
        key = key_of(SIGNED, b"%d" % (number % 20))
        written[key] = new_record(key, number, 1, bytes(20_000), Keys(1))
        table.put(key, written[key])
        if number == 14:
            rows.apply(list(table._unapplied.items()))
            table._unapplied.clear()
    listed = []
    is_last = False
    while not is_last:
        page, is_last = table.page(listed[-1][0] if listed else b"")
        listed += parse_page_untrusted(pack_page(Page(b"", page, is_last, True))).rows
    assert listed == sorted(written.items())


def test_a_page_must_advance_the_listing():
    row = X, new_record(X, 1, 1, b"v", Keys(1))
    for page in (Page(b"", [], False, True), Page(X, [row], True, True), Page(b"", [row, row], True, True)):
        with pytest.raises(MalformedMessage):
            parse_page_untrusted(pack_page(page))
    whole = pack_page(Page(b"", [row], True, True))
    for length in Random(1).sample(range(6, len(whole)), 30):
        with pytest.raises(MalformedMessage):
            parse_page_untrusted(whole[:length])


def test_a_client_needs_one_listing_more_than_a_server():
    assert Coverage(0b1110, 0b0110, 0b0110).is_enough_for(SIGNED)
    assert not Coverage(0b1111, 0b0110, 0b0110).is_enough_for(SIGNED)
    assert not Coverage(0b1110, 0b1000, 0b1000).is_enough_for(a_dissemination(1))


def test_an_endless_listing_ends_although_the_client_is_busy_with_it():
    client = CopyClient(4, SIGNED)
    for second in range(2000):
        if client.listing.is_done():
            break
        client.submit_take(second, was_useful=True)
        for server, payload in client.take_output()[0]:
            client.receive(server, pack_page((forgets if server else never_ends)(payload[1:])), second)
    assert client.listing.is_done()


def test_a_copy_needs_n_minus_f_servers_and_waits_a_while_for_the_rest():
    client = CopyClient(4, SIGNED)
    client.submit_store([(X, new_record(X, 1, 1, b"v", Keys(1)))], 0.0)
    number = messages.parse_request_untrusted(client.take_output()[0][0][1])[1]
    for server in (0, 0, 1):
        client.receive(server, messages.pack_reply(number, messages.OK), 0.0)
    client.tick(2 * TIMEOUT_S)
    assert not client.take_output()[1]
    client.receive(2, messages.pack_reply(number, messages.OK), 2 * TIMEOUT_S)
    client.tick(2 * TIMEOUT_S)
    assert [done.result for done in client.take_output()[1]] == [[]]
