"""The commands agree about real faults, with a client's keys and with a server's."""

import shutil

import pytest

from qunfs.admin.health import direct_queries
from qunfs.host import processes
from qunfs.net.reactor import Reactor
from qunfs.protocol.model.errors import LocalError
from tests.support.clusters import temporary_replicas
from tests.support.commands import ASYNC, here, restart_with_a_wrong_clock, told
from tests.support.health_views import OF_NEW_CLUSTERS
from tests.support.programs import eventually
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.full


@pytest.fixture
def house(monkeypatch):
    monkeypatch.setattr(direct_queries, "TIMEOUT_S", 60.0)
    with temporary_replicas(1, "async", contents="replicated") as system:
        house = UpkeepCluster(system.cluster)
        house.do(User.write, b"file", b"contents")
        yield house


def await_problems(directory, *expected):
    def found():
        details = told("status", directory)["problem_details"]
        return [(one["code"], one["server"]) for one in details if one["code"] not in OF_NEW_CLUSTERS]

    eventually(found, list(expected).__eq__)


def lose_blocks(made, servers):
    processes.stop(made, servers)
    for server in servers:
        shutil.rmtree(made.blocks_directory(server))
    processes.start_and_wait(made, servers, ASYNC)


def check(directory):
    return here("status", directory, "--check", "--timeout", 60)


def test_lost_blocks_and_wrong_clocks_count_for_every_command_and_any_keys(house, tmp_path):
    made = house.cluster
    c = house.cluster.directory
    operator = tmp_path / "operator"
    skipped = shutil.ignore_patterns("data", "blocks", "socket")
    shutil.copytree(made.server_directory(3), operator / "servers/3", ignore=skipped)
    shutil.copy(c / "cluster.toml", operator)
    await_problems(c)
    processes.stop(made, [0])  # Its whole disk is lost, and only the keys come back.
    shutil.rmtree(made.data_directory(0))
    made.blocks_marker(0).unlink()
    lose_blocks(made, [0])
    await_problems(c, ("BLOCKS_LOST", 0))
    await_problems(operator, ("BLOCKS_LOST", 0), ("NO_CLIENT_KEYS", None))
    assert "BLOCKS_LOST" in here("top", c, "-n", 1, "-d", 0.1)[1]
    for where in (c, operator):
        assert (told("status", where)["faults_left"], told("upgrade", where)["may_stop"]) == (0, False)
        assert check(where)[0] == 1
        rebuild = ["rebuild", where, "--server", 3, "--from-nothing"]
        for words in (["server", "replace", where, 3], ["server", "rotate", where, 3], rebuild):
            with pytest.raises(LocalError, match="block server 0: has lost blocks"):
                here(*words)
    with pytest.raises(LocalError, match=r"run this where they are$"):
        here("top", operator, "-n", 1)

    house.text("contents scrub", "--quick")
    await_problems(c)
    assert (check(c)[0], check(operator)[0], told("status", operator)["faults_left"]) == (0, 3, 1)
    assert "bundle" not in here("status", operator, "--verbose")[1]

    restart_with_a_wrong_clock(made, 1, 900)
    eventually(lambda: "replica 1's clock is" in (told("upgrade", operator)["why_not"] or ""))


@pytest.mark.pure
def test_the_check_outwaits_a_handshake_that_timed_out(house, monkeypatch):
    real = Reactor.dial
    failed = set()
    await_problems(house.cluster.directory)

    def dial_late(reactor, peer, *address):
        if (reactor, peer) in failed:
            return real(reactor, peer, *address)
        failed.add((reactor, peer))
        return reactor._handler.on_dial_failed(peer, "no answer")

    monkeypatch.setattr(Reactor, "dial", dial_late)
    assert check(house.cluster.directory)[0] == 0
    assert failed


def test_lost_files_count_until_a_scrub_finds_none(house):
    made = house.cluster
    c = house.cluster.directory
    lose_blocks(made, range(made.n))
    await_problems(c, *(("BLOCKS_LOST", server) for server in range(made.n)))
    house.text("contents scrub", "--quick", code=4)
    await_problems(c, ("FILES_UNREADABLE", None))
    assert check(c)[0] == 1
    house.do(User.clear)
    house.text("contents scrub", "--quick")
    assert check(c)[0] == 0
    processes.stop(made, range(made.n))
    with pytest.raises(LocalError, match="no server answers"):
        here("server", "replace", c, 3)
