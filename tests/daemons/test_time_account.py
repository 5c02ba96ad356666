"""How a trace divides a program's time, under a scripted clock."""

from collections import Counter
from typing import Any

import pytest

from qunfs.client.driver.observing import CompletedOperation
from qunfs.daemons import time_account
from qunfs.daemons.time_account import TimeAccount
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.operation import Credentials

pytestmark = pytest.mark.quick

LOOKUP = 1
READ = 15
WRITE = 16
RELEASE = 18
SETLKW = 33
OURS = 10
OURS_TOO = 11
STRANGER = 20
MS = 1_000_000


class Scene:
    """An account whose clocks move only in :meth:`spend`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = self.busy = self.ran = self.contention = 0
        monkeypatch.setattr(TimeAccount, "_clocks", lambda _: (self.now, self.busy))
        monkeypatch.setattr(time_account, "_scheduled", lambda _: (self.ran, 0))
        monkeypatch.setattr(time_account, "_KERNEL_NS", 0)
        self.account = TimeAccount(lambda thread: thread != STRANGER, lambda: self.contention)

    def spend(self, ms: int, mount: int = 0, program: int = 0) -> None:
        self.now = self.now + ms * MS
        self.busy = self.busy + mount * MS
        self.ran = self.ran + program * MS

    def wait(self, task: str, cause: str, ms: int) -> None:
        self.account.waits(task, cause)
        self.spend(ms)
        self.account.waits(task, None)

    def causes(self) -> dict[str, Any]:
        report = self.account.report()
        assert sum(ns for _, ns in report["requests"].values()) == Counter(report["causes"]).total()
        return {cause: ns / MS for cause, ns in report["causes"].items()}


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    return Scene(monkeypatch)


def test_overlapping_requests_share_their_time(scene: Scene) -> None:
    scene.account.arrived("a", LOOKUP, OURS, 0)
    scene.account.arrived("b", SETLKW, OURS_TOO, 0)
    scene.wait("a", "replicas", 10)
    scene.account.replied("a")
    scene.spend(4, mount=1)
    assert scene.causes() == {"replicas": 5, "locks": 8, "processor": 1}


def test_other_programs_and_releases_are_left_out(scene: Scene) -> None:
    scene.account.arrived("a", WRITE, STRANGER, 1)
    scene.account.arrived("b", RELEASE, 0, 0)
    scene.wait("a", "blocks", 10)
    scene.account.arrived("c", WRITE, OURS, 1)
    scene.wait("a", "blocks", 3)
    assert scene.causes() == {"other": 3}


def test_a_background_write_counts_only_while_a_request_waits(scene: Scene) -> None:
    scene.wait("background", "blocks", 50)
    scene.account.arrived("a", WRITE, OURS, 1)
    scene.wait("background", "blocks", 7)
    assert scene.causes() == {"blocks": 7}


@pytest.mark.parametrize(("mount", "program", "kernel"), [(10, 0, 10), (10, 8, 2), (1, 0, 1)])
def test_a_program_s_own_work_and_sleep_are_left_out(scene: Scene, mount: int, program: int, kernel: int) -> None:
    scene.spend(10, mount, program)
    scene.account.arrived("a", WRITE, OURS, 1)
    scene.account.replied("a")
    assert scene.causes() == {"kernel": kernel}


def test_read_ahead_counts_only_while_the_reader_sleeps(scene: Scene) -> None:
    scene.account.arrived("a", READ, OURS, 0)
    scene.account.waits("a", "blocks")
    scene.spend(10, program=7)
    assert scene.causes() == {"blocks": 3}


def test_a_lost_race_makes_the_next_queries_of_that_object_contention(scene: Scene) -> None:
    scene.account.arrived("a", LOOKUP, OURS, 0)
    scene.contention += 1
    for kind, obj, ms in [("update", 5, 1), ("query", 5, 2), ("query", 6, 4000), ("query", 5, 8)]:
        scene.wait("a", "replicas", ms)
        call = Call("method", ((obj, 0),), b"", Credentials(0, 0), obj)
        scene.account.completed(CompletedOperation(kind, [call], b"", 0, False))
    assert scene.causes() == {"contention": 3, "replicas": 4008}
