"""An open with O_RDONLY and O_TRUNC empties a file only if it succeeds."""

import ctypes
import errno
import os
import struct

import pytest

from tests.fuse.conftest import as_user, in_child, refused

LIBC = ctypes.CDLL(None, use_errno=True)
CREATE_RULESET, RESTRICT_SELF, NO_NEW_PRIVS = 444, 446, 38
WRITE_FILE, TRUNCATE = 1 << 1, 1 << 14


def truncate(path):
    os.close(os.open(path, os.O_RDONLY | os.O_TRUNC))


@pytest.mark.skipif(LIBC.syscall(CREATE_RULESET, None, 0, 1) < 3, reason="needs Landlock with its rule for truncations")
def test_a_program_that_may_only_read_empties_nothing(m):
    def sandboxed():
        rules = LIBC.syscall(CREATE_RULESET, struct.pack("Q", WRITE_FILE | TRUNCATE), 8, 0)
        assert LIBC.prctl(NO_NEW_PRIVS, 1, 0, 0, 0) == LIBC.syscall(RESTRICT_SELF, rules, 0) == 0
        with refused(errno.EACCES):
            truncate(m / "f")

    (m / "f").write_bytes(b"precious")
    in_child(sandboxed)
    assert (m / "f").read_bytes() == b"precious"


def test_it_takes_a_file_over_before_the_open_returns(mounter, namespace):
    one, other = mounter(namespace, "one", "attr_timeout=0"), mounter(namespace, "other")
    (one.path / "f").write_bytes(b"old")
    with open(os.open(other.path / "f", os.O_RDONLY | os.O_TRUNC), "rb", 0) as file:
        assert (one.path / "f").stat().st_size == 0
        with open(other.path / "f", "ab") as writer:
            writer.write(b"new")
        assert file.read() == b"new"


@pytest.mark.skipif(os.geteuid() != 0, reason="acts as another user")
def test_a_truncation_that_the_replicas_refuse_fails_the_open(mounter, namespace):
    def refused_open():
        with refused(errno.EACCES):
            truncate(late.path / "f")

    one, late = mounter(namespace, "one"), mounter(namespace, "late", "attr_timeout=60", "entry_timeout=60")
    (late.path / "f").write_bytes(b"precious")
    (late.path / "f").chmod(0o666)
    (one.path / "f").chmod(0o644)
    as_user(1000, refused_open)
    assert (late.path / "f").read_bytes() == b"precious"
