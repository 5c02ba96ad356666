"""Setting a server's data aside, as ``rebuild --from-nothing`` and ``server replace`` do."""

import os
from contextlib import closing
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cluster import Cluster, config_updates
from qunfs.protocol.model.errors import LocalError
from qunfs.server.store import open_store
from tests.support.commands import here


@pytest.fixture
def stopped(tmp_path: Path) -> Cluster:
    return cluster.create(tmp_path / "c", b=0, t=1)


def test_the_released_function_sets_data_aside(stopped: Cluster) -> None:
    data = stopped.data_directory(2)
    assert config_updates.set_data_aside(stopped, 2) is None
    with closing(open_store(data, {})), pytest.raises(LocalError, match="in use"):
        config_updates.set_data_aside(stopped, 2)
    aside = config_updates.set_data_aside(stopped, 2)
    assert ((aside / "data.mdb").exists(), (data / "data.mdb").exists()) == (True, False)


@pytest.mark.parametrize("command", ["rebuild {} --server 2 --from-nothing --force", "server replace {} 2 --force"])
def test_nothing_changes_while_the_linked_disk_is_missing(stopped: Cluster, tmp_path: Path, command: str) -> None:
    stopped.data_directory(2).symlink_to(tmp_path / "disk")
    with pytest.raises(LocalError, match="mount its disk"):
        here(*[word.format(stopped.directory) for word in command.split()])
    assert (cluster.load(stopped.directory).version, os.listdir(tmp_path)) == (1, ["c"])
