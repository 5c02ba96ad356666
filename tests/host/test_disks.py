"""A directory whose disk is not mounted, in each way that a disk can be attached."""

import shutil

import pytest

from qunfs import cluster
from qunfs.block_server import process
from qunfs.host import disks
from qunfs.protocol.model.errors import LocalError
from qunfs.server import service
from tests.support.disks import disk


@pytest.fixture
def made(tmp_path):
    return cluster.create(tmp_path / "c", b=0, contents="replicated")


@pytest.mark.parametrize("target", [None, "disk", "disk/a/b"])
def test_a_disk_is_missed_until_it_is_mounted_or_given_up(made, tmp_path, target):
    data = made.data_directory(0)
    point, real = (tmp_path / "disk", tmp_path / target) if target else (data, data)
    if target:
        data.symlink_to(real)
    for _ in range(2):
        with disk(point, "size=1m"):
            real.mkdir(parents=True, exist_ok=True)
            assert not disks.track_mount(data, False)
            disks.require_present(made, data)
        assert disks.track_mount(data, False)
        real.mkdir(parents=True, exist_ok=True)
        assert str(point) in disks.why_missing(made, data)
    assert not disks.track_mount(data, True)
    disks.require_present(made, data)


def test_a_link_may_be_pointed_elsewhere_and_a_cluster_may_move(made, tmp_path):
    data, blocks = disks.directories_of(made, 0)
    data.symlink_to(tmp_path / "disk")
    with disk(tmp_path / "disk", "size=1m"), disk(blocks, "size=1m"):
        disks.track_mount(data, False), disks.track_mount(blocks, False)
    data.unlink()
    data.symlink_to(tmp_path)
    moved = cluster.load(shutil.move(made.directory, tmp_path / "moved"))
    assert [disks.track_mount(one, False) for one in disks.directories_of(moved, 0)] == [False, True]


def test_a_disk_that_also_has_the_keys_is_missed(made):
    shutil.rmtree(home := made.server_directory(0))
    home.mkdir()
    with pytest.raises(LocalError, match=str(home)):
        service.run(made, 0)
    assert not list(home.iterdir())


def test_neither_process_writes_to_a_bare_mount_point(made, monkeypatch):
    monkeypatch.setattr(process, "_open", lambda *_: pytest.fail("the block store was opened"))
    made.server_tls(0).certificate.unlink()  # A replica that passes the check then fails, and does not run for ever.
    for directory in disks.directories_of(made, 0):
        directory.mkdir()
        directory.with_suffix(".mounted").touch()  # Protocol 15 left the file empty.
    assert process.run(made, 0, durable=False) == 1
    with pytest.raises(LocalError):
        service.run(made, 0)
    assert [list(one.iterdir()) for one in disks.directories_of(made, 0)] == [[], []]
