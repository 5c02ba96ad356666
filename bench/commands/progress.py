"""Show what a benchmark is doing while it runs."""

import threading
import time
from collections.abc import Callable
from typing import Final

from qunfs.cli.output import ProgressLine, print_message

_PAUSE_S: Final = 4.0


class BenchmarkProgress:
    """A progress display: a single updating line on a terminal, and otherwise one line per step."""

    def __init__(self) -> None:
        self._status = ProgressLine()

    def step(self, text: str) -> None:
        """Show that a new step has begun."""
        self._status.show(text)

    def of(self, b: int) -> Callable[[str], None]:
        """Return a function like :meth:`step` that prefixes each message with the fault level."""
        return lambda text: self.step(f"b={b}: {text}")

    def progress(self, text: str) -> None:
        """Show progress within a step.  This is displayed only on a terminal, where the line can be overwritten."""
        if self._status.interactive:
            self._status.show(text)

    def done(self, text: str) -> None:
        """Print a permanent line."""
        self._status.clear()
        print_message(text)

    def clear(self) -> None:
        """Erase the progress line."""
        self._status.clear()

    def __enter__(self) -> BenchmarkProgress:
        return self

    def __exit__(self, *_: object) -> None:
        self._status.clear()


class HeartbeatProgress(BenchmarkProgress):
    """A progress display that repeats a long step every few seconds with its elapsed time, also in a pipe."""

    def __init__(self, pause_s: float = _PAUSE_S) -> None:
        super().__init__()
        self._lock = threading.Lock()
        self._step = ""
        self._since = time.monotonic()
        self._has_ended = threading.Event()
        threading.Thread(target=self._repeat, args=(pause_s,), name="progress", daemon=True).start()

    def step(self, text: str) -> None:
        with self._lock:
            self._step = text
            self._since = time.monotonic()
            super().step(text)

    def clear(self) -> None:
        with self._lock:
            self._step = ""
            super().clear()

    def _repeat(self, pause_s: float) -> None:
        while not self._has_ended.wait(pause_s):
            with self._lock:
                seconds = time.monotonic() - self._since
                if self._step and seconds >= pause_s:
                    super().step(f"{self._step}: {seconds:.0f} s so far")

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        self.clear()
