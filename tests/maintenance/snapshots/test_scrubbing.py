"""A scrub with a source brings that cluster's snapshots, or exits with 4."""

import re
from pathlib import Path

import pytest

from qunfs import cluster
from tests.support.clusters import started
from tests.support.snapshot_cluster import SnapshotCluster, destroy, remove_all
from tests.support.upkeep_cluster import User, said_here

pytestmark = pytest.mark.full


def test_snapshots_move_whole_and_none_is_silently_shortened(small: SnapshotCluster, tmp_path: Path) -> None:
    before = small.planted()
    short = small.take("--keep", "1h")
    small.do(remove_all)
    long = small.take("--keep", "2d")
    where = cluster.create(tmp_path / "d", b=0).directory
    said_here("contents", "enable", where, "--key", small.cluster.client_directory("client-1") / "contents.key")
    said_here("snapshot", "schedule", where, "--keep-max", "1d")
    with started(cluster.load(where), [0]) as made:
        new = SnapshotCluster(made)
        fetch = ("contents scrub", "--quick", "--from", small.cluster.directory)
        (why,) = new.json(*fetch, code=4)["uncopied"]
        assert new.listed() == [short]
        new.text("snapshot schedule", *re.findall(r"--keep-max \S+", why)[0].split())
        new.text(*fetch)
        assert new.listed() == [short, long]
        ends = [[one["until"] for one in site.json("snapshot list")["snapshots"]] for site in (small, new)]
        assert ends[1] == pytest.approx(ends[0], rel=0, abs=1800)
        new.do(destroy)
        new.json("snapshot restore", short, "/d")
        assert new.live() == before


def test_a_removed_clients_snapshot_does_not_become_the_latest(small: SnapshotCluster, tmp_path: Path) -> None:
    small.planted()
    good = small.take()
    small.text("client add", "intruder")
    bad = small.take("--client", "intruder")
    small.text("client remove", "intruder", "--yes")
    where = cluster.create(tmp_path / "d", b=0).directory
    said_here("contents", "enable", where, "--key", small.cluster.client_directory("client-1") / "contents.key")
    with started(cluster.load(where), [0]) as made:
        new = SnapshotCluster(made)
        new.text("contents scrub", "--quick", "--from", small.cluster.directory)
        assert set(new.listed()) == {good, bad}
        assert good in new.text("snapshot restore", "latest", "/d", code=1)
        assert not new.do(User.names)
