"""Small disks, and how to fill them."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest


class FileSystem(NamedTuple):
    formatting: tuple[str, ...]
    options: str
    """Mount options with which it saves its metadata only on demand, as far as it has such."""


FILE_SYSTEMS = {
    "ext4": FileSystem(("-T", "default", "-E", "lazy_itable_init=0,lazy_journal_init=0"), "loop,commit=600"),
    "xfs": FileSystem((), "loop"),
    "btrfs": FileSystem((), "loop,commit=300"),
}
"""Those that a contents folder is tested on."""


def format_image(image: Path, kind: str, size: str = "320M") -> None:
    """Make a sparse file with a file system, or skip the test if this machine lacks it.  XFS needs 300 MB."""
    if shutil.which("modprobe"):
        subprocess.run(["modprobe", "-q", kind], check=False)
    if not shutil.which(f"mkfs.{kind}") or kind not in Path("/proc/filesystems").read_text().split():
        pytest.skip(f"needs mkfs.{kind}, and a kernel with {kind}")
    subprocess.run(["truncate", "-s", size, image], check=True)
    subprocess.run([f"mkfs.{kind}", "-q", *FILE_SYSTEMS[kind].formatting, image], check=True)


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


def leave_free(directory: Path, size: int) -> None:
    """Take all blocks but those of ``size`` bytes, without writing them."""
    with (directory / "spare").open("wb") as spare, (directory / "ballast").open("wb") as ballast:
        os.posix_fallocate(spare.fileno(), 0, size)
        for step in (1 << 24, 1 << 20, 1 << 16):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(ballast.fileno(), os.fstat(ballast.fileno()).st_size, step)
    (directory / "spare").unlink()
    subprocess.run(["sync", "-f", directory], check=True)


def fill_for_good(directory: Path) -> None:
    """Fill an XFS or btrfs, which at each sync give back space that they had reserved for the writes."""
    leave_free(directory, 1 << 20)
    for attempt in range(3):
        fill(directory / f"rest {attempt}")
        subprocess.run(["sync", "-f", directory], check=True)


def fill_inodes(directory: Path) -> None:
    """Take every inode that is left."""
    with suppress(OSError):
        for number in range(100_000):
            (directory / f"inode {number}").touch()


def switch_of(image: Path) -> Path:
    """Where to write to have an ext4 file system find itself damaged, and by errors=remount-ro become read-only."""
    loop = subprocess.run(["losetup", "-j", image], capture_output=True, text=True, check=True).stdout.split(":")[0]
    return Path("/sys/fs/ext4", loop.removeprefix("/dev/"), "trigger_fs_error")
