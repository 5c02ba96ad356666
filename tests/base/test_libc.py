"""Calls of the C library return their result, or raise OSError."""

import errno
import os
import struct

import pytest

from qunfs.base import libc


@pytest.mark.parametrize("holds_gil", [False, True])
def test_a_call_returns_its_result_or_raises(holds_gil):
    assert libc.call("getpid", holds_gil=holds_gil) == os.getpid()
    with pytest.raises(FileNotFoundError):
        libc.call("chdir", b"", holds_gil=holds_gil)


def test_a_missing_function_fails_like_a_missing_system_call():
    with pytest.raises(OSError, match="no_such_function") as raised:
        libc.call("no_such_function")
    assert raised.value.errno == errno.ENOSYS


def test_offsets_have_64_bits(tmp_path):
    with (tmp_path / "sparse").open("wb") as file:
        libc.fallocate(file.fileno(), 0, 2**33, 1)
        assert libc.statx(0, os.fsencode(file.name), 0, 0x200, struct.Struct("=40xQ")) == (2**33 + 1,)
