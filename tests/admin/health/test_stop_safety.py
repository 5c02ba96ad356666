"""Servers that count as faulty because of a type that they lack, or a client that does not reach them."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from qunfs import cluster
from qunfs.admin import drill, resize
from qunfs.admin.health import collect, direct_queries
from qunfs.admin.health.codes import Code
from qunfs.admin.health.problems import problems
from qunfs.admin.health.stop_safety import Action, describe, faults, faults_left, obstacles, still_restarting
from qunfs.cli.rebuild import rebuild
from qunfs.cluster import resizing
from qunfs.host.drill_faults import Fault
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
from tests.support.health_views import everywhere, view_of

TYPES = {
    "1": {"types": "tally", "type_versions": [("tally", 1)]},
    "2": {"types": "tally", "type_versions": [("tally", 2)]},
    "e": {"types": "tally", "type_versions": [("tally", 0)]},  # Its file was edited since it started.
    "u": {"types": "tally"},  # It runs the previous release.
    "-": {},
    "x": None,
}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    return cluster.create(tmp_path_factory.mktemp("safety") / "c", b=1, clients=1)


def with_types(made, servers):
    return view_of(made, {server: TYPES[letter] for server, letter in enumerate(servers)})


def having(view, code):
    return [one.server for one in problems(view) if one.code is code]


@pytest.mark.parametrize(
    ("servers", "lacking", "differ"),
    [
        ("111111", [], False),
        ("111-11", [3], False),
        ("111211", [3], False),
        ("111e11", [3], False),
        ("x11-11", [3], False),
        ("uuu-uu", [3], False),
        ("uuu111", [], False),
        ("u11111", [], False),
        ("u11211", [3], False),
        ("1-----", [], False),
        ("1xxxx-", [], False),
        ("11----", [], True),
        ("1111--", [], True),
        ("111222", [], True),
        ("eeeeee", [], True),
    ],
)
def test_a_server_needs_the_types_of_a_quorum(made, servers, lacking, differ):
    view = with_types(made, servers)
    assert having(view, Code.TYPE_MISSING) == lacking
    assert having(view, Code.TYPES_DIFFER) == [None] * differ
    assert faults_left(view) == (not lacking and not differ and "x" not in servers)
    assert bool(drill.obstacle(view, 5, Fault.DIE)) == (not faults_left(view))


@pytest.mark.parametrize(("old", "edited", "new"), ["1e2", "eee", "ee2", "--1", "1e-"])
def test_a_type_can_be_changed_added_or_removed_one_server_at_a_time(made, old, edited, new):
    for server in range(6):
        assert not obstacles(with_types(made, new * server + edited + old * (5 - server)), Action.STOP, server)
        assert not still_restarting(with_types(made, new * (server + 1) + old * (5 - server)), server)


@pytest.mark.parametrize(
    ("old", "new", "steps"), [("111111", "111111", 0), ("111111", "1122--", 4), ("111222", "------", 1)]
)
def test_a_resize_waits_until_the_new_servers_have_the_types(tmp_path, monkeypatch, old, new, steps):
    made = resizing.begin(cluster.create(tmp_path / "c", b=1, clients=1).directory, threshold(1, 1), None)
    views = iter([with_types(made, old), with_types(made, new)])
    monkeypatch.setattr(resize, "collect_servers", lambda *_: next(views))
    assert len(list(resize.ResizeReadiness(made).steps())) == steps


def connected(least, most):
    return {"client_connections": [(1, least, most)]}


@pytest.mark.parametrize(
    ("reports", "missed"),
    [
        pytest.param(everywhere(**connected(2, 2)) | {3: connected(1, 1)}, [3], id="one of two programs"),
        pytest.param(everywhere(**connected(0, 1)) | {3: connected(0, 0)}, [3], id="idle"),
        pytest.param(everywhere(**connected(2, 2)) | {3: connected(1, 2)}, [], id="nothing sent there"),
        pytest.param(everywhere(**connected(1, 1)) | dict.fromkeys(range(4), connected(1, 2)), [], id="registers"),
        pytest.param(everywhere(**connected(1, 1)) | {3: connected(9, 9)}, [], id="liar"),
        pytest.param(everywhere(**connected(2, 2)) | {3: {}}, [], id="previous release"),
    ],
)
def test_a_server_is_faulty_while_a_program_does_not_reach_it(made, reports, missed):
    view = view_of(made, reports)
    assert having(view, Code.CLIENT_CUT_OFF) == missed
    assert faults_left(view) == (not missed)


OLD = {"clients": [1]}
OLDER = {"clients": [1], "older_clients": [1]}


@pytest.mark.parametrize(
    ("report", "without", "is_cut_off"),
    [
        pytest.param(OLD, [4, 5], False, id="signed registers"),
        pytest.param(OLD, [5], False, id="unsigned registers"),
        pytest.param(OLDER, [4, 5], False, id="registers and an older file"),
        pytest.param(connected(0, 1), [4, 5], False, id="registers at upgraded replicas"),
        pytest.param(OLD, [3], True, id="not the last server"),
        pytest.param(OLDER, [5], True, id="missed a replacement"),
        pytest.param(connected(1, 1), [5], True, id="has sent an operation"),
    ],
)
def test_a_program_that_uses_only_registers_does_not_block_the_upgrade_from_18(made, report, without, is_cut_off):
    view = view_of(replace(made, protocol=18), everywhere(**report) | {server: {"clients": []} for server in without})
    assert bool(obstacles(view, Action.STOP, 0)) == is_cut_off


def test_no_fault_is_left_while_a_client_misses_a_server_whatever_t_is(tmp_path):
    view = view_of(cluster.create(tmp_path / "c", b=0, t=2, clients=1), {3: {"clients": []}})
    assert faults_left(view) == 0
    assert obstacles(view, Action.STOP, 0)
    assert not obstacles(view, Action.STOP, 3)


@pytest.mark.parametrize(("servers", "outcome"), [("111-11", pytest.raises(LocalError)), ("1111-1", nullcontext())])
def test_a_rebuilt_server_is_not_ready_without_the_types(made, monkeypatch, servers, outcome):
    monkeypatch.setattr("qunfs.cli.rebuild.start", lambda *_: None)
    monkeypatch.setattr("qunfs.cli.rebuild.run_as", lambda *_: (0, {}))
    monkeypatch.setattr("qunfs.cli.rebuild.finished", lambda done: done)
    monkeypatch.setattr("qunfs.cli.rebuild.collect_servers", lambda *_: with_types(made, servers))
    with outcome:
        rebuild(made.directory, 3)


def test_a_client_that_shuns_servers_is_named_and_can_be_removed(made):
    reports = dict.fromkeys(range(2, 6), {"clients": []})  # noqa: RUF024 - never changed
    view = view_of(made, reports)
    assert f"qunfs client remove {made.directory} client-1" in describe(obstacles(view, Action.STOP, 0))
    assert not still_restarting(view, 3)
    assert not faults(view_of(replace(made, clients=()), reports))


@pytest.mark.parametrize(("away_s", "left"), [(2, 1), (60, 0)])
def test_a_client_gets_time_to_reconnect(made, monkeypatch, away_s, left):
    class Clock:
        now = 0.0

        def monotonic(self):
            return self.now

        def sleep(self, seconds):
            self.now += seconds

    def status_as(*_):
        return view_of(made, {3: {"clients": [] if clock.now < away_s else [1]}}).status

    monkeypatch.setattr(collect, "time", clock := Clock())
    monkeypatch.setattr(direct_queries, "status_as", status_as)
    view = view_of(made, {3: {"clients": []}})
    collect._query_replicas(view, None, 1)
    assert faults_left(view) == left
