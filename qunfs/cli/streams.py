"""Standard streams as they come: closed, full, or in an encoding that lacks characters."""

import codecs
import contextlib
import io
import os
import sys
from typing import Final, TextIO

_ANY_TEXT: Final = "qunfs-any-text"


def open_standard_streams() -> None:
    """Open any of the three standard streams that the caller has closed.

    Otherwise the next pipe would be taken for it.
    """
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        if getattr(sys, name) is None:
            null = os.open(os.devnull, os.O_RDWR)
            if null != number:
                os.dup2(null, number)
                os.close(null)
            os.set_inheritable(number, True)
            setattr(sys, name, open(number, mode, closefd=False))  # noqa: SIM115 - as long as the process lives


def accept_any_text() -> None:
    """Have standard output write an escape for what its encoding lacks, as standard error does."""
    codecs.register_error(_ANY_TEXT, _as_bytes_or_escaped)
    if isinstance(sys.stdout, io.TextIOWrapper):
        is_wide = len("a".encode(sys.stdout.encoding)) > 1  # single bytes have no place in UTF-16
        sys.stdout.reconfigure(errors="backslashreplace" if is_wide else _ANY_TEXT)


def _as_bytes_or_escaped(error: UnicodeError) -> tuple[str | bytes, int]:
    """The bytes of a path go out as they came in."""
    try:
        return codecs.lookup_error("surrogateescape")(error)
    except UnicodeError:
        return codecs.backslashreplace_errors(error)


def flush_output() -> None:
    """Write what is left.  Raises OSError, and drops it then."""
    _flush(sys.stdout, "standard output")


def last_words(text: str = "") -> None:
    """Write to standard error and flush both streams.  Errors are ignored, so that the exit code stays."""
    with contextlib.suppress(OSError):
        flush_output()
    with contextlib.suppress(OSError):
        sys.stderr.write(text)
    with contextlib.suppress(OSError):
        _flush(sys.stderr, "standard error")


def _flush(stream: TextIO, name: str) -> None:
    try:
        stream.flush()
    except OSError as error:  # Python would try again at its end, complain, and end with 120
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        error.filename = name
        raise
