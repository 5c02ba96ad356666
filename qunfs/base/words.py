"""Numbers, lists and errors as messages word them."""

import errno
import shlex
import time
from collections.abc import Sequence
from pathlib import Path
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
    """An error for the user; one of the system gets its remedy, if we know one."""
    if shortage := explained(error):
        return shortage
    if not isinstance(error, OSError) or error.errno not in _REMEDIES:
        return str(error)
    where = "" if error.filename is None else f"{error.filename}: "
    return f"{where}{error.strerror}; {_REMEDIES[error.errno]}"


def counted(number: int, noun: str) -> str:
    """``1 replica``, ``6 replicas``."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def ways_out(directory: Path) -> str:
    """What to do when too few replicas of a cluster answer."""
    where = shlex.quote(str(directory))
    return f"start what does not run: qunfs up {where}, or see: qunfs status {where}"


def named(noun: str, numbers: Sequence[int]) -> str:
    """``replica 1``, ``replicas 1, 4``."""
    return f"{noun}{'s' if len(numbers) > 1 else ''} {', '.join(map(str, numbers))}"


def size(count: int) -> str:
    """``512 bytes``, ``1.5 MB``."""
    power = min((len(str(count)) - 1) // 3, 8)
    return f"{count / 1000**power:,.1f} {' kMGTPEZY'[power]}B" if power else counted(count, "byte")


def moment_text(nanoseconds: int) -> str:
    """Return a time in this machine's zone."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(nanoseconds // 10**9))


def plain(text: str) -> str:
    """Somebody else's text, with what a terminal would act on spelled out."""
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in text)
