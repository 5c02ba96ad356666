"""A daemon runs if, and only if, its lock is held."""

import fcntl
import os
import subprocess
import sys
from contextlib import closing

import pytest

from qunfs.host import lock_files
from qunfs.host.lock_files import LockFile

RECORD = {"pid": 1, "since": 2.0}


def is_free(path):
    """Ask another process, since a process never conflicts with its own lock."""
    code = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'r+'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
    return subprocess.run([sys.executable, "-S", "-c", code, path], capture_output=True, check=False).returncode == 0


def test_the_lock_names_its_holder_and_says_whether_it_listens(tmp_path):
    path = tmp_path / "run/a.json"
    with closing(LockFile(path)) as file:
        file.write(RECORD)
        assert lock_files.look(path)[1:3] == (os.getpid(), False)
        file.note_listening()
        assert lock_files.look(path)[1:3] == (os.getpid(), True)
    assert lock_files.look(path)[1:3] == (None, False)


def test_a_daemon_that_reads_its_own_file_keeps_its_lock(tmp_path):
    with closing(LockFile(path := tmp_path / "a.json")) as file:
        file.write(RECORD)
        lock_files.look(path)
        assert not is_free(path)
    assert is_free(path)


def test_a_copy_of_hard_links_has_no_lock(tmp_path):
    with closing(LockFile(path := tmp_path / "run/a.json")) as file:
        file.write(RECORD)
        (tmp_path / "copy").mkdir()
        (tmp_path / "copy/a.json").hardlink_to(path)
        assert lock_files.look(tmp_path / "copy/a.json").pid is None
        assert lock_files.look(path.parent.rename(tmp_path / "moved") / "a.json").pid == os.getpid()


@pytest.mark.parametrize(("since", "is_found"), [(2.0, True), (3.0, False)])
def test_a_deleted_file_is_found_only_by_a_copy_of_its_own_record(tmp_path, since, is_found):
    with closing(LockFile(tmp_path / "copy/a.json")) as copy:
        copy.write({"pid": os.getpid(), "since": since})
    with closing(LockFile(path := tmp_path / "a.json")) as file:
        file.write({"pid": os.getpid(), "since": 2.0})
        path.unlink()
        state = lock_files.look(tmp_path / "copy/a.json")
    assert (state.pid is not None, state.is_deleted) == (is_found, is_found)


def test_a_reader_cannot_pose_as_the_daemon(tmp_path):
    (path := tmp_path / "a.json").touch()
    with path.open() as file:
        fcntl.lockf(file, fcntl.LOCK_SH)
        assert lock_files.look(path).pid is None


def test_a_record_leaves_nothing_of_a_longer_one_or_of_a_crash(tmp_path):
    (path := tmp_path / "a.json").write_text("{}\n" + "stacks\n" * 2000)
    with closing(LockFile(path)) as file:
        for text in ("", "x" * 9000, ""):
            file.write({**RECORD, "text": text})
        state = lock_files.look(path)
    assert (state.line.strip(), state.rest) == (b'{"pid": 1, "since": 2.0, "text": ""}', b"")


@pytest.mark.parametrize("make", [os.mkfifo, os.mkdir, lambda path: path.symlink_to(path)])
def test_something_else_in_the_place_of_the_file_is_no_daemon(tmp_path, make):
    make(tmp_path / "a.json")
    assert lock_files.look(tmp_path / "a.json").pid is None
