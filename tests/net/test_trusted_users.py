"""Who is at the other end of a local socket."""

import os
import socket

import pytest

from qunfs.net.unix_sockets import is_trusted

pytestmark = pytest.mark.full


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be somebody else")
@pytest.mark.parametrize("user", [1000, 3_000_000_000])
def test_a_user_trusts_itself_whatever_its_number(user: int) -> None:
    child = os.fork()
    if child == 0:
        os.setresuid(user, user, user)
        os._exit(0 if is_trusted(socket.socketpair()[0]) else 1)
    assert os.waitpid(child, 0)[1] == 0
