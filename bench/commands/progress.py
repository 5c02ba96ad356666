"""Show what a benchmark is doing while it runs."""

import threading
import time
from typing import Final

from qunfs.cli.output import ProgressLine, print_message

_PAUSE_S: Final = 4.0


class BenchmarkProgress:
    """A progress display: a single updating line on a terminal, and otherwise one line per step.

    Within its ``with`` block, it repeats a long step every few seconds with the elapsed time, also in a pipe.
    """

    def __init__(self, pause_s: float = _PAUSE_S) -> None:
        self._pause_s = pause_s
        self._status = ProgressLine()
        self._lock = threading.Lock()
        self._step = ""
        self._since = time.monotonic()
        self._has_ended = threading.Event()

    def step(self, text: str) -> None:
        """Show that a new step has begun."""
        with self._lock:
            self._step = text
            self._since = time.monotonic()
            self._status.show(text)

    def progress(self, text: str) -> None:
        """Show progress within a step.  This is displayed only on a terminal, where the line can be overwritten."""
        self._status.show_on_terminal(text)

    def done(self, text: str) -> None:
        """Print a permanent line."""
        self._status.clear()
        print_message(text)

    def clear(self) -> None:
        """Erase the progress line."""
        with self._lock:
            self._step = ""
            self._status.clear()

    def _repeat(self) -> None:
        while not self._has_ended.wait(self._pause_s):
            with self._lock:
                seconds = time.monotonic() - self._since
                if self._step and seconds >= self._pause_s:
                    self._status.show(f"{self._step}: {seconds:.0f} s so far")

    def __enter__(self) -> BenchmarkProgress:
        threading.Thread(target=self._repeat, name="progress", daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._has_ended.set()
        self.clear()
