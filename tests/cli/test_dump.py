"""``qunfs dump`` and ``qunfs load`` with real replicas and mounts."""

import gzip
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from qunfs.cli.dump import _output
from qunfs.cluster import Cluster
from qunfs.host import processes
from tests.support.clusters import mounted, running
from tests.support.commands import run_here
from tests.support.programs import done, eventually, qunfs

pytestmark = pytest.mark.full


XATTRS = {"user.a": b"", "user.b": bytes(range(256)), "trusted.c": b"x" * 40_000}
BOTH: Any = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
NAMES = [b"plain", "ü\u2028".encode(), b"\xff\xfe", b'"\\\n\t', b"n" * 255, b"-rf", b"..."]


@pytest.fixture(scope="module")
def six(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Six replicas that run, and a hostile tree made through a mount that is gone."""
    folder = tmp_path_factory.mktemp("six")
    with running(folder / "c", b=1) as made:
        with mounted(made.directory, folder / "m") as top:
            grow(top)
        yield made


def grow(at: Path) -> None:
    for where in (at, at / "sub", at / "sub" / "deeper"):
        where.mkdir(exist_ok=True)
        for number, name in enumerate(NAMES):
            path = os.fsencode(where) + b"/" + name
            if number % 2:
                os.symlink(b"to " + name, path)
            else:
                Path(os.fsdecode(path)).write_bytes(name * number)
                os.chmod(path, 0o4640 + number)
                os.utime(path, ns=(number, -number * 10**18 + 1))
    os.link(at / "plain", at / "sub" / "again")
    os.mkfifo(at / "fifo", 0o600)
    if os.geteuid() == 0:
        os.mknod(at / "null", 0o20666, os.makedev(1, 3))
        os.chown(at / "sub", 1234, 5678)
        for name, value in XATTRS.items():
            os.setxattr(at / "sub", name, value)
            os.setxattr(at / "plain", name, value)
    (at / "sub").chmod(0o3775)


def tree(at: Path) -> dict[bytes, object]:
    """What a program sees of everything below."""
    found: dict[bytes, object] = {}
    for where, directories, files in os.walk(os.fsencode(at)):
        for path in [where, *(os.path.join(where, name) for name in (*directories, *files))]:
            status = os.lstat(path)
            seen = [getattr(status, f"st_{name}") for name in ("ino", "mode", "nlink", "uid", "gid", "size", "rdev")]
            times = status.st_mtime_ns, status.st_ctime_ns  # looking moves the others
            xattrs = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
            target = os.readlink(path) if os.path.islink(path) else b""
            found[path.removeprefix(os.fsencode(at))] = seen, times, xattrs, target
        found[where.removeprefix(os.fsencode(at)) + b"/"] = os.listdir(where)
    for path in [path for path in found if not path.endswith(b"/")]:
        whole = os.fsencode(at) + path
        if os.path.isfile(whole) and not os.path.islink(whole):
            found[path + b":"] = Path(os.fsdecode(whole)).read_bytes()
    return found


def test_another_cluster_shows_the_same_tree_with_a_copy_of_the_contents_and_spares_the_first(
    six: Cluster, tmp_path: Path
) -> None:
    ended = qunfs("dump", six.directory, tmp_path / "names.dump")
    assert (ended.returncode, ended.stdout) == (0, "")
    assert "3 directories, " in ended.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["names.dump"]
    (tmp_path / "m").mkdir()
    first = six.contents_directory("client-1")
    seen = []
    with running(tmp_path / "other", b=2) as other:
        done("load", tmp_path / "names.dump", other.directory)
        assert qunfs("fsck", other.directory).returncode == 0
        assert qunfs("load", tmp_path / "names.dump", other.directory).stderr.startswith(
            "qunfs: this cluster has files"
        )
        ended = qunfs("mount", other.directory, tmp_path / "m", f"--contents={first}")
        assert (ended.returncode, "belongs to another cluster" in ended.stderr) == (1, True)
        subprocess.run(["cp", "-aL", first, other.client_directory("client-1")], check=True)
        for made in (other, six):
            run_here("mount", made.directory, tmp_path / "m")
            try:
                seen.append(tree(tmp_path / "m"))
                if made is other:
                    (tmp_path / "m" / os.fsdecode(NAMES[2])).unlink()
            finally:
                run_here("umount", tmp_path / "m")
    assert seen[0] == seen[1]
    assert len(seen[0]) > 40


def test_through_a_pipe_and_compressed(six: Cluster, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "qunfs.cli.main"]
    data = subprocess.run([*command, "dump", str(six.directory)], capture_output=True, check=True).stdout
    (tmp_path / "cut").write_bytes(data[:-300])
    (tmp_path / "packed").write_bytes(gzip.compress(data))
    with running(tmp_path / "one", b=0) as one:
        for name, why in (("cut", "was cut off"), ("packed", "compressed"), ("none", "No such file")):
            ended = qunfs("load", tmp_path / name, one.directory)
            assert (ended.returncode, len(ended.stderr.splitlines())) == (1, 1)
            assert why in ended.stderr
        (tmp_path / "m").mkdir()
        load = [*command, "load", "-", str(one.directory)]
        ended = subprocess.run(load, input=data[:-300], capture_output=True, check=False)
        assert ended.returncode == 1
        assert b"cut off" in ended.stderr
        assert "no root directory before a dump is loaded" in qunfs("mount", one.directory, tmp_path / "m").stderr
        subprocess.run(load, input=data, check=True)
        assert qunfs("fsck", one.directory).returncode == 0


def test_while_a_mount_works(tmp_path: Path) -> None:
    """Hardly anything ever stands still; what is dumped is whole all the same."""
    with running(tmp_path / "c", b=0) as made, running(tmp_path / "other", b=0) as other:
        (tmp_path / "m").mkdir()
        run_here("mount", made.directory, tmp_path / "m")
        try:
            for number in range(60):
                (tmp_path / "m" / f"stays{number}").mkdir()
                (tmp_path / "m" / f"stays{number}" / "file").touch()
            script = "import sys; from pathlib import Path; from tests.support.busy_tree import work;"
            script += "[work(Path(sys.argv[1]), seed, 100) for seed in range(10**6)]"
            with subprocess.Popen([sys.executable, "-c", script, str(tmp_path / "m")]) as working:
                try:
                    eventually(lambda: [name for name in os.listdir(tmp_path / "m") if name.startswith("n")])
                    ended = qunfs("dump", made.directory, tmp_path / "d", "--still", "0", "--client", "client-2")
                finally:
                    working.kill()
        finally:
            run_here("umount", tmp_path / "m")
        assert ended.returncode == 0, ended.stderr
        assert len([line for line in (tmp_path / "d").read_text().splitlines() if '"name":"stays' in line]) == 60
        done("load", tmp_path / "d", other.directory)
        assert "no faults" in done("fsck", other.directory)


def test_a_dump_that_fails_leaves_no_file(six: Cluster, tmp_path: Path) -> None:
    with subprocess.Popen([sys.executable, "-m", "qunfs.cli.main", "dump", str(six.directory)], **BOTH) as unread:
        unread.stdout.close()
        assert unread.stderr.read().endswith(b"qunfs: [Errno 32] Broken pipe\n")
    for where, why in (
        (tmp_path, "Is a directory"),
        (tmp_path / "no" / "d", "No such file"),
        ("/dev/full", "No space"),
    ):
        ended = qunfs("dump", six.directory, where)
        assert ended.returncode == 1
        assert why in ended.stderr.splitlines()[-1]
    (tmp_path / "old").write_text("old")
    processes.stop(six, (1, 2))
    try:
        ended = qunfs("dump", six.directory, tmp_path / "old", "--wait", "1")
        assert ended.returncode == 1
        assert "4 of 6 servers answer" in ended.stderr.splitlines()[-1]
        command = [sys.executable, "-m", "qunfs.cli.main", "dump", str(six.directory), str(tmp_path / "old")]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as waiting:
            while len(list(tmp_path.iterdir())) == 1:
                time.sleep(0.05)
            time.sleep(1)
            waiting.send_signal(signal.SIGINT)
            assert waiting.wait(60) == 130
    finally:
        run_here("up", six.directory, "--durability", "async")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_a_disk_that_fills_up_leaves_the_old_file(tmp_path: Path) -> None:
    def fail() -> None:
        with _output(str(tmp_path / "d")) as file:
            file.write(b"new")
            raise OSError("full")

    (tmp_path / "d").write_text("old")
    with pytest.raises(OSError, match="full"):
        fail()
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_two_dumps_with_one_process_id_do_not_touch_each_others_drafts(tmp_path: Path) -> None:
    """As in containers that share a volume."""
    with _output(str(tmp_path / "d")) as slow:
        slow.write(b"slow")
        with _output(str(tmp_path / "d")) as quick:
            quick.write(b"quick")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["slow"]


def test_a_dump_removes_the_draft_of_a_killed_one(tmp_path: Path) -> None:
    with _output(str(tmp_path / "d[1]")):
        (draft,) = tmp_path.iterdir()
    draft.write_text("killed")
    (tmp_path / ".d[1].mine.part").touch()
    with _output(str(tmp_path / "d[1]")):
        pass
    assert {path.name for path in tmp_path.iterdir()} == {"d[1]", ".d[1].mine.part"}


def test_who_may_not_act_for_root_is_told_so(six: Cluster, tmp_path: Path) -> None:
    toml = six.directory / "cluster.toml"
    before = toml.read_text()
    toml.write_text(before.replace('squash = "none"', 'squash = "root"', 1))
    try:
        for words in (("dump", six.directory, tmp_path / "d"), ("load", os.devnull, six.directory)):
            ended = qunfs(*words)
            assert ended.returncode == 1
            assert "client client-1 may not act for root" in ended.stderr
    finally:
        toml.write_text(before)
