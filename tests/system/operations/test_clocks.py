"""Whose clock is off is named, with how far, wherever somebody would otherwise wonder."""

import errno
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from qunfs import cluster
from qunfs.admin.health.replicas import ClusterStatus, clock_correction_s, what_is_missing
from qunfs.admin.health.replicas import clock_warnings as complaints
from qunfs.cluster import Cluster
from tests.support import clusters
from tests.support.other_clock import AHEAD_S
from tests.support.programs import needs_fuse, qunfs

pytestmark = pytest.mark.long


ROOT = Path(__file__).parents[3]
TIMEOUT_S = 60.0
OTHER_CLOCK = "tests.support.other_clock"
OFF = "this machine's clock is 1200 s behind those of the replicas"


def status_of(made: Cluster, *ahead: float | None) -> ClusterStatus:
    return ClusterStatus(made, [None if seconds is None else {"clock_ahead_s": seconds} for seconds in ahead])


def test_who_is_off_is_judged_by_most(made: Cluster) -> None:
    assert complaints(status_of(made, 0.1, -0.2, 0.0, 1.0, 0.0, 2.0)) == []
    assert complaints(status_of(made, None, None, None, None, None, None)) == []
    assert complaints(status_of(made, 0.0, 0.0, 60.0, 0.0, 0.0, 0.0)) == [
        "replica 2's clock is 60 s ahead of the others': set it"
    ]
    assert complaints(status_of(made, 0.0, 0.0, 0.0, 0.0, -700.0, 0.0)) == [
        "replica 4's clock is 700 s behind the others'; it refuses updates, and counts as faulty: set it"
    ]
    assert complaints(status_of(made, *[-700.0] * 6)) == [
        "this machine's clock is 700 s ahead of those of the replicas; "
        "only mounts and NFS servers can make changes from here: set it"
    ]


def test_no_single_replica_corrects_the_clock(made: Cluster) -> None:
    assert clock_correction_s(status_of(made, 3600, 3601, 3602, 3603, 0, None)) == 3600
    assert clock_correction_s(status_of(made, -3600, -3601, -3602, 9000, None, None)) == -3600
    assert clock_correction_s(status_of(made, 9000, 9000, 9000, -1, -2, 9000)) == 0
    assert clock_correction_s(status_of(made, 9000, 0, None, None, None, None)) == 0
    assert clock_correction_s(status_of(made, 9000, None, None, None, None, None)) == 0


def test_a_wrong_clock_and_a_silent_replica_are_two_faults(made: Cluster) -> None:
    asked = status_of(made, 0.0, None, 0.0, 0.0, -700.0, 0.0)
    assert asked.wrong_clocks == [4]
    assert what_is_missing(asked) == "for 1 of the replicas 1, 4"
    assert complaints(asked)[-1] == (
        "1 with a wrong clock and 1 that do not answer are 2 faults, more than this cluster tolerates (t=1): "
        "updates wait"
    )


@contextmanager
def ahead(seconds: int | Path) -> Iterator[None]:
    """What is started within the block has another clock."""
    finds_tests = os.pathsep.join([os.fspath(ROOT), *os.environ.get("PYTHONPATH", "").split(os.pathsep)])
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(AHEAD_S, str(seconds))
        patch.setenv("PYTHONPATH", finds_tests.rstrip(os.pathsep))
        yield


