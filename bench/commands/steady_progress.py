"""A progress display that is never silent for long."""

import threading
import time
from typing import Final

from qunfs.bench.commands.output import BenchmarkProgress

_PAUSE_S: Final = 4.0


class SteadyProgress(BenchmarkProgress):
    """A progress display that repeats a long step with its seconds so far, also in a pipe."""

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
