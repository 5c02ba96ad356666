"""Read the path argument of an unlink from the calling process's memory."""

from functools import partial
from typing import Final

from qunfs.fuse_client.caller_syscalls import path_address
from qunfs.host.proc_files import may_trace, read_string, read_within

_TIMEOUT_S: Final = 1.0


async def path_of_call(thread: int, call: bytes) -> bytes:
    """Return the path that a thread passed to unlink(2), or ``b""`` if it cannot be read."""
    address = path_address(call)
    if not address or not may_trace():
        return b""
    return await read_within(_TIMEOUT_S, partial(read_string, thread, address), b"")