@pytest.fixture(scope="module")
def one_ahead(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Six replicas, one of which is a quarter of an hour ahead."""
    made = cluster.create(tmp_path_factory.mktemp("clocks") / "c", clients=2)
    with ExitStack() as stack:
        with ahead(900):
            stack.enter_context(clusters.started(made, [3], module=f"{OTHER_CLOCK} serve"))
        yield made


@needs_fuse
def test_commands_name_the_clock(one_ahead: Cluster, tmp_path: Path) -> None:
    directory = one_ahead.directory
    off = "replica 3's clock is 900 s ahead of the others'"
    up = qunfs("up", directory, "--durability", "async")
    assert (up.returncode, off in up.stderr) == (0, True), up.stderr
    status = qunfs("status", directory)
    assert off in status.stdout
    told = json.loads(qunfs("status", directory, "--json").stdout)
    assert 890 < told["replicas"][3]["clock_ahead_s"] < 910
    assert told["quorum"]
    mount = qunfs("mount", directory, tmp_path)
    try:
        assert (mount.returncode, off in mount.stderr) == (0, True), mount.stderr
        (tmp_path / "made").mkdir()
    finally:
        qunfs("umount", tmp_path)


@contextmanager
def mounted_with_clock(made: Cluster, at: Path, clock: int | Path, *options: str) -> Iterator[list[str]]:
    """Mount with another clock, and yield the lines of the mount's log.  The list is complete after the block."""
    with ahead(clock):
        command = [sys.executable, "-m", OTHER_CLOCK, "mount", made.directory, at, "-f", *options]
        mount = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    said = []
    try:
        while not said or not said[-1].startswith("ready"):
            said.append(mount.stderr.readline())
            assert said[-1], "".join(said)
        yield said
    finally:
        ended = qunfs("umount", at)
        said += mount.communicate(timeout=TIMEOUT_S)[1].splitlines()
    assert ended.returncode == 0, (ended.stderr, said)


@needs_fuse
def test_a_client_that_is_out_of_bounds_is_told_so(one_ahead: Cluster, tmp_path: Path) -> None:
    assert qunfs("up", one_ahead.directory, "--durability", "async").returncode == 0
    with mounted_with_clock(one_ahead, tmp_path, -1200, "--client=client-2") as said:
        assert any(line.startswith(OFF) for line in said)
        began = time.time()
        (tmp_path / "new").mkdir()
        assert began - 60 < (tmp_path / "new").stat().st_mtime < time.time() + 60
    assert any("using their time" in line for line in said)


@needs_fuse
def test_calls_wait_if_no_time_suits_a_quorum(tmp_path: Path) -> None:
    made = cluster.create(tmp_path / "c", b=0, t=1)
    with ExitStack() as stack:
        for server in range(made.n):
            with ahead(3600 * server):
                stack.enter_context(clusters.started(made, [server], module=f"{OTHER_CLOCK} serve"))
        m = stack.enter_context(clusters.mounted(made.directory, tmp_path / "m", "-o", "soft,timeo=100"))
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):  # The wait has timed out.  A refusal gives ETIME.
            (m / "new").mkdir()


@needs_fuse
@pytest.mark.full(cases=["replicated-rw"])
@pytest.mark.parametrize("option", ["rw", "writeback"])
@pytest.mark.parametrize("contents", ["replicated", "local"])
def test_no_line_is_lost_while_the_clock_jumps(tmp_path: Path, contents: str, option: str) -> None:
    def set_clock(ahead_s: int) -> None:
        (tmp_path / "next").symlink_to(str(ahead_s))
        (tmp_path / "next").replace(tmp_path / "clock")

    jumps_s = (0, -3600, 0, 3600, 0, -700, -30 * 86400, 400 * 86400, 700, 0)
    lines = [f"{number} {again}" for number in range(len(jumps_s)) for again in range(2)]
    (m := tmp_path / "m").mkdir()
    set_clock(0)
    with clusters.running(tmp_path / "c", contents=contents) as made:
        with mounted_with_clock(made, m, tmp_path / "clock", "-o", option):
            for number, line in enumerate(lines):
                set_clock(jumps_s[number // 2])
                subprocess.run(["sh", "-ec", f"echo {line} >>log; echo {line} >{number}"], cwd=m, check=True)
        with clusters.mounted(made.directory, m):
            assert (m / "log").read_text().splitlines() == lines
            assert [(m / str(number)).read_text().strip() for number in range(len(lines))] == lines
            assert max(path.stat().st_mtime for path in m.iterdir()) < time.time() + 60


@needs_fuse
@pytest.mark.parametrize("ahead_s", [-3 * 86400, 3600])
def test_a_mount_that_only_reads_dates_its_folder_by_the_replicas(tmp_path: Path, ahead_s: int) -> None:
    (m := tmp_path / "m").mkdir()
    with clusters.running(tmp_path / "c", b=0, contents="local") as made:
        folder = made.contents_directory("client-1")
        with clusters.mounted(made.directory, m):
            for name in ("kept", "changed"):
                (m / name).write_text("old")
        with mounted_with_clock(made, m, ahead_s):
            pass
        shutil.copytree(folder, tmp_path / "backup")
        with clusters.mounted(made.directory, m):
            (m / "changed").write_text("new")
        shutil.rmtree(folder)
        (tmp_path / "backup").rename(folder)
        with clusters.mounted(made.directory, m):
            assert (m / "kept").read_text() == "old"
            with pytest.raises(OSError, match="Input/output error"):
                (m / "changed").read_text()
