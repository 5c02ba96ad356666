"""A snapshot keeps the blocks of a dump."""

import json
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from qunfs.admin import dump_protection
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.snapshots import taking
from qunfs.maintenance.upkeep.shortage import shortage_of
from qunfs.objects.ids import ROOT
from tests.support.snapshot_cluster import SnapshotCluster, remove_all, running
from tests.support.upkeep_cluster import DATA, DAY

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def shared() -> Iterator[SnapshotCluster]:
    with running(0) as made:
        made.do(lambda user: user.write(b"f", DATA))
        yield made


def dumped(house: SnapshotCluster, file: Path, *more: object, code: int = 0) -> dict:
    """Make a dump, and return its header."""
    house.text("dump", file, *more, code=code)
    return json.loads(file.read_bytes().splitlines()[0])


def listed(house: SnapshotCluster) -> dict[str, dict]:
    return {one["id"]: one for one in house.json("snapshot list")["snapshots"]}


def test_gc_spares_the_blocks_until_the_recorded_date(tmp_path: Path) -> None:
    with running(0) as house:
        assert "snapshot" not in dumped(house, tmp_path / "empty")
        house.do(lambda user: user.write(b"f", DATA))
        before = house.live()
        header = dumped(house, tmp_path / "dump")
        snapshot = listed(house)[header["snapshot"]]
        assert snapshot["for_dump"]
        assert round((snapshot["until"] - snapshot["time"]) / DAY) == 7
        assert abs(datetime.fromisoformat(header["until"]).timestamp() - snapshot["until"]) < 60
        house.do(remove_all)
        house.collect_at_once()
        assert house.then(header["snapshot"]) == before


def test_a_dump_does_not_displace_the_latest_snapshot(shared: SnapshotCluster, tmp_path: Path) -> None:
    taken = shared.take("--keep", "1h")
    shared.do(lambda user: user.write(b"later", b"x"))
    dumped(shared, tmp_path / "nightly")
    shared.do(lambda user: user.service.remove(SUPERUSER, ROOT, b"later"))
    assert dumped(shared, tmp_path / "old", "--snapshot", "latest", "--keep", "3d")["snapshot"] == taken
    snapshot = listed(shared)[taken]
    assert round((snapshot["until"] - snapshot["time"]) / DAY) == 3


def test_more_than_keep_max_is_refused(shared: SnapshotCluster, tmp_path: Path) -> None:
    shared.text("dump", tmp_path / "dump", "--keep", "3650d", code=1)
    shared.text("dump", tmp_path / "dump", "--keep", "soon", code=2)
    assert not list(tmp_path.iterdir())


def test_full_disks_do_not_stop_a_dump(shared: SnapshotCluster, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(taking, "shortage_of", lambda *given: shortage_of(*given)._replace(disks=True))
    assert "snapshot" not in dumped(shared, tmp_path / "dump", code=4)


def test_dumps_cannot_fill_the_catalog(shared: SnapshotCluster, tmp_path: Path, monkeypatch) -> None:
    dumped(shared, tmp_path / "first")
    monkeypatch.setattr(dump_protection, "KEPT_MAX", 1)
    assert "snapshot" not in dumped(shared, tmp_path / "second", code=4)


def test_a_read_only_client_dumps_without_a_snapshot(shared: SnapshotCluster, tmp_path: Path) -> None:
    shared.text("client add", "reader", "--rights", "ro")
    assert "snapshot" not in dumped(shared, tmp_path / "dump", "--client", "reader")
    shared.text("dump", tmp_path / "dump", "--client", "reader", "--keep", "1d", code=1)
