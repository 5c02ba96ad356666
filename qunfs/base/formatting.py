"""Format numbers, lists, times, errors and commands for messages to the user."""

import errno
import os
import shlex
import time
from collections.abc import Sequence
from pathlib import Path, PurePath
from typing import Final

from qunfs.base.system_errors import explained

_REMEDIES: Final = {
    errno.EACCES: "run this as the owner of the files, or have them given to this user (chown -R)",
    errno.EPERM: "run this as the owner of the files, or as root",
    errno.ENOENT: "check the path",
    errno.EAGAIN: "if processes have run out, allow more (ulimit -u, TasksMax=)",
    errno.ENOTCONN: "if a mount has lost its process, end it with: qunfs umount",
}


def in_words(error: BaseException) -> str:
    """Return an error's message for the user, with a remedy appended for well-known system errors."""
    if shortage := explained(error):
        return shortage
    if not isinstance(error, OSError) or error.errno not in _REMEDIES:
        return str(error)
    where = "" if error.filename is None else f"{error.filename}: "
    return f"{where}{error.strerror}; {_REMEDIES[error.errno]}"


def counted(number: int, noun: str) -> str:
    """Return a count with its noun in the singular or plural, such as ``1 replica`` or ``6 replicas``."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def ways_out(directory: Path) -> str:
    """Return advice, with the command to run, for when too few replicas of a cluster reply."""
    where = quoted(directory)
    return f"qunfs status names the cause; to start what does not run: qunfs up {where}"


def named(noun: str, numbers: Sequence[int]) -> str:
    """Return a noun followed by a list of numbers, such as ``replica 1`` or ``replicas 1, 4``."""
    return f"{noun}{'s' if len(numbers) > 1 else ''} {', '.join(map(str, numbers))}"


def size(count: int) -> str:
    """Format a byte count in decimal units, such as ``512 bytes`` or ``1.5 MB``."""
    power = min((len(str(count)) - 1) // 3, 8)
    if power == 0:
        return counted(count, "byte")
    return f"{count / 1000**power:,.1f} {' kMGTPEZY'[power]}B"


def timestamp_text(nanoseconds: int) -> str:
    """Format nanoseconds since the epoch as a date and time in the local time zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(nanoseconds // 10**9))


def plain(text: str) -> str:
    """Escape the unprintable characters in a line of text, so that it is safe for a terminal or a log."""
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)


def quoted(*words: str | PurePath) -> str:
    """Return a suggested command, or some of its words, as text that a shell reads back as these words.

    The result is printable, so :func:`plain` does not change its meaning.
    """
    return " ".join(map(_quoted_word, words))


def _quoted_word(word: str | PurePath) -> str:
    text = str(word)
    if isinstance(word, PurePath) and text.startswith("-"):
        text = f"./{text}"  # Otherwise the command would take it for an option.
    if text.isprintable():
        return shlex.quote(text)
    escaped = (chr(byte) if 32 <= byte < 127 and byte not in b"\\'" else f"\\{byte:03o}" for byte in os.fsencode(text))
    return f"$'{''.join(escaped)}'"
