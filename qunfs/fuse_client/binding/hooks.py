"""What the kernel tells a file system and pyfuse3 does not pass on.

``hooks.c`` gets between libfuse and pyfuse3's handlers, and writes into :data:`current` what they would drop.  pyfuse3
runs a handler as soon as it has read the request, so :data:`current` is a handler's own until it first waits.

A request for which pyfuse3 has no handler arrives as a GETXATTR of the empty name, which no program can ask for.  So it
runs in pyfuse3's tasks like any other, and the value that it returns is the body of the kernel's answer.
"""

import ctypes
import os
from collections.abc import Callable
from enum import IntEnum
from typing import Final

import pyfuse3

from qunfs.fuse_client.binding import hooks_library
from qunfs.protocol.model.errors import LocalError

_REMEDY: Final = "install gcc, pkg-config and libfuse3-dev, then qunfs again (pip install --force-reinstall)"


class Kind(IntEnum):
    """The requests for which pyfuse3 has no handler."""

    GETLK = 1
    SETLK = 2
    FLOCK = 3
    FALLOCATE = 4
    LSEEK = 5
    COPY_FILE_RANGE = 6


class Current(ctypes.Structure):
    """``struct current`` of hooks.c, field by field."""

    serial: int
    """Counts requests."""
    thread: int
    """Who waits for the request; 0 if nobody does, or somebody outside the mount's pid namespace."""
    uid: int
    gid: int
    """That thread's; 0 if nobody waits."""
    flags: int
    """Of a write, those that the descriptor has now.  Of other requests their flags, mode, whence or type of lock."""
    mapped: int
    """Whether a write is of a mapping's pages."""
    owner: int
    """Whose locks a request or a flush is about."""

    kind: int
    fh: int
    offset: int
    length: int
    pid: int
    waits: int
    target_fh: int
    target_offset: int

    locks: int
    armed: int
    """Whether the next session is to be hooked."""


Current._fields_ = [(name, ctypes.c_uint64) for name in Current.__annotations__]
current: Final = Current()

_Interrupted: Final = ctypes.CFUNCTYPE(None, ctypes.c_uint64, ctypes.c_uint64)
_callbacks: Final[list[object]] = []
"""Keeps alive what the library points to."""


def install(interrupted: Callable[[int, int], None], *, locks: bool) -> None:
    """Hook the session that pyfuse3 makes next.  Raises LocalError.

    ``interrupted`` gets the serial number and the thread of a request whose thread has a signal.  Without ``locks`` the
    kernel keeps locks to itself.
    """
    try:
        library = ctypes.CDLL(str(hooks_library.build(hooks_library.SOURCE.parent)))
    except OSError as error:
        raise LocalError(f"mounting needs {hooks_library.SOURCE} compiled and loaded ({error}); {_REMEDY}") from error
    current.locks, current.armed = locks, True
    _callbacks[:] = [_Interrupted(interrupted)]
    library.qunfs_hook(os.fsencode(pyfuse3.__file__), ctypes.byref(current), *_callbacks)


def require_installed() -> None:
    """Raise LocalError unless the session that pyfuse3 has just made is hooked."""
    if current.armed:
        raise LocalError(f"{pyfuse3.__file__} does not call libfuse in a way that qunfs knows; {_REMEDY}")


def forget() -> None:
    """A session has ended.  Handlers that are called without a kernel must not take its last request for theirs."""
    current.thread = current.uid = current.flags = current.mapped = current.owner = 0
