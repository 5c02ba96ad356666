"""Small disks, and how to fill them."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest


@contextmanager
def disk(path: Path, options: str, image: Path | None = None) -> Iterator[Path]:
    """Mount a disk image, or a tmpfs if none is given.  Skip the test if that is not allowed."""
    path.mkdir(exist_ok=True)
    mount = ["mount", "-o", options, *([image] if image else ["-t", "tmpfs", "none"]), path]
    if os.geteuid() != 0 or subprocess.run(mount, check=False).returncode != 0:
        pytest.skip("needs the right to mount a small file system")
    try:
        yield path
    finally:
        subprocess.run(["umount", "-l", path], check=True)


def fill(path: Path) -> None:
    """Take every block that is left."""
    for size in (1 << 20, 4096):
        with suppress(OSError), path.open("ab", buffering=0) as file:
            while file.write(bytes(size)) == size:
                pass


def fill_inodes(directory: Path) -> None:
    """Take every inode that is left."""
    with suppress(OSError):
        for number in range(100_000):
            (directory / f"inode {number}").touch()


def switch_of(image: Path) -> Path:
    """Where to write to have an ext4 file system find itself damaged, and by errors=remount-ro become read-only."""
    loop = subprocess.run(["losetup", "-j", image], capture_output=True, text=True, check=True).stdout.split(":")[0]
    return Path("/sys/fs/ext4", loop.removeprefix("/dev/"), "trigger_fs_error")
