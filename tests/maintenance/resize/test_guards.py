"""Only the keys of a resize seal and open servers, and only open servers draw clients to them."""

import os
import shutil
import threading
import time
from contextlib import AsyncExitStack, ExitStack, closing, contextmanager
from dataclasses import replace
from random import Random
from unittest.mock import Mock

import pytest
import trio

from qunfs import cluster
from qunfs.admin.health.collect import block_servers
from qunfs.admin.health.direct_queries import status_as
from qunfs.admin.membership_changes import reload_replicas
from qunfs.admin.resize import ResizeRun, as_key
from qunfs.admin.session import OBJECTS_KEPT
from qunfs.bench.adversary.attacks import Attack
from qunfs.client.blocks.client import BlockClient
from qunfs.client.driver.client import QuClient, open_client
from qunfs.client.driver.resize_probe import ResizeProbe
from qunfs.cluster import resizing
from qunfs.cluster.resize_gate import CLOSED, SEALED, ResizeGate
from qunfs.host import processes
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.net.blocks.messages import PUT, QUESTION, BlockMetadata, BlockRequest, CatalogRow, Verb
from qunfs.net.reactor import Reactor
from qunfs.net.tls import Peer
from qunfs.objects import REGISTRY, resize_methods
from qunfs.objects.ids import COUNTER_TYPE, FIRST_COUNTER
from qunfs.protocol.client.repair_plan import Identity
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.change_feed_pages import START
from qunfs.protocol.model.errors import LocalError, MalformedMessage, OperationRefused
from qunfs.protocol.model.messages import ChangeFeedReply, ChangeFeedRequest
from qunfs.protocol.model.operation import NO_ARGUMENT, SESSION_BYTES
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.model.read_leases import HONOURED_S, TERM_S
from qunfs.protocol.replica.change_feed_replies import changes_of
from qunfs.protocol.replica.state_machine import Origin, Replica
from qunfs.server.blocks.request_handler import RequestHandler, may_ask
from qunfs.server.blocks.service import BlockService
from qunfs.server.blocks.store import BlockStore
from qunfs.server.blocks.supervisor import require_running
from qunfs.server.service import Service
from qunfs.server.store import open_store
from tests.support.block_samples import blocks_of
from tests.support.clusters import ASYNC
from tests.support.harness import Harness
from tests.support.programs import TIMEOUT_S, eventually, until

pytestmark = pytest.mark.full


OBJECT = 1 << 40
READING = Call(resize_methods.READ, ((OBJECT, ""),), pack((b"", 0)), SUPERUSER)
_PAGES = pack([(OBJECT, b"", None, [(b"key", 0, b"value")])])
WRITING = Call(resize_methods.PUT, ((OBJECT, ""),), _PAGES, SUPERUSER, OBJECT)


def begun(directory, b=0):
    """Return the old and the new set of a resize from one server, none of which runs."""
    made = cluster.create(directory, b=0, clients=1, contents="replicated")
    return resizing.begin(made.directory, threshold(b)).sets()


def peer(one, name):
    (index,) = [caller.index for caller in (*one.clients, *one.resize.keys) if caller.name == name]
    return Peer("client", index)


def welcome(gate, one):
    """Return the names of those whom a gate greets.  They must be those who have rights there."""
    names = {caller.name for caller in (*one.clients, *one.resize.keys) if not gate.refusal(peer(one, caller.name))}
    assert names == {caller.name for caller in gate.admitted.values()}
    return names


@pytest.fixture
def sets(tmp_path):
    return begun(tmp_path / "c")


# ---- the gate


def test_only_the_seal_key_seals_and_then_nobody_else_is_admitted(sets):
    old, _ = sets
    gate = ResizeGate(old, 0)
    others = [peer(old, name) for name in ("client-1", "copy", "open")]
    for caller in (*others, Peer("server", old.resize.seal.index)):
        gate.let_in(caller)
    assert welcome(gate, old) == {"client-1", "copy", "seal"}
    gate.let_in(peer(old, "seal"))
    assert welcome(gate, old) == {"seal"}
    assert SEALED in gate.refusal(peer(old, "client-1"))
    assert not gate.refusal(Peer("server", 0))


