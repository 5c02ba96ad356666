"""The commands together: real replicas, a real mount."""

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.base.own_code import arguments_of
from qunfs.cluster import Cluster
from qunfs.cluster.model import ID_MAX
from qunfs.host import mounts, processes
from tests.support import clusters
from tests.support.clusters import running, status
from tests.support.killing import kill_replica
from tests.support.programs import TIMEOUT_S, done, eventually, qunfs

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def six(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Six replicas that run."""
    with running(tmp_path_factory.mktemp("six") / "c", b=1) as made:
        yield made


@pytest.fixture
def mounted(six: Cluster, tmp_path: Path) -> Iterator[Path]:
    """A mount of the six; all of them run at the end of the test again."""
    with clusters.mounted(six.directory, tmp_path / "m", lazily=True) as mountpoint:
        yield mountpoint
        done("up", six.directory, "--durability", "async")


@pytest.fixture(autouse=True)
def _unmounted(tmp_path: Path) -> Iterator[None]:
    """Remove the mount of a failed test.  Without its replicas, it would block whoever cleans the directory."""
    yield
    if mounts.filesystem_at(tmp_path):
        done("umount", tmp_path, "--lazy")


@pytest.mark.quick
def test_a_mount_works_when_the_command_returns_and_is_gone_after_umount(six: Cluster, tmp_path: Path) -> None:
    done("mount", six.directory, tmp_path)
    assert mounts.filesystem_at(tmp_path) == "fuse.qunfs"
    (record,) = mounts.records(six)
    assert record.mountpoint == str(tmp_path)
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / "f").write_text("hello")
    shutil.rmtree(tmp_path / "d")
    again = qunfs("mount", six.directory, tmp_path)
    assert again.returncode == 1
    assert "something is mounted there; first: qunfs umount" in again.stderr
    done("umount", tmp_path)
    assert mounts.filesystem_at(tmp_path) is None
    assert arguments_of(record.pid) == []
    assert mounts.records(six) == []
    assert list(tmp_path.iterdir()) == []


def test_a_busy_mount_is_refused_unless_lazily(six: Cluster, tmp_path: Path) -> None:
    done("mount", six.directory, tmp_path)
    descriptor = os.open(tmp_path, os.O_RDONLY)
    try:
        refused = qunfs("umount", tmp_path)
        assert refused.returncode == 1
        assert "in use" in refused.stderr
        assert mounts.filesystem_at(tmp_path) is not None
    finally:
        os.close(descriptor)
        done("umount", tmp_path, "--lazy")


@pytest.mark.long
def test_a_killed_mount_can_be_cleared_and_made_again(six: Cluster, tmp_path: Path) -> None:
    done("mount", six.directory, tmp_path)
    (tmp_path / "kept").mkdir(exist_ok=True)
    (record,) = mounts.records(six)
    os.kill(record.pid, 9)
    processes.wait_gone([record.pid], TIMEOUT_S)
    assert f": qunfs umount {tmp_path}; qunfs mount {six.directory} {tmp_path} " in done("status", six.directory)
    assert status(six)["killed_mounts"] == [str(tmp_path)]
    done("umount", tmp_path)
    assert status(six)["killed_mounts"] == []
    done("mount", six.directory, tmp_path)
    assert (tmp_path / "kept").is_dir()
    done("umount", tmp_path)


def test_sigterm_unmounts(six: Cluster, tmp_path: Path) -> None:
    done("mount", six.directory, tmp_path)
    (record,) = mounts.records(six)
    os.kill(record.pid, 15)
    eventually(lambda: arguments_of(record.pid) == [])
    assert mounts.filesystem_at(tmp_path) is None


@pytest.mark.long
def test_what_is_made_later_looks_no_older(mounted: Path) -> None:
    """Writes and creations go by one clock, or make(1) builds again what is up to date."""
    older = 0
    for number in range(200):
        written = mounted / "source"
        made = mounted / f"made {number}"
        written.write_bytes(b"%d" % number)
        made.touch()
        older += made.stat().st_mtime_ns < written.stat().st_mtime_ns
    assert older == 0


@pytest.mark.long
def test_operations_wait_for_a_quorum_and_everyone_says_so(six: Cluster, mounted: Path) -> None:
    kill_replica(six, 1)
    (mounted / "with-five").mkdir()
    assert status(six)["quorum"] is True
    kill_replica(six, 2)
    with subprocess.Popen(["mkdir", mounted / "with-four"], stdin=subprocess.DEVNULL) as waiting:
        told = {}

        def mount_waits() -> bool:
            told.update(status(six))
            return any(record.waiting for record in mounts.records(six))

        eventually(mount_waits)
        assert waiting.poll() is None
        assert told["quorum"] is False
        assert told["waiting"] == "for 1 of the replicas 1, 2"
        (record,) = mounts.records(six)
        assert "missing 1:" in str(record.waiting)
        told_first = record.waiting
        eventually(lambda: mounts.records(six)[0].waiting != told_first)  # it says for how long
        assert Path(record.log).read_text().count("waiting") == 1  # which the log does not repeat every second
        told_text = done("status", six.directory)
        assert "operations wait: for 1 of the replicas 1, 2" in told_text
        assert f"start what does not run: qunfs up {six.directory}" in told_text
        processes.start_and_wait(six, [1], ["--durability", "async"])
        assert waiting.wait(TIMEOUT_S) == 0
    assert {"with-five", "with-four"} <= set(os.listdir(mounted))


@pytest.mark.long
def test_a_mount_whose_replicas_are_all_down_can_be_detached(six: Cluster, mounted: Path) -> None:
    """Looking at the mount point would wait for them: the commands must not."""
    for server in range(six.n):
        kill_replica(six, server)
    time.sleep(1.5)  # until the kernel no longer believes the attributes that it has
    again = qunfs("mount", six.directory, mounted)
    assert "something is mounted there; first: qunfs umount" in again.stderr
    done("umount", mounted, "-z")
    assert mounts.filesystem_at(mounted) is None
    done("up", six.directory, "--durability", "async")
    done("mount", six.directory, mounted)


def test_everything_acknowledged_survives_the_kill_of_all(six: Cluster, mounted: Path) -> None:
    names = {f"n{i}" for i in range(20)}
    for name in names:
        (mounted / name).mkdir()
    for server in range(six.n):
        kill_replica(six, server)
    done("up", six.directory, "--durability", "async")
    assert names <= set(os.listdir(mounted))


def test_without_replicas_mount_says_what_it_waits_for(tmp_path: Path) -> None:
    (tmp_path / "m").mkdir()
    done("init", tmp_path / "c", "-b", "0")
    failed = qunfs("mount", tmp_path / "c", tmp_path / "m", "--wait", "1")
    assert failed.returncode == 1
    (line,) = failed.stderr.splitlines()[-1:]
    assert line.startswith(f"qunfs: {tmp_path}/m: not mounted: ")
    assert line.endswith(f": qunfs up {tmp_path / 'c'}")
    assert mounts.filesystem_at(tmp_path / "m") is None
    in_foreground = qunfs("mount", tmp_path / "c", tmp_path / "m", "--wait", "1", "-f")
    assert in_foreground.returncode == 1
    assert in_foreground.stderr.splitlines()[-1].startswith("qunfs: ")
    assert "Traceback" not in in_foreground.stderr


def test_a_client_acts_only_for_whom_cluster_toml_lets_it(tmp_path: Path) -> None:
    """Replicas refuse the others' operations, and the mount maps only root."""
    directory = tmp_path / "c"
    mountpoint = tmp_path / "m"
    mountpoint.mkdir()
    done("init", directory, "-b", "0", "--clients", "ranged")
    toml = directory / "cluster.toml"
    head, name, rest = toml.read_text().partition('name = "ranged"')
    toml.write_text(head + name + rest.replace(f"uids = [0, {ID_MAX}]", "uids = [0, 999]", 1))
    done("up", directory, "--durability", "async")
    try:
        done("mount", directory, mountpoint, "--client", "ranged")
        mountpoint.chmod(0o777)
        for user, allowed in ((999, True), (1000, False)):
            command = ["mkdir", str(user)]
            made = subprocess.run(command, cwd=mountpoint, user=user, group=user, extra_groups=(), check=False)
            assert (made.returncode == 0) is allowed
            assert (mountpoint / str(user)).is_dir() is allowed
        (log,) = (directory / "log").glob("mount-*.log")
        assert "may not act for uid 1000 and gid 1000 (squash, uids, gids in cluster.toml)" in log.read_text()
    finally:
        qunfs("umount", mountpoint)
        done("down", directory)


def test_up_names_a_replica_that_cannot_start(tmp_path: Path) -> None:
    done("init", tmp_path / "c", "-b", "0")
    (tmp_path / "c" / "servers" / "0" / "key.pem").unlink()
    failed = qunfs("up", tmp_path / "c")
    assert failed.returncode == 1
    (line,) = failed.stderr.splitlines()
    assert line.startswith("qunfs: server 0 did not start: ")
    assert "key.pem" in line


@pytest.mark.long
def test_up_starts_those_replicas_whose_keys_are_here(tmp_path: Path) -> None:
    """As on one of three machines; the addresses of the others lead nowhere (RFC 5737)."""
    directory = tmp_path / "c"
    address = cluster.create(tmp_path / "ports", b=1).servers
    own = [f"127.0.0.1:{address[server].port}" for server in (0, 1)]
    done("init", directory, "--servers", ",".join([*own, *(f"192.0.2.{i}:9000" for i in (2, 3, 4, 5))]))
    for server in (2, 3, 4, 5):
        shutil.rmtree(directory / "servers" / str(server))
    try:
        for answer in ("2 replicas listen", "2 replicas already running"):
            ended = qunfs("up", directory, "--durability", "async")
            assert ended.returncode == 0, ended.stderr
            told = ended.stderr.splitlines()[-2:]
            assert told[0] == answer
            assert told[1].startswith("other machines run replicas 2, 3, 4, 5; ")
        rows = status(cluster.load(directory))["replicas"]
        assert [row["state"] for row in rows] == ["running"] * 2 + ["silent"] * 4
        done("down", directory)
        assert "start what does not run" in done("status", directory)
        shutil.rmtree(directory / "servers" / "1")
        ended = qunfs("up", directory, "--durability", "async")
        assert ended.returncode == 1, "nobody else can have the keys of one that listens on loopback"
        assert "server 1 did not start" in ended.stderr
    finally:
        processes.stop(cluster.load(directory), range(6))


def test_up_where_no_replica_is_at_home_says_so(tmp_path: Path) -> None:
    done("init", tmp_path / "c", "-b", "0", "--servers", "192.0.2.1:9000")
    shutil.rmtree(tmp_path / "c" / "servers")
    ended = qunfs("up", tmp_path / "c")
    assert ended.returncode == 1
    (line,) = ended.stderr.splitlines()
    assert "no replica's keys are on this machine" in line
    assert "start what does not run" not in done("status", tmp_path / "c")


def test_up_says_that_running_replicas_keep_their_durability(tmp_path: Path) -> None:
    directory = tmp_path / "with blank"
    assert "next: qunfs up '" in qunfs("init", directory, "-b", "0").stderr
    try:
        done("up", directory, "--durability", "async")
        told = qunfs("up", directory).stderr
        assert "another --durability than sync" in told
        assert f"qunfs down '{directory}'" in told
        assert "another" not in qunfs("up", directory, "--durability", "async").stderr
    finally:
        done("down", directory)
