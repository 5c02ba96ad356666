"""A server that seems far away: ``python -m qunfs.bench.distant MS MODULE ARGUMENTS...`` runs the module.

All that it, or a block server that it starts, sends to a client leaves so many milliseconds late.  Handshakes and what
servers tell each other are not delayed.  A thread that sleeps sends it, so that a server which waits for its disk adds
nothing to the delay, and the bytes pass through no further process.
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

from qunfs.block_server import supervisor
from qunfs.net import handshake
from qunfs.net.connection import Connection, Owner
from qunfs.net.frames import FrameDecoder
from qunfs.net.tls import Peer, TlsChannel

MODULE: Final = "qunfs.bench.distant"
_SWITCH_S: Final = 0.0002
"""How long the thread that sends waits for the interpreter; Python's 5 ms would add to the delay."""


class LateSocket(socket.socket):
    """Takes all that is sent at once, as a long line does, and delivers it in order; its end too."""

    def __init__(self, connected: socket.socket, delay_s: float) -> None:
        """``connected`` is not to be used any more."""
        line = connected.dup()
        super().__init__(fileno=connected.detach())
        self.setblocking(False)
        self._delay_s = delay_s
        self._under_way: SimpleQueue[tuple[float, bytes] | None] = SimpleQueue()
        threading.Thread(target=_deliver, args=(self._under_way, line), daemon=True).start()

    def send(self, data: Any, _flags: int = 0, /) -> int:
        """All of it."""
        self._under_way.put((time.monotonic() + self._delay_s, bytes(data)))
        return len(data)

    def sendmsg(self, buffers: Iterable[Any], *_: Any) -> int:
        """All of them."""
        return self.send(b"".join(buffers))

    def close(self) -> None:
        """The peer sees the end after what was sent."""
        self._under_way.put(None)
        super().close()


def _deliver(under_way: "SimpleQueue[tuple[float, bytes] | None]", line: socket.socket) -> None:
    with contextlib.suppress(OSError):
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))  # as a batch job it would wait for others to pause
    writable = select.poll()
    writable.register(line, select.POLLOUT)
    with line, contextlib.suppress(OSError):  # who reads from the socket learns that the peer is gone
        for due, data in iter(under_way.get, None):
            if (wait_s := due - time.monotonic()) > 0:
                time.sleep(wait_s)
            rest = memoryview(data)
            while rest:
                try:
                    rest = rest[line.send(rest) :]
                except BlockingIOError:
                    writable.poll()


def main(milliseconds: str, module: str, *arguments: str) -> None:
    """Run a server's module."""

    def connection(
        owner: Owner, sock: socket.socket, channel: TlsChannel | None, decoder: FrameDecoder, peer: Peer
    ) -> Connection:
        late = LateSocket(sock, float(milliseconds) / 1000) if peer.kind == "client" else sock
        return Connection(owner, late, channel, decoder, peer)

    class Supervisor(supervisor.Supervisor):
        def _start(self) -> subprocess.Popen[bytes]:
            if MODULE not in self._command:
                at = self._command.index("-m") + 1
                self._command[at:at] = [MODULE, milliseconds]
            return super()._start()

    vars(handshake)["Connection"], vars(supervisor)["Supervisor"] = connection, Supervisor
    sys.setswitchinterval(_SWITCH_S)
    sys.argv[1:] = arguments
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
