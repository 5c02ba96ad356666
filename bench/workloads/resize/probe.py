"""A background thread that measures how long operations on a mount block."""

import os
import threading
import time
from pathlib import Path
from typing import Final

from qunfs.bench.workloads.postmark.background_load import Span
from qunfs.protocol.model.errors import LocalError

_PAUSE_S: Final = 0.05
_WAIT_MAX_S: Final = 600.0


class LatencyProbe:
    """A context manager whose thread repeatedly times utime() on a new file, a call that no cache can serve."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._stopping = threading.Event()
        self._error: OSError | None = None
        self._thread = threading.Thread(target=self._run, name="probe", daemon=True)
        self._started_at = time.monotonic()
        self.waits: list[Span] = []

    def __enter__(self) -> LatencyProbe:
        self._path.touch()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        """Signal the thread to stop, but do not join it: a half-finished resize may block it until the mount ends."""
        self._stopping.set()

    def check(self) -> None:
        """Raise LocalError if an operation has failed or has been blocked for too long."""
        if self._error is not None:
            raise LocalError(f"the probe on the mount got an error: {self._error.strerror}")
        if time.monotonic() - self._started_at > _WAIT_MAX_S:
            raise LocalError(f"the probe on the mount has been blocked for {_WAIT_MAX_S:.0f} s")

    def finish(self) -> None:
        """Stop the probe, and wait for its last operation.  Raises LocalError as :meth:`check` does."""
        self._stopping.set()
        while self._thread.is_alive():
            self.check()
            self._thread.join(_PAUSE_S)
        self.check()

    def _run(self) -> None:
        try:
            while not self._stopping.wait(_PAUSE_S):
                self._started_at = time.monotonic()
                os.utime(self._path)
                self.waits.append(Span(self._started_at, time.monotonic()))
        except OSError as error:
            self._error = error
