"""Real backup tools on a contents folder that is in use, and on a mount that has been killed."""

import errno
import os
import subprocess
from contextlib import contextmanager

import pytest

from tests.fuse_client.crashes import crash
from tests.support.content_files import bytes_in, content_file
from tests.support.programs import needs
from tests.support.syscalls import refused

pytestmark = [pytest.mark.full, needs("rsync")]

TOOLS = {
    "rsync": "rsync -a --modify-window=-1 --delete {0}/ {1}",
    "tar": "mkdir -p {1} && tar -C {0} -c . | tar -C {1} -x",
    "cp": "cp -rT {0} {1}",
}
OLD_MAIL = b"old mail\n" * 30_000


def copy(tool, source, target):
    """The exit status is ignored, since a tool reports the files that change while it runs."""
    subprocess.run(["sh", "-c", TOOLS[tool].format(source, target)], check=False)


@contextmanager
def delivering(boxes):
    """Keep appending to files during the block, and once more after it."""
    script = 'while :; do for box; do echo new mail >>"$box"; done; done'
    with subprocess.Popen(["sh", "-c", script, "sh", *boxes]) as writer:
        try:
            yield
        finally:
            writer.terminate()
    for box in boxes:
        with box.open("ab") as file:
            file.write(b"last mail\n")


@pytest.mark.parametrize("tool", TOOLS)
def test_a_backup_of_a_busy_folder_has_every_file(mounter, namespace, tmp_path, tool):
    live = mounter(namespace)
    boxes = [live.path / f"box {number}" for number in range(8)]
    quiet = live.path / "quiet"
    for path in (*boxes, quiet):
        path.write_bytes(OLD_MAIL)
    objects = [box.stat().st_ino for box in boxes]
    backup = tmp_path / "backup"
    with delivering(boxes):
        for _ in range(4):
            copy(tool, live.contents, backup)
            assert all(bytes_in(content_file(backup, obj)).startswith(OLD_MAIL) for obj in objects)
    assert live.unmount() == 0

    restored = mounter(namespace, contents="backup")
    assert quiet.read_bytes() == OLD_MAIL
    for box, obj in zip(boxes, objects, strict=True):
        with refused(errno.EIO):
            box.read_bytes()
        kept = bytes_in(content_file(backup, obj))
        os.truncate(box, len(kept))
        assert box.read_bytes() == kept
    assert restored.unmount() == 0


@pytest.mark.parametrize("tool", TOOLS)
def test_a_backup_of_a_mount_has_the_writes_that_a_kill_left_uncommitted(mounter, namespace, tmp_path, tool):
    killed = mounter(namespace)
    (killed.path / "changed").write_bytes(b"balance 100")
    os.utime(killed.path / "changed", (5, 5))
    backup = tmp_path / "backup"
    copy(tool, killed.path, backup)
    written = {"changed": b"balance 999", "new": b"a letter"}
    descriptors = [os.open(killed.path / name, os.O_WRONLY | os.O_CREAT) for name in written]
    for fd, data in zip(descriptors, written.values(), strict=True):
        os.write(fd, data)
    crash(killed, *descriptors)

    again = mounter(namespace)
    copy(tool, again.path, backup)
    assert {name: (backup / name).read_bytes() for name in written} == written
    assert again.unmount() == 0


@pytest.mark.parametrize("tool", TOOLS)
def test_a_write_fails_once_an_old_backup_has_replaced_the_open_file(mounter, namespace, tmp_path, tool):
    live = mounter(namespace)
    path = live.path / "database"
    path.write_bytes(b"balance 100")
    copy(tool, live.contents / "data", tmp_path / "backup")
    path.write_bytes(b"balance 200")
    with path.open("r+b", buffering=0) as database:
        copy(tool, tmp_path / "backup", live.contents / "data")
        with refused(errno.EIO):
            database.write(b"balance 300")
    with refused(errno.EIO):
        path.read_bytes()
    assert live.unmount() == 0
