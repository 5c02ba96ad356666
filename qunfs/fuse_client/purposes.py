"""What a request is for.  FUSE does not tell, but /proc shows the system call in which the thread waits.

These are hints that save round trips.  Where /proc shows nothing, the mount asks the replicas.  Only the superuser sees
kernel stacks, and only native programs' calls have the numbers that are listed here.
"""

import os
from enum import Enum, auto
from typing import Final


class Purpose(Enum):
    """The kinds of system calls that differ in how old the answer to their LOOKUP may be."""

    LOOKS = auto()
    """The call may go by a cached name."""
    REMOVES = auto()
    RENAMES = auto()
    """The kernel checks the types of these calls' names, and leaves the rest to the replicas."""
    OPENS = auto()
    CLAIMS = auto()
    """The kernel fails the call with EEXIST if the LOOKUP finds something."""
    UNKNOWN = auto()
    """This is any other call, or a thread that /proc does not show."""


_CALLS: Final = {
    # stat, lstat, fstatat, statx; access, faccessat(2); chmod, chown and utimes
    ("x86_64", Purpose.LOOKS): (4, 6, 262, 332, 21, 269, 439, 90, 268, 92, 94, 260, 280),
    ("aarch64", Purpose.LOOKS): (79, 291, 48, 439, 53, 54, 88),
    # unlink(at), rmdir
    ("x86_64", Purpose.REMOVES): (87, 263, 84),
    ("aarch64", Purpose.REMOVES): (35,),
    # rename(at), but not renameat2, which may also claim a name
    ("x86_64", Purpose.RENAMES): (82, 264),
    ("aarch64", Purpose.RENAMES): (38,),
    # mkdir(at), mknod(at), link(at), symlink(at), bind
    ("x86_64", Purpose.CLAIMS): (83, 258, 133, 259, 86, 265, 88, 266, 49),
    ("aarch64", Purpose.CLAIMS): (34, 33, 37, 36, 200),
    # openat
    ("x86_64", Purpose.OPENS): (257,),
    ("aarch64", Purpose.OPENS): (56,),
}
_PURPOSES: Final = {
    b"%d" % number: purpose
    for (machine, purpose), numbers in _CALLS.items()
    if machine == os.uname().machine
    for number in numbers
}

_OPENS: Final = {"x86_64": (b"2", b"85", b"257", b"437"), "aarch64": (b"56", b"437")}.get(os.uname().machine, ())
"""These are open, creat, openat and openat2."""
_LOOKS_MAX: Final = 8
"""The mount looks so often at a thread that has sent its request and is yet to fall asleep."""

_FLAGS_AT: Final = 3
"""/proc/PID/syscall has the call's number and its arguments: directory, path, flags."""

_BYTES: Final = 4096


def call_of(thread: int, proc: str = "/proc") -> bytes:
    """Return the system call in which a thread waits, with its arguments, or nothing if that cannot be seen."""
    call = read_proc(f"{proc}/{thread}/syscall")
    return call if call[:1].isdigit() else b""


def purpose_of(thread: int, proc: str = "/proc") -> Purpose:
    """Return the purpose of the LOOKUP for which a thread waits."""
    call = call_of(thread, proc).split()
    purpose = _PURPOSES.get(call[0], Purpose.UNKNOWN) if call else Purpose.UNKNOWN
    if purpose is not Purpose.OPENS:
        return purpose
    flags = int(call[_FLAGS_AT], 16)
    if flags & os.O_PATH:  # no OPEN follows
        return Purpose.LOOKS
    return Purpose.CLAIMS if flags & os.O_CREAT and flags & os.O_EXCL else purpose


def _awaited_call(thread: int) -> list[bytes]:
    for _ in range(_LOOKS_MAX):
        call = read_proc(f"/proc/{thread}/syscall")
        if not call.startswith(b"running"):
            break
        os.sched_yield()
    return call.split(b" ")


def is_opening(thread: int) -> bool:
    """Return whether a thread is seen to wait in an open."""
    return _awaited_call(thread)[0] in _OPENS


def has_o_trunc(thread: int, writes: bool) -> bool | None:
    """Return whether a thread's open has O_TRUNC, or None if the open writes and /proc does not show it."""
    call = _awaited_call(thread)
    if _PURPOSES.get(call[0]) is Purpose.OPENS:
        return bool(int(call[_FLAGS_AT], 16) & os.O_TRUNC)
    return None if writes else False


def flags_of_creation(thread: int, proc: str = "/proc") -> int:
    """Return the flags of the open that sends a CREATE if this LOOKUP finds nothing, or 0 if none is known to follow.

    ``fuse_atomic_open`` looks up only the last part of a path.  An open that only reads does not count, because on a
    read-only mount it creates nothing.
    """
    call = call_of(thread, proc).split()
    if not call or _PURPOSES.get(call[0]) is not Purpose.OPENS:
        return 0
    flags = int(call[_FLAGS_AT], 16)
    creates = flags & os.O_CREAT and flags & os.O_ACCMODE
    return flags if creates and b" fuse_atomic_open+" in read_proc(f"{proc}/{thread}/stack") else 0


def is_on_the_way(thread: int) -> bool:
    """Return whether a LOOKUP is seen to be of a directory before the last part of a path."""
    return b" link_path_walk" in read_proc(f"/proc/{thread}/stack")


def is_of_new_name(thread: int) -> bool:
    """Return whether a LOOKUP is seen to be of the very name that mkdir, mknod, link or symlink is to make."""
    stack = read_proc(f"/proc/{thread}/stack")
    return b" filename_create" in stack and b" link_path_walk" not in stack


def read_proc(path: str) -> bytes:
    """Return the start of a file in /proc, or nothing if it cannot be read."""
    try:
        fd = os.open(path, os.O_RDONLY)
        try:
            return os.read(fd, _BYTES)
        finally:
            os.close(fd)
    except OSError:
        return b""
