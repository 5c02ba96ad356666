"""Each system call that opens a file is known for what it is."""

import os

import pytest

from qunfs.fuse_client import purposes
from qunfs.fuse_client.purposes import Purpose, has_o_trunc, purpose_of

pytestmark = pytest.mark.skipif(os.uname().machine != "x86_64", reason="the numbers are those of x86-64")


@pytest.mark.parametrize(
    ("call", "purpose", "truncates"),
    [
        (b"257 0xffffff9c 0x7ffd 0x241 0x1b6", Purpose.OPENS, True),
        (b"257 0xffffff9c 0x7ffd 0x1 0x0", Purpose.OPENS, False),
        (b"2 0x7ffd 0x241 0x1b6 0x0", Purpose.OPENS, True),
        (b"2 0x7ffd 0xc1 0x3b6 0x0", Purpose.CLAIMS, False),
        (b"85 0x7ffd 0x1b6 0x0 0x0", Purpose.UNKNOWN, True),  # A 32-bit program's readlink has the number of creat.
        (b"76 0x7ffd 0x200 0x200 0x0", Purpose.USES, None),
        (b"", Purpose.UNKNOWN, None),
    ],
)
def test_the_flags_are_read_from_their_place(monkeypatch, call, purpose, truncates):
    monkeypatch.setattr(purposes, "read_proc", lambda _: call)
    assert (purpose_of(1), has_o_trunc(1, True)) == (purpose, truncates)
