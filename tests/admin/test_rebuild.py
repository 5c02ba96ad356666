"""Setting a server's data aside, as ``rebuild --from-nothing`` and ``server replace`` do."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import msgpack
import pytest
import trio
import trio.testing

from qunfs import cluster
from qunfs.admin import rebuild
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.rebuild import discard
from qunfs.cli.confirmation import NotConfirmed
from qunfs.cluster import Cluster, config_updates
from qunfs.cluster.model import LISTEN
from qunfs.host import processes, systemd_units
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.messages import HistoryReply
from qunfs.server.store import open_store
from tests.support.clusters import ASYNC, up
from tests.support.commands import here, run_here, told
from tests.support.files_as_found import files_in
from tests.support.health_views import view_of
from tests.support.programs import done, eventually, qunfs, said

COMMANDS = ["rebuild {} --server 2 --from-nothing --force --yes", "server replace {} 2 --force --yes"]


@pytest.fixture
def stopped(tmp_path: Path) -> Cluster:
    return cluster.create(tmp_path / "c", b=0, t=1)


def test_only_data_that_is_not_in_use_is_set_aside(stopped: Cluster) -> None:
    data = stopped.data_directory(2)
    assert rebuild.set_data_aside(stopped, 2) is None
    with closing(open_store(data, {})), pytest.raises(LocalError, match="in use"):
        rebuild.set_data_aside(stopped, 2)
    aside = rebuild.set_data_aside(stopped, 2)
    assert ((aside / "data.mdb").exists(), (data / "data.mdb").exists()) == (True, False)


@pytest.mark.full
@pytest.mark.parametrize("command", COMMANDS)
def test_the_data_of_another_server_is_not_set_aside(stopped: Cluster, command: str) -> None:
    with closing(open_store(data := stopped.data_directory(2), {})) as store:
        store.set_note(b"starts", msgpack.packb((3, True, [1])))
        store.commit()
    before = files_in(data)
    with pytest.raises(LocalError, match="data of server 3"):
        here(*[word.format(stopped.directory) for word in command.split()])
    assert (cluster.load(stopped.directory).version, files_in(data)) == (1, before)


@pytest.mark.parametrize("command", COMMANDS)
def test_force_is_no_answer_to_the_question(stopped: Cluster, command: str) -> None:
    open_store(data := stopped.data_directory(2), {}).close()
    with pytest.raises(NotConfirmed):
        here(*[word.format(stopped.directory) for word in command.split() if word != "--yes"])
    assert (cluster.load(stopped.directory).version, (data / "data.mdb").exists()) == (1, True)


@pytest.mark.parametrize("command", COMMANDS)
def test_nothing_changes_while_the_linked_disk_is_missing(stopped: Cluster, tmp_path: Path, command: str) -> None:
    stopped.data_directory(2).symlink_to(tmp_path / "disk")
    with pytest.raises(LocalError, match="mount its disk"):
        here(*[word.format(stopped.directory) for word in command.split()])
    assert (cluster.load(stopped.directory).version, os.listdir(tmp_path)) == (1, ["c"])


@pytest.mark.full
def test_a_server_keeps_its_data_if_another_stops_at_the_same_time(tmp_path: Path, monkeypatch) -> None:
    run_here("init", c := tmp_path / "c", "-b", "0", "-t", "1")
    with up(c, *ASYNC) as made:
        eventually(lambda: not told("status", c)["problem_details"])
        options = processes.replica(made, 2).record.options
        stop = systemd_units.stop
        monkeypatch.setattr(systemd_units, "stop", lambda loaded, servers: stop(loaded, [1, *servers]))
        with pytest.raises(LocalError):
            discard(made, 2, force=False)
        assert processes.replica_pid(made, 1) is None
        assert processes.replica_pid(made, 2)
        assert processes.replica(made, 2).record.options == options
        assert not list(made.data_directory(2).glob("old*"))


@pytest.mark.full
@pytest.mark.parametrize("verb", ["replace", "rotate"])
def test_no_other_command_can_pass_the_guard_before_the_change_is_made(stopped, monkeypatch, verb) -> None:
    change = config_updates.rotate_server

    def change_while_locked(*args, **kwargs):
        with pytest.raises(LocalError):
            discard(stopped, 1, force=True)
        return change(*args, **kwargs)

    monkeypatch.setattr(config_updates, "rotate_server", change_while_locked)
    here("server", verb, stopped.directory, 2)
    assert cluster.load(stopped.directory).version == 2
    assert discard(cluster.load(stopped.directory), 1, force=True) is None


@pytest.mark.full
def test_only_one_of_several_simultaneous_replacements_is_made(tmp_path: Path) -> None:
    run_here("init", c := tmp_path / "c", "-b", "0", "-t", "1")
    with up(c, *ASYNC), ThreadPoolExecutor(3) as pool:
        eventually(lambda: not told("status", c)["problem_details"])
        codes = sorted(pool.map(lambda server: qunfs("server", "replace", c, server).returncode, "123"))
        assert (codes, cluster.load(c).version, len(list(c.glob("servers/*/data/old*")))) == ([0, 1, 1], 2, 1)


@pytest.mark.full
def test_a_rebuilt_server_keeps_its_options(tmp_path: Path) -> None:
    run_here("init", c := tmp_path / "c", "-b", "0", "-t", "1")
    with up(c, *ASYNC, "--metrics", "0") as made:
        eventually(lambda: not told("status", c)["problem_details"])
        done("rebuild", c, "--server", 2, "--from-nothing")
        assert processes.replica(made, 2).record.options == (*ASYNC, "--metrics", "0+")
        assert f"qunfs up {c} --durability async --metrics 0+;" in said("server", "replace", c, 2)


@pytest.mark.parametrize("given", [[], ["--durability", "sync"]])
def test_a_dead_server_is_started_with_its_last_options(stopped: Cluster, monkeypatch, given: list[str]) -> None:
    def start(_cluster, _servers, options, *_):
        raise InterruptedError([*options, os.environ.get(LISTEN)])

    with processes.registered(stopped, 2, options=(*ASYNC, "--metrics", "0+"), variables={LISTEN: "127.0.0.1"}):
        monkeypatch.setenv(LISTEN, "restored after the test")
    monkeypatch.delenv(LISTEN)
    monkeypatch.setattr("qunfs.cli.rebuild.start", start)
    with pytest.raises(InterruptedError) as started:
        here("rebuild", stopped.directory, "--server", 2, *given)
    assert started.value.args[0] == [*(given or ASYNC), "--metrics", "0+", "127.0.0.1"]


@pytest.mark.parametrize("command", COMMANDS)
def test_force_is_refused_beside_a_rebuild(stopped: Cluster, monkeypatch, command: str) -> None:
    ready = {"lives": [(0, 1)] * 4}
    status = ClusterStatus(stopped, [ready, ready | {"stage": "learning"}, None, ready])
    monkeypatch.setattr("qunfs.admin.empty_start.status_of_others", lambda *_: status)
    (data := stopped.data_directory(2)).mkdir()
    with pytest.raises(LocalError):
        here(*[word.format(stopped.directory) for word in command.split()])
    assert (cluster.load(stopped.directory).version, list(data.glob("old*"))) == (1, [])


DAMAGED = {"damaged_objects": 1, "newest_protocol": 16, "unsettled": [1]}


def await_repair(made: Cluster, monkeypatch, statuses, replicas=None, lacking=()) -> list[str]:
    """Wait in simulated time for server 0, which reports ``statuses``.  Return the options of any advised commands."""

    async def server_status(*_):
        return next(statuses, {})

    async def ask(server, *_):
        return HistoryReply(True, ((1, b"" if server in lacking else b"history"),))

    async def refresh(*_):
        pass

    core = SimpleNamespace(server_status=server_status, ask=ask, cluster=made, principal=made.client())
    monkeypatch.setattr(rebuild, "refresh", refresh)
    monkeypatch.setattr(rebuild, "collect_servers", lambda *_: view_of(made, {0: DAMAGED, **(replicas or {})}))
    try:
        trio.run(rebuild.await_ready, core, made.quorums, 0, print, clock=trio.testing.MockClock(autojump_threshold=0))
    except LocalError as error:
        return re.findall("--salvage|--from-nothing|status", str(error))
    return []


@pytest.mark.parametrize(("seconds", "heals"), [(rebuild.SILENT_S_MAX / 2, True), (rebuild.SILENT_S_MAX * 2, False)])
def test_rebuild_waits_a_while_for_damaged_registers(stopped: Cluster, monkeypatch, seconds, heals) -> None:
    statuses = iter([{"lacks_registers": "log damaged"}] * int(seconds / rebuild.LOOK_S))
    await_repair(stopped, monkeypatch, statuses)
    assert (next(statuses, None) is None) is heals


@pytest.mark.parametrize("counter", ["objects_searched", "fetching_bytes"])
def test_rebuild_waits_while_a_repair_advances(stopped: Cluster, monkeypatch, counter: str) -> None:
    assert await_repair(stopped, monkeypatch, (DAMAGED | {counter: count} for count in range(300))) == []


@pytest.mark.parametrize(
    ("replicas", "lacking", "advice"),
    [
        ({}, [], "--from-nothing"),
        ({1: DAMAGED}, [], "--from-nothing"),
        ({1: None}, [], "status"),
        ({1: DAMAGED, 2: None}, [1], "status"),
        ({1: {"stage": "asking", "lacks_data": "empty"}}, [1], "status"),
        ({1: DAMAGED}, [1], "--salvage"),
    ],
)
def test_a_salvage_is_advised_only_if_the_peers_lack_the_data(stopped, monkeypatch, replicas, lacking, advice) -> None:
    failing_fetches = (DAMAGED | {"fetching_bytes": count % 2} for count in range(300))
    assert await_repair(stopped, monkeypatch, failing_fetches, replicas, lacking) == [advice]
