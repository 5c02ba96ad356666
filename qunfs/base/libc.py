"""Calls of the C library that Python does not wrap, or only in some builds.

ctypes is slow to load, so a module that every command imports should import this one inside a function.
"""

import ctypes
import errno
import os
import struct
import sys
from typing import Any, Final

_LIBC: Final = ctypes.CDLL(None, use_errno=True)
_LIBC_HOLDING_GIL: Final = ctypes.PyDLL(None, use_errno=True)
_FALLOCATE: Final = "fallocate" if sys.maxsize > 2**32 else "fallocate64"
"""The variant that takes offsets of 64 bits."""
_STATX_BYTES: Final = 256
_MFD_CLOEXEC: Final = 1


def call(name: str, *arguments: object, holds_gil: bool = False) -> int:
    """Call a function that returns -1 and sets errno if it fails.  Raises OSError.

    A Python integer is passed as a C ``int``.  With ``holds_gil``, no other thread runs Python code during the call.
    """
    try:
        function = getattr(_LIBC_HOLDING_GIL if holds_gil else _LIBC, name)
    except AttributeError:
        raise OSError(errno.ENOSYS, f"the C library has no {name}") from None
    result: int = function(*arguments)
    if result == -1:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def fallocate(fd: int, mode: int, offset: int, length: int) -> None:
    """Call fallocate(2), whose modes :func:`os.posix_fallocate` lacks.  Raises OSError."""
    call(_FALLOCATE, fd, mode, ctypes.c_int64(offset), ctypes.c_int64(length))


def sync_file_range(fd: int, offset: int, length: int, flags: int) -> None:
    """Call sync_file_range(2).  Raises OSError."""
    call("sync_file_range", fd, ctypes.c_int64(offset), ctypes.c_int64(length), flags)


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file in memory.  Raises OSError.

    Portable builds of Python, such as conda's, are made for an old C library, and lack :func:`os.memfd_create`.
    """
    return call("memfd_create", os.fsencode(name), _MFD_CLOEXEC)


def mount(source: bytes | None, target: bytes, kind: bytes | None, flags: int) -> None:
    """Call mount(2) without options.  Raises OSError."""
    call("mount", source, target, kind, ctypes.c_ulong(flags), None)


def prctl(option: int, value: int) -> None:
    """Set an attribute of this process with prctl(2).  Raises OSError."""
    call("prctl", option, ctypes.c_ulong(value))


def statx(directory: int, path: bytes, flags: int, mask: int, layout: struct.Struct) -> tuple[Any, ...]:
    """Call statx(2), and return the fields that ``layout`` picks from the result.  Raises OSError."""
    status = ctypes.create_string_buffer(_STATX_BYTES)
    call("statx", directory, path, flags, mask, status)
    return layout.unpack_from(status)
