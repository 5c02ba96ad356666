"""Exchange lines of JSON over a pair of pipes, and notice when the other end is gone."""

import os
import select
import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, BinaryIO, Final

from qunfs.base import records

SILENCE_SECONDS_MAX: Final = 30.0
"""Time without a heartbeat after which the other end counts as gone.  A network that fails closes no connection."""
BEAT_S: Final = 2.0
_MARK: Final = b"qunfs-message:"
"""Precedes each message, because a login script may print to the same pipe."""


class Link:
    """One end of a connection.  It reads from the descriptor ``source``, and writes to ``sink``."""

    def __init__(self, source: int, sink: BinaryIO) -> None:
        self.is_lost = threading.Event()
        self._sink = sink
        self._writing = threading.Lock()
        self._received: SimpleQueue[Any] = SimpleQueue()
        threading.Thread(target=self._read, args=(os.dup(source),), daemon=True).start()
        threading.Thread(target=self._beat, daemon=True).start()

    def send(self, *message: object) -> None:
        """Send a list of values.  If the other end is gone, only :meth:`receive` says so."""
        self._write(_MARK + records.save(message))

    def receive(self) -> list[Any] | None:
        """Wait for the next message, or return None if the other end is gone."""
        if (message := self._received.get()) is None:
            self._received.put(None)
        return message  # type: ignore[no-any-return]

    def close(self) -> None:
        """Tell the other end that nothing more will come."""
        with self._writing, suppress(OSError):
            self._sink.close()

    def _write(self, line: bytes) -> None:
        with self._writing, suppress(OSError, ValueError):  # ValueError means that the sink is closed.
            self._sink.write(line + b"\n")
            self._sink.flush()

    def _beat(self) -> None:
        while not self.is_lost.wait(BEAT_S):
            self._write(b"")

    def _read(self, source: int) -> None:
        readable = select.poll()
        readable.register(source, select.POLLIN)
        rest = b""
        with suppress(OSError, ValueError):
            while readable.poll(SILENCE_SECONDS_MAX * 1000) and (data := os.read(source, 1 << 16)):
                *lines, rest = (rest + data).split(b"\n")
                for line in lines:
                    if _MARK in line:
                        self._received.put(records.load(list[Any], line.partition(_MARK)[2]))
        os.close(source)
        self.is_lost.set()
        self._received.put(None)
