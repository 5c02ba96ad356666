"""Read the path argument of an open(2) from the calling process's memory.

That memory may be a mapping of a file on this mount, so reading it can cause a FUSE request.  A worker thread therefore
does the read, and the mount continues to serve requests if it is slow.
"""

import mmap
import os
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from qunfs.fuse_client.caller_syscalls import path_address

_PATH_MAX: Final = 4096
_BLOCKING_S: Final = 0.002
"""Time for which the event loop blocks on the thread that reads the path.

This usually suffices, and is far cheaper than a trio wait.
"""
_TIMEOUT_S: Final = 1.0


async def path_of_open(thread: int, call: bytes) -> bytes:
    """Return the path that a thread passed to open or openat, or ``b""`` if it cannot be read."""
    if not (address := path_address(call)):
        return b""
    path: Future[bytes] = Future()
    try:
        reading = partial(_read_string, thread, address)
        trio.lowlevel.start_thread_soon(reading, lambda outcome: path.set_result(outcome.unwrap()))
    except RuntimeError:  # No thread can be started.
        return b""
    with suppress(TimeoutError):
        return path.result(_BLOCKING_S)
    with trio.move_on_after(_TIMEOUT_S):
        while not path.done():  # noqa: ASYNC110 - this is rare
            await trio.sleep(_BLOCKING_S)
    return path.result() if path.done() else b""


def _read_string(thread: int, address: int) -> bytes:
    try:
        fd = os.open(f"/proc/{thread}/mem", os.O_RDONLY)
        try:
            # Stop at the page boundary, so as not to fault in the next page unnecessarily.
            data = os.pread(fd, mmap.PAGESIZE - address % mmap.PAGESIZE, address)
            if b"\0" not in data:
                data += os.pread(fd, _PATH_MAX, address + len(data))
        finally:
            os.close(fd)
    except (OSError, OverflowError):
        return b""
    return data.partition(b"\0")[0]
