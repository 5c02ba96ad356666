"""Runs on real mounts, with programs that ignore their errors."""

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest
import trio

from qunfs.bench.cells import checked_runs
from qunfs.bench.cells.checked_runs import RequestsFailed, checked_run
from qunfs.bench.measure.scheduler import _blamed_on as blamed_on
from qunfs.bench.system import mount, temporary_replicas, unmount
from qunfs.client.blocks.client import BlockClient
from qunfs.host import mount_table
from qunfs.protocol.model.errors import LocalError
from tests.support.programs import needs_fuse


@contextmanager
def mounted_with(system, options):
    mount(system, options)
    with checked_run(system.mountpoint):
        yield
    unmount(system)


def stored_bytes(system):
    async def ask():
        async with (blocks := BlockClient(system.cluster)).running():
            return (await blocks.usage(0)).bytes

    return trio.run(ask)


def lose_contents(system):
    """Write a file whose reading gives EIO, and return it."""
    with mounted_with(system, ""):
        (path := system.mountpoint / "lost").write_bytes(b"data")
    for stored in (system.cluster.contents_directory(system.clients[0]) / "data").glob("*/*"):
        stored.unlink()
    return path


@needs_fuse
@pytest.mark.full
def test_an_ignored_error_fails_the_run_and_the_log_is_kept(tmp_path):
    with temporary_replicas(0, "async", tmp_path) as system:
        path = lose_contents(system)
        with pytest.raises(RequestsFailed) as caught, mounted_with(system, ""):
            subprocess.run(["cat", path], capture_output=True, check=False)
        with checked_run(system.mountpoint):  # Neither earlier failures nor ordinary errors count.
            assert not (system.mountpoint / "missing").exists()
    assert caught.value.kinds == {"EIO"}
    assert list(tmp_path.iterdir()) == [caught.value.log]
    assert caught.value.log.stat().st_size


@needs_fuse
@pytest.mark.full
def test_a_run_that_fails_is_explained_once(tmp_path):
    with temporary_replicas(0, "async", tmp_path) as system:
        path = lose_contents(system)
        with (
            pytest.raises(LocalError) as caught,
            mounted_with(system, ""),
            blamed_on("round"),
            checked_run(path.parent),
        ):
            path.read_bytes()
    assert not isinstance(caught.value, RequestsFailed)
    assert caught.value.__cause__.kinds == {"EIO"}


@needs_fuse
@pytest.mark.full
@pytest.mark.parametrize("stores_all", [False, True])
def test_each_run_stores_its_data_and_all_of_it_stays_readable(tmp_path, stores_all):
    data = os.urandom(1 << 20)
    grown = []
    with temporary_replicas(0, "sync", tmp_path, contents="replicated") as system:
        with mounted_with(system, ""):
            for number in range(3):
                before = stored_bytes(system)
                with checked_run(system.mountpoint, stores_all=stores_all):
                    for copy in "ab":
                        (system.mountpoint / f"{number}{copy}").write_bytes(data)
                grown.append((stored_bytes(system) - before) / len(data))
        with mounted_with(system, "cache_mb=0"):
            assert [path.read_bytes() for path in system.mountpoint.iterdir()] == [data] * 6
    assert grown == [pytest.approx(1 + stores_all, abs=0.2)] * 3


@pytest.mark.quick
def test_another_file_system_is_left_alone(tmp_path, capsys):
    with pytest.raises(FileNotFoundError), checked_run(tmp_path):
        (tmp_path / "missing").read_bytes()
    assert not capsys.readouterr().err


@pytest.mark.quick
def test_a_mount_that_cannot_be_asked_is_named_once(tmp_path, monkeypatch, capsys):
    (tmp_path / "mountinfo").write_text(f"2 1 0:0 / {tmp_path} rw - fuse.qunfs qunfs rw\n")
    monkeypatch.setattr(mount_table, "MOUNTINFO", tmp_path / "mountinfo")
    for _ in range(2):
        with checked_run(tmp_path):
            pass
    assert capsys.readouterr().err.count(str(tmp_path)) == 1


@pytest.mark.full
def test_a_mount_in_another_network_namespace_is_asked(tmp_path, monkeypatch):
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs the right to make a network namespace")
    mount = (
        "import socket; listener = socket.socket(socket.AF_UNIX); listener.bind('\\0mount'); listener.listen();"
        "print(flush=True); run, _ = listener.accept(); run.send(run.recv(1)); run.recv(1)"
    )
    before = os.readlink("/proc/thread-self/ns/net")
    with subprocess.Popen(["unshare", "--net", sys.executable, "-c", mount], stdout=subprocess.PIPE) as child:
        try:
            child.stdout.readline()
            monkeypatch.setattr(checked_runs.mount_daemons, "serving", lambda _: child)
            monkeypatch.setattr(checked_runs, "benchmark_address", lambda *_: "\0mount")
            run = checked_runs._connect(mount_table.place_of(tmp_path).mount, stores_all=False)
            assert run is not None
            run.close()
        finally:
            child.kill()
    assert os.readlink("/proc/thread-self/ns/net") == before
