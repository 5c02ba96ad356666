"""Progress reports from a mount process to its parent.  Each line has a keyword and a text."""

import contextlib
import sys
from typing import IO, Final

from qunfs.base.formatting import plain

READY: Final = "ready"
FAILED: Final = "failed"
WAITING: Final = "waiting"
NOTE: Final = "note"
"""Keyword for a notice or warning that the parent prints for the user."""
ANY_PATH: Final = "surrogateescape"
"""Encoding error handler that lets reports contain paths that are not UTF-8."""


class MountProgressReporter:
    """A reporter of a mount's progress, to the parent process through a pipe, or to stderr if ``pipe`` is None."""

    def __init__(self, pipe: IO[str] | None) -> None:
        self._pipe = pipe
        self._last = ""

    def __call__(self, word: str, text: str = "") -> None:
        text = plain(text)  # A newline would also cut the report short.
        if self._pipe is None:
            # A failure ends the program, which prints the error itself.
            if word != FAILED and (word != WAITING or text != self._last):
                print(text if word in (WAITING, NOTE) else f"{word} {text}".rstrip(), file=sys.stderr, flush=True)
            self._last = text
            return
        with contextlib.suppress(BrokenPipeError):  # The parent was interrupted.
            self._pipe.write(f"{word} {text}\n")
