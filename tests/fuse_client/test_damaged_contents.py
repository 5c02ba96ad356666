"""Contents that the disk has lost, or cannot read: an error, and never fewer bytes than there were."""

import errno
import os
import subprocess

import pytest

from tests.fuse_client.crashes import content_file
from tests.support.content_files import cut_to
from tests.support.syscalls import refused

pytestmark = pytest.mark.full


@pytest.mark.parametrize("left", [0, 4])
def test_contents_that_are_short_without_a_power_cut(mounter, namespace, left):
    mount = mounter(namespace)
    (mount.path / "f").write_bytes(b"0123456789")
    assert mount.unmount() == 0
    cut_to(content_file(mount), left)
    again = mounter(namespace)
    f = again.path / "f"
    for open_ in (f.read_bytes, lambda: f.open("ab"), lambda: os.truncate(f, 7)):
        with refused(errno.EIO):
            open_()
    fd = os.open(f, os.O_WRONLY)  # as truncate(1) does
    with refused(errno.EIO):
        os.write(fd, b"x")
    os.close(fd)
    assert f.stat().st_size == 10
    assert f"have {left} bytes and had 10" in again.text()
    assert f"truncate -s {left} FILE" in again.text()
    subprocess.run(["truncate", "-s", str(left), f], check=True)
    assert f.read_bytes() == b"0123"[:left]
    f.write_bytes(b"whole again")
    assert f.read_bytes() == b"whole again"
    assert again.unmount() == 0


def test_missing_contents_are_not_made_anew_by_a_write(mounter, namespace):
    mount = mounter(namespace)
    (mount.path / "f").write_bytes(b"0123456789")
    assert mount.unmount() == 0
    content_file(mount).unlink()
    again = mounter(namespace)
    f = again.path / "f"
    fd = os.open(f, os.O_WRONLY)
    with refused(errno.EIO):
        os.pwrite(fd, b"x", 3)
    os.close(fd)
    with refused(errno.EIO):
        f.read_bytes()
    assert f.stat().st_size == 10
    subprocess.run(["truncate", "-s", "0", f], check=True)
    assert f.read_bytes() == b""
    assert again.unmount() == 0
