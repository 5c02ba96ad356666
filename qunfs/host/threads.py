"""What /proc shows of another program's thread: whether a signal is ending it, and which capabilities it has."""

import os
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntFlag
from pathlib import Path
from typing import Final

from qunfs.nfs.types import fattr3

PROC: Final = Path("/proc")

_KILL: Final = 1 << signal.SIGKILL - 1

_HARMLESS: Final = sum(
    1 << number - 1
    for number in (
        signal.SIGCHLD,
        signal.SIGCONT,
        signal.SIGURG,
        signal.SIGWINCH,
        signal.SIGSTOP,
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
    )
)
"""These signals end no program by default."""

_EXITING: Final = 4
"""This is PF_EXITING, in the flags of /proc/PID/stat (field 9 of proc(5))."""

_FLAGS_AT: Final = 9 - 3
_EXIT_CODE_AT: Final = 52 - 3
"""These are fields of /proc/PID/stat behind the program's name, which is the second."""

_GONE: Final = (b"Z", b"X")
"""These are the states of threads that nobody has waited for yet."""


def status_of(thread: int, proc: Path) -> dict[bytes, list[bytes]]:
    """Return the lines of a thread's status by name.  Only a newline ends one: a program's name may have any byte."""
    try:
        lines = (proc / str(thread) / "status").read_bytes().split(b"\n")
    except OSError:
        return {}
    return {name: values.split() for name, _, values in (line.partition(b":") for line in lines)}


def is_dying(thread: int, proc: Path = PROC) -> bool:
    """Return whether /proc shows that a signal is ending a thread."""
    try:
        stat = (proc / str(thread) / "stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return False
    if stat[0] in _GONE:  # another thread waits, with what this one opened
        return False
    status, names = status_of(thread, proc), (b"SigPnd", b"ShdPnd", b"SigBlk", b"SigIgn", b"SigCgt")
    own, shared, blocked, ignored, caught = (int(status.get(name, [b"0"])[0], 16) for name in names)
    pending, spared = own | shared, blocked | ignored | caught | _HARMLESS
    if pending & _KILL or pending & ~spared:
        return True
    # The signal is not pending any more when the kernel closes the files of a program that it ended.
    if not int(stat[_FLAGS_AT]) & _EXITING:
        return False
    return bool(int(stat[_EXIT_CODE_AT]) & 0x7F) or not _shows_exit_code(thread, proc)


def _shows_exit_code(thread: int, proc: Path) -> bool:
    """Return whether /proc tells how a thread ends.  Without the right to trace the thread, its exit code reads 0.

    Then every thread that ends counts as killed.  That costs nothing: it would not hear what becomes of its files.
    """
    try:
        os.readlink(proc / str(thread) / "exe")
    except PermissionError:
        return False
    except OSError:  # it has let go of its program already
        return True
    return True


class Capability(IntFlag):
    """The capabilities(7) that are about the permissions of files, as /proc/PID/status numbers them."""

    CHOWN = 1 << 0
    DAC_OVERRIDE = 1 << 1
    DAC_READ_SEARCH = 1 << 2
    FOWNER = 1 << 3


_ANY: Final = Capability.CHOWN | Capability.DAC_OVERRIDE | Capability.DAC_READ_SEARCH | Capability.FOWNER


@dataclass(frozen=True, slots=True)
class Held:
    """The capabilities of a thread, and the users and groups over whose objects it has them."""

    capabilities: int
    users: Sequence[range]
    groups: Sequence[range]

    def over(self, attributes: fattr3, one_of: Capability) -> bool:
        """Return whether the thread has one of these capabilities over an object."""
        return (
            bool(self.capabilities & one_of)
            and any(attributes.uid in users for users in self.users)
            and any(attributes.gid in groups for groups in self.groups)
        )


def held_by(thread: int, proc: Path = PROC) -> Held | None:
    """Return the capabilities of a thread, or None if /proc shows none."""
    effective, folder = int(status_of(thread, proc).get(b"CapEff", [b"0"])[0], 16) & _ANY, proc / str(thread)
    try:
        return Held(effective, _ids(folder / "uid_map"), _ids(folder / "gid_map")) if effective else None
    except OSError:
        return None


def _ids(table: Path) -> list[range]:
    """Return the ids that a user namespace has, as this process calls them."""
    rows = [[int(field) for field in line.split()] for line in table.read_bytes().split(b"\n") if line]
    return [range(outside, outside + count) for _, outside, count in rows]
