"""``-o noatime``"""

import os

import pytest

pytestmark = pytest.mark.full


@pytest.mark.parametrize("noatime", [0, 1])
def test_reading_moves_access_times_unless_the_option_is_given(mounter, namespace, noatime):
    top = mounter(namespace, "m", "attr_timeout=0", f"noatime={noatime}").path
    (top / "f").write_bytes(b"data")
    (top / "d").mkdir()
    (top / "l").symlink_to("f")
    for name, read in (("f", lambda path: path.read_bytes()), ("d", os.listdir), ("l", os.readlink)):
        os.utime(top / name, (1, 2), follow_symlinks=False)
        read(top / name)
        assert ((top / name).lstat().st_atime == 1) == noatime, name
