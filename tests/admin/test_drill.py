"""When a drill is refused, or ended early."""

from functools import cache

import pytest

from qunfs import cluster
from qunfs.admin import drill
from qunfs.admin.health.codes import Code
from qunfs.admin.health.problems import problems
from qunfs.host import drill_orders, processes
from qunfs.host.daemon_records import Daemon, Record
from qunfs.host.drill_faults import Fault
from qunfs.host.drill_orders import ANNOUNCED
from qunfs.host.lock_files import State
from qunfs.protocol.model.errors import LocalError
from tests.support.health_views import CASES, view_of

ALL = "lie die slow"
STOPPED = {"replicas": {0: None}, "why": {0: "Connection refused"}}


@pytest.fixture(scope="module")
def level(tmp_path_factory):
    return cache(lambda b, t: cluster.create(tmp_path_factory.mktemp("drill") / "c", b=b, t=t, clients=1))


@pytest.mark.parametrize(
    ("b", "t", "case", "allowed"),
    [
        (0, 0, {}, ""),
        (0, 1, {}, "die slow"),
        (1, 1, {}, ALL),
        (1, 1, STOPPED, ""),
        (1, 1, CASES["SERVER_LIES"], ""),
        (1, 1, CASES["SERVER_ACCUSED"], "die slow"),
        (1, 1, CASES["UPGRADE_UNFINISHED"], ""),
        (1, 2, STOPPED, ALL),
        (1, 2, {"replicas": {0: None}}, "die slow"),
        (1, 2, CASES["SERVER_LIES"], "die slow"),
        (1, 2, {"replicas": {0: {"drill_lies": 1}}}, "die slow"),
        (1, 2, {"replicas": {3: {"drill_lies": 1}}}, ALL),
        (1, 2, CASES["SERVER_IN_DRILL"], ""),
    ],
)
def test_a_drill_needs_a_server_to_spare(level, b, t, case, allowed):
    view = view_of(level(b, t), **case)
    assert [fault for fault in ALL.split() if not drill.obstacle(view, 3, Fault(fault))] == allowed.split()


@pytest.mark.parametrize(
    ("t", "case", "is_allowed"),
    [(0, {}, False), (1, {}, True), (1, STOPPED, False), (1, CASES["UPGRADE_UNFINISHED"], False), (2, STOPPED, True)],
)
def test_a_repair_is_provoked_only_with_a_server_to_spare(level, t, case, is_allowed):
    assert (not drill.obstacle(view_of(level(min(t, 1), t), **case), None, Fault.REPAIR)) is is_allowed


@pytest.fixture
def orders(monkeypatch):
    """The stages that are sent to server 3, in place of signals."""
    sent = []
    monkeypatch.setattr(processes, "replica", lambda made, _: Daemon(State(made.directory, 7), Record(pid=7)))
    monkeypatch.setattr(drill_orders, "send", lambda _cluster, _server, _pid, order: sent.append(order.stage))
    return sent


def show(monkeypatch, made, *answers):
    """Make each look at the cluster find the next answers.  Server 3's is from process 7, unless it names another."""
    views = (view_of(made, {**one, 3: one[3] and {"pid": 7, **one[3]}}) for one in answers)
    for name in ("collect", "collect_servers"):
        monkeypatch.setattr(drill, name, lambda *_: next(views))


def test_a_drill_that_another_machine_announces_meanwhile_is_seen(level, orders, monkeypatch):
    made = level(1, 2)
    show(monkeypatch, made, {3: {"drill": ""}}, {3: {"drill": ANNOUNCED}, 0: {"drill": ANNOUNCED}})
    with pytest.raises(LocalError):
        drill.begin(made, None, 3, Fault.LIE, 5)
    assert orders == [ANNOUNCED, Fault.STOP]


@pytest.mark.parametrize(
    "status", [{"pid": 7}, None, {"drill": "die"}, {"drill": "", "stage": "learning"}, {"drill": "", "pid": 6}]
)
def test_no_order_goes_to_a_server_that_is_old_silent_busy_or_just_restarted(level, orders, monkeypatch, status):
    show(monkeypatch, level(1, 1), {3: status})
    with pytest.raises(LocalError):
        drill.begin(level(1, 1), None, 3, Fault.DIE, 5)
    assert orders == []


@pytest.mark.parametrize("later", [{3: {"drill": "die"}, 0: None}, {3: {"drill": ""}}, {3: {"drill": "slow"}}])
def test_the_watch_ends_when_another_server_fails_or_the_drill_is_gone(level, monkeypatch, later):
    monkeypatch.setattr(drill, "_CHECK_EVERY_S", 0)
    show(monkeypatch, level(1, 1), {3: {"drill": "die"}}, later)
    assert drill.watch(level(1, 1), None, 3, Fault.DIE, 3600, lambda: False)
    with pytest.raises(StopIteration):
        drill.collect_servers()


def test_a_lie_neither_begins_nor_goes_on_once_another_machine_has_caught_a_liar(level, orders, monkeypatch):
    made = level(1, 2)
    monkeypatch.setattr(drill, "_CHECK_EVERY_S", 0)
    replicas = {3: {"drill": "", "pid": 7}}
    monkeypatch.setattr(drill, "collect_servers", lambda *_: view_of(made, replicas))
    monkeypatch.setattr(drill, "collect", lambda *_: view_of(made, replicas, **CASES["SERVER_ACCUSED"]))
    with pytest.raises(LocalError):
        drill.begin(made, None, 3, Fault.LIE, 5)
    assert orders == []
    replicas[3]["drill"] = "lie"
    assert drill.watch(made, None, 3, Fault.LIE, 3600, iter([False, True]).__next__)


@pytest.mark.parametrize(("stage", "is_down"), [("die", True), ("slow", False)])
def test_a_server_that_plays_dead_is_no_part_of_a_quorum(level, stage, is_down):
    view = view_of(level(1, 1), {0: None, 3: {"drill": stage}})
    assert (Code.UNAVAILABLE in [one.code for one in problems(view)]) is is_down
