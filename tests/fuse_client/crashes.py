"""Killing a mount, and finding what it leaves."""

import contextlib
import os
import subprocess
import threading

from tests.support.fuse_mounts import FuseMount


def close(fd: int) -> None:
    with contextlib.suppress(OSError):
        os.close(fd)


def crash(mount: FuseMount, *fds: int, closing: threading.Thread | None = None) -> None:
    """The mount's process is killed."""
    mount.process.kill()
    mount.wait()
    if closing is not None:
        closing.join()
    for fd in fds:
        close(fd)
    subprocess.run(["fusermount3", "-u", mount.path], check=True)


def content_file(mount: FuseMount):
    (path,) = mount.content_files()
    return path
