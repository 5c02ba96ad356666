"""Replacements after which a server could never learn (docs/internals/lost-data.md, "Successors")."""

import shutil
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cli.server import replace
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import done

pytestmark = pytest.mark.full


def _has_run(directory: Path, t: int) -> str:
    done("init", directory, "-b", "0", "-t", str(t))
    try:
        done("up", directory)
    finally:
        done("down", directory)
    return str(directory)


def test_a_successor_that_has_started_but_not_learnt_does_not_count(tmp_path: Path) -> None:
    directory = _has_run(tmp_path / "c", t=1)
    replace(directory, "0")
    loaded = cluster.load(directory)
    try:
        processes.start_and_wait(loaded, [0])
    finally:
        processes.stop(loaded, [0])
    with pytest.raises(LocalError, match="server 0"):
        replace(directory, "1")


def test_force_does_not_empty_a_cluster_of_one_server(tmp_path: Path) -> None:
    """It promises no worse than operations that wait meanwhile."""
    directory = _has_run(tmp_path / "c", t=0)
    with pytest.raises(LocalError, match="no server to spare"):
        replace(directory, "0", force=True)


def test_the_only_server_is_not_replaced_from_another_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """That its data is not here does not say that it has none."""
    directory = _has_run(tmp_path / "c", t=0)
    shutil.move(cluster.load(directory).server_directory(0), tmp_path / "elsewhere")
    monkeypatch.setattr(cluster.Cluster, "is_here", lambda _self, _server: False)
    with pytest.raises(LocalError, match="no server to spare"):
        replace(directory, "0")


def test_with_two_disks_lost_nobody_is_told_to_learn_first(tmp_path: Path) -> None:
    """Neither can, and ``qunfs up`` refuses to start them."""
    directory = _has_run(tmp_path / "c", t=1)
    for server in (2, 3):
        shutil.rmtree(cluster.load(directory).data_directory(server))
    with pytest.raises(LocalError, match="bring the data back"):
        replace(directory, "2")
