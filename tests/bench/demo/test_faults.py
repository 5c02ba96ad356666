from collections.abc import Callable
from pathlib import Path

import pytest

from qunfs.bench.demo.faults import FaultInjector
from qunfs.bench.system import System
from qunfs.cluster import Cluster
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError

pytestmark = pytest.mark.full


@pytest.fixture
def system(made: Cluster, running: Callable[..., None], fake_replica: str, monkeypatch, tmp_path: Path) -> System:
    """A system of fake replicas; the liar is one more of them."""
    running(*range(made.n))
    launch = processes._spawn
    monkeypatch.setattr(processes, "_spawn", lambda c, s, _arguments, _module: launch(c, s, ["works"], fake_replica))
    return System(tmp_path, made, Path("/m"), Path("/s"), "sync")


def pids_of(system: System) -> list[int | None]:
    return [processes.replica_pid(system.cluster, server) for server in range(6)]


def test_only_one_server_dies_and_lies(system: System) -> None:
    before = pids_of(system)
    faults = FaultInjector(system, lambda _: None)
    faults.kill()
    assert processes.wait_gone([before[1]], processes.STOP_SECONDS_MAX) == []
    assert (faults.doing[1], pids_of(system)) == ("killed", [before[0], None, *before[2:]])
    faults.start_liars()
    liar = pids_of(system)[1]
    assert liar not in (None, before[1])
    assert (faults.doing[1], pids_of(system)) == ("lying", [before[0], liar, *before[2:]])
    assert not (system.directory / "wrong-answers").exists()
    faults.falsify_answers()
    assert (system.directory / "wrong-answers").exists()


def test_a_liar_that_does_not_start_is_an_error(system: System, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FAKE_REPLICA_KIND", "dies")
    faults = FaultInjector(system, lambda _: None)
    faults.kill()
    with pytest.raises(LocalError, match=r"server 1 did not start: .*cheese"):
        faults.start_liars()
