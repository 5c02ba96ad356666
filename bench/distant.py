"""Run a server with simulated network latency: ``python -m qunfs.bench.distant MS MODULE ARGUMENTS...``.

Everything that the server, or a block server that it starts, sends to a client is delayed by MS milliseconds.
Handshakes and traffic between servers are not delayed.  A background thread sends the delayed data, so a server that
blocks on its disk does not lengthen the delay, and no proxy process is needed.
"""

import contextlib
import os
import runpy
import select
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterable
from queue import SimpleQueue
from typing import Any, Final

from qunfs.net import handshake
from qunfs.net.connection import Connection, Owner
from qunfs.net.frames import FrameDecoder
from qunfs.net.tls import Peer, TlsChannel
from qunfs.server.blocks import supervisor

MODULE: Final = "qunfs.bench.distant"
_SWITCH_S: Final = 0.0002
"""Thread switch interval, which bounds the sender thread's wait for the GIL.  The default 5 ms would add delay."""


class DelayedSocket(socket.socket):
    """A socket that accepts every send at once, and delivers the data and the final close in order after a delay."""

    def __init__(self, connected: socket.socket, delay_s: float) -> None:
        """Wrap the socket ``connected``, which the caller must not use afterwards."""
        sock = connected.dup()
        super().__init__(fileno=connected.detach())
        self.setblocking(False)
        self._delay_s = delay_s
        self._pending: SimpleQueue[tuple[float, bytes] | None] = SimpleQueue()
        threading.Thread(target=_deliver, args=(self._pending, sock), daemon=True).start()

    def send(self, data: Any, _flags: int = 0, /) -> int:
        """Queue all of ``data`` for delayed delivery, and return its length."""
        self._pending.put((time.monotonic() + self._delay_s, bytes(data)))
        return len(data)

    def sendmsg(self, buffers: Iterable[Any], *_: Any) -> int:
        """Queue all buffers for delayed delivery, and return their total length."""
        return self.send(b"".join(buffers))

    def close(self) -> None:
        """Close the socket.  The peer sees the close only after all queued data."""
        self._pending.put(None)
        super().close()


def _deliver(pending: SimpleQueue[tuple[float, bytes] | None], sock: socket.socket) -> None:
    """Send each queued chunk when it is due, and close the socket when None is dequeued."""
    with contextlib.suppress(OSError):
        # Leave Linux's SCHED_BATCH scheduling policy, under which this thread would wait for other threads to pause.
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))
    writable = select.poll()
    writable.register(sock, select.POLLOUT)
    # Ignore send errors, because the socket's reader notices that the peer is gone.
    with sock, contextlib.suppress(OSError):
        for due, data in iter(pending.get, None):
            if (wait_s := due - time.monotonic()) > 0:
                time.sleep(wait_s)
            rest = memoryview(data)
            while rest:
                try:
                    rest = rest[sock.send(rest) :]
                except BlockingIOError:
                    writable.poll()


def main(milliseconds: str, module: str, *arguments: str) -> None:
    """Patch client connections to add the delay, and then run the server's module as ``__main__``."""

    def connection(
        owner: Owner, sock: socket.socket, channel: TlsChannel | None, decoder: FrameDecoder, peer: Peer
    ) -> Connection:
        if peer.kind == "client":
            sock = DelayedSocket(sock, float(milliseconds) / 1000)
        return Connection(owner, sock, channel, decoder, peer)

    class Supervisor(supervisor.Supervisor):
        def _start(self) -> subprocess.Popen[bytes]:
            if MODULE not in self._command:
                at = self._command.index("-m") + 1
                self._command[at:at] = [MODULE, milliseconds]
            return super()._start()

    vars(handshake)["Connection"] = connection
    vars(supervisor)["Supervisor"] = Supervisor
    sys.setswitchinterval(_SWITCH_S)
    sys.argv[1:] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
