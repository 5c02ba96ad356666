"""Declared versions, and the change of a type's code in running replicas."""

import os
import subprocess
import sys
from contextlib import contextmanager, suppress
from hashlib import sha256
from types import SimpleNamespace

import pytest
import trio

import qunfs
from qunfs.api import client as api_client
from qunfs.api.own_types import execution, installed
from qunfs.api.own_types.execution import TOKEN_BYTES, CallArgument, CallOutcome
from qunfs.api.own_types.installed import register_all
from qunfs.api.own_types.values import packed, unpacked
from qunfs.host import reloading
from qunfs.maintenance.scan.lagging import settle
from qunfs.objects import REGISTRY
from qunfs.objects.own_type_ids import OWN_TYPE, id_of
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ZERO
from qunfs.protocol.model.messages import Query, QueryItem, QueryReply, QueryResult
from qunfs.protocol.model.operation import Code, Operation
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocol_numbers import PROTOCOL, PROTOCOL_END, protocol_of
from qunfs.protocol.replica.execution import run_method
from qunfs.protocol.store.interface import MemoryRows, Overlay
from tests.support.changing_bank import CURRENCY, bank, copy_to, pids, source
from tests.support.commands import here, told

pytestmark = [pytest.mark.full, pytest.mark.sigalrm]


def operation(kind, method, name, *args, expected=b""):
    argument = pack(CallArgument(name, packed([list(args), {}], "arguments"), bytes(TOKEN_BYTES), expected))
    called = kind.methods[method].commit if expected else kind.methods[method].trial
    return Operation((id_of("account", name),), (OWN_TYPE,), called, kind.version, argument, qunfs.Credentials(0, 0))


class OneReplica:
    """The registry of a replica, without a process."""

    def __init__(self, folder):
        self.made = qunfs.create_cluster(folder / "c", b=0)
        self.registry = REGISTRY.copy()

    def load(self, text, name="account"):
        copy_to(self.made, [0], text, name)
        register_all(self.registry, self.made, 0)

    def run(self, kind, *args, expected=b""):
        call = operation(kind, "add", "alice", *args, expected=expected)
        views = {call.objects[0]: Overlay(MemoryRows(), b"r", {})}
        return run_method(self.registry.find(call.method, call.version), call, views)

    def trial(self, kind, *args):
        return CallOutcome(*unpacked(self.run(kind, *args).answer))


@pytest.fixture
def replica(tmp_path):
    return OneReplica(tmp_path)


@pytest.mark.parametrize("version", [1, 2, PROTOCOL, 32_767])
def test_a_declared_version_is_neither_a_protocol_nor_a_hash(tmp_path, version):
    sent = bank(tmp_path, source(f"version={version}")).version
    assert (sent, protocol_of(sent), sent & PROTOCOL_END) == (version << 17, 0, 0)


@pytest.mark.parametrize("declared", ["version=0", "version=32768", "version='1'", "version=True", "also=[1 << 17]"])
def test_an_invalid_version_is_refused(tmp_path, declared):
    with pytest.raises(LocalError):
        bank(tmp_path, source(declared))


def test_new_code_serves_the_callers_that_it_names_and_no_others(tmp_path, replica):
    hashed, first, second = (bank(tmp_path, source(declared)) for declared in ("", "version=1", "version=2"))
    replica.load(source("version=2"))
    replica.load(source(f"version=3, also=[1, {hashed.version:#x}]", fee=1))
    assert [unpacked(replica.trial(kind, 5).result) for kind in (hashed, first)] == [4, 4]
    assert replica.registry.find("account/add", second.version) is None
    assert replica.registry.find("attr.getattr", PROTOCOL) is REGISTRY.find("attr.getattr", PROTOCOL)


def test_errors_do_not_differ_by_their_line(tmp_path, replica):
    hashed = bank(tmp_path, source())
    answers = []
    for more in ("", CURRENCY):
        replica.load(source(f"version=1, also=[{hashed.version}]", more=more))
        answers.append(replica.run(hashed, -1).answer)
    assert answers[0] == answers[1]
    replica.load(source())
    assert replica.trial(hashed, -1).error.endswith("(line 11)")
    assert api_client._without_line(replica.run(hashed, -1).answer) == answers[0]


def test_a_file_that_fails_leaves_the_old_code_of_all_types(tmp_path, replica):
    kind = bank(tmp_path, source("version=1"))
    replica.load(source("version=1"))
    copy_to(replica.made, [0], source("version=1", fee=1))
    with pytest.raises(LocalError):
        replica.load("1 / 0", "broken")
    assert unpacked(replica.trial(kind, 5).result) == 5


def test_new_code_neither_commits_nor_repeats_what_the_old_has_computed(tmp_path, replica, monkeypatch):
    monkeypatch.setattr(execution, "_SLOW_S", 0)  # Every run is cached.
    kind = bank(tmp_path, source("version=1"))
    replica.load(source("version=1"))
    old = replica.trial(kind, 5)
    assert replica.run(kind, 5, expected=old.pending).effective
    replica.load(source("version=1", fee=1))
    assert unpacked(replica.trial(kind, 5).result) == 4
    assert not replica.run(kind, 5, expected=old.pending).effective


