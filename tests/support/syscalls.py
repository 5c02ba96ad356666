"""Helpers that make system calls as other processes and users, and check their errors."""

import errno
import os
import re
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root to change owners, make devices or mount")


def in_child(body: Callable[[], None]) -> None:
    """Run a function in a forked child process, and assert that it does not raise."""
    child = os.fork()
    if child == 0:
        status = 1
        try:
            body()
            status = 0
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(status)
    _, status = os.waitpid(child, 0)
    assert status == 0


def as_user(uid: int, body: Callable[[], None], groups: tuple[int, ...] = ()) -> None:
    """Run a function as an unprivileged user."""
    if os.geteuid() != 0:
        pytest.skip("needs root to act as another user")

    def as_somebody_else() -> None:
        os.setgroups(groups)
        os.setgid(uid)
        os.setuid(uid)
        body()

    in_child(as_somebody_else)


@contextmanager
def refused(code: int) -> Iterator[None]:
    """Assert that the block raises ``OSError`` with this errno."""
    with pytest.raises(OSError) as caught:  # noqa: PT011 - the errno is checked below
        yield
    assert caught.value.errno == code, f"expected {errno.errorcode[code]}, got {caught.value}"


@contextmanager
def read_refused(code: int) -> Iterator[None]:
    """Like :func:`refused`, for a read through the page cache.  From Linux 6.19 on, the kernel can turn it into EIO."""
    release = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    accepted = {code, errno.EIO} if release >= (6, 19) else {code}
    with pytest.raises(OSError) as caught:  # noqa: PT011 - the errno is checked below
        yield
    assert caught.value.errno in accepted, f"expected {errno.errorcode[code]}, got {caught.value}"
