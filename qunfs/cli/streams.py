"""Cope with standard streams that are closed, cannot be written, or cannot encode some characters."""

import codecs
import contextlib
import io
import os
import sys
from typing import Final, TextIO

_ANY_TEXT: Final = "qunfs-any-text"


def open_standard_streams() -> None:
    """Open /dev/null for each standard stream that was closed when the process started.

    Otherwise the next file or pipe to be opened would get that stream's descriptor.
    """
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        if getattr(sys, name) is None:
            null = os.open(os.devnull, os.O_RDWR)
            if null != number:
                os.dup2(null, number)
                os.close(null)
            os.set_inheritable(number, True)
            setattr(sys, name, open(number, mode, closefd=False))  # noqa: SIM115 - open until the process exits


def accept_any_text() -> None:
    """Make standard output escape characters that it cannot encode, as standard error does."""
    codecs.register_error(_ANY_TEXT, _as_bytes_or_escaped)
    if isinstance(sys.stdout, io.TextIOWrapper):
        is_wide = len("a".encode(sys.stdout.encoding)) > 1  # Raw bytes would corrupt UTF-16 output.
        sys.stdout.reconfigure(errors="backslashreplace" if is_wide else _ANY_TEXT)


def _as_bytes_or_escaped(error: UnicodeError) -> tuple[str | bytes, int]:
    """Handle an encoding error: restore a path's undecodable bytes unchanged, and escape any other character."""
    assert isinstance(error, UnicodeEncodeError)
    try:
        return codecs.lookup_error("surrogateescape")(error)
    except UnicodeError:
        return codecs.backslashreplace_errors(error)


def flush_output() -> None:
    """Flush standard output.  If that fails, discard the buffered output and raise OSError."""
    _flush(sys.stdout, "standard output")


def write_last_message(text: str = "") -> None:
    """Write a final message to standard error and flush both streams.  Ignore errors, to preserve the exit code."""
    with contextlib.suppress(OSError):
        flush_output()
    with contextlib.suppress(OSError):
        sys.stderr.write(text)
    with contextlib.suppress(OSError):
        _flush(sys.stderr, "standard error")


def _flush(stream: TextIO, name: str) -> None:
    try:
        stream.flush()
    # Redirect to /dev/null, or Python would retry the flush at exit, print an error and exit with 120.
    except OSError as error:
        os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
        error.filename = name
        raise
