"""Read the path of an open from its caller's memory.

That memory may be a mapping of a file which this very mount has to supply.  So a worker thread reads it, and the
mount goes on serving requests if that takes long.
"""

import mmap
import os
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from qunfs.fuse_client.purposes import path_address

_PATH_MAX: Final = 4096
_BLOCKING_S: Final = 0.002
"""How long the mount blocks for the worker.  Usually that is enough, and it costs far less than a wait in trio."""
_TIMEOUT_S: Final = 1.0


async def path_of_open(thread: int, call: bytes) -> bytes:
    """Return the path that a thread passed to open or openat, or nothing if it cannot be read."""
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
            data = os.pread(fd, mmap.PAGESIZE - address % mmap.PAGESIZE, address)  # Touch no page needlessly.
            if b"\0" not in data:
                data += os.pread(fd, _PATH_MAX, address + len(data))
        finally:
            os.close(fd)
    except (OSError, OverflowError):
        return b""
    return data.partition(b"\0")[0]
