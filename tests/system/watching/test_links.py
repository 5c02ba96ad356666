"""Links between servers: how a replica keeps them, and what status, the metrics and the log say of them."""

import contextlib
import logging
import time
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from qunfs import cluster
from qunfs.admin.health import collect
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.metrics import endpoint
from qunfs.admin.metrics.replica import ReplicaMetrics
from qunfs.cluster import Cluster
from qunfs.net.tls import Peer
from qunfs.protocol.replica.state_machine import Replica
from qunfs.server.peer_links import PeerLinks
from qunfs.server.service import Service
from qunfs.server.store import open_store
from tests.support.commands import TIMEOUT_S, fits, here, told
from tests.support.cuts import deafen, hear

pytestmark = pytest.mark.long


Answers = dict[int, dict[str, Any] | None]


@pytest.fixture(scope="module")
def six(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return cluster.create(tmp_path_factory.mktemp("six"), b=1, clients=1)


@pytest.fixture
def answers(six: Cluster, monkeypatch: pytest.MonkeyPatch) -> Answers:
    """What replicas tell the commands, by number; those that are left out are well.  Reads and writes work."""
    said: Answers = {}

    def ask(*_: object) -> list[dict[str, Any] | None]:
        return [said.get(server, {"unreached": []}) for server in range(six.n)]

    monkeypatch.setattr("qunfs.admin.health.direct_queries.status_as", lambda *_: ClusterStatus(six, ask()))
    monkeypatch.setattr(collect, "run_probe", AsyncMock())
    return said


def problems(six: Cluster) -> list[str]:
    checked = told("status", six.directory, "--check")
    assert checked["health"] == ("degraded" if checked["problems"] else "healthy")
    return checked["problems"]


def text_of(six: Cluster) -> str:
    code, text = here("status", six.directory)
    assert (code, fits(text)) == (0, True), text
    return " ".join(text.split())


def test_a_broken_link_is_named_and_is_not_healthy(six: Cluster, answers: Answers) -> None:
    assert problems(six) == []
    answers |= {0: {"unreached": [(1, "no answer")]}, 1: {"unreached": [(0, "Connection refused")]}}
    lines = ["replica 0: cannot reach replica 1 (time-out)", "replica 1: cannot reach replica 0 (refused)"]
    assert problems(six) == lines
    assert "operations run" in text_of(six)
    assert all(f"LINK_BROKEN: {line}; check the network" in text_of(six) for line in lines)
    assert told("status", six.directory)["broken_links"] == [
        {"server": 0, "cannot_reach": 1, "cause": "time-out", "confirmed": True},
        {"server": 1, "cannot_reach": 0, "cause": "refused", "confirmed": True},
    ]


def test_a_server_that_is_down_is_one_problem_and_is_not_rebuilding(six: Cluster, answers: Answers) -> None:
    answers |= {server: {"unreached": [(3, "Connection refused")]} for server in range(6)} | {3: None}
    assert len(problems(six)) == 1
    assert "rebuilding" not in text_of(six)
    assert told("status", six.directory)["replicas"][0]["unreached"] == [{"server": 3, "cause": "refused"}]


def test_what_one_end_says_is_shown_as_its_word_and_in_ours(six: Cluster, answers: Answers) -> None:
    answers[2] = {"unreached": [(other, "\x1b[2J all is well" * 1000) for other in range(6)]}
    assert problems(six) == ["replica 2: says that it cannot reach replicas 0, 1, 3, 4, 5 (unreachable)"]
    assert "operations run" in text_of(six)
    assert not any(link["confirmed"] for link in told("status", six.directory)["broken_links"])


@pytest.mark.parametrize(
    "nonsense",
    [7, "01", b"01", None, {1: "x"}, [1], [(1,)], [(True, "x")], [([], "x")], [(1, b"x")], [(-1, "x"), (6, "x")]],
)
def test_nonsense_about_links_is_passed_over(six: Cluster, answers: Answers, nonsense: object) -> None:
    answers[2] = {"unreached": nonsense, "unnoted": nonsense}
    assert problems(six) == []
    assert "reach" not in text_of(six)
    assert told("status", six.directory)["replicas"][2]["unreached"] == []


@pytest.mark.parametrize("stage", ["asking", "announcing"])
def test_who_waits_at_its_start_is_neither_rebuilding_nor_well(six: Cluster, answers: Answers, stage: str) -> None:
    answers |= {0: {"stage": stage}, 1: {"stage": stage}}
    assert [problem.split(",")[0] for problem in problems(six)] == ["replica 0: is starting", "replica 1: is starting"]
    text = text_of(six)
    assert "operations wait: for 1 of the replicas 0, 1" in text
    assert "replicas 0, 1: is starting" in text
    assert "rebuilding" not in text
    answers[1] = {"stage": "learning"}
    assert "server 1 is rebuilding" in text_of(six)


def test_who_serves_unnoted_is_shown(six: Cluster, answers: Answers) -> None:
    answers[4] = {"unnoted": True}
    assert problems(six) == ["replica 4: serves, but too few others have noted how recent its data is"]
    assert "operations run START_UNACKNOWLEDGED: replica 4: serves, but too few" in text_of(six)
    assert told("status", six.directory)["replicas"][4]["unnoted"] is True


def test_a_link_lasts_as_long_as_any_connection_and_one_call_is_made_at_a_time() -> None:
    dial = Mock()
    clock = Mock(return_value=100.0)
    links = PeerLinks([1], dial, clock)
    first = Mock(peer=Peer("server", 1))
    second = Mock(peer=Peer("server", 1))
    links.send(1, b"early")
    links.keep_up()
    links.connected(first)
    assert not links.failed(1, "the other has called first, and cannot be called")
    links.connected(second)
    assert links.closed(first, "lost")
    links.send(1, b"late")
    clock.return_value += 5
    first.send.assert_called_once_with(b"early")
    second.send.assert_called_once_with(b"late")
    assert (dial.call_count, links.unreached()) == (1, {})

    for _ in range(10):  # it hangs up at once
        links.closed(second, "lost")
        links.connected(second)
    links.closed(second, "lost")
    assert (dial.call_count, links.unreached()) == (2, {})
    clock.return_value += 5
    assert links.unreached() == {1: "lost"}


def test_the_first_calls_may_take_a_few_seconds() -> None:
    clock = Mock(return_value=100.0)
    links = PeerLinks([1], Mock(), clock)
    links.keep_up()
    clock.return_value += 4
    assert links.unreached() == {}
    clock.return_value += 1
    assert links.unreached() == {1: "no answer"}


class Unnoted(Replica):
    is_unnoted = False


@pytest.fixture
def pair(six: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[Service]]:
    """Servers 0 and 1 on TCP.  They have nothing to say to each other, and the rest is not called."""
    dial = Service._dial
    monkeypatch.setattr("qunfs.server.peer_links.FIRST_CALLS_S", 0.0)
    monkeypatch.setattr(Service, "_dial", lambda self, server: server < 2 and dial(self, server))
    with contextlib.ExitStack() as stack:
        services = []
        for server in six.servers[:2]:
            store = open_store(six.data_directory(server.index), {})
            stack.callback(store.close, clean=True)
            services.append(Service(six, server.index, store, "sync", Unnoted))
            stack.callback(services[-1].registers.close)
            stack.callback(services[-1].close)
            services[-1]._reactor.listen(server.host, server.port)
        yield services


def serve_until(services: list[Service], condition: Callable[[], object]) -> None:
    give_up = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < give_up
        for service in services:
            service._run_periodic_checks()
            service._scheduler.poll(service._reactor, 0.01)


@pytest.mark.pure
def test_packets_that_vanish_on_an_idle_link_show(
    six: Cluster, pair: list[Service], answers: Answers, monkeypatch: pytest.MonkeyPatch
) -> None:
    def seen() -> list[bool]:
        return [1 - at in dict(service.status()["unreached"]) for at, service in enumerate(pair)]

    def metric() -> float:
        (reaches,) = [family for family in metrics._collect() if family.name == "qunfs_replica_reaches"]
        return {sample.labels["peer"]: sample.value for sample in reaches.samples}["1"]

    monkeypatch.setattr(endpoint, "serve", Mock())
    monkeypatch.setattr("qunfs.admin.metrics.replica.MetricsChannel", lambda: Mock(ask=pair[0].status))
    metrics = ReplicaMetrics(six, 0, "0")
    metrics._service = pair[0]
    serve_until(pair, lambda: all(len(service._origins) == 2 for service in pair))
    listeners = [sock for service in pair for sock in service._reactor._listeners[0].sockets.values()]
    for sock in [*listeners, *(connection._socket for service in pair for connection in service._origins)]:
        deafen(sock)
    serve_until(pair, lambda: all(seen()))
    answers |= {0: pair[0].status(), 1: pair[1].status()} | dict.fromkeys(range(2, 6))
    assert "replica 0: cannot reach replica 1 (time-out)" in problems(six)
    assert metric() == 0

    hear(listeners[0])  # that one can call the other is enough
    serve_until(pair, lambda: not any(seen()))
    assert metric() == 1


@pytest.mark.pure
def test_the_log_tells_once_when_a_server_goes_unnoted_and_once_when_that_ends(
    pair: list[Service], caplog: pytest.LogCaptureFixture
) -> None:
    service = pair[0]
    serve_until(pair, lambda: list(dict(service.status()["unreached"])) == [2, 3, 4, 5])
    with caplog.at_level(logging.INFO, "qunfs.server"):
        for service._replica.is_unnoted in (False, True, True, False, False):
            service._run_periodic_checks()
    began, ended = [record for record in caplog.records if "how recent" in record.getMessage()]
    assert (began.levelname, ended.levelname) == ("WARNING", "INFO")
    assert "nobody would notice; it cannot reach server 2, server 3, server 4, server 5:" in began.getMessage()
