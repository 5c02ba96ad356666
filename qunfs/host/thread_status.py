"""Inspect another program's thread through /proc: whether a signal is killing it, and its capabilities."""

import signal
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntFlag
from pathlib import Path
from typing import Final

from qunfs.host.proc_files import may_read_exit_code, read_whole
from qunfs.nfs.types import fattr3

PROC: Final = Path("/proc")

_KILL: Final = 1 << signal.SIGKILL - 1
"""The bit of SIGKILL in the signal masks of /proc/PID/status, where signal N is bit N-1."""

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
"""Mask of the signals whose default action does not terminate a process."""

_EXITING: Final = 4
"""PF_EXITING, a bit in the flags of /proc/PID/stat (field 9 in proc(5))."""

_FLAGS_AT: Final = 9 - 3
_EXIT_CODE_AT: Final = 52 - 3
"""Indexes of /proc/PID/stat fields, counted from the one after the program name (field 2)."""

_GONE: Final = (b"Z", b"X")
"""The zombie and dead states, of threads that have exited but have not been reaped."""


def status_of(thread: int, proc: Path) -> dict[bytes, list[bytes]]:
    """Parse /proc/PID/status into a map from field name to values.  Return {} if it cannot be read.

    Lines are split only at newlines, because a program name may contain any other byte.
    """
    lines = read_whole(proc / str(thread) / "status").split(b"\n")
    return {name: values.split() for name, _, values in (line.partition(b":") for line in lines if line)}


def is_dying(thread: int, proc: Path = PROC) -> bool:
    """Return whether /proc shows that a signal is killing a thread.  This may block."""
    status = status_of(thread, proc)
    names = (b"SigPnd", b"ShdPnd", b"SigBlk", b"SigIgn", b"SigCgt")
    # If this thread has exited, the caller is really another thread that uses a file which this one opened.
    if status.get(b"State", [b""])[0] in _GONE:
        return False
    own, shared, blocked, ignored, caught = (int(status.get(name, [b"0"])[0], 16) for name in names)
    pending = own | shared
    spared = blocked | ignored | caught | _HARMLESS
    if pending & _KILL or pending & ~spared:
        return True
    # By the time the kernel closes a killed program's files, the signal is no longer pending and its memory is gone.
    # A thread that has memory may be in execve, where reading its stat would wait.
    if b"VmSize" in status:
        return False
    stat = read_whole(proc / str(thread) / "stat").rpartition(b")")[2].split()
    if not stat or stat[0] in _GONE or not int(stat[_FLAGS_AT]) & _EXITING:
        return False
    # If the code is hidden, any exiting thread counts as killed.  It never sees the result of closing its files anyway.
    # The low seven bits of the exit code are the number of the fatal signal.
    return bool(int(stat[_EXIT_CODE_AT]) & 0x7F) or not may_read_exit_code(proc / str(thread))


class Capability(IntFlag):
    """The capabilities(7) that override file permissions, as bits of the masks in /proc/PID/status."""

    CHOWN = 1 << 0
    DAC_OVERRIDE = 1 << 1
    DAC_READ_SEARCH = 1 << 2
    FOWNER = 1 << 3


_ANY: Final = Capability.CHOWN | Capability.DAC_OVERRIDE | Capability.DAC_READ_SEARCH | Capability.FOWNER


@dataclass(frozen=True, slots=True)
class ThreadCapabilities:
    """A thread's effective capabilities, and the uids and gids of the files to which they apply."""

    capabilities: int
    users: Sequence[range]
    groups: Sequence[range]

    def over(self, attributes: fattr3, one_of: Capability) -> bool:
        """Return whether the thread has any capability in ``one_of`` for a file with these attributes."""
        return (
            bool(self.capabilities & one_of)
            and any(attributes.uid in users for users in self.users)
            and any(attributes.gid in groups for groups in self.groups)
        )


def held_by(thread: int, proc: Path = PROC) -> ThreadCapabilities | None:
    """Return a thread's file-related capabilities, or None if /proc shows none."""
    effective = int(status_of(thread, proc).get(b"CapEff", [b"0"])[0], 16) & _ANY
    folder = proc / str(thread)
    users = _ids(folder / "uid_map") if effective else []
    return ThreadCapabilities(effective, users, _ids(folder / "gid_map")) if users else None


def _ids(table: Path) -> list[range]:
    """Parse a uid_map or gid_map, and return the mapped id ranges as this process sees them."""
    rows = [[int(field) for field in line.split()] for line in read_whole(table).split(b"\n") if line]
    return [range(outside, outside + count) for _, outside, count in rows]
