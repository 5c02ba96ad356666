"""Whatever cleans a contents folder leaves that of another cluster alone."""

from contextlib import closing
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.client.vfs.store_ownership import open_folder
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.full


def test_neither_push_nor_repair_touches_it(house: UpkeepCluster, tmp_path: Path) -> None:
    other = cluster.create(tmp_path / "other", b=0, clients=1)
    folder = tmp_path / "folder"
    gone = house.do(User.create, b"gone")
    house.do(User.clear)
    with closing(open_folder(other, folder)) as store:
        store.create(gone).close()
    assert "another cluster" in house.text("contents push", "--contents", folder, code=1)
    assert "another cluster" in house.text("fsck", "--repair", "--contents", folder)
    assert len(list(folder.glob("data/*/*"))) == 1
