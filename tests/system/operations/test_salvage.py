"""The guide's salvage of names and replicated contents, after whole servers have been destroyed."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cluster import Cluster
from qunfs.net.blocks.placing import preference
from qunfs.server.blocks.supervisor import require_running
from tests.support.clusters import running, started
from tests.support.programs import QUNFS
from tests.support.snapshot_cluster import SnapshotCluster
from tests.support.upkeep_cluster import UpkeepCluster, User, said_here

pytestmark = pytest.mark.full


@contextmanager
def serving_blocks(made: Cluster, servers: list[int]) -> Iterator[None]:
    with subprocess.Popen([*QUNFS, "contents", "serve", made.directory]) as process:
        try:
            require_running(made, servers)
            yield
        finally:
            process.terminate()


def test_names_and_contents_survive_the_loss_of_two_servers(tmp_path: Path) -> None:
    files = {b"small": b"few bytes", b"large": os.urandom(3 << 20)}
    with running(tmp_path / "c", clients=1, contents="replicated") as old:
        roots = {name: UpkeepCluster(old).do(User.write, name, data).root for name, data in files.items()}
        taken = [SnapshotCluster(old).take()]
        SnapshotCluster(old).do(User.write, b"newer", b"")
        taken.append(SnapshotCluster(old).take())
    *destroyed, last = preference(roots[b"small"][1:], 6)[:3]
    for server in destroyed:
        shutil.rmtree(old.server_directory(server))
    said_here("dump", old.directory, tmp_path / "names", "--salvage")

    where = cluster.create(tmp_path / "d", b=0, clients=1).directory
    said_here("contents", "enable", where, "--key", old.client_directory("client-1") / "contents.key")
    with started(cluster.load(where), [0]) as made:
        new = SnapshotCluster(made)
        fetch = ("contents scrub", "--quick", "--from", old.directory)
        said_here("load", tmp_path / "names", where)
        new.text(*fetch, code=1)
        # The only remaining copy of one file is on a server that returns late.
        away = old.server_directory(last).rename(tmp_path / "away")
        with serving_blocks(old, [server for server in range(6) if server not in (*destroyed, last)]):
            assert "/small" in new.text(*fetch, code=4)
            away.rename(old.server_directory(last))
            with serving_blocks(old, [last]):
                new.text(*fetch)
        assert {name: new.do(User.read, name) for name in files} == files
        assert new.listed() == taken
        assert {path: what[0] for path, what in new.then(taken[0]).items() if path} == {
            f"/{name.decode()}": data for name, data in files.items()
        }
        assert new.json(*fetch, code=4)["uncopied"]  # The old servers have stopped, and may have more snapshots.
