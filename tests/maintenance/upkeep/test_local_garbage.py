"""The local contents of files that another client has removed."""

import os
from pathlib import Path

import pytest

from qunfs.client.vfs.store_ownership import open_folder
from qunfs.cluster.times import parse_times
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.maintenance.upkeep import local_garbage
from qunfs.objects.ids import ROOT
from tests.support.clusters import running
from tests.support.content_files import content_file
from tests.support.programs import done, eventually
from tests.support.upkeep_cluster import UpkeepCluster, User

pytestmark = pytest.mark.full


def test_they_go_after_the_grace_unless_the_cluster_has_never_had_the_file(
    house: UpkeepCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, now = open_folder(house.cluster, tmp_path), local_garbage.time.time

    async def story(user: User) -> None:
        ids = {name: await user.create(name) for name in (b"kept", b"removed")}
        ids[b"never created"] = ids[b"kept"] ^ 1 << 20  # as after a lost journal, a refused creation or an older dump
        for obj in ids.values():
            os.close(store.create(obj))
        await user.service.remove(SUPERUSER, ROOT, b"removed")
        (tmp_path / local_garbage.MARKS).write_bytes(b"\xff damaged\n")
        for later_s, deleted in ((10**7, 0), (0, 0), (50, 0), (110, 1), (999, 0)):
            monkeypatch.setattr(local_garbage.time, "time", lambda later_s=later_s: now() + later_s)
            assert await local_garbage.collect(user.survey.core, tmp_path, 100) == deleted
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
    one, two = tmp_path / "one", tmp_path / "two"
    with running(tmp_path / "c", b=0, times=parse_times("gc_every=1s,gc_grace=1s")) as made:
        try:
            for place, client in ((one, "client-1"), (two, "client-2")):
                place.mkdir()
                done("mount", made.directory, place, "--client", client)
            (one / "kept").write_text("kept")
            (one / "removed").write_text("removed")
            (two / "removed").unlink()
            data = made.contents_directory("client-1") / "data"
            eventually(lambda: len(list(data.glob("*/*"))) == 1)
            assert (one / "kept").read_text() == "kept"
        finally:
            for place in filter(os.path.ismount, (one, two)):
                done("umount", place)
