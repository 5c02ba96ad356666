"""A user's type on real replicas, which all tests share."""

import asyncio
import os
import runpy
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest
import trio

import qunfs
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome
from qunfs.api.own_types.installed import register_all
from qunfs.host import processes
from qunfs.maintenance.scan.lagging import settle
from qunfs.objects import REGISTRY
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import ListObjects, Query, QueryItem
from qunfs.protocol.model.methods import Registry
from qunfs.protocol.model.operation import Operation
from qunfs.protocol.model.packing import pack
from tests.support.commands import here, told
from tests.support.killing import kill_replica
from tests.support.shelf import append, contents, misbehave, put, shelf, toss, two_faced, whose

pytestmark = pytest.mark.long


SOURCE = (Path(__file__).parents[2] / "support/shelf.py").read_text()
COINS = id_of("shelf", "coins")
ALL_OF_COINS = pack(CallArgument("coins", pack([[], {}]), bytes(TOKEN_BYTES)))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    made = qunfs.create_cluster(tmp_path_factory.mktemp("api") / "c")
    try:
        qunfs.start_cluster(made, types=[shelf], durability="async")
        yield made
    finally:
        qunfs.stop_cluster(made)


def pids(cluster):
    return [processes.replica_pid(cluster, server) for server in range(cluster.n)]


def command(*words):
    return subprocess.run([sys.executable, "-m", "qunfs.cli.main", *map(str, words)], capture_output=True, text=True)


def defined(folder, source):
    (folder / "edited.py").write_text(source)
    return runpy.run_path(str(folder / "edited.py"))


def name_asked_first_of(server, stem):
    """Of an object whose preferred quorum begins there."""
    return next(name for name in (f"{stem}{at}" for at in range(999)) if id_of("shelf", name) % 6 == server)


async def test_contending_updates_take_effect_once_each_and_in_the_order_of_their_results(cluster):
    places = {}

    async def one(client, item):
        places[await client.call(append, "contended", item=item)] = item

    async def several(name):
        async with qunfs.connect(cluster, name) as client, trio.open_nursery() as nursery:
            for number in range(10):
                nursery.start_soon(one, client, f"{name} {number}")

    async with trio.open_nursery() as nursery:
        for principal in cluster.clients:
            nursery.start_soon(several, principal.name)
    async with qunfs.connect(cluster) as client:
        assert await client.call(contents, "contended") == {"items": [places[place] for place in range(1, 41)]}
    assert len(set(places.values())) == 40
    assert REGISTRY.find(append.trial, shelf.version) is None, "a client keeps its types to itself"


async def test_an_update_takes_effect_once_however_many_connect_under_its_name_before_its_retry(cluster, monkeypatch):
    others = list(range(DEFAULT_LIMITS.sessions_per_client))
    async with qunfs.connect(cluster) as client:
        update = client._core.update

        async def retried_late(call):
            monkeypatch.undo()
            call = replace(call, session=os.urandom(16), sequence=1)
            await update(call)
            for item in others:
                async with qunfs.connect(cluster) as other:
                    await other.call(append, "retried", item)
            return await update(call)

        monkeypatch.setattr(client._core, "update", retried_late)
        assert await client.call(append, "retried", "once") == 1
        assert await client.call(contents, "retried") == {"items": ["once", *others]}


async def test_an_update_that_the_protocol_has_forgotten_gets_its_result(cluster, monkeypatch):
    async with qunfs.connect(cluster) as client:
        update = client._core.update

        async def forgotten(call):
            monkeypatch.undo()
            await update(call)
            raise qunfs.OutcomeUnknown

        monkeypatch.setattr(client._core, "update", forgotten)
        assert await client.call(append, "forgotten", "once") == 1
        assert await client.call(contents, "forgotten") == {"items": ["once"]}


@pytest.mark.parametrize("answer", [CallOutcome(1, "TooSlow", is_open=True), CallOutcome(0, "unlike the trial"), None])
async def test_an_update_that_may_take_effect_is_no_method_error(cluster, monkeypatch, answer):
    async with qunfs.connect(cluster) as client:

        async def update(_call):
            if answer is None:  # replicas disagree
                next(iter(client._waiting)).scope.cancel()
            await trio.lowlevel.checkpoint()
            return pack(answer)

        monkeypatch.setattr(client._core, "update", update)
        with pytest.raises(qunfs.OperationRefused, match="may or may not take effect") as raised:
            await client.call(append, "open", 1)
        assert isinstance(raised.value, qunfs.OutcomeUnknown)


