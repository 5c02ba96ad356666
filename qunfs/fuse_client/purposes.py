"""What a request is for.  FUSE does not tell, but /proc shows the system call in which the thread waits."""

import os
from enum import Enum, auto
from typing import Final


class Purpose(Enum):
    """Of a system call, for the last part of its path."""

    LOOKS = auto()
    """It may go by a cached name, or leaves the decision to the replicas."""
    OPENS = auto()
    CREATES = auto()
    """An open that the kernel fails with EEXIST if the LOOKUP finds something."""
    CLAIMS = auto()
    """Another call that it fails so."""
    UNKNOWN = auto()
    """Another call, or a thread that the mount may not look at."""


_CALLS: Final = {
    # stat, lstat, fstatat, statx; access, faccessat(2); unlink(at), rmdir; rename(at); chmod, chown and utimes
    ("x86_64", Purpose.LOOKS): (4, 6, 262, 332, 21, 269, 439, 87, 263, 84, 82, 264, 90, 268, 92, 94, 260, 280),
    ("aarch64", Purpose.LOOKS): (79, 291, 48, 439, 35, 53, 54, 88),
    # mkdir(at), mknod(at), link(at), symlink(at), renameat2, bind
    ("x86_64", Purpose.CLAIMS): (83, 258, 133, 259, 86, 265, 88, 266, 316, 49),
    ("aarch64", Purpose.CLAIMS): (34, 33, 37, 36, 276, 200),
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
"""open, creat, openat and openat2."""
_LOOKS_MAX: Final = 8
"""At a thread that has sent its request and is yet to fall asleep."""

_FLAGS_AT: Final = 3
"""/proc/PID/syscall has the call's number and its arguments: directory, path, flags."""

_BYTES: Final = 4096


def call_of(thread: int, proc: str = "/proc") -> bytes:
    """The system call in which a thread waits, with its arguments; empty if that cannot be seen."""
    call = read_proc(f"{proc}/{thread}/syscall")
    return call if call[:1].isdigit() else b""


def purpose_of(thread: int, proc: str = "/proc") -> Purpose:
    """Of the LOOKUP for which a thread waits."""
    call = call_of(thread, proc).split()
    purpose = _PURPOSES.get(call[0], Purpose.UNKNOWN) if call else Purpose.UNKNOWN
    if purpose is not Purpose.OPENS:
        return purpose
    flags = int(call[_FLAGS_AT], 16)
    if flags & os.O_PATH:  # no OPEN follows
        return Purpose.LOOKS
    return Purpose.CREATES if flags & os.O_CREAT and flags & os.O_EXCL else purpose


def _awaited_call(thread: int) -> list[bytes]:
    for _ in range(_LOOKS_MAX):
        call = read_proc(f"/proc/{thread}/syscall")
        if not call.startswith(b"running"):
            break
        os.sched_yield()
    return call.split(b" ")


def is_opening(thread: int) -> bool:
    """Whether a thread is seen to wait in an open."""
    return _awaited_call(thread)[0] in _OPENS


def has_o_trunc(thread: int, writes: bool) -> bool | None:
    """Of the open in which a thread waits; None if that cannot be seen, and it writes."""
    call = _awaited_call(thread)
    if _PURPOSES.get(call[0]) is Purpose.OPENS:
        return bool(int(call[_FLAGS_AT], 16) & os.O_TRUNC)
    return None if writes else False


def is_of_new_name(thread: int) -> bool | None:
    """Whether the LOOKUP is of the very name that mkdir, mknod, link or symlink is to make; None if that is not known.

    It is the only one after whose ESTALE the kernel does not start over.  Only the superuser sees kernel stacks.
    """
    stack = read_proc(f"/proc/{thread}/stack")
    if b" fuse_" in stack:
        return b" filename_create" in stack and b" link_path_walk" not in stack
    return None if purpose_of(thread) in (Purpose.CLAIMS, Purpose.UNKNOWN) else False


def read_proc(path: str) -> bytes:
    """Empty if it cannot be read."""
    try:
        fd = os.open(path, os.O_RDONLY)
        try:
            return os.read(fd, _BYTES)
        finally:
            os.close(fd)
    except OSError:
        return b""
