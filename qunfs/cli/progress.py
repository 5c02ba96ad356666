"""What the commands that may take long show meanwhile, and when they fail."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeVar

import typer

from qunfs.base.exception_groups import main_error
from qunfs.base.system_errors import is_expected
from qunfs.base.words import in_words
from qunfs.cli.output import Status
from qunfs.cli.streams import last_words

EXIT_INTERRUPTED: Final = 130


PROGRESS_AFTER_S: Final = 1.0


PROGRESS_EVERY_S: Final = 1.0


PROGRESS_LINES_EVERY_S: Final = 10.0
"""Where progress cannot be written over, a new line comes at this interval."""

T = TypeVar("T")


def rarely(progress: Status, after_s: float = PROGRESS_AFTER_S) -> Callable[[str], None]:
    """Return a function that shows progress only now and then, and not at all for short work."""
    next_at = time.monotonic() + after_s
    every = PROGRESS_EVERY_S if progress.interactive else PROGRESS_LINES_EVERY_S

    def on_progress(text: str) -> None:
        nonlocal next_at
        now = time.monotonic()
        if now >= next_at:
            next_at = now + every
            progress.show(text)

    return on_progress


@contextmanager
def working(
    failed: int, line_after_s: float = PROGRESS_AFTER_S, bar_after_s: float = PROGRESS_AFTER_S
) -> Iterator[Callable[[str], None]]:
    """Provide a function that shows progress.

    If the block fails in any way, say why and end the command with ``failed``.
    """
    try:
        with Status() as line:
            yield rarely(line, bar_after_s if line.interactive else line_after_s)
    except (Exception, BaseExceptionGroup, KeyboardInterrupt) as error:
        raise typer.Exit(not_done(error, failed)) from error


def not_done(error: BaseException, failed: int) -> int:
    """Say why a command has not finished, and return its exit code.  That is ``failed`` unless it was interrupted."""
    import sqlite3
    import traceback

    inner = main_error(error)
    if isinstance(inner, KeyboardInterrupt):
        last_words("interrupted\n")
        return EXIT_INTERRUPTED
    if is_expected(inner) or isinstance(inner, sqlite3.Error):
        last_words(f"qunfs: {in_words(inner)}\n")
    else:
        last_words("".join(traceback.format_exception(error)))
    return failed


def finished(result: T | None) -> T:
    """Return the result of ``run_as``, or raise KeyboardInterrupt if it was interrupted."""
    if result is None:
        raise KeyboardInterrupt
    return result
