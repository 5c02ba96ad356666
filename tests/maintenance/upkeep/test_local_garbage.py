"""The local contents of files that another client has removed or taken over."""

import os
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from qunfs.client.vfs.store_ownership import open_folder
from qunfs.cluster.times import parse_times
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import local_garbage
from qunfs.maintenance.upkeep.local_garbage import CLOCK, MARKS, FolderClock
from qunfs.objects.ids import ROOT
from tests.support.clusters import running
from tests.support.content_files import content_file
from tests.support.programs import done, eventually
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.full


def test_they_go_after_the_grace_unless_the_cluster_has_never_had_the_file(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_folder(house.cluster, tmp_path)

    async def mount(user: User, days_off: int, for_s: int) -> int:
        """Collect at the start of a mount whose date is off, and return the number of files deleted."""
        monkeypatch.setattr(local_garbage, "time", SimpleNamespace(time=lambda: time.time() + days_off * 86400))
        uptime_s = 0
        clock = FolderClock(tmp_path, lambda: uptime_s * 10**9)
        await clock.tick()
        deleted = await local_garbage.collect(user.survey.core, SimpleNamespace(store=store), clock, 100)
        uptime_s = for_s
        await clock.tick()
        return deleted

    async def story(user: User) -> None:
        ids = {name: await user.create(name) for name in (b"kept", b"removed")}
        ids[b"never created"] = ids[b"kept"] ^ 1 << 20  # as after a lost journal, a refused creation or an older dump
        for obj in ids.values():
            store.create(obj).close()
        await user.service.remove(SUPERUSER, ROOT, b"removed")
        (tmp_path / MARKS).write_bytes(b"\xff damaged\n%016x 1700000000\n" % ids[b"removed"])
        (tmp_path / CLOCK).write_bytes(b"\xff damaged\n")
        assert await mount(user, 365, 0) == 0, "a mark without a clock has no age"
        (tmp_path / CLOCK).write_bytes(b"1700000000\n")  # The mark is now in the future.
        for days_off, for_s, deleted in ((-365, 50, 0), (31, 40, 0), (365, 20, 0), (-365, 999, 1), (0, 0, 0)):
            assert await mount(user, days_off, for_s) == deleted
        assert [name for name, obj in ids.items() if content_file(tmp_path, obj).exists()] == [
            b"kept",
            b"never created",
        ]

    try:
        house.do(story)
    finally:
        store.close()


@pytest.mark.long
def test_a_mount_does_it_by_itself(tmp_path: Path) -> None:
    one = tmp_path / "one"
    two = tmp_path / "two"
    with running(tmp_path / "c", b=0, times=parse_times("gc_every=1s,gc_grace=1s")) as made:
        try:
            for place, client in ((one, "client-1"), (two, "client-2")):
                place.mkdir()
                done("mount", made.directory, place, "--client", client)
            (one / "kept").write_text("kept")
            (one / "removed").write_text("removed")
            (one / "taken").write_text("old")
            (two / "removed").unlink()
            (two / "taken").write_text("new")
            data = made.contents_directory("client-1") / "data"
            eventually(lambda: len(list(data.glob("*/*"))) == 1)
            assert (one / "kept").read_text() == "kept"
            assert (two / "taken").read_text() == "new"
        finally:
            for place in filter(os.path.ismount, (one, two)):
                done("umount", place)
