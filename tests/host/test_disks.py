"""A directory whose disk is not mounted, in each way that a disk can be attached."""

import shlex
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from qunfs import cluster
from qunfs.admin.health import stop_safety
from qunfs.admin.health.replicas import ClusterStatus
from qunfs.admin.rebuild import discard
from qunfs.admin.upgrade import RollingRestart
from qunfs.host import disks, processes, systemd_units
from qunfs.host.daemon_records import Daemon, Record
from qunfs.host.lock_files import State
from qunfs.protocol.model.errors import LocalError
from qunfs.server import restarts
from qunfs.server.blocks import process
from qunfs.server.store import open_store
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
        restarts.run(made, 0)
    assert not list(home.iterdir())


def test_neither_process_writes_to_a_bare_mount_point(made, monkeypatch):
    monkeypatch.setattr(process, "_open", lambda *_: pytest.fail("the block store was opened"))
    made.server_tls(0).certificate.unlink()  # A replica that passes the check then fails, and does not run for ever.
    for directory in disks.directories_of(made, 0):
        directory.mkdir()
        directory.with_suffix(".mounted").touch()  # Protocol 15 left the file empty.
    assert process.run(made, 0, durable=False) == 1
    with pytest.raises(LocalError):
        restarts.run(made, 0)
    assert [list(one.iterdir()) for one in disks.directories_of(made, 0)] == [[], []]


@pytest.mark.parametrize("shared", [False, True])
def test_the_advised_command_gives_up_one_disk_of_one_server(tmp_path, shared):
    made = cluster.create(tmp_path / "a b", b=0, t=1, contents="replicated")
    directories = [*disks.directories_of(made, 0), *disks.directories_of(made, 1)]
    for number, directory in enumerate(directories):
        (target := tmp_path / "disk" / str(number)).mkdir(parents=True)
        directory.symlink_to(target)
        directory.with_suffix(".mounted").write_text(str(target.parent if shared else target))
    subprocess.run(shlex.split(disks.why_missing(made, directories[1]).rpartition(": ")[2]), check=True)
    assert [bool(disks.why_missing(made, one)) for one in directories] == [not shared, False, True, True]


@pytest.mark.parametrize("marker", ["", "data"])
def test_data_under_a_bare_mount_point_is_neither_used_nor_discarded(tmp_path, monkeypatch, marker):
    made = cluster.create(tmp_path / "c", b=0, t=1)
    open_store(data := made.data_directory(0), {}).close()
    data.with_suffix(".mounted").write_text(marker)
    monkeypatch.setattr(restarts, "open_store", lambda *_, **__: pytest.fail("the data was opened"))
    with pytest.raises(LocalError, match=r"data\.mounted"):
        restarts.run(made, 0)
    with pytest.raises(LocalError, match=r"data\.mounted"):
        discard(made, 0, force=True)


def test_an_upgrade_stops_no_server_that_lacks_the_space_for_its_conversion(made, monkeypatch):
    def await_with(free):
        status = ClusterStatus(made, [{"conversion_bytes": 9 << 20, "bytes_free": free}])
        monkeypatch.setattr(RollingRestart, "_await", lambda *_: SimpleNamespace(status=status))
        RollingRestart(made, None, 0.0, print, print).await_others(0)

    monkeypatch.setattr(stop_safety, "obstacles", lambda *_: [])
    await_with(free=9 << 20)
    with pytest.raises(LocalError, match="free space"):
        await_with(free=8 << 20)


@pytest.mark.parametrize("name", ["data", "blocks"])
def test_an_upgrade_stops_no_server_that_lacks_a_disk(made, monkeypatch, name):
    (made.server_directory(0) / f"{name}.mounted").write_text(name)
    started_by_up = Daemon(State(made.directory, 7), Record(launch=tuple(processes.SERVE.split())))
    monkeypatch.setattr(processes, "replica", lambda *_: started_by_up)
    monkeypatch.setattr(systemd_units, "stop", lambda *_: pytest.fail("the server was stopped"))
    with pytest.raises(LocalError):
        RollingRestart(made, None, 0.0, print, print).stop(0)
