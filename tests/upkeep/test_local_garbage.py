"""The local contents of files that another client has removed."""

import os
from pathlib import Path

import pytest

from qunfs.cluster.times import parse_times
from qunfs.fsck.walk import SUPERUSER
from qunfs.fuse_client.belonging import open_folder
from qunfs.objects.ids import ROOT
from qunfs.upkeep import local_garbage
from tests.support.clusters import running
from tests.support.programs import done, eventually
from tests.upkeep.house import House, User


def test_they_go_after_the_grace_unless_the_folder_had_them_before_it_was_the_clusters(
    house: House, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, now = open_folder(house.cluster, tmp_path), local_garbage.time.time

    async def story(user: User) -> None:
        ids = {name: await user.create(name) for name in (b"kept", b"removed", b"inherited")}
        for name, obj in ids.items():
            os.utime(fd := store.create(obj), (1, 1) if name == b"inherited" else None)
            os.close(fd)
            if name != b"kept":
                await user.service.remove(SUPERUSER, ROOT, name)
        (tmp_path / local_garbage.MARKS).write_bytes(b"\xff damaged\n")
        for later_s, deleted in ((0, 0), (50, 0), (110, 1), (999, 0)):
            monkeypatch.setattr(local_garbage.time, "time", lambda later_s=later_s: now() + later_s)
            assert await local_garbage.collect(user.survey.core, tmp_path, 100) == deleted
        assert [name for name, obj in ids.items() if store.has(obj)] == [b"kept", b"inherited"]

    try:
        house.do(story)
    finally:
        store.close()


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
