"""Small disks, and how to fill them."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest


@contextmanager
def disk(path: Path, options: str) -> Iterator[Path]:
    """A file system in memory of its own."""
    path.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", options, "none", path]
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
