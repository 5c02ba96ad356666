"""When an open may do with the attributes of the lookup before it."""

from types import SimpleNamespace

import pytest

from qunfs.fuse_client.kernel_names import JUST_NOW_S, Dentries
from qunfs.fuse_client.name_lookup import LastLookup
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.write_back import WriteBack

ASKED = 100.0

cases = pytest.mark.parametrize(
    ("inode", "pid", "now", "believed"),
    [
        (7, 11, ASKED + JUST_NOW_S / 2, True),
        (7, 11, ASKED + JUST_NOW_S, False),
        (7, 12, ASKED, False),
        (8, 11, ASKED, False),
    ],
)


def after_lookup(now, is_sure):
    dentries = Dentries(SimpleNamespace(inodes=Inodes(1.0, lambda: now), write_back=WriteBack()), 1.0)
    dentry = dentries.bind(1, b"f", 7, ASKED)
    dentry.found, dentry.opener = ASKED, (11, is_sure)
    return dentries


@cases
def test_only_the_same_process_at_once_on_the_same_file(inode, pid, now, believed):
    dentries = after_lookup(now, True)
    assert dentries.looked_up(inode, pid, writes=True) == (ASKED if believed else None)
    assert dentries.looked_up(inode, pid, writes=True) is None, "a second open"


@pytest.mark.parametrize("writes", [False, True])
def test_a_guess_serves_only_readers(writes):
    assert after_lookup(ASKED, False).looked_up(7, 11, writes=writes) == (None if writes else ASKED)


@cases
def test_the_released_class_decides_alike(inode, pid, now, believed):
    last = LastLookup(lambda: now)
    last.record(7, 11, ASKED)
    assert last.was_just_now(inode, pid) is believed
