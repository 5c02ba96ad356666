"""A block server on a small disk that really fills up."""

import errno
import os

import pytest

from qunfs.cluster import load
from tests.support.disks import disk
from tests.support.programs import QUNFS, eventually
from tests.support.replicated_cluster import opened, run, running
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount a small disk")]

MIB = 1 << 20


@pytest.fixture
def machines(tmp_path):
    def on_small_disk(made):
        made.blocks_directory(0).symlink_to(small)
        file = made.directory / "cluster.toml"
        file.write_text(file.read_text().replace(f"reserve_bytes = {made.reserve_bytes}", "reserve_bytes = 0"))
        return load(made.directory)

    with (
        disk(tmp_path / "small", "size=24m") as small,
        running(0, amend=on_small_disk) as made,
    ):
        yield made


def test_a_full_disk_refuses_writes_and_nothing_else(machines):
    here = machines.mount(0)
    there = machines.mount(1)
    closed = {}
    with refused(errno.ENOSPC):
        for name in map(str, range(24)):
            (here / name).write_bytes(data := os.urandom(MIB))
            closed[name] = data
    assert len(closed) >= 4
    with refused(errno.ENOSPC):  # something else takes the very last byte
        (machines.cluster.blocks_directory(0) / "other").write_bytes(bytes(24 * MIB))

    eventually(lambda: os.statvfs(here).f_bavail == 0)
    with opened(here / "0") as fd, refused(errno.ENOSPC):
        os.write(fd, b"new")
    os.truncate(here / "1", 200_000)
    closed["1"] = closed["1"][:200_000]

    assert [name for name, data in closed.items() if (there / name).read_bytes() != data] == []
    (there / "d").mkdir()
    (there / "d" / "empty").touch()
    (there / "2").rename(there / "d" / "moved")
    os.truncate(there / "d" / "moved", 0)
    for name in closed.keys() - {"2"}:
        (there / name).unlink()
    assert sorted(os.listdir(here / "d")) == ["empty", "moved"]

    run(*QUNFS, "contents", "gc", machines.cluster.directory, "--grace", "0", "--yes")
    (machines.cluster.blocks_directory(0) / "other").unlink()
    (here / "again").write_bytes(data := os.urandom(3 * MIB))
    assert (there / "again").read_bytes() == data
