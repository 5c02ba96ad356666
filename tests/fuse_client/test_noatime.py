"""Every mount is ``noatime``."""

import os

import pytest

pytestmark = pytest.mark.full


def test_reading_moves_no_access_time_and_the_mount_says_so(mounter, namespace):
    top = mounter(namespace, "m", "attr_timeout=0").path
    assert os.statvfs(top).f_flag & os.ST_NOATIME
    (top / "f").write_bytes(b"data")
    (top / "d").mkdir()
    (top / "l").symlink_to("f")
    for name, read in (("f", lambda path: path.read_bytes()), ("d", os.listdir), ("l", os.readlink)):
        os.utime(top / name, (1, 2), follow_symlinks=False)
        read(top / name)
        assert (top / name).lstat().st_atime == 1, name
    (top / "f").write_bytes(b"a commit keeps it too")
    assert (top / "f").stat().st_atime == 1
