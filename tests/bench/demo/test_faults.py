from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs.bench.demo import faults as demo_faults
from qunfs.bench.demo.faults import FaultInjector
from qunfs.bench.system import System
from qunfs.bench.workloads.postmark.postmark import Phase, Progress
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


def at(tenths: int, phase: Phase = Phase.TRANSACTIONS) -> Progress:
    return Progress(phase, tenths, 0.0, 0.0)


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """The injector's clock, which advances only when it or the test sleeps."""
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    clock.sleep = lambda seconds: setattr(clock, "now", clock.now + seconds)
    monkeypatch.setattr(demo_faults, "time", clock)
    return clock


@pytest.fixture
def system(made: Cluster, running: Callable[..., None], fake_replica: str, monkeypatch, tmp_path: Path) -> System:
    """A system of fake replicas; the liar is one more of them."""
    running(*range(made.n))
    launch = processes._spawn
    monkeypatch.setattr(processes, "_spawn", lambda c, s, _arguments, _module: launch(c, s, ["works"], fake_replica))
    return System(tmp_path, made, Path("/m"), Path("/s"), "sync")


def pids_of(system: System) -> list[int | None]:
    return [processes.replica_pid(system.cluster, server) for server in range(6)]


def test_each_stage_has_three_tenths_and_its_own_speed_and_one_server_is_faulty(system, clock) -> None:
    pauses = []
    states = []
    before = pids_of(system)
    story = FaultInjector(system, lambda event: None, lambda paused: pauses.append((paused, pids_of(system)[1])))
    story.advance(at(0, Phase.CREATION))
    for tenth, seconds in enumerate([50, 1, 1, 1, 2, 2, 2, 4, 4, 4], 1):
        story.advance(at(tenth))
        states.append(story.doing[1])
        assert (system.directory / "wrong-answers").exists() == (tenth == 10)
        if story.doing[1] == "killed":
            assert processes.wait_gone([before[1]], processes.STOP_SECONDS_MAX) == []
            assert pids_of(system) == [before[0], None, *before[2:]]
        clock.sleep(seconds)
    story.advance(at(10, Phase.DELETION))
    assert states == ["correct"] * 4 + ["killed"] * 3 + ["lying"] * 3
    assert story.speeds == pytest.approx([0.1, 0.05, 0.025])
    liar = pids_of(system)[1]
    assert liar not in (None, before[1])
    assert pids_of(system) == [before[0], liar, *before[2:]]
    assert pauses == [(True, None), (False, liar)]


def test_a_short_run_has_all_faults_and_no_speeds(system: System) -> None:
    events = []
    story = FaultInjector(system, events.append)
    story.advance(at(2))
    story.complete()
    assert (len(events), story.finished, story.speeds) == (3, True, [None] * 3)


def test_a_liar_that_does_not_start_is_an_error(system: System, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FAKE_REPLICA_KIND", "dies")
    pauses = []
    with pytest.raises(LocalError, match=r"server 1 did not start: .*cheese"):
        FaultInjector(system, lambda event: None, pauses.append).advance(at(8))
    assert pauses == [True, False]


def test_without_tolerated_faults_there_is_no_story(made: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo_faults.processes, "send_signal", lambda *_: pytest.fail("killed"))
    alone = object.__new__(type("Alone", (), {"b": 0, "n": 1}))
    story = FaultInjector(
        System(made.directory, alone, Path("/m"), Path("/s"), "sync"), lambda event: pytest.fail(event.text)
    )
    story.advance(at(10))
    story.complete()
    assert story.finished
    assert story.roles == {0: "correct"}
