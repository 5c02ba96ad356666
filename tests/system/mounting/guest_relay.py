"""One address for clients, whichever server is behind it; and mishaps at an exact point of their work."""

import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from qunfs.nfsd.record_marking import RecordDecoder, marked
from tests.support.guest import TIMEOUT_S

_PROCEDURES: Final = {
    7: "WRITE",
    8: "CREATE",
    9: "MKDIR",
    10: "SYMLINK",
    11: "MKNOD",
    12: "REMOVE",
    13: "RMDIR",
    14: "RENAME",
    15: "LINK",
    21: "COMMIT",
}
"""Of NFS; MOUNT has none with these numbers."""
_XID = slice(0, 4)
_PROCEDURE = slice(20, 24)
_STATUS = slice(24, 28)


@dataclass
class _Loss:
    procedure: str
    spared: int
    meanwhile: Callable[[], object]
    outcome: Future = field(default_factory=Future)
    replies: list[bytes] = field(default_factory=list)
    """The lost one, and those to repetitions of its call."""


class Relay:
    """Joins each connection of a listener to the port of loopback that ``server`` names at that time."""

    def __init__(self, listener: socket.socket, server: Callable[[], int]) -> None:
        self.port: int = listener.getsockname()[1]
        self.start_line: threading.Barrier | None = None
        """Where each CREATE waits for its rivals."""
        self._listener = listener
        self._server = server
        self._connections: list[socket.socket] = []
        self._loss: _Loss | None = None
        self._mishap = threading.Lock()
        _in_background(self._accept)

    def __enter__(self) -> Relay:
        return self

    def __exit__(self, *_: object) -> None:
        for end in (self._listener, *self._connections):
            _hang_up(end)
            end.close()

    @contextmanager
    def losing(self, procedure: str, meanwhile: Callable[[], object], *, after: int = 0) -> Iterator[None]:
        """In the block one reply is lost with its connection.  The client must ask again, and be told of success."""
        loss = self._loss = _Loss(procedure, after, meanwhile)
        try:
            yield
        finally:
            self._loss = None
            if loss.replies:
                loss.outcome.result(TIMEOUT_S)
        statuses = [int.from_bytes(reply[_STATUS]) for reply in loss.replies]
        assert len(statuses) >= 2, f"no {procedure} was lost and repeated"
        assert not any(statuses), statuses

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client = self._listener.accept()[0]
                server = socket.socket()
                self._connections += client, server
                for end in (client, server):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                with self._mishap:  # a client that is turned away would pause for seconds
                    server.connect_ex(("127.0.0.1", self._server()))
                self._join(client, server)

    def _join(self, client: socket.socket, server: socket.socket) -> None:
        asked: dict[bytes, str | None] = {}

        def call_passes(call: bytes) -> bool:
            procedure = asked[call[_XID]] = _PROCEDURES.get(int.from_bytes(call[_PROCEDURE]))
            if procedure == "CREATE" and self.start_line is not None:
                with suppress(threading.BrokenBarrierError):
                    self.start_line.wait(TIMEOUT_S)
            return True

        _in_background(_carry, client, server, call_passes)
        _in_background(_carry, server, client, lambda reply: self._reply_passes(asked.pop(reply[_XID], None), reply))

    def _reply_passes(self, procedure: str | None, reply: bytes) -> bool:
        loss = self._loss
        if loss is None or procedure != loss.procedure:
            return True
        if loss.replies:
            if reply[_XID] == loss.replies[0][_XID]:
                loss.replies.append(reply)
            return True
        if loss.spared:
            loss.spared -= 1
            return True
        loss.replies.append(reply)
        with self._mishap:
            try:
                loss.outcome.set_result(loss.meanwhile())
            except Exception as error:
                loss.outcome.set_exception(error)
        return False


def _carry(source: socket.socket, target: socket.socket, passes: Callable[[bytes], bool]) -> None:
    with suppress(OSError):
        for record in _records(source):
            if not passes(record):
                break
            target.sendall(marked(record))
    _hang_up(source)
    _hang_up(target)


def _records(source: socket.socket) -> Iterator[bytes]:
    decoder = RecordDecoder()
    while data := source.recv(1 << 16):
        decoder.feed(data)
        yield from iter(decoder.take_untrusted, None)


def _hang_up(end: socket.socket) -> None:
    with suppress(OSError):
        end.shutdown(socket.SHUT_RDWR)


def _in_background(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()