@pytest.mark.parametrize("older", ["", "version=1"])
def test_an_outdated_program_installs_nothing(tmp_path, older):
    made = qunfs.create_cluster(tmp_path / "c", b=0, t=1)
    copy_to(made, [3], newer := source("version=2, also=[1]"))
    with pytest.raises(LocalError, match="qunfs reload"):
        installed.install(made, range(4), [bank(tmp_path, source(older))])
    assert [file.read_text() for file in made.directory.glob("servers/*/types/*")] == [newer]


@pytest.mark.parametrize("before", [source("version=2"), "1 / 0"], ids=["same version", "broken"])
def test_a_program_replaces_a_file_that_is_not_later(tmp_path, replica, before):
    copy_to(replica.made, [0], before)
    installed.install(replica.made, [0], [kind := bank(tmp_path, source("version=2", fee=1))])
    assert (replica.made.types_directory(0) / "account.py").read_bytes() == kind.source


@pytest.mark.parametrize("harm", ["os._exit(0)", "os.kill(os.getpid(), 9)", "signal.pause()"])
def test_no_replica_is_told_to_load_a_file_that_would_hang_or_kill_it(replica, monkeypatch, harm):
    orders = []
    monkeypatch.setattr(reloading, "reload_types", lambda *order: orders.append(order))
    if "pause" in harm:
        monkeypatch.setattr(installed, "_LOAD_SECONDS_MAX", 1)
    copy_to(replica.made, [0], f"import os, signal\n{harm}\n{source()}")
    with pytest.raises(LocalError, match="server 0"):
        installed.reload_types(replica.made, 0, set())
    assert not orders


def test_the_check_runs_no_file_that_others_can_write(tmp_path, replica):
    copy_to(replica.made, [0], f"open({str(tmp_path / 'ran')!r}, 'w')\n{source()}")
    (replica.made.types_directory(0) / "account.py").chmod(0o666)
    with pytest.raises(LocalError, match="chmod"):
        installed.reload_types(replica.made, 0, set())
    assert not (tmp_path / "ran").exists()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_root_checks_a_file_as_the_servers_user(replica, monkeypatch):
    users = []

    def run(_command, **how):
        users.append((how.get("user"), how.get("group"), how.get("extra_groups")))
        return SimpleNamespace(returncode=0, stdout=f"{installed._LOADED}1")

    copy_to(replica.made, [0], source())
    os.chown(replica.made.server_directory(0), 12345, 54321)
    monkeypatch.setattr(subprocess, "run", run)
    installed.reload_types(replica.made, 0, set())
    assert users == [(12345, 54321, [])]


@pytest.mark.parametrize("has_liar", [False, True])
@pytest.mark.parametrize("differ", [False, True])
async def test_a_client_notices_two_codes_although_one_has_accepted_its_commit(tmp_path, differ, has_liar):
    old, new = ZERO.lt._replace(time=1), ZERO.lt._replace(time=2)

    async def ask(server, query, _seconds):
        if has_liar and server == 5:
            return QueryReply((QueryResult(Code.OK, (ZERO.lt,), b"", ()),))
        has_accepted = server < 3
        lt = new if has_accepted and query.items[0].at != old.pack() else old
        answer = pack(CallOutcome(lt.time, result=pack(differ and has_accepted)))
        return QueryReply((QueryResult(Code.OK, (lt,), answer, ()),))

    client = object.__new__(qunfs.Client)
    client._core = SimpleNamespace(cluster=qunfs.create_cluster(tmp_path / "c"), ask=ask, unreached=list)
    obj = id_of("account", "alice")
    assert await client._disagree(Call("account/add", ((obj, OWN_TYPE),), b"", qunfs.Credentials(0, 0), obj)) == differ


# Real servers


@contextmanager
def running(folder, kind, **level):
    made = qunfs.create_cluster(folder / "c", **level)
    try:
        qunfs.start_cluster(made, types=[kind], durability="async")
        yield made
    finally:
        qunfs.stop_cluster(made)


def loaded(made):
    """Return the versions that each server serves, and the codes of the problems."""
    status = told("status", made.directory)
    versions = [[one for file in row["type_files"] for one in file["versions"]] for row in status["replicas"]]
    return versions, [one["code"] for one in status["problem_details"]]


