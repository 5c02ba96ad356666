"""A daemon imports its code before it is ready.  After an upgrade, a later import would mix two releases."""

import fcntl
import re

import pytest

from tests.support.programs import done, needs_fuse, qunfs

pytestmark = [pytest.mark.full, needs_fuse]

IMPORT = re.compile(rb"^import time:.*\| +(qunfs\S*)$", re.MULTILINE)


def imports_by_log(directory):
    return {log.name: IMPORT.findall(log.read_bytes()) for log in directory.glob("log/*.log")}


def test_running_daemons_import_nothing_of_qunfs(tmp_path, monkeypatch):
    directory = tmp_path / "c"
    point = tmp_path / "m"
    point.mkdir()
    done("init", directory, "-b", 0, "--contents", "replicated")
    try:
        with monkeypatch.context() as patch:
            patch.setenv("PYTHONPROFILEIMPORTTIME", "1")  # Each daemon then lists its imports in its log.
            done("up", directory)
            at_start = imports_by_log(directory)
            done("mount", directory, point)
            at_start = imports_by_log(directory) | at_start
        with open(point / "f", "w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write("text")
        done("snapshot", "take", directory)
    finally:
        qunfs("umount", point)
        qunfs("down", directory)
    assert len(at_start) == 3, "a server, upkeep and a mount"
    assert all(at_start.values())
    assert imports_by_log(directory) == at_start