def test_only_the_open_key_opens_and_then_nothing_is_copied_any_more(sets):
    _, new = sets
    gate = ResizeGate(new, 0)
    others = [peer(new, name) for name in ("client-1", "copy", "seal")]
    for caller in (*others, Peer("server", new.resize.open.index)):
        gate.let_in(caller)
    assert welcome(gate, new) == {"copy", "open"}
    assert gate.refusal(peer(new, "client-1")) == CLOSED
    gate.let_in(peer(new, "open"))
    assert welcome(gate, new) == {"client-1", "copy", "open"}
    assert [caller.name for caller in gate.admitted.values() if caller.granted.read_write] == ["client-1"]


def test_the_only_key_that_writes_is_copy_at_a_closed_server(sets):
    writers = [
        (one.is_new_set, caller.name)
        for one in sets
        for caller in ResizeGate(one, 0).admitted.values()
        if caller.moves and caller.granted.read_write
    ]
    assert writers == [(True, "copy")]


def test_a_gate_is_as_it_was_after_a_restart(sets):
    old, new = sets
    ResizeGate(old, 0).let_in(peer(old, "seal"))
    ResizeGate(new, 0).let_in(peer(new, "open"))
    old, new = cluster.load(old.directory).sets()
    assert welcome(ResizeGate(old, 0), old) == {"seal"}
    assert welcome(ResizeGate(new, 0), new) == {"client-1", "copy", "open"}


def test_the_seal_of_a_cancelled_resize_does_not_count_for_the_next(sets):
    old, _ = sets
    ResizeGate(old, 0).let_in(peer(old, "seal"))
    back = resizing.end(old.directory, switch=False)
    assert not ResizeGate(back, 0).refusal(Peer("client", back.client().index))
    again = resizing.begin(old.directory, threshold(0))
    assert welcome(ResizeGate(again, 0), again) == {"client-1", "copy", "seal"}


def test_a_seal_is_deleted_only_once_its_resize_is_cancelled(tmp_path):
    before = cluster.create(tmp_path / "c", b=0)
    old = resizing.begin(before.directory, threshold(0))
    ResizeGate(old, 0).let_in(peer(old, "seal"))
    (note,) = old.server_directory(0).glob("sealed-for-*")
    for version in (before, old):
        ResizeGate(version, 0)
        assert note.exists()
    ResizeGate(resizing.end(old.directory, switch=False), 0)
    assert not note.exists()


@contextmanager
def block_service(one, directory):
    with closing(BlockStore(directory, one.identity, False)) as store:
        service = BlockService(one, 0, RequestHandler(store, one.quorums))
        with closing(service.reactor):
            yield service


def test_a_cancel_stops_the_change_log_of_a_block_server(sets, tmp_path):
    old, _ = sets
    with closing(BlockStore(tmp_path, old.identity, False)) as store:
        answerer = RequestHandler(store, old.quorums)
        cursor = store.changes(START).cursor
        answerer.follow(old)
        assert store.change_log.is_on
        answerer.follow(resizing.end(old.directory, switch=False))
        assert not store.change_log.is_on
        ((name, block),) = blocks_of(1, 1, 100).items()
        store.put(name, block, 1, None)
        assert name in store.changes(cursor).rows


def test_a_cancel_stops_the_change_log_of_a_replica(sets):
    old, _ = sets
    store = open_store(old.data_directory(0), {})
    try:
        with closing(Service(old, 0, store, "async", Replica)) as service:
            changes_of(store, START, 1)
            service._reload()
            assert store.change_log().is_on
            resizing.end(old.directory, switch=False)
            service._reload()
            assert not store.change_log().is_on
    finally:
        store.close(clean=False)


def test_an_opened_replica_accepts_no_update_until_the_old_servers_terms_are_over(sets):
    _, new = sets
    client = peer(new, "client-1").index
    ((_, update),) = Attack(client, new.quorums, FIRST_COUNTER, Random(1)).first_update([0])
    store = open_store(new.data_directory(0), {})
    try:
        with closing(Service(new, 0, store, "async", Replica)) as service:
            replica = service._replica
            before = time.monotonic()
            service.on_connected(Mock(peer=peer(new, "open"), file_version=0))
            replica.step(Origin(False, client, 9), update, before, 0)
            replica.tick(before + TERM_S, 0)
            assert replica.counters["method"] == 0
            replica.tick(time.monotonic() + HONOURED_S, 0)
            assert replica.counters["method"] == 1
    finally:
        store.close(clean=False)


