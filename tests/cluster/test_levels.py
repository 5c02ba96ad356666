"""Clusters whose servers are divided into groups: a recursive threshold in cluster.toml."""

import io
import re
import tarfile
from pathlib import Path

import pytest

from qunfs.admin.server_groups import check_groups
from qunfs.admin.server_start import start
from qunfs.cluster import Cluster, bundling, config_updates, create, load
from qunfs.host import processes
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.quorum import threshold
from qunfs.protocol.model.recursive_quorum import recursive_threshold
from tests.support.commands import ASYNC, here
from tests.support.programs import said

pytestmark = pytest.mark.full


LEVELS = [(0, 1), (0, 1)]


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Cluster:
    return create(tmp_path_factory.mktemp("made") / "c", levels=LEVELS, clients=1)


def test_what_is_made_is_what_is_loaded(made: Cluster) -> None:
    assert load(made.directory) == made
    assert made.quorums == recursive_threshold(LEVELS)
    assert (made.n, made.b, made.t) == (16, 0, 3)
    assert "levels = [[0, 1], [0, 1]]" in (made.directory / "cluster.toml").read_text()


def test_more_groups_than_needed(tmp_path: Path) -> None:
    addresses = [("10.0.0.1", 7000 + i) for i in range(20)]
    cluster = create(tmp_path / "c", levels=LEVELS, addresses=addresses, clients=1)
    assert cluster.quorums == recursive_threshold(LEVELS, 20)
    assert load(cluster.directory) == cluster


def test_one_level_is_a_threshold(tmp_path: Path) -> None:
    cluster = create(tmp_path / "c", levels=[(0, 1)], clients=1)
    assert cluster.quorums == threshold(0, 1)
    text = (tmp_path / "c" / "cluster.toml").read_text()
    assert "levels" not in text
    (tmp_path / "c" / "cluster.toml").write_text(re.sub(r"(?m)^b = 0\nt = 1$", "levels = [[0, 1]]", text))
    assert load(cluster.directory) == cluster


@pytest.mark.parametrize(
    ("levels", "complaint"),
    [
        ("levels = [[0, 1], [0, 1]]\nb = 1", "b must be left out when levels is given"),
        ("levels = 1", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = []", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 1], [0]]", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 1], [1, 0]]", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 1], [-1, 0]]", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 1], [0, 65]]", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 1], [false, true]]", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 0], [0, 0], [0, 0], [0, 1]]", "levels must be 1 to 3 pairs [b, t]"),
        ("levels = [[0, 1], [1, 1]]", "16 servers cannot be divided into groups of 6"),
        ("levels = [[1, 1], [0, 1]]", "16 servers make too few groups of 4 for b=1, t=1: give at least 24"),
        ("", "b must be a whole number"),
    ],
)
def test_levels_that_make_no_sense_are_refused(made: Cluster, tmp_path: Path, levels: str, complaint: str) -> None:
    path = tmp_path / "cluster.toml"
    path.write_text(re.sub(r"(?m)^levels = .*$", levels, (made.directory / "cluster.toml").read_text()))
    with pytest.raises(LocalError, match=re.escape(f"{path}: {complaint}")):
        load(tmp_path)


def test_replicated_contents_are_refused(made: Cluster, tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="levels"):
        create(tmp_path / "c", levels=LEVELS, clients=1, contents="replicated")
    with pytest.raises(LocalError, match="levels"):
        config_updates.enable_contents(made.directory)
    assert not (tmp_path / "c").exists()
    assert load(made.directory) == made
    assert not list(made.directory.glob("clients/*/contents.key"))


def test_only_a_cluster_that_has_run_starts_with_replicated_contents(tmp_path: Path) -> None:
    path = create(tmp_path / "c", b=0, t=5, clients=1, contents="replicated").directory / "cluster.toml"
    path.write_text(path.read_text().replace("b = 0\nt = 5\n", "levels = [[0, 1], [0, 1]]\n"))
    edited = load(path.parent)
    with pytest.raises(LocalError, match="levels"):
        here("up", edited.directory)
    assert "levels" in said("serve", edited.directory, "--server", 0, code=1)
    assert not edited.data_directory(0).exists()

    edited.blocks_marker(0).touch()
    with tarfile.open(fileobj=io.BytesIO(bundling.bundle(edited, [1], []))) as archive:
        archive.extractall(tmp_path / "empty")  # noqa: S202 - our own archive
    with pytest.raises(LocalError, match="levels"):
        check_groups(load(tmp_path / "empty"), 1)
    warnings: list[str] = []
    try:
        start(edited, [0], ASYNC, lambda _: None, warnings.append)
        assert warnings == [check_groups(load(tmp_path / "empty"), 1)]
    finally:
        processes.stop(edited, [0])


def test_too_many_servers_are_refused(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="121 servers are too many"):
        create(tmp_path / "c", levels=[(2, 2), (2, 2)], clients=1)
