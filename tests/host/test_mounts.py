import os
import subprocess
import sys
from pathlib import Path

import pytest

from qunfs.cluster import Cluster
from qunfs.host import mount_table, mounts
from qunfs.protocol.model.errors import LocalError

ODD = "/mnt/ends\x0ca\x85line\r\u2028elsewhere"
"""A name that others may give a mount point: only a newline ends a line."""

TABLE = (
    f"39 25 0:40 / {ODD} rw - tmpfs tmpfs rw\n"
    + r"""24 25 0:4 / /proc rw - proc proc rw
25 1 254:0 / / rw shared:1 - ext4 /dev/vda rw
40 25 0:41 / /srv/a\040b rw,nosuid shared:2 - fuse.qunfs qunfs rw
41 40 0:42 / /srv/a\040b/inner rw - tmpfs tmpfs rw
42 41 0:43 / /srv/a\040b/inner rw - fuse.qunfs qunfs rw
43 25 0:44 / /srv/ssh rw - fuse.sshfs host:/ rw
"""
)


@pytest.fixture
def table(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "mountinfo").write_text(TABLE)
    monkeypatch.setattr(mount_table, "MOUNTINFO", tmp_path / "mountinfo")


@pytest.mark.usefixtures("table")
def test_the_topmost_file_system_counts() -> None:
    assert mounts.filesystem_at(Path("/srv/a b")) == "fuse.qunfs"
    assert mounts.filesystem_at(Path("/srv/a b/inner")) == "fuse.qunfs"
    assert mounts.filesystem_at(Path("/srv")) is None


@pytest.mark.usefixtures("table")
def test_mounts_below_a_directory_come_innermost_first() -> None:
    below = mounts.mounted_below(Path("/srv/a b"))
    assert [str(path) for path in below] == ["/srv/a b/inner", "/srv/a b/inner", "/srv/a b"]
    assert mounts.mounted_below(Path("/srv/a")) == []


@pytest.mark.usefixtures("table")
def test_only_our_own_mounts_are_unmounted() -> None:
    with pytest.raises(LocalError, match="nothing is mounted there"):
        mounts.unmount(Path("/srv"))
    with pytest.raises(LocalError, match="a proc file system"):
        mounts.unmount(Path("/proc"))
    with pytest.raises(LocalError, match=r"a fuse\.sshfs file system"):
        mounts.unmount(Path("/srv/ssh"))


@pytest.mark.usefixtures("table")
def test_what_ends_a_mount_depends_on_whose_it_is() -> None:
    assert mounts.ending(Path("/srv/a b")) == "qunfs umount '/srv/a b'"
    assert mounts.ending(Path("/srv/ssh")) == "umount /srv/ssh"


def test_locked_records_are_listed_and_others_cleared(made: Cluster) -> None:
    record = mounts.MountRecord(os.getpid(), "/m", "client-1", "/c", "/l", 5.0, "for 1 replica", {"operations": 7})
    mounts.write_record(made, record)
    try:
        own = made.run_directory / f"mount-{os.getpid()}.json"
        subprocess.run(["cp", own, stale := made.run_directory / "mount-76.json"], check=True)  # Its pid is in use.
        (made.run_directory / "mount-77.json").write_text("{half")
        assert mounts.records(made) == [record]
        assert not stale.exists()
        own.unlink()
        mounts.write_record(made, record)
        assert mounts.records(made) == [record]
    finally:
        mounts.remove_record(made)
    assert mounts.records(made) == []


@pytest.mark.full
def test_a_process_does_not_serve_a_mount_point_because_its_command_line_says_so(tmp_path: Path) -> None:
    program = tmp_path / "qunfs"
    program.write_text("import sys; print(flush=True); sys.stdin.read()")
    command = [sys.executable, str(program), "mount", "c", "m"]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        assert mounts.daemons_of(tmp_path / "m") == []
        child.communicate()


def test_this_process_serves_nothing() -> None:
    assert os.getpid() not in mounts.daemons_of(Path.cwd())
