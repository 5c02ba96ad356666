"""Disks that a test can fill or damage."""

import subprocess
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def disk(path, *options):
    """A small disk of its own."""
    path.mkdir()
    subprocess.run(["mount", *options, path], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "-l", path], check=True)


def switch_of(image: Path) -> Path:
    """Where to write to have an ext4 file system find itself damaged, and by errors=remount-ro become read-only."""
    loop = subprocess.run(["losetup", "-j", image], capture_output=True, text=True, check=True).stdout.split(":")[0]
    return Path("/sys/fs/ext4", loop.removeprefix("/dev/"), "trigger_fs_error")
