"""Whoever takes the place of a server that never had its start noted has all that is established."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs.admin.health.status_queries import ask
from qunfs.cluster import Cluster, load
from qunfs.host import processes
from tests.support import clusters
from tests.support.bundles import bundle_of, unpacked
from tests.support.commands import run_here
from tests.support.programs import done, eventually, stopped

pytestmark = pytest.mark.full


UNANNOUNCED = """
import sys
from qunfs import cluster
from qunfs.host import processes
from qunfs.protocol.replica.state_machine import Replica
from qunfs.server import restarts

class Unannounced(Replica):
    def begin(self):
        pass

made = cluster.load(sys.argv[1])
with processes.registered(made, 5):
    restarts.run(made, 5, replica_factory=Unannounced)
"""


@pytest.fixture
def made(tmp_path: Path) -> Iterator[Cluster]:
    """Servers 0 to 4 run.  Server 5 has served without a word to them, and is stopped."""
    run_here("init", tmp_path / "c", "-b", "1")
    made = load(tmp_path / "c")
    with subprocess.Popen([sys.executable, "-c", UNANNOUNCED, made.directory, "--server", "5"]) as liar:
        try:
            with clusters.started(made, range(5), ()):
                eventually(lambda: processes.replica(made, 5).state.is_listening)
                with clusters.mounted(made.directory, tmp_path / "m") as top:
                    for name in "abcdefgh":
                        (top / name).mkdir()
                    # A slow server 5 could otherwise be left out, and store nothing.
                    with stopped(processes.replica_pid(made, 0)):
                        (top / "with server 5").mkdir()
                liar.terminate()
                liar.wait()
                yield made
        finally:
            liar.terminate()


def _has_rebuilt(made: Cluster) -> bool:
    """Whether the others know server 5 in a new life, and all six are whole."""
    answers = ask(load(made.directory), None)
    return all(answer and "stage" not in answer and answer["lives"][5][0] > 0 for answer in answers)


def test_after_rebuild_from_nothing(made: Cluster) -> None:
    done("rebuild", made.directory, "--server", "5", "--from-nothing")
    assert _has_rebuilt(made)


@pytest.mark.parametrize("old_data", [False, True], ids=["on a new disk", "beside the old data"])
def test_from_a_bundle(made: Cluster, tmp_path: Path, old_data: bool) -> None:
    done("server", "replace", made.directory, "5")
    there = load(unpacked(bundle_of(made, tmp_path / "five.tar", "--server", "5"), tmp_path / "there"))
    if old_data:
        (made.server_directory(5) / "data/old1").rename(there.data_directory(5))
    shutil.rmtree(made.server_directory(5))
    try:
        processes.start_and_wait(there, [5])
        eventually(lambda: _has_rebuilt(made))
        assert (there.server_directory(5) / "data/old1").exists() is old_data
    finally:
        processes.stop(there, [5])


def test_when_it_gets_the_bundle_while_it_runs(made: Cluster, tmp_path: Path) -> None:
    there = load(unpacked(bundle_of(made, tmp_path / "old.tar", "--server", "5"), tmp_path / "there"))
    made.data_directory(5).rename(there.data_directory(5))
    shutil.rmtree(made.server_directory(5))
    try:
        processes.start_and_wait(there, [5])
        done("server", "replace", made.directory, "5")
        archive = bundle_of(made, tmp_path / "new.tar", "--server", "5")
        subprocess.run(["tar", "-xf", archive, "-C", there.directory], check=True)
        done("reload", there.directory)
        eventually(lambda: _has_rebuilt(made))
        assert (there.server_directory(5) / "data/old1").exists()
    finally:
        processes.stop(there, [5])
