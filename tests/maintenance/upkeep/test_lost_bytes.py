"""fsck and status list the files that carry a note of lost bytes."""

import time
from collections.abc import Iterator

import pytest

from qunfs.admin import scan_reports
from qunfs.daemons import upkeep_run
from qunfs.maintenance.scan.walk import SUPERUSER, Walk
from qunfs.maintenance.upkeep import job_records
from qunfs.maintenance.upkeep.schedule import JobRecord
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import ROOT
from qunfs.objects.writer_notes import CUT_SHORT
from tests.support.upkeep_cluster import DAY, UpkeepCluster, User, record_of

pytestmark = pytest.mark.full


NOTES = {
    "io-error": nfsstat3.NFS3ERR_IO,
    "killed-mount": CUT_SHORT,
    "no-space": nfsstat3.NFS3ERR_NOSPC,
    "quota": nfsstat3.NFS3ERR_DQUOT,
}


async def note(user: User, name: str, loss: int | None, pause_ms: int = 0) -> None:
    obj = await user.create(name.encode())
    assert (await user.service.note(SUPERUSER, obj, loss=loss and int(loss), pause_ms=pause_ms))[0] is nfsstat3.NFS3_OK


def listed(house: UpkeepCluster, command: str, *more: str) -> list[tuple[str, str]]:
    return [(one["path"], one["cause"]) for one in house.json(command, *more)["lost_bytes"]]


@pytest.fixture(autouse=True)
def nothing_remembered(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(scan_reports, "ANSWER_SECONDS_MAX", 60.0)
    yield
    scan_reports.remember(house.cluster, [])


def test_fsck_lists_them_with_the_way_out_and_finds_no_fault(house: UpkeepCluster) -> None:
    for cause, loss in NOTES.items():
        house.do(note, cause, loss)
    house.do(note, "only a pause", None, 5)
    assert listed(house, "fsck", "--repair") == [(f"/{cause}", cause) for cause in NOTES]
    said = house.text("fsck")
    assert "note: /quota has lost bytes: a quota was used up" in said
    assert "cp -p FILE NEW && mv NEW FILE" in said
    assert said.splitlines()[0].endswith("no faults")


def test_status_lists_them_without_a_walk_until_their_notes_are_gone(
    house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("emptied", "left", "removed"):
        house.do(note, name, CUT_SHORT)
    assert listed(house, "status") == []
    house.text("fsck")
    assert (house.cluster.run_directory / "lost-bytes.json").stat().st_mode & 0o077 == 0
    monkeypatch.delattr(Walk, "from_root")
    monkeypatch.setattr(scan_reports, "FILES_SHOWN", 2)
    said = house.text("status")
    assert [text in said for text in ("/left has lost", "/removed", "1 more file", "cp -p")] == [1, 0, 1, 1]
    house.do(note, "emptied", 0)
    house.do(lambda user: user.service.remove(SUPERUSER, ROOT, b"removed"))
    assert listed(house, "status") == [("/left", "killed-mount")]


def test_upkeep_finds_them_and_walks_only_then(house: UpkeepCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def collect() -> None:
        record_of(house.cluster, put=JobRecord(int(time.time()) - DAY - 1))
        assert not upkeep_run.run_if_due(house.cluster, "client-1", "gc").trouble

    walks = []
    from_root = Walk.from_root
    monkeypatch.setattr(Walk, "from_root", lambda self: walks.append(self) or from_root(self))
    monkeypatch.setattr(job_records, "_RACE_S", 0.0)
    house.do(User.create, b"whole")
    collect()
    assert (len(walks), listed(house, "status")) == (0, [])
    house.do(note, "cut", CUT_SHORT)
    collect()
    assert (len(walks), listed(house, "status")) == (1, [("/cut", "killed-mount")])


@pytest.mark.parametrize("text", ["", "{", "7", "[[1]]", '[["a", "b", 1]]', '[[-1, "b", 1]]', "[[99999999, 1, 1e999]]"])
def test_a_list_that_makes_no_sense_counts_as_empty(house: UpkeepCluster, text: str) -> None:
    (house.cluster.run_directory / "lost-bytes.json").write_text(text)
    assert scan_reports.remembered(house.cluster) == []
