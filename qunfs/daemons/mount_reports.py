"""What the process behind a mount tells whoever started it: one word a line, and a text."""

import contextlib
import sys
from typing import IO, Final

READY: Final = "ready"
FAILED: Final = "failed"
WAITING: Final = "waiting"
NOTE: Final = "note"
"""Something to know about a mount that works."""
ANY_PATH: Final = "surrogateescape"
"""How reports name paths that are not UTF-8."""


class Announcer:
    """Tells whoever started the mount how it goes: the parent through a pipe, a person on the terminal."""

    def __init__(self, pipe: IO[str] | None) -> None:
        self._pipe = pipe

    def __call__(self, word: str, text: str = "") -> None:
        if self._pipe is None:
            if word != FAILED:  # that one ends the program, which prints it
                print(text if word in (WAITING, NOTE) else f"{word} {text}".rstrip(), file=sys.stderr, flush=True)
            return
        with contextlib.suppress(BrokenPipeError):  # the parent was interrupted
            self._pipe.write(f"{word} {text}\n")
