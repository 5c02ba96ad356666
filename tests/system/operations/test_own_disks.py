"""Commands on servers whose ``data`` and ``blocks`` are mount points or symbolic links."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.cluster import resizing
from qunfs.protocol.model.quorum import threshold
from tests.support import disks
from tests.support.clusters import ASYNC, status, up
from tests.support.programs import done, said

pytestmark = pytest.mark.full


@pytest.fixture
def mounts() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def mount(mounts: ExitStack, path: Path, mebibytes: int = 4096) -> Path:
    mounts.enter_context(disks.disk(path, f"size={mebibytes}m"))
    (path / "lost+found").mkdir(mode=0o700)
    return path


@pytest.mark.long
def test_servers_are_rebuilt_replaced_and_compacted_on_their_disks(tmp_path: Path, mounts: ExitStack) -> None:
    made = cluster.create(c := tmp_path / "c", b=0, t=1, contents="replicated")
    mounted = mount(mounts, made.data_directory(0))
    linked = mount(mounts, tmp_path / "disk")
    mount(mounts, made.blocks_directory(0))
    (linked / "blocks").mkdir()
    made.data_directory(1).symlink_to(linked)
    made.blocks_directory(1).symlink_to(linked / "blocks")
    with up(c, *ASYNC):
        done("status", c, "--check", "--timeout", 60)
        assert "remove that when" in said("rebuild", c, "--server", 0, "--from-nothing", *ASYNC)
        done("server", "replace", c, 1)
        assert sorted(os.listdir(linked)) == ["blocks", "lost+found", "old1", "owner.lock"]
        done("rebuild", c, "--server", 1, *ASYNC)
        done("compact", c)
        done("status", c, "--check", "--timeout", 60)
    for disk in (mounted, linked):
        assert all((disk / name).exists() for name in ("data.mdb", "old1/data.mdb", "lost+found"))


@pytest.mark.long
def test_a_disk_that_is_too_small_for_both_copies(tmp_path: Path, mounts: ExitStack) -> None:
    made = cluster.create(c := tmp_path / "c", b=0, t=1)
    data = mount(mounts, made.data_directory(0), 14)
    with up(c, *ASYNC):
        said("status", c, "--check", "--timeout", 60, code=1)  # It works, but the disk is nearly full.
        assert "move that to another disk" in said("rebuild", c, "--server", 0, "--from-nothing", code=1)
        shutil.move(data / "old1", tmp_path)
        done("rebuild", c, "--server", 0)
        assert [one["code"] for one in status(made)["problem_details"]] == ["DISK_SPACE_LOW"]


def test_a_resize_deletes_nothing_on_a_mounted_disk(tmp_path: Path, mounts: ExitStack) -> None:
    cluster.create(c := tmp_path / "c", b=0)
    (c / "servers/2.0").mkdir()
    disk = mount(mounts, c / "servers/2.0/data")
    (disk / "other").touch()
    resizing.begin(c, threshold(0, 1))
    assert f"stays in {disk}" in said("resize", c, "--cancel")
    assert sorted(os.listdir(disk)) == ["lost+found", "other"]
    assert sorted(os.listdir(c / "servers")) == ["0", "2.0"]


@pytest.mark.long
def test_a_resize_moves_to_other_disks(tmp_path: Path, mounts: ExitStack) -> None:
    made = cluster.create(c := tmp_path / "c", b=0, contents="replicated")
    old = mount(mounts, made.data_directory(0))
    with up(c, *ASYNC):
        done("snapshot", "take", c, "--label", "before")
        said("resize", c, "-t", 1, code=3)
        new = cluster.load(c).sets()[1]
        mount(mounts, new.data_directory(0)), mount(mounts, new.blocks_directory(0))
        new.data_directory(1).symlink_to(old / "new")
        assert "mount its disk" in said("resize", c, code=1)
        (old / "new").mkdir()
        assert "links into it" in said("resize", c)
        done("status", c, "--check", "--timeout", 60)
        assert "before" in done("snapshot", "list", c)
