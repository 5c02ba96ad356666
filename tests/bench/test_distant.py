import os
import socket
import time

import pytest

from qunfs.bench.distant import DelayedSocket

pytestmark = pytest.mark.full


@pytest.mark.quick
def test_all_arrives_in_order_never_early_and_before_the_end():
    near, far = socket.socketpair()
    large = os.urandom(3 << 20)  # more than the socket takes at once
    with far, far.makefile("rb") as incoming:
        far.settimeout(60)
        began = time.monotonic()
        with DelayedSocket(near, 0.05) as late:
            far.send(b"question")
            assert late.recv(100) == b"question"
            assert late.send(memoryview(b"first")) == 5
            assert late.sendmsg([b"head", large]) == 4 + len(large)
        assert incoming.read(5) == b"first"
        assert time.monotonic() - began >= 0.05
        assert incoming.read() == b"head" + large
