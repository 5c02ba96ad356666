"""What one user asks for changes nothing for others: what is mounted below stays, and open files keep their names."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.syscalls import as_user, needs_root

pytestmark = [pytest.mark.full, needs_root]

SOMEBODY = 61001


@contextmanager
def volume_in(directory: Path) -> Iterator[Path]:
    """Another file system below, with a file."""
    volume = directory / "volume"
    volume.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "qunfs-test", volume], check=True)
    try:
        (volume / "data").write_bytes(b"inside")
        yield volume
    finally:
        while os.path.ismount(volume):
            subprocess.run(["umount", volume], check=True)


def test_a_listing_by_who_may_not_search(m):
    (m / "d").mkdir()
    (m / "d").chmod(0o744)
    (m / "d" / "file").write_bytes(b"x")

    def look() -> None:
        names = [(entry.name, entry.is_dir(follow_symlinks=False), entry.inode() > 0) for entry in os.scandir(m / "d")]
        assert sorted(names) == [("file", False, True), ("volume", True, True)]

    with volume_in(m / "d") as volume, (m / "d" / "file").open() as file:
        as_user(SOMEBODY, look)
        assert (volume / "data").read_bytes() == b"inside"
        assert os.readlink(f"/proc/self/fd/{file.fileno()}") == str(m / "d" / "file")


@pytest.mark.parametrize("who", [0, SOMEBODY])
def test_a_lookup_that_is_refused(mounter, namespace, who):
    """The mount goes by a mode that another one has changed, and asks in the name of somebody who may not search."""
    a = mounter(namespace, "a", "attr_timeout=60", "entry_timeout=0")
    b = mounter(namespace, "b")
    (a.path / "d").mkdir()
    (a.path / "d").chmod(0o755)
    with volume_in(a.path / "d") as volume:
        (b.path / "d").chmod(0o700)

        def look() -> None:
            for _ in range(2):
                with suppress(PermissionError):
                    os.stat(volume)

        as_user(who, look)
        assert (volume / "data").read_bytes() == b"inside"
    assert (a.unmount(), b.unmount()) == (0, 0)