def test_a_block_server_hangs_up_on_its_clients_before_it_answers_the_seal_key(sets, tmp_path):
    old, _ = sets
    calls = [Mock(peer=peer(old, name)) for name in ("client-1", "copy", "seal")]
    with block_service(old, tmp_path) as service:
        for connection in calls:
            assert not calls[0].close.called
            service.on_connected(connection)
    assert [connection.close.called for connection in calls] == [True, True, False]


def test_a_block_server_that_cannot_note_the_seal_does_not_pass_for_sealed(sets, tmp_path, monkeypatch):
    old, _ = sets
    sealing = Mock(peer=peer(old, "seal"))
    with block_service(old, tmp_path) as service, monkeypatch.context() as patch:
        patch.setattr(os, "fsync", Mock(side_effect=OSError("the disk fails")))
        service.on_connected(sealing)
    assert sealing.close.called


# ---- what only the keys may ask


def test_block_servers_take_the_verbs_of_a_resize_only_from_its_keys(sets):
    old, new = sets
    verbs = [Verb.CHANGES, Verb.CARRY, Verb.CARRY_ROW]

    def allowed(caller):
        return [verb for verb in verbs if may_ask(caller, BlockRequest(QUESTION, verb, []))]

    assert may_ask(old.client(), BlockRequest(QUESTION, Verb.DELETE, []))
    assert allowed(old.client()) == []
    assert allowed(ResizeGate(new, 0).admitted[new.resize.copy.index]) == verbs
    for key in old.resize.keys:
        assert allowed(key) == [Verb.CHANGES]
        assert not may_ask(key, BlockRequest(PUT, 0, []))
        assert not may_ask(key, BlockRequest(QUESTION, Verb.DELETE, []))


def at_a_replica(caller):
    """Return a replica in this process, and a function that runs a call there with the rights of a caller."""
    harness = Harness(threshold(0), REGISTRY, clients=[1], rights=caller.granted)
    client = harness.new_client(Identity(1, bytes(SESSION_BYTES - 1) + b"\1"), Random(1))
    ask = harness.attach(client, Origin(False, 1, 1))

    def run(call):
        now = harness.now
        ticket = client.submit_update(call, now) if call.home else client.submit_query([call], now)
        return harness.drive(client, ask, ticket)

    return harness, run


@pytest.mark.parametrize("call", [READING, WRITING], ids=["read", "put"])
def test_replicas_run_raw_methods_only_for_the_keys(sets, call):
    _, new = sets
    assert at_a_replica(ResizeGate(new, 0).admitted[new.resize.copy.index])[1](call).error is None
    assert isinstance(at_a_replica(new.client())[1](call).error, OperationRefused)


def test_replicas_tell_news_only_to_the_keys_and_to_root(sets):
    old, _ = sets
    question = ChangeFeedRequest(START).pack(1)
    assert len(at_a_replica(old.resize.copy)[0].step(0, Origin(False, 1, 2), question)) == 1
    harness = at_a_replica(old.client())[0]
    assert len(harness.step(0, Origin(False, 1, 2), question)) == 1
    harness.rights[1] = replace(harness.rights[1], uids=(1, 1))
    with pytest.raises(MalformedMessage):
        harness.step(0, Origin(False, 1, 2), question)


@pytest.mark.quick
def test_no_chain_can_hold_a_raw_update():
    assert REGISTRY.find(resize_methods.PUT, 1).alone


# ---- the lookout


@contextmanager
def greeters(new, liars, keys=None):
    """Run the new servers' gates and nothing else, and provide a list of the calls that were admitted.

    ``liars`` admit everybody.  With ``keys``, all of them show those in place of their own.
    """
    admitted = []
    stop = threading.Event()

    def serve(reactor):
        while not stop.is_set():
            reactor.poll(TIMEOUT_S)

    with ExitStack() as stack:
        for server, address in enumerate(new.servers):
            handler = Mock(on_connected=lambda _, server=server: admitted.append(server))
            reactor = stack.enter_context(closing(Reactor(handler, keys or new.server_tls(server), new.peers)))
            reactor.gate = None if server in liars else ResizeGate(new, server).refusal
            reactor.listen(address.host, address.port)
            (thread := threading.Thread(target=serve, args=(reactor,))).start()
            stack.callback(thread.join)
            stack.callback(reactor.wake)
        stack.callback(stop.set)
        yield admitted


