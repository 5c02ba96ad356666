"""A data directory on a full XFS or btrfs disk."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from qunfs.protocol.model.errors import StorageError
from qunfs.server.lmdb_rows import RESERVE_BYTES
from qunfs.server.store import open_store
from tests.support import disks
from tests.support.kept_rows import KeptRows

pytestmark = pytest.mark.full

KEYS = [b"%03d" % number for number in range(300)]


@pytest.fixture
def disk(request, tmp_path):
    disks.format_image(tmp_path / "image", request.param, "320M" if request.param == "xfs" else "160M")
    with disks.disk(tmp_path / "disk", "loop", tmp_path / "image") as mounted:
        yield mounted


def make(data: Path, durability: str) -> None:
    open_store(data, {}, durability).close(clean=False)
    with closing(KeptRows(data / "registers", durability)) as rows:
        for key in KEYS:
            rows.put(key, key * 300)
        rows.commit()


def as_of_an_earlier_release(data: Path) -> None:
    """Make all files copy-on-write, and the marker small."""
    for path in [one for one in data.rglob("*") if one.is_file()]:
        subprocess.run(["cp", "--reflink=never", "-p", path, data / "copy"], check=True)
        (data / "copy").replace(path)
    (data / "unclean").write_text((data / "unclean").read_text().strip())


def restart_and_remove(data: Path, durability: str) -> None:
    for key, clean in zip(KEYS, (False, True, True), strict=False):
        store = open_store(data, {}, durability)
        assert store.disk.free_space() > RESERVE_BYTES // 2
        store.set_note(b"note", key)
        store.commit()
        store.close(clean=clean)
        with closing(KeptRows(data / "registers", durability)) as rows:
            assert [found for found, _ in rows.scan(b"")] == KEYS[KEYS.index(key) :]
            rows.delete(key)
            rows.commit()
        subprocess.run(["sync", "-f", data], check=True)


def in_a_child(data: Path, durability: str) -> subprocess.CompletedProcess[str]:
    """Run :func:`restart_and_remove` where SIGBUS does not end the tests."""
    program = f"import sys, pathlib, {__name__} as t; t.restart_and_remove(pathlib.Path(sys.argv[1]), sys.argv[2])"
    command = [sys.executable, "-c", program, data, durability]
    return subprocess.run(command, cwd=Path(__file__).parents[2], check=False, capture_output=True, text=True)


@pytest.mark.parametrize("disk", ["xfs"], indirect=True)
def test_a_full_xfs_keeps_the_reserve(disk):
    for durability in ("sync", "async"):
        make(disk / durability, durability)
    disks.fill_for_good(disk)
    for durability in ("sync", "async"):
        restart_and_remove(disk / durability, durability)


@pytest.mark.parametrize("disk", ["btrfs"], indirect=True)
@pytest.mark.parametrize("durability", ["sync", "async"])
def test_new_and_existing_files_are_overwritten_on_a_full_btrfs(disk, durability):
    make(disk / "new", durability)
    make(disk / "old", durability)
    as_of_an_earlier_release(disk / "old")
    os.chown(disk / "old/data.mdb", 1234, 1234)
    open_store(disk / "old", {}, durability).close(clean=False)
    KeptRows(disk / "old/registers", durability).close()
    assert (disk / "old/data.mdb").stat().st_uid == 1234
    disks.fill_for_good(disk)
    for name in ("new", "old"):
        done = in_a_child(disk / name, durability)
        assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("disk", ["btrfs"], indirect=True)
def test_existing_files_on_a_btrfs_that_is_already_full_give_an_error(disk):
    make(data := disk / "data", "sync")
    as_of_an_earlier_release(data)
    disks.fill_for_good(disk)
    done = in_a_child(data, "sync")
    assert done.returncode == 1
    assert StorageError.__name__ in done.stderr
    (disk / "ballast").unlink()
    subprocess.run(["sync", "-f", disk], check=True)
    restart_and_remove(data, "sync")
