"""Open the snapshots that 9489ef97 took before and after a resize. See ``make_clusters.py``."""

import json
import shutil
import stat
import time
from types import SimpleNamespace

import pytest

from qunfs import cluster
from tests.compat.released.looking import tree
from tests.compat.released.opening import mounted, move_ports, soon_after, unpack, upgrade
from tests.support.clusters import up
from tests.support.programs import done, needs_fuse

pytestmark = [pytest.mark.full, needs_fuse]

LABELS = ["before-resize", "after-resize"]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """Start the cluster and collect its garbage, so that only pins keep the blocks of the snapshots."""
    top = tmp_path_factory.mktemp("old")
    unpack("9489ef97", top, "replicated")
    directory = top / "replicated/cluster"
    seen = top / "replicated/seen.json"
    move_ports(directory, "replicated")
    upgrade(directory)
    shutil.rmtree(directory / "servers/0")  # The resize has retired this server.
    (directory / "clients/client-1/contents/journal").unlink()  # A grace of 0 does not allow for unsent updates.
    with soon_after(seen), up(directory):
        done("contents", "gc", directory, "--grace", 0, "--yes")
        yield SimpleNamespace(directory=directory, **json.loads(seen.read_text()))


def listed(old):
    """Return the snapshots, without keys that later releases have added."""
    found = json.loads(done("snapshot", "list", old.directory, "--json"))["snapshots"]
    return [{key: one[key] for key in old.snapshots[0]} for one in found]


def files_in(old, label):
    with mounted(old.directory, "-o", f"snapshot={label}") as point:
        return tree(point)


def restorable(entry):
    """Leave out what a restored copy does not share with its original."""
    kept = {key: value for key, value in entry.items() if key not in ("ino", "ctime_ns")}
    return kept | {"names": sorted(entry["names"])} if stat.S_ISDIR(entry["mode"]) else kept


def test_the_snapshots_are_listed_as_they_were(old):
    assert [one["label"] for one in old.snapshots] == LABELS
    assert listed(old) == old.snapshots


@pytest.mark.parametrize("label", LABELS)
def test_a_mounted_snapshot_has_every_name_attribute_and_byte(old, label):
    assert len(old.snapshot_trees[label]) > 30
    assert files_in(old, label) == old.snapshot_trees[label]


def test_diff_shows_the_file_that_was_removed_between_the_snapshots(old):
    shown = json.loads(done("snapshot", "diff", old.directory, "before-resize", "--against", "after-resize", "--json"))
    assert [(one["change"], one["path"]) for one in shown["changes"]] == [("removed", "/work/removed")]


def test_a_scrub_finds_every_block(old):
    assert "2 snapshots: 0 blocks lost" in done("contents", "scrub", old.directory)


def test_a_snapshot_is_restored_whole(old):
    done("snapshot", "restore", old.directory, "before-resize", "/", "--to", "/restored")
    with mounted(old.directory) as point:
        found = tree(point / "restored")
    expected = {name: restorable(entry) for name, entry in old.snapshot_trees["before-resize"].items()}
    assert {name: restorable(entry) for name, entry in found.items()} == expected
    assert found["./link"]["ino"] == found["./a/text"]["ino"]
    assert "no faults" in done("fsck", old.directory)


def test_the_resized_cluster_can_be_resized_again(old):
    before = cluster.load(old.directory)
    assert (before.server_set, before.n, before.resize) == (2, 4, None)
    done("resize", old.directory, "-b", 0, "-t", 0)
    after = cluster.load(old.directory)
    assert after.server_set > before.server_set
    assert (after.n, after.resize) == (1, None)
    assert listed(old) == old.snapshots
    assert files_in(old, "before-resize") == old.snapshot_trees["before-resize"]
    assert "no faults" in done("fsck", old.directory)


@pytest.mark.long
def test_after_the_upgrade_one_snapshot_is_prolonged_and_the_older_one_dropped(old):
    young = old.snapshots[1]
    done("upgrade", old.directory, "--finish", "--yes")
    done("snapshot", "prolong", old.directory, young["id"], "--keep", "30d")
    cut = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(young["time"]))
    done("snapshot", "drop", old.directory, "--before", cut, "--yes")
    done("contents", "gc", old.directory, "--grace", 0, "--yes")
    (left,) = listed(old)
    assert (left | {"until": young["until"]}, left["until"] > young["until"]) == (young, True)
    assert files_in(old, young["label"]) == old.snapshot_trees[young["label"]]
