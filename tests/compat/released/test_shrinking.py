"""The file systems that 51d6617 has left, with logs that their databases lack, shrink by the sweep and lose nothing."""

import subprocess
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.objects.genesis import genesis_rows
from qunfs.server.disk_rows import DiskRows
from qunfs.server.store import open_store
from qunfs.server.version_pruner import VersionPruner
from qunfs.upgrade.database import convert

pytestmark = [pytest.mark.full, pytest.mark.pure]


def needed(store):
    """Every history with the states of its records, and the list of objects."""
    listed = store.list_objects(0, 10_000)[0]
    histories = {entry.obj: store.history(entry.obj) for entry in listed}
    states = [list(store.open(obj, r.src).scan()) for obj, h in histories.items() for r in (h.base, h.head)]
    return listed, histories, states


@pytest.mark.parametrize("kind", ["local", "replicated"])
def test_a_killed_replica_opens_whole_and_shrinks(tmp_path, kind) -> None:
    archive = Path(__file__).with_name("clusters-51d6617.tar.xz")
    subprocess.run(["tar", "-xpof", archive, "-C", tmp_path, f"{kind}/cluster"], check=True)
    old = cluster.load(tmp_path / kind / "cluster")
    genesis = genesis_rows(old.genesis.uid, old.genesis.gid, old.genesis.mode, old.genesis.time_ns)
    rows = DiskRows(old.data_directory(1), "sync", has_checksums=False)
    assert rows.get(b"m").startswith(b"qunfs 4 ")
    assert rows.recovered()
    rows.close()

    convert(old.data_directory(1), genesis, False, lambda _: None)
    store = open_store(old.data_directory(1), genesis)
    before = needed(store)
    size = sum(len(key) + len(value) for key, value in store.disk.scan(b""))
    sweep = VersionPruner(store)
    sweep.hurry()
    while sweep.is_hurried:
        sweep.step(has_space=True)
    store.close(clean=False)

    store = open_store(old.data_directory(1), genesis)
    counts = store.object_counts()
    assert needed(store) == before
    assert counts["live_objects"] == counts["resting_objects"] == len(before[0]) > 20
    assert sum(len(key) + len(value) for key, value in store.disk.scan(b"")) < size / 2
    store.close()
