"""Helpers that open, hold and rename paths."""

import ctypes
import os
from contextlib import contextmanager

OPTIONS = ("attr_timeout=1000", "entry_timeout=1000")
"""Whatever a mount may believe, it believes for the length of a test."""
AT_FDCWD = -100
RENAME_NOREPLACE = 1
RENAME_EXCHANGE = 2


def rename2(source, target, flags):
    if ctypes.CDLL(None, use_errno=True).renameat2(AT_FDCWD, bytes(source), AT_FDCWD, bytes(target), flags):
        raise OSError(ctypes.get_errno(), "renameat2")


def opened(path, flags=os.O_RDONLY, **more):
    fd = os.open(path, flags, **more)
    try:
        return os.fstat(fd).st_ino
    finally:
        os.close(fd)


@contextmanager
def held(path, flags=os.O_RDONLY):
    fd = os.open(path, flags)
    try:
        yield fd
    finally:
        os.close(fd)