async def test_a_bank_changes_its_code_on_six_servers_under_load_and_no_call_fails(tmp_path):
    hashed = bank(tmp_path, source())
    first = bank(tmp_path, source(f"version=1, also=[{hashed.version:#x}]"))
    second = bank(tmp_path, source("version=2, also=[1]", more=CURRENCY))
    in_use = hashed
    balances = {"alice": [], "bob": []}
    rounds = {}

    async def pay(client, name):
        while (kind := in_use) is not None:
            balances[name].append(await client.call(kind.methods["add"], name, 1))
            with pytest.raises(qunfs.MethodError, match="not enough money"):
                await client.call(kind.methods["add"], name, -(10**9))
            rounds[client] += 1

    async def work(client_name, name):
        async with qunfs.connect(made, client_name) as client:
            rounds[client] = 0
            await pay(client, name)

    async def let_all_work():
        before = dict(rounds)
        while len(rounds) < 3 or any(done < before.get(client, 0) + 3 for client, done in rounds.items()):  # noqa: ASYNC110
            await trio.sleep(0.01)

    with running(tmp_path, hashed) as made:
        before = pids(made)
        async with trio.open_nursery() as nursery:
            for client, name in zip(made.clients, ("alice", "alice", "bob"), strict=False):
                nursery.start_soon(work, client.name, name)
            await let_all_work()
            for server in range(made.n):  # Each mix of the two files gets calls.
                copy_to(made, [server], first.source.decode())
                await trio.run_process([sys.executable, "-m", "qunfs.cli.main", "reload", made.directory])
                await let_all_work()
            in_use = first
            await let_all_work()
            await trio.to_thread.run_sync(lambda: qunfs.start_cluster(made, types=[second]))
            await let_all_work()
            in_use = second
            await let_all_work()
            in_use = None
        async with qunfs.connect(made) as client:
            for name, seen in balances.items():
                assert sorted(seen) == list(range(1, await client.call(second.methods["balance"], name) + 1))
            assert await client.call(second.methods["currency"], "alice") == "euro"
            with pytest.raises(qunfs.UnknownMethod):
                await client.call(hashed.methods["balance"], "alice")
        assert (pids(made), await trio.to_thread.run_sync(loaded, made)) == (before, ([[2, 1]] * 6, []))


async def test_two_codes_on_three_servers_each_leave_equal_states(tmp_path):
    kind = bank(tmp_path, source("version=1"))
    names = [next(f"n{at}" for at in range(999) if id_of("account", f"n{at}") % 6 == first) for first in range(6)]

    async def pay(client, name):
        await client.call(kind.methods["add"], name, 0)
        with suppress(qunfs.OutcomeUnknown, qunfs.MethodError):
            await client.call(kind.methods["add"], name, 100)

    async def states(client, name):
        """Return each server's version of an object, and its balance there."""
        call = operation(kind, "balance", name)
        query = Query((QueryItem(call.objects, (b"",), call.wire),))
        results = [(await client._core.ask(server, query, 30)).results[0] for server in range(6)]
        return {(result.lts, unpacked(CallOutcome(*unpacked(result.answer)).result)) for result in results}

    with running(tmp_path, kind) as made:
        async with qunfs.connect(made) as client:
            for name in names:
                await client.call(kind.methods["add"], name, 1000)
            copy_to(made, (3, 4, 5), source("version=1", fee="amount // 100"))
            assert (await trio.to_thread.run_sync(here, "reload", made.directory))[0] == 0
            assert await trio.to_thread.run_sync(loaded, made) == ([[1]] * 6, ["TYPES_DIFFER"])
            async with trio.open_nursery() as nursery:
                for name in names:
                    nursery.start_soon(pay, client, name)
            for name in names:
                seen = await states(client, name)
                assert len(seen) == len(dict(seen))
                last = await client.call(kind.methods["add"], name, 1)  # Both codes compute this alike.
                while len(dict(seen := await states(client, name))) > 1:
                    await settle(client._core, id_of("account", name))
                assert [balance for _, balance in seen] == [last]
                assert last in (1001, 1100, 1101)


def test_only_the_operators_order_loads_code_and_a_failure_stops_it(tmp_path):
    kind = bank(tmp_path, source("version=1"))
    with running(tmp_path, kind, b=0, t=1) as made:
        before = pids(made)
        copy_to(made, range(4), source("version=2"))
        assert here("client", "add", made.directory, "another")[0] == 0
        assert reloading.reload(qunfs.load_cluster(made.directory), 0).refused is None
        qunfs.start_cluster(made)
        assert loaded(made)[0] == [[1]] * 4
        copy_to(made, [1], "import os; os._exit(0)")
        with pytest.raises(LocalError, match="server 1"):
            here("reload", made.directory)
        assert loaded(made)[0] == [[2], [1], [1], [1]]
        qunfs.start_cluster(made, types=[second := bank(tmp_path, source("version=2"))])
        assert loaded(made) == ([[2]] * 4, [])
        assert sha256(second.source).hexdigest()[:12] in here("status", made.directory)[1]
        (made.types_directory(3) / "account.py").unlink()
        assert here("reload", made.directory)[0] == 0
        assert (pids(made), loaded(made)) == (before, ([[2], [2], [2], []], ["TYPE_MISSING"]))

        async def pay():
            async with qunfs.connect(made) as client:
                await client.call(second.methods["add"], "1", 5)

        trio.run(pay)
        shown = told("inspect", made.directory, "1", "--type", "account")
        assert int(shown["id"], 16) == id_of("account", "1")
        assert shown["established"]
        assert here("inspect", made.directory, "--type", "account")[0] == 2