async def test_methods_that_misbehave_are_errors_and_harm_neither_object_nor_replica(cluster):
    before = pids(cluster)
    async with qunfs.connect(cluster) as client:
        await client.call(put, "x", "a", 1)
        for how, why in [
            ("exit", "SystemExit"),
            ("return a set", "cannot be packed"),
            ("answer at random", "not deterministic"),
            ("store its process", "not deterministic"),
            ("spin", "more than 1 s"),
        ]:
            with pytest.raises(qunfs.MethodError, match=f"shelf.misbehave of 'x': .*{why}"):
                await client.call(misbehave, "x", how)
        with pytest.raises(qunfs.MethodError, match="not deterministic"):
            await client.call(whose, "x")
        with pytest.raises(qunfs.QunfsError, match="not deterministic"):
            await client.call(misbehave, "x", "count its calls")
        await client.call(put, "x", "b", 2)
        assert await client.call(contents, "x") == {"a": 1, "b": 2}
    assert pids(cluster) == before


async def test_a_liar_changes_no_result_and_cannot_have_a_method_blamed(cluster, monkeypatch):
    name = name_asked_first_of(0, "lied about")
    trials = []
    async with qunfs.connect(cluster) as client:
        query = client._core.query
        monkeypatch.setattr(client._core, "query", lambda trial: trials.append(trial) or query(trial))
        assert [await client.call(two_faced, name) for _ in range(3)] == [1, 2, 3]
        assert not await client._disagree(trials[-1])


async def test_a_method_on_which_replicas_agree_by_chance_leaves_them_alike(cluster):
    async with qunfs.connect(cluster) as client:
        for _ in range(5):
            with suppress(qunfs.MethodError, qunfs.OperationRefused):
                await client.call(toss, "coins")
        await client.call(put, "coins", "done")
        trial = Operation((COINS,), (OWN_TYPE,), contents.trial, shelf.version, ALL_OF_COINS, qunfs.Credentials(0, 0))
        replies = [await client._core.ask(s, Query((QueryItem((COINS,), (b"",), trial.wire),)), 30) for s in range(6)]
    results = {(reply.results[0].lts, reply.results[0].answer) for reply in replies}
    assert len(results) == len(dict(results))
    assert any(b"done" in answer for _, answer in results)


async def test_replicas_that_do_not_know_an_update_say_so_with_the_remedy(cluster, monkeypatch):
    monkeypatch.setattr(type(put), "commit", "shelf/gone!")
    async with qunfs.connect(cluster) as client:
        with pytest.raises(qunfs.UnknownMethod, match=r"do not have the version of shelf\.put .*start_cluster"):
            await client.call(put, "unknown", "a")


async def test_wrong_calls_are_errors_that_leave_the_block_as_themselves(cluster):
    for error, arguments in [
        (TypeError, (len, "x")),
        (TypeError, (put, 1, "a")),
        (TypeError, (put, "x", "a", object())),
        (ValueError, (put, "x", "a", bytes(70_000))),
        (qunfs.MethodError, (put, "x")),
    ]:
        with pytest.raises(error):
            async with qunfs.connect(cluster) as client:
                await client.call(*arguments)
    with pytest.raises(qunfs.QunfsError, match="closed"):
        await client.call(contents, "x")
    with pytest.raises(qunfs.QunfsError, match="closed"):
        await client.nfs.getattr(qunfs.Credentials(0, 0), qunfs.ROOT)


def test_a_directory_in_place_of_a_cluster_and_asyncio_in_place_of_trio_are_told_the_remedy(cluster):
    async def connect(to):
        async with qunfs.connect(to):
            pass

    for function in (qunfs.start_cluster, qunfs.stop_cluster, lambda to: trio.run(connect, to)):
        with pytest.raises(TypeError, match="load_cluster"):
            function(cluster.directory)
    with pytest.raises(qunfs.QunfsError, match=r"trio\.run"):
        asyncio.run(connect(cluster))


async def test_an_edited_type_is_not_served_by_the_old_code(cluster, tmp_path):
    edited = defined(tmp_path, SOURCE + "# edited\n")
    async with qunfs.connect(cluster) as client:
        with pytest.raises(qunfs.UnknownMethod, match=r"do not have the version of shelf\.put .*start_cluster"):
            await client.call(edited["put"], "x", "a")


