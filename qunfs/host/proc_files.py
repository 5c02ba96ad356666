"""Read the files in /proc of the programs that use a mount.  No other module of the mount does.

A read must not need a lock that a program holds while it waits for the mount.  These are the locks that can sleep, by
fs/proc/base.c, array.c and fd.c of Linux 6.1 and 6.12:

=========================  ========================================================================================
``syscall``, ``stack``     ``exec_update_lock``, and the caller's ``mmap_lock`` if Yama refuses.  ``syscall`` also
                           waits until a thread that is falling asleep has left the processor.
``io``, ``stat``, ``exe``  ``exec_update_lock``
``mem``                    as ``stack``, and ``mmap_lock``; a page fault may send a request to this mount
``status``                 none, but if the process exits meanwhile, the reader is left to unmap its memory, and so
                           to wait for the write-back of its pages.  The same holds for ``stat``.
``fdinfo``                 none for the first argument of a call that writes: a file, pipe, socket or ring
``comm``, ``*id_map``      none
``schedstat``              none, so the event loop may read that of any thread
=========================  ========================================================================================

execve holds ``exec_update_lock`` while it unmaps the old program and, before September 2026, while it closes
descriptors.  The only requests that it sends meanwhile are FLUSH and the write-back of pages.  It takes the lock after
all other threads of the process have ended.  So while a thread waits for the reply to any other request, its process
neither holds the lock nor exits.  This needs FUSE's write-back cache to be off.  With ``-o asyncdio``, a thread need
not wait for a direct READ, nor for a direct WRITE within the file's size, but unmapping its memory does.  Hence:

* The event loop reads only the files of a thread that is sure to be waiting, and never ``mem``.
* Every other read runs in a worker thread (:func:`start_read`), and the mount stops waiting for it after a time.

Before Linux 5.7 these files took ``cred_guard_mutex``, which execve holds from its first LOOKUP on.  The lock has had
today's form since ``OLDEST_KERNEL``, and on older kernels the mount inspects no caller.

*Yama* is the Linux security module that restricts ptrace(2), and with it some of these files.
"""

import mmap
import os
from collections import OrderedDict
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

import trio

OLDEST_KERNEL: Final = (5, 11)


_BYTES: Final = 4096
_KEPT_OPEN_MAX: Final = 16
_kept_open: Final[OrderedDict[str, int]] = OrderedDict()
"""A cache of descriptors for recently opened files in /proc.  Opening one costs more than reading it."""

_NEED_PTRACE: Final = ("/syscall", "/stack")
"""The files, besides ``mem``, that Yama guards."""
_SETTINGS: Final = "/proc/sys/kernel"
_CAP_SYS_PTRACE: Final = 1 << 19
_BLOCKING_S: Final = 0.002
"""Time for which the event loop blocks on a thread that reads.  This usually suffices, and is cheaper than a wait."""
_STUCK_S: Final = 1.0
_stuck: Final[dict[str, Future[bytes]]] = {}
"""The reads, by path, that had not returned after ``_STUCK_S``."""


def read_proc(path: str) -> bytes:
    """Return the first 4 KiB of a file in /proc, or ``b""`` if it cannot be read.  Call this from the event loop."""
    if path.endswith(_NEED_PTRACE) and not may_trace():
        return b""
    if (fd := _kept_open.get(path)) is not None:
        try:
            return os.pread(fd, _BYTES, 0)
        except OSError:  # The thread has exited, and its id may have been reused.
            os.close(_kept_open.pop(path))
    try:
        _kept_open[path] = fd = os.open(path, os.O_RDONLY)
        if len(_kept_open) > _KEPT_OPEN_MAX:
            os.close(_kept_open.popitem(last=False)[1])
        return os.pread(fd, _BYTES, 0)
    except OSError:
        return b""


def read_whole(path: str | Path) -> bytes:
    """Return all of a file in /proc that Yama does not guard, or ``b""`` if it cannot be read."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.readall()
    except OSError:
        return b""


def read_string(thread: int, address: int) -> bytes:
    """Return a string of up to 4 KiB from a thread's memory, or ``b""``.  The caller has checked :func:`may_trace`."""
    try:
        with open(f"/proc/{thread}/mem", "rb", buffering=0) as memory:
            # Stop at the page boundary, so as not to fault in the next page unnecessarily.
            data = os.pread(memory.fileno(), mmap.PAGESIZE - address % mmap.PAGESIZE, address)
            if b"\0" not in data:
                data += os.pread(memory.fileno(), _BYTES, address + len(data))
    except OSError, OverflowError:
        return b""
    return data.partition(b"\0")[0]


def is_shown(thread: int) -> bool:
    """Return whether /proc shows a thread."""
    return os.access(f"/proc/{thread}/status", os.R_OK)


def may_read_exit_code(folder: Path) -> bool:
    """Return whether a thread's ``stat`` has its real exit code.  Without ptrace permission, that reads as 0."""
    try:
        os.readlink(folder / "exe")
    except PermissionError:
        return False
    except OSError:  # The thread has already released its executable.
        return True
    return True


def may_trace() -> bool:
    """Return False if Yama would refuse to let this process trace others.  Its setting can change at any time."""
    if not _may_have_yama():
        return True
    scope = read_proc(f"{_SETTINGS}/yama/ptrace_scope")[:1]
    return scope == b"0" or (scope in (b"1", b"2") and _has_ptrace_capability())


@cache
def _may_have_yama() -> bool:
    return os.path.exists(f"{_SETTINGS}/yama") or not os.path.exists(_SETTINGS)


@cache
def _has_ptrace_capability() -> bool:
    effective = read_whole("/proc/self/status").partition(b"\nCapEff:")[2].partition(b"\n")[0]
    return bool(int(effective or b"0", 16) & _CAP_SYS_PTRACE)


def start_read[T](read: Callable[[], T], default: T, blocking_s: float | None = None) -> Future[T]:
    """Run a read that may block in a worker thread, and wait briefly for it.  Without a thread, give ``default``."""
    result: Future[T] = Future()
    try:
        trio.lowlevel.start_thread_soon(read, lambda outcome: result.set_result(outcome.unwrap()))
    except RuntimeError:
        result.set_result(default)
    with suppress(TimeoutError):
        result.result(blocking_s or _BLOCKING_S)
    return result


def read_unless_stuck(path: str) -> bytes:
    """Like :func:`read_proc`, for a thread that may be in execve.  Return ``b""`` if the read is stuck."""
    if path.endswith(_NEED_PTRACE) and not may_trace():
        return b""
    result = _stuck.pop(path, None)
    if result is None or result.done():
        result = start_read(lambda: read_whole(path), b"", _STUCK_S)
    if result.done():
        return result.result()
    _stuck[path] = result
    return b""


async def read_within[T](timeout_s: float, read: Callable[[], T], default: T) -> T:
    """Return the result of a read that may block, or ``default`` after the timeout.  The event loop runs meanwhile."""
    result = start_read(read, default)
    if not result.done():
        with trio.move_on_after(timeout_s):
            while not result.done():  # noqa: ASYNC110 - this is rare
                await trio.sleep(_BLOCKING_S)
    return result.result() if result.done() else default
