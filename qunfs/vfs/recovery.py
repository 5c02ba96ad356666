"""Contents and their attribute object are on different disks.  Where the two differ, this decides which is right."""

import os
from contextlib import suppress
from enum import Enum, auto
from typing import Final

from qunfs.nfs.types import fattr3
from qunfs.vfs.contents import ContentStore, end_of, is_cut, is_marked, read_stamp
from qunfs.vfs.power_cuts import true_size

_TICK_NS: Final = 10_000_000
"""How far the time of a write on the disk may be ahead of that in its commit."""


class Found(Enum):
    """How contents are, compared with what the attribute object says."""

    AS_TOLD = auto()
    AHEAD = auto()
    """They have changes that the replicas have not heard of, or have forgotten."""
    BEHIND = auto()
    """They still have an end that was cut off, or the mark of a change that has been told."""
    SHORTENED = auto()
    """A power cut has taken an end that was never synced."""
    DAMAGED = auto()
    """They are short or missing, and nothing explains it."""


def compare(store: ContentStore, told: fattr3, fd: int | None) -> tuple[Found, int]:
    """Return how contents are and how many of their bytes count.  Nobody is changing them.  Missing ones have no fd."""
    if fd is None:
        if told.size == 0:
            return Found.AS_TOLD, 0
        # Contents whose creation the disk has saved were removed, and it is the replicas that have forgotten it.
        is_unsaved = any(span.saved <= told.ctime + _TICK_NS for span in store.cuts.striking(told))
        return Found.SHORTENED if is_unsaved else Found.DAMAGED, 0
    status = os.fstat(fd)
    size, is_struck = status.st_size, bool(store.cuts.striking(told, status))
    if is_cut(status) and size >= told.size and not (is_struck and 0 < told.size < size):
        return Found.BEHIND, told.size
    if size == told.size and not (is_marked(status) or is_struck):
        return Found.AS_TOLD, size
    stamp = read_stamp(fd, told.fileid)
    if size < min(stamp.synced, told.size):
        return Found.DAMAGED, size
    if is_struck and size > stamp.synced:
        size = max(stamp.synced, true_size(fd, told.fileid, size, store.cuts))
    if size == told.size and not is_marked(status):
        return Found.AS_TOLD if size == status.st_size else Found.BEHIND, size
    if stamp.ctime > told.ctime:
        return Found.AHEAD, size
    if size < told.size:
        return Found.SHORTENED if is_struck else Found.AHEAD if is_marked(status) else Found.DAMAGED, size
    # After a kill, contents are as they were left.  After a cut they may be older than what the replicas were told.
    if is_struck and told.store and stamp.ctime < told.ctime:
        if size == told.size and status.st_mtime_ns <= told.ctime + _TICK_NS:  # the mark has come back
            return Found.BEHIND, size
        if told.size == 0 and status.st_mtime_ns <= told.mtime + _TICK_NS:  # other truncations are synced
            return Found.BEHIND, 0
    return Found.AHEAD, size


def as_left(store: ContentStore, told: fattr3) -> fattr3:
    """Return attributes with the size that a power cut has left, so that no program plans with more."""
    if not told.size or told.store != store.identity or not store.cuts.striking(told):
        return told
    fd = None
    with suppress(OSError):  # the open is going to say why
        try:
            fd = store.open(told.fileid)
            found, size = compare(store, told, fd)
            if found is Found.SHORTENED or (
                found is Found.AHEAD and fd is not None and store.cuts.striking(told, os.fstat(fd))
            ):
                return told._replace(size=size, used=size)
        finally:
            if fd is not None:
                os.close(fd)
    return told


def size_of(fd: int | None) -> int:
    """Missing contents have no bytes."""
    return 0 if fd is None else end_of(fd)
