"""A TCP relay with limited bandwidth and a delay.  It needs no privileges.

``python -m tests.system.checker.slow_link PORTS qunfs mount ...`` runs a mount whose connections all pass through the
relay. PORTS is :attr:`SlowLink.ports` as JSON.
"""

import contextlib
import json
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable
from queue import SimpleQueue
from unittest.mock import patch

from qunfs.cli.main import main
from qunfs.cluster.model import TCP_ONLY

BYTES_PER_S = 20e6 / 8
"""With 20 Mbit/s, a few megabytes fill the link for seconds, which keeps a run cheap."""
DELAY_S = 0.01
"""The delay in each direction."""
_CHUNK_BYTES = 16 * 1024
_HOST = "127.0.0.1"


def _in_thread(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, daemon=True)
    thread.start()
    return thread


def _sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


class Direction:
    """One direction of the link.  Connections share its bandwidth by taking turns."""

    def __init__(self) -> None:
        self.bytes = 0
        self._free_at = 0.0
        self._lock = threading.Lock()

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        """Copy from one socket to the other until the source ends."""
        chunks = SimpleQueue()
        delivery = _in_thread(self._deliver, chunks, sink)
        with contextlib.suppress(OSError):
            while data := source.recv(_CHUNK_BYTES):
                with self._lock:
                    self.bytes += len(data)
                    sent = self._free_at = max(self._free_at, time.monotonic()) + len(data) / BYTES_PER_S
                chunks.put((sent + DELAY_S, data))
                _sleep_until(sent)
        chunks.put(None)
        delivery.join()

    @staticmethod
    def _deliver(chunks: SimpleQueue, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            for due, data in iter(chunks.get, None):
                _sleep_until(due)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)


class SlowLink:
    """A relay to the given servers, which listens until ``stack`` is closed."""

    def __init__(self, addresses: Iterable[tuple[str, int]], stack: contextlib.ExitStack) -> None:
        self.up = Direction()
        self.down = Direction()
        self.ports: dict[int, int] = {}
        """The relay's port for each server's port."""
        for address in addresses:
            listener = stack.enter_context(socket.create_server((_HOST, 0)))
            self.ports[address[1]] = listener.getsockname()[1]
            stack.callback(_in_thread(self._accept, listener, address).join)
            stack.callback(listener.shutdown, socket.SHUT_RDWR)

    def _accept(self, listener: socket.socket, address: tuple[str, int]) -> None:
        with contextlib.suppress(OSError):
            while True:
                _in_thread(self._relay, listener.accept()[0], address)

    def _relay(self, client: socket.socket, address: tuple[str, int]) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(address) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            replies = _in_thread(self.down.forward, server, client)
            self.up.forward(client, server)
            replies.join()


def _run_behind_relay() -> None:
    ports = json.loads(sys.argv[1])
    connect = socket.socket.connect_ex
    del sys.argv[:2]
    os.environ[TCP_ONLY] = "1"
    with patch("socket.socket.connect_ex", lambda sock, address: connect(sock, (_HOST, ports[str(address[1])]))):
        main()


if __name__ == "__main__":
    _run_behind_relay()
