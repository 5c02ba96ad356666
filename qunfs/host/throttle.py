"""Rate-limit repeated log lines, so that a program that keeps hitting one problem cannot flood the log."""

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from qunfs.bounded_dict import BoundedDict

log = logging.getLogger(__name__)

QUIET_SECONDS: Final = 10.0
"""How long repeats of a line are suppressed.  Lines name their cause and object, so other problems still appear."""

LINES_MAX: Final = 1024
"""Maximum distinct lines remembered.  If more occur within QUIET_SECONDS, the oldest may be logged again early."""


@dataclass(slots=True)
class _Line:
    level: int
    until: float
    held_back: int = 0


class Throttle(logging.Filter):
    """A logging filter that suppresses repeats of recent lines.  :meth:`log_counts` logs how many were suppressed.

    Lines with a traceback indicate bugs, and are never suppressed.
    """

    def __init__(self, now: Callable[[], float] = time.monotonic) -> None:
        """Create the filter.  ``now`` is a monotonic clock in seconds."""
        super().__init__()
        self._now = now
        self._lock = threading.RLock()
        self._lines: BoundedDict[str, _Line] = BoundedDict(LINES_MAX)
        """Recently logged lines by text, oldest first."""

    def filter(self, record: logging.LogRecord) -> bool:
        """Return whether to log a record.  The first repeat after the quiet period gets the suppressed count."""
        if record.exc_info:
            return True
        text = record.getMessage()
        now = self._now()
        with self._lock:
            line = self._lines.get(text)
            if line is not None and now < line.until:
                line.held_back += 1
                return False
            if line is not None and line.held_back:
                record.msg = _with_count(text, line.held_back)
                record.args = ()
            self._lines.put(text, _Line(record.levelno, now + QUIET_SECONDS))
        return True

    def log_counts(self, *, at_the_end: bool = False) -> None:
        """Log the suppressed counts of lines whose quiet period is over, and forget those lines.

        With ``at_the_end``, do so for all lines.
        """
        now = self._now()
        with self._lock:
            over = [(text, line) for text, line in self._lines.items() if at_the_end or line.until <= now]
            for text, _ in over:
                del self._lines[text]
        for text, line in over:
            if line.held_back:
                log.log(line.level, "%s", _with_count(text, line.held_back))


def _with_count(text: str, times: int) -> str:
    return f"{text} ({times} more like this)"
