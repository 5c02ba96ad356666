"""XATTR_CREATE and XATTR_REPLACE are decided by the replicas."""

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.syscalls import refused

pytestmark = pytest.mark.full


ROUNDS = 40


def test_a_flag_holds_for_its_own_request_alone(m):
    with refused(errno.ENODATA):
        os.setxattr(m, "user.a", b"replaced", os.XATTR_REPLACE)
    os.setxattr(m, "user.a", b"set")
    with refused(errno.EEXIST):
        os.setxattr(m, "user.a", b"created", os.XATTR_CREATE)
    assert os.getxattr(m, "user.a") == b"set"
    os.setxattr(m, "user.a", b"set again")
    os.setxattr(m, "user.a", b"replaced", os.XATTR_REPLACE)
    assert os.getxattr(m, "user.a") == b"replaced"


def test_creation_on_two_mounts_has_one_winner(mounter, namespace):
    mounts = [mounter(namespace, name) for name in ("one", "other")]
    (mounts[0].path / "f").touch()
    for number in range(ROUNDS):
        start = threading.Barrier(len(mounts))

        def create(mount, number=number, start=start) -> int:
            start.wait()
            try:
                os.setxattr(mount.path / "f", f"user.{number}", mount.path.name.encode(), os.XATTR_CREATE)
            except OSError as error:
                return error.errno
            return 0

        with ThreadPoolExecutor(len(mounts)) as pool:
            codes = list(pool.map(create, mounts))
        assert sorted(codes) == [0, errno.EEXIST], f"round {number}"
        winner = mounts[codes.index(0)].path.name.encode()
        assert [os.getxattr(mount.path / "f", f"user.{number}") for mount in mounts] == [winner] * len(mounts)
