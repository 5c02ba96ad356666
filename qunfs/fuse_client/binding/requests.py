"""What the kernel asks, where pyfuse3 would pass on only a part of it or nothing.

``thread`` is the thread that waits for a request.  It is 0 if nobody waits, or if the caller is outside the mount's pid
namespace.  ``fh`` is the number that the mount has given to an open file or directory.
"""

from dataclasses import dataclass
from typing import NamedTuple

import pyfuse3
import trio


@dataclass(slots=True)
class Read:
    """A request for bytes of a file."""

    fh: int
    thread: int
    offset: int
    size: int


@dataclass(slots=True)
class Change:
    """A request that changes contents.  The user and the group are the thread's, and 0 if nobody waits."""

    fh: int
    thread: int
    uid: int
    gid: int
    offset: int


@dataclass(slots=True)
class Write(Change):
    """A write(2), a part of one, or changed pages of a mapping."""

    data: bytes
    flags: int
    """These are the flags that the descriptor has now."""
    mapped: bool


@dataclass(slots=True)
class Allocate(Change):
    """A call of fallocate(2)."""

    length: int
    mode: int


@dataclass(slots=True)
class Copy(Change):
    """A call of copy_file_range(2).  ``fh`` and ``offset`` are those of the target."""

    source_fh: int
    source_offset: int
    length: int


@dataclass(slots=True)
class Seek:
    """A call of lseek(2) with SEEK_HOLE or SEEK_DATA."""

    fh: int
    offset: int
    finds_hole: bool


@dataclass(slots=True)
class Flush:
    """A call of close(2)."""

    fh: int
    thread: int
    owner: int
    """This stands for the process whose record locks end."""


@dataclass(slots=True)
class LockRequest:
    """A request to test, take or give up a lock."""

    inode: int
    fh: int
    owner: int
    """This stands for a process, or for the open file of an OFD lock or a flock."""
    pid: int
    """This is the process, or for a flock the thread.  It may be 0."""
    kind: int
    """This is F_RDLCK, F_WRLCK or F_UNLCK."""
    start: int
    end: int
    """The range ends before this byte."""
    is_flock: bool
    waits: bool
    context: pyfuse3.RequestContext
    interrupted: trio.Event
    """If the request waits, any signal to its thread sets this.  Only then may it fail with EINTR."""


class Conflict(NamedTuple):
    """A lock that is in the way."""

    kind: int
    start: int
    end: int
    pid: int