def test_a_lookout_believes_that_the_new_servers_are_open_when_more_say_so_than_can_lie(tmp_path):
    _, new = begun(tmp_path / "c", b=1)
    lookout = ResizeProbe(new, "client-1")
    with greeters(new, liars=[3]) as admitted:
        assert not eventually(lookout.is_open, lambda is_open: is_open or len(admitted) >= 2)
        assert set(admitted) == {3}
        ResizeGate(new, 5).let_in(peer(new, "open"))
        eventually(lookout.is_open)


def test_a_client_that_listens_at_the_new_addresses_draws_nobody_there(tmp_path):
    _, new = begun(tmp_path / "c", b=0)
    lookout = ResizeProbe(new, "client-1")
    with greeters(new, liars=[0], keys=new.client_tls("client-1")):
        assert not lookout.is_open()
    with greeters(new, liars=[0]):
        eventually(lookout.is_open)


async def test_a_client_that_has_lost_its_servers_does_not_follow_one_liar(tmp_path):
    old, new = begun(tmp_path / "c", b=1)
    with greeters(new, liars=[3]) as admitted:
        async with open_client(old, "client-1", REGISTRY) as core:
            await until(lambda: len(admitted) >= 2 or core.cluster.is_new_set)
            assert core.cluster.servers == old.servers
            ResizeGate(new, 5).let_in(peer(new, "open"))
            await until(lambda: core.cluster.servers == new.servers)


# ---- real servers


@pytest.fixture
def running(sets):
    try:
        for one in sets:
            start(one)
        yield sets
    finally:
        for one in sets:
            processes.stop(one, [0])


def start(one):
    processes.start_and_wait(one, [0], ASYNC)
    require_running(one, [0])


def greets(one, keys):
    """Return whether a replica and its block server greet some keys, and the replica's words if it does not."""
    status = status_as(one, keys, [0])
    return not status.silent(), block_servers(one, keys)[0].is_up, status.cause(0) if status.silent() else ""


def expect(one, name, cause=""):
    """Wait until both servers admit a caller, or turn it away.  On a busy machine a call may get no answer."""
    keys = (one if name == "client-1" else as_key(one, name)).client_tls(name)
    eventually(lambda: greets(one, keys), lambda seen: seen == (not cause, not cause, cause))


def test_a_client_with_all_rights_can_do_nothing_that_the_keys_can(running):
    old, new = running
    ((name, block),) = blocks_of(0, 1).items()

    async def try_everything(one):
        async with open_client(one, "client-1", REGISTRY) as core:
            with pytest.raises(OperationRefused):
                await core.query(READING)
            with pytest.raises(OperationRefused):
                await core.update(WRITING)
        blocks = BlockClient(one, "client-1")
        async with blocks.running():
            await blocks.put({name: block})
            for asking in (
                lambda: blocks.changes(0, START),
                lambda: blocks.carry(0, {name: BlockMetadata(9, 1, 1 << 62)}),
                lambda: blocks.carry_row(0, CatalogRow(name, 9, False, 1, 1 << 62)),
            ):
                with pytest.raises(PermissionError):
                    await asking()
            assert (await blocks.pinned(0, [name]), await blocks.catalog(0)) == ([False], [])

    async def ask_with_the_key():
        core = QuClient(as_key(old, "copy"), "copy", REGISTRY, OBJECTS_KEPT)
        async with core.running():
            return await core.ask(0, ChangeFeedRequest(START), TIMEOUT_S)

    trio.run(try_everything, old)
    assert isinstance(trio.run(ask_with_the_key), ChangeFeedReply)
    expect(new, "client-1", "not open yet")
    expect(old, "client-1")
    expect(new, "open")
    trio.run(try_everything, new)


