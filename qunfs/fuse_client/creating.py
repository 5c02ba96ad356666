"""Whether a name is looked up only to be created: FUSE does not tell.

Before an open(2) with O_CREAT makes a name, the kernel looks it up, with the same request as for stat(2).  But the
thread waits for the answer meanwhile, and /proc shows where: in openat, with these flags, and in the kernel's
``fuse_atomic_open``.  That looks up the last part of the path and none before it, and goes on with a CREATE of the same
name when there is none.

It takes the right to see kernel stacks, which the superuser has.  Without it, or where the kernel calls things
otherwise, no LOOKUP is recognized.
"""

import os
from typing import Final

_OPENAT: Final = {"x86_64": b"257", "aarch64": b"56"}.get(os.uname().machine)
"""The number of the system call; a 32-bit program's has another, and is not recognized."""

_FLAGS_AT: Final = 3
"""/proc/PID/syscall has the call's number and its arguments: directory, path, flags."""

_CREATES: Final = b" fuse_atomic_open+"

_BYTES: Final = 1024
"""What is read of a stack, from its top: the function is the fifth."""


def flags_of_creation(thread: int, proc: str = "/proc") -> int:
    """The flags of the open(2) that creates the name for whose LOOKUP a thread waits; 0 if it is none, or not known.

    Those that only read do not count: in a mount that is read-only they open what is there and create nothing.
    """
    try:
        call = _read(f"{proc}/{thread}/syscall").split()
        if call[:1] != [_OPENAT]:
            return 0
        flags = int(call[_FLAGS_AT], 16)
        if not flags & os.O_CREAT or not flags & os.O_ACCMODE:
            return 0
        return flags if _CREATES in _read(f"{proc}/{thread}/stack") else 0
    except OSError:  # it is in another pid namespace, or not to be looked at
        return 0


def _read(path: str) -> bytes:
    fd = os.open(path, os.O_RDONLY)
    try:
        return os.read(fd, _BYTES)
    finally:
        os.close(fd)
