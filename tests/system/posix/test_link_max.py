"""link(2), EMLINK: a file takes 65,000 links on ext4 and as many on a mount.

Making them all takes a mount minutes, so its file is one of a namespace in this process, and given most of its links.
"""

import errno
import os

import pytest

from qunfs.objects.codes import LINK_MAX
from qunfs.objects.state import ATTRIBUTES_ROW, unpack_attributes
from tests.support.fuse_mounts import (
    mount,  # noqa: F401 - fixtures
    mounter,  # noqa: F401 - fixtures
    namespace,  # noqa: F401 - fixtures
)
from tests.support.syscalls import refused
from tests.system.posix.differences import MOUNT, PLAIN
from tests.system.posix.shared import touch
from tests.system.posix.times import moves_nothing

pytestmark = pytest.mark.full


@pytest.fixture(params=[PLAIN, MOUNT])
def place(request, base):
    """A directory in which "f" has as many links as it may have."""
    if request.param == MOUNT:
        made = request.getfixturevalue("mount").path
        touch(made / "f")
        state = request.getfixturevalue("namespace").core.state
        file = os.stat(made / "f").st_ino
        attributes = unpack_attributes(state.get(file, ATTRIBUTES_ROW))
        attributes.nlink = LINK_MAX - 1
        state.put(file, ATTRIBUTES_ROW, attributes.pack())
        os.link(made / "f", made / "last")
    else:
        made = base / "links"
        made.mkdir()
        touch(made / "f")
        for i in range(LINK_MAX - 2):
            os.link(made / "f", made / f"link{i}")
        os.link(made / "f", made / "last")
    return made


def test_too_many_links(place):
    os.chdir(place)
    assert os.stat("f").st_nlink == LINK_MAX == 65_000
    with moves_nothing("f", "."), refused(errno.EMLINK):
        os.link("f", "one more")
    os.unlink("last")
    os.link("f", "one more")
    assert os.stat("f").st_nlink == LINK_MAX
