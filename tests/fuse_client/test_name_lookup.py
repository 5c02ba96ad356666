"""The released ``LastLookup``, which decides whether an open may reuse the attributes of its lookup."""

import pytest

from qunfs.fuse_client.name_lookup import JUST_NOW_S, LastLookup

ASKED = 100.0


@pytest.mark.parametrize(
    ("inode", "pid", "now", "believed"),
    [
        (7, 11, ASKED + JUST_NOW_S / 2, True),
        (7, 11, ASKED + JUST_NOW_S, False),
        (7, 12, ASKED, False),
        (8, 11, ASKED, False),
    ],
)
def test_only_the_same_process_at_once_on_the_same_file(inode, pid, now, believed):
    last = LastLookup(lambda: now)
    last.record(7, 11, ASKED)
    assert last.was_just_now(inode, pid) is believed
