"""inspect and status on replicas that lag, contend, lie and fall silent."""

import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from qunfs import cluster
from qunfs.admin import empty_start, inspect
from qunfs.admin.health.replicas import ClusterStatus, progress
from qunfs.admin.health.status_queries import ask, with_client
from qunfs.cli import text_layout
from qunfs.cli.inspect_view import describe, lines
from qunfs.client.driver import base
from qunfs.client.driver.client import QuClient
from qunfs.cluster import Cluster, config_updates
from qunfs.host import processes
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.history import ZERO_HISTORY
from qunfs.protocol.model.operation import NO_ARGUMENT, Credentials
from qunfs.protocol.model.quorum import threshold
from tests.support.clusters import temporary_replicas
from tests.support.commands import ASYNC, fits, here, restart, restart_with_a_wrong_clock, told
from tests.support.programs import QUNFS, eventually, stopped

pytestmark = pytest.mark.long


ROOT_USER = Credentials(0, 0)


@pytest.fixture(scope="module")
def six() -> Iterator[Cluster]:
    with temporary_replicas(1, "async") as system:
        yield system.cluster


@pytest.fixture
def patient(six: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(inspect, "ANSWER_SECONDS_MAX", 30.0)
    await_all(six)


def await_all(six: Cluster) -> None:
    """A replica that is starting drops questions."""
    eventually(lambda: all(one and "stage" not in one for one in ask(six, None)))


def mkdir(six: Cluster, name: bytes) -> None:
    with_client(six, None, lambda core: MetadataService(core, 6, secrets.randbits).mkdir(ROOT_USER, 1, name, sattr3()))


def states(seen: dict[str, Any]) -> list[str]:
    return [replica["state"] for replica in seen["replicas"]]


def half_done(six: Cluster, client: str, obj: int, reached: set[int]) -> None:
    """An update of which the network delivers only some requests, and whose client then goes."""
    send = base.send_each

    async def update(core: QuClient) -> None:
        call = Call("counter.increment", ((obj, "counter"),), NO_ARGUMENT, ROOT_USER, obj, frozenset([obj]), True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(core.update, call)
            await trio.sleep(0.1)
            for server in reached:
                assert await core.server_status(server, 30.0)
            nursery.cancel_scope.cancel()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(base, "send_each", lambda links, out: send(links, [one for one in out if one[0] in reached]))
        with_client(six, client, update)


def test_contenders_are_shown_and_left_as_they_are(six: Cluster, patient: None) -> None:
    half_done(six, "client-1", 600, {0, 1, 2})
    half_done(six, "client-2", 600, {3, 4})
    seen = eventually(lambda: told("inspect", six.directory, 600), lambda seen: len(seen["records"]) == 3)
    held = {record["class"]: record["held_by"] for record in seen["records"]}
    assert held == {"repairable": [0, 1, 2], "incomplete": [3, 4], "complete": [0, 1, 2, 3, 4, 5]}
    assert seen["next"]["kind"] == "BARRIER"
    _, text = here("inspect", six.directory, "0x258")
    assert "repairable  x  x  x  .  .  ." in text
    assert fits(text)
    assert told("inspect", six.directory, seen["id"]) == seen

    with_client(
        six, None, lambda core: core.update(Call("counter.increment", ((600, "counter"),), NO_ARGUMENT, ROOT_USER, 600))
    )
    assert told("inspect", six.directory, 600)["records"][0]["class"] == "complete"


def test_a_replica_that_lags_stays_behind_even_where_a_query_would_need_it(six: Cluster, patient: None) -> None:
    processes.stop(six, [2])
    mkdir(six, b"missed")
    restart(six, 2)
    await_all(six)
    eventually(lambda: states(told("inspect", six.directory, "/")), lambda seen: seen[2] == "behind")
    processes.stop(six, [3])
    before = told("inspect", six.directory, "/")
    assert told("inspect", six.directory, "/missed")["records"][0]["held_by"] == [0, 1, 4, 5]
    assert told("inspect", six.directory, "/") == before
    assert before["replicas"][3] == {"server": 3, "state": "silent", "reason": "refused"}
    restart(six, 3)
    await_all(six)
    with pytest.raises(LocalError, match=r"/missed/\\x1b: no such file"):
        here("inspect", six.directory, "/missed/\x1b/x")


@pytest.mark.parametrize(("kind", "state"), [("wrong-answers", "contradicted"), ("forged-times", "ahead")])
def test_a_liar_stands_out(six: Cluster, patient: None, kind: str, state: str) -> None:
    mkdir(six, kind.encode())
    honest = told("inspect", six.directory, kind)
    liar = honest["records"][0]["held_by"][0]
    restart(six, liar, "--kind", kind, module="qunfs.bench.adversary.malevolent")
    await_all(six)
    seen = told("inspect", six.directory, kind)
    assert [server for server, its in enumerate(states(seen)) if its == state] == [liar]
    assert (seen["id"], seen["established"]) == (honest["id"], honest["established"])
    assert fits("\n".join(lines(seen)))
    restart(six, liar)


def test_each_reason_for_silence_is_named(six: Cluster, patient: None) -> None:
    """The last with these replicas: it ruins the cluster."""
    processes.stop(six, [0])
    code, text = here("status", six.directory, "--check", "--timeout", 60)
    assert (code, text) == (1, "DEGRADED: reads and writes work; 1 problem\nreplica 0: refused\n")

    config_updates.rotate_server(six.directory, 2)  # it runs on with its old keys
    six = config_updates.add_client(six.directory, "new")  # of which replica 3 does not hear
    processes.stop(six, [5])
    processes.start(six, 5, ASYNC)
    restart(six, 0)
    restart_with_a_wrong_clock(six, 4, 900)
    status = ("status", six.directory, "--client", "new")
    wanted = [None, "time-out", "wrong certificate", "another cluster.toml", "clock", None]
    with stopped(processes.replica_pid(six, 1)):
        eventually(lambda: [row["cause"] for row in told(*status)["replicas"]], wanted.__eq__)
    processes.stop(six, [1])
    code, text = eventually(lambda: here(*status, "--verbose"), lambda done: "3 of 6" in done[1])
    for words in ("1: refused", "2: wrong certificate", "3: another cluster.toml", "4's clock is "):
        assert f"replica {words}" in text
    assert (code, fits(text)) == (0, True), text
    code, text = here(*status, "--check", "--timeout", 1)
    assert (code, text.splitlines()[0]) == (2, "DOWN: a read did not finish in 1 s")


def test_what_cannot_be_checked_is_neither_healthy_nor_degraded(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=0)
    config_updates.add_client(made.directory, "reader", rights="ro")
    (made.client_directory("client-1") / "key.pem").unlink()
    for client, why in [("reader", "may only read"), ("client-1", "key.pem"), ("nobody", "no client")]:
        code, text = here("status", made.directory, "--check", "--client", client)
        assert (code, text.startswith("UNKNOWN: "), why in text) == (3, True, True), text
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w") as closed:
        assert subprocess.call([*QUNFS, "status", tmp_path / "none", "--check"], stdout=closed) == 3


def test_long_names_and_many_replicas_fit() -> None:
    table = text_layout.columns(("a", "b", "c"), [("h" * 200 + ":9000", "\x1b[2J", 1)], texts=2, needed=2)
    assert table[1].endswith(r":9000  \x1b[2J")
    sight = inspect.ObjectReport(1, dict.fromkeys(range(26), ZERO_HISTORY), dict.fromkeys(range(26), b""), {})
    text = "\n".join([*table, *lines(describe(threshold(5), sight))])
    assert (fits(text), text.count("  x")) == (True, 26)


def test_sentences_break_between_clauses_and_never_in_a_command(capsys: pytest.CaptureFixture) -> None:
    first = "a " * 25 + "b;"
    second = "c " * 25 + "run:"
    command = f"qunfs up '/{'x; ' * 40}'"
    text_layout.print_wrapped(f"{first} {second} {command}")
    assert capsys.readouterr().out.splitlines() == [first, f"  {second}", f"  {command}"]


@pytest.mark.parametrize("nonsense", [7, float("nan"), float("inf"), None])
def test_a_liars_figures_stop_no_command(six: Cluster, monkeypatch: pytest.MonkeyPatch, nonsense: object) -> None:
    answer = {"lives": [nonsense] * 6, "learnt_part": 1, "objects_unsettled": nonsense}
    status = ClusterStatus(six, [{"stage": "learning", **answer}])
    monkeypatch.setattr(empty_start, "status_of_others", lambda *_: status)
    assert empty_start.require_may_start_empty(six, [3]) == []
    assert progress(0, status.replicas[0]).startswith("server 0 is rebuilding")
