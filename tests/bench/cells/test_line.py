import os
import socket
import threading

import pytest

from qunfs.bench.cells.line import delay_line, forward
from qunfs.protocol.model.errors import LocalError


@pytest.mark.full
def test_a_line_keeps_the_order_of_packets_in_both_directions():
    (here, near), (far, there), (stopper, stop) = (socket.socketpair(type=socket.SOCK_SEQPACKET) for _ in range(3))
    line = threading.Thread(target=forward, args=(near.fileno(), far.fileno(), 0.001, stop.fileno()))
    with here, near, far, there, stop:
        line.start()
        with stopper:
            for sender, receiver in ((here, there), (there, here)):
                receiver.settimeout(60)
                for packet in (b"a", b"bc", b"d"):
                    sender.send(packet)
                assert [receiver.recv(9) for _ in range(3)] == [b"a", b"bc", b"d"]
        line.join()


def test_a_line_needs_root(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(LocalError, match="run it as root"), delay_line(1):
        pass