def test_keys_that_a_client_has_made_for_itself_seal_nothing(tmp_path):
    made = cluster.create(tmp_path / "c", b=0, clients=1, contents="replicated")
    shutil.copytree(made.directory, tmp_path / "own", ignore=shutil.ignore_patterns("servers", "origin"))
    forged = as_key(resizing.begin(tmp_path / "own", threshold(0)), "seal")
    old = resizing.begin(made.directory, threshold(0))
    assert forged.client().index == old.resize.seal.index
    try:
        start(old)
        expect(old, "client-1")
        assert greets(old, forged.client_tls())[:2] == (False, False)
        expect(old, "client-1")
    finally:
        processes.stop(old, [0])


def test_the_seal_ends_the_connections_that_clients_have(running):
    old, _ = running

    async def watch():
        blocks = BlockClient(old, "client-1")
        async with open_client(old, "client-1", REGISTRY) as core, blocks.running():
            await until(lambda: not core.unreached() and not blocks.unreached())
            await trio.to_thread.run_sync(expect, old, "seal")
            await until(lambda: core.unreached() and blocks.unreached())

    trio.run(watch)
    expect(old, "client-1", "sealed")
    expect(old, "copy", "sealed")


def test_a_sealed_server_stays_so_even_without_its_data_until_a_cancel(running):
    old, _ = running
    expect(old, "seal")
    for lost in ([], [old.data_directory(0), old.blocks_directory(0)]):
        processes.stop(old, [0])
        for folder in lost:
            shutil.rmtree(folder)
        start(old)
        expect(old, "client-1", "sealed")
    back = resizing.end(old.directory, switch=False)
    reload_replicas(back, 0.0, lambda _: None)
    expect(back, "client-1")


@pytest.mark.parametrize("programs", [0, 2])
def test_a_resize_goes_on_as_soon_as_the_connected_programs_have_moved(running, monkeypatch, programs):
    old, new = running
    cores = []
    sets = []

    def next_step(_):
        sets.extend(core.cluster.server_set for core in cores)

    async def resize_beside_programs():
        async with AsyncExitStack() as stack:
            for _ in range(programs):
                cores.append(await stack.enter_async_context(open_client(old, "client-1", REGISTRY)))
                await cores[-1].query(Call("counter.fetch", ((FIRST_COUNTER, COUNTER_TYPE),), NO_ARGUMENT, SUPERUSER))
            await trio.to_thread.run_sync(ResizeRun(old, lambda _: None, lambda _: None).run)

    monkeypatch.setattr("qunfs.admin.resize._FOLLOWING_S", 3600.0)
    # A real probe's connection would count as that of its program, which moves a moment later.
    monkeypatch.setattr(ResizeProbe, "is_open", lambda _: (old.resize_directory / "opened").exists())
    monkeypatch.setattr(ResizeRun, "_check_contents", next_step)
    trio.run(resize_beside_programs)
    assert sets == [new.server_set] * programs


def test_the_copy_pauses_only_once_a_program_has_connected_even_within_a_pass(running, monkeypatch):
    old, _ = running
    before = []

    class Throttled(Exception):
        pass

    async def one_pass(_mover, source, _timeout_s, rests):
        await source.server_status(0, 60.0)
        before.append(rests())
        async with open_client(old, "client-1", REGISTRY) as core:
            await core.query(Call("counter.fetch", ((FIRST_COUNTER, COUNTER_TYPE),), NO_ARGUMENT, SUPERUSER))
            await trio.to_thread.run_sync(eventually, rests, bool)
        raise Throttled

    monkeypatch.setattr("qunfs.admin.resize.ObjectMover.one_pass", one_pass)
    with pytest.RaisesGroup(Throttled, flatten_subgroups=True):
        ResizeRun(old, lambda _: None, lambda _: None).run()
    assert before == [0.0]


def test_a_resize_that_was_killed_with_open_servers_can_only_be_finished(running, monkeypatch):
    old, new = running

    def run():
        return ResizeRun(old, lambda _: None, lambda _: None)

    with monkeypatch.context() as patch:
        patch.setattr(resizing, "end", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            run().run()
    expect(new, "client-1")
    with pytest.raises(LocalError, match="the switch has begun"):
        run().cancel()
    assert run().run().servers == new.servers