async def test_a_replica_without_the_type_keeps_its_objects_and_the_others_serve_them(cluster):
    name = name_asked_first_of(0, "kept")
    file = cluster.types_directory(0) / "shelf.py"
    async with qunfs.connect(cluster) as client:
        assert await client.call(append, name, 1) == 1
        kill_replica(cluster, 0)  # the update is in its log only
        file.rename(file.with_suffix(".off"))
        qunfs.start_cluster(cluster, durability="async")
        assert await client.call(append, name, 2) == 2
        processes.stop(cluster, [0])
        file.with_suffix(".off").rename(file)
        assert command("up", cluster.directory, "--durability", "async").returncode == 0
        processes.stop(cluster, [1])  # so that no quorum can do without server 0
        assert await client.call(append, name, 3) == 3
        assert await client.call(contents, name) == {"items": [1, 2, 3]}
    qunfs.start_cluster(cluster, durability="async")


async def test_rebuild_carries_the_objects_fsck_passes_and_a_dump_has_them(cluster, tmp_path):
    name = name_asked_first_of(2, "rebuilt")
    async with qunfs.connect(cluster) as client:
        await client.call(put, name, "a", 1)
        await settle(client._core, id_of("shelf", name))
    rebuilt = command("rebuild", cluster.directory, "--server", 2, "--from-nothing", "--durability", "async")
    assert rebuilt.returncode == 0, rebuilt.stderr
    async with qunfs.connect(cluster) as client:
        reply = await client._core.ask(2, ListObjects(id_of("shelf", name) - 1, 1), 30)
        assert [(one.obj, one.present) for one in reply.listed] == [(id_of("shelf", name), True)]
        assert await client.call(contents, name) == {"a": 1}
    checked = command("fsck", cluster.directory)
    assert checked.returncode == 0, checked
    dumped = command("dump", cluster.directory, tmp_path / "dump")
    assert dumped.returncode == 0, dumped.stderr
    assert f'"object":"{id_of("shelf", name):016x}"' in (tmp_path / "dump").read_text()


def test_a_type_is_changed_one_server_at_a_time_and_an_old_copy_is_a_fault(tmp_path):
    made = qunfs.create_cluster(tmp_path / "c", b=0, t=1)

    def health():
        status = told("status", made.directory)
        return [(one["code"], one["server"]) for one in status["problem_details"]], status["faults_left"]

    def change(server):
        (made.types_directory(server) / "shelf.py").write_text(SOURCE + "# edited\n")
        assert here("upgrade", made.directory, "--restart", "--server", server, "--timeout", 60)[0] == 0

    try:
        qunfs.start_cluster(made, types=[shelf], durability="async")
        change(0)
        assert health() == ([("TYPE_MISSING", 0)], 0)
        change(1)
        assert health() == ([("TYPES_DIFFER", None)], 0)
        change(2)
        assert health() == ([("TYPE_MISSING", 3)], 0)
        change(3)
        assert health() == ([], 1)
    finally:
        qunfs.stop_cluster(made)


def test_too_many_replicas_without_data_are_not_started(cluster):
    processes.stop(cluster, [3, 4])
    for server in (3, 4):
        cluster.data_directory(server).rename(cluster.data_directory(server).with_name("unmounted"))
    with pytest.raises(qunfs.QunfsError, match="servers 3, 4 have no data any more"):
        qunfs.start_cluster(cluster, durability="async")
    assert pids(cluster)[3:5] == [None, None]
    for server in (3, 4):
        cluster.data_directory(server).with_name("unmounted").rename(cluster.data_directory(server))
    qunfs.start_cluster(cluster, durability="async")


def test_a_file_that_replicas_cannot_load_is_not_installed(tmp_path, monkeypatch):
    (tmp_path / "beside_it.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    needy = defined(tmp_path, "import beside_it\n" + SOURCE)["shelf"]
    made = qunfs.create_cluster(tmp_path / "c", b=0)
    with pytest.raises(qunfs.QunfsError, match="No module named 'beside_it'"):
        qunfs.start_cluster(made, types=[needy])
    assert (made.types_directory(0).exists(), pids(made)) == (False, [None])


def test_a_replica_does_not_start_on_a_file_that_is_broken_or_not_its_own(tmp_path, monkeypatch):
    made = qunfs.create_cluster(tmp_path / "c", b=0)
    made.types_directory(0).mkdir(0o700)
    file = made.types_directory(0) / "shelf.py"
    file.touch(0o600)
    with pytest.raises(qunfs.QunfsError, match=r"did not start: .*no ObjectType\('shelf'\).*fix or remove"):
        qunfs.start_cluster(made)
    file.write_text(SOURCE)
    assert register_all(Registry(), made, 0) == ["shelf"]
    file.chmod(0o666)
    with pytest.raises(qunfs.QunfsError, match="others can write"):
        register_all(Registry(), made, 0)
    file.chmod(0o600)
    if os.geteuid() == 0:
        os.chown(file, 12345, -1)
    else:
        monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(qunfs.QunfsError, match="belongs to another user"):
        register_all(Registry(), made, 0)
