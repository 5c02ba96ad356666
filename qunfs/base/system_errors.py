"""Recognize errors caused by exhausted system resources, and suggest a remedy.

The code that catches an error gives advice about the operation it was attempting.  That advice is misleading when
memory, descriptors or disk space have run out, because any call would have failed.
"""

import errno
import os
import re
import resource
from collections.abc import Iterator
from typing import Final

from qunfs.protocol.model.errors import QunfsError

_OF_DISKS: Final = {
    errno.ENOSPC: "free space there",
    errno.EDQUOT: "raise this user's disk quota, or free space within it",
    errno.EFBIG: "allow larger files (ulimit -f), or use a file system that has them",
    errno.EIO: "check that disk (dmesg), or the log of that mount",
    errno.EROFS: "choose a place that can be written to",
}
_NO_THREAD: Final = "can't start new thread"
_NOT_MAPPED: Final = re.compile("failed to map segment|cannot map zero-fill|cannot allocate memory", re.IGNORECASE)
"""Pattern for the dynamic loader's messages when it cannot map a library into memory."""
_CAUSES_MAX: Final = 16


def is_expected(error: BaseException) -> bool:
    """Return whether an error is an ordinary qunfs, operating system or out-of-memory error, and not a bug."""
    return isinstance(error, QunfsError | OSError) or _lacks_memory(error)


def explained(error: BaseException) -> str | None:
    """Return a message with a remedy if the error comes from a resource shortage or a disk problem, or else None."""
    if _lacks_memory(error):
        if str(error) == _NO_THREAD and _limit(resource.RLIMIT_AS) is None:
            return "no thread can be started; allow more processes (ulimit -u, TasksMax=), or free memory"
        return f"out of memory; {_memory_remedy()}"
    text = str(error)
    if isinstance(error, OSError):
        text = f"{error.filename}: {error.strerror}" if error.filename is not None else str(error.strerror)
    for cause in _causes(error):
        for code, remedy in _remedies(cause).items():
            # Keep the message up to the system's error text, with any file name and closing parenthesis after it. What
            # follows is the advice of the code that caught the error, and is replaced.
            found = re.match(rf"(.*?{re.escape(os.strerror(code))}(: '.*?')?\)?)", text, re.DOTALL)
            if found and os.strerror(code) in str(cause):
                return f"{found[1]}; {remedy}"
    return None


def process_remedy(error: BaseException) -> str | None:
    """Return advice if the error is due to a lack of descriptors, address space or memory, or else None."""
    if isinstance(error, MemoryError):
        return _memory_remedy()
    return next((r for code, r in _process_remedies().items() if os.strerror(code) in str(error)), None)


def _remedies(error: BaseException) -> dict[int, str]:
    """Return the remedies by errno, or none for a QunfsError, which may quote a process with other limits."""
    return {} if isinstance(error, QunfsError) else _process_remedies() | _OF_DISKS


def _process_remedies() -> dict[int, str]:
    """Return the remedies for process limits by errno.  ENFILE comes first, since its text starts with EMFILE's."""
    return {
        errno.ENFILE: "the whole machine has no descriptors left: end programs, or raise fs.file-max",
        errno.EMFILE: "allow more (ulimit -n)",
        errno.ENOMEM: _memory_remedy(),
    }


def _causes(error: BaseException) -> Iterator[BaseException]:
    cause: BaseException | None = error
    for _ in range(_CAUSES_MAX):
        if cause is None:
            return
        yield cause
        cause = cause.__cause__ or cause.__context__  # mypyc drops the "from" clause of a raise.


def _lacks_memory(error: BaseException) -> bool:
    # Require a memory limit, because a library on a noexec mount fails with the same message.
    if isinstance(error, ImportError):
        is_limited = _limit(resource.RLIMIT_AS) or _limit(resource.RLIMIT_DATA)
        return bool(is_limited and _NOT_MAPPED.search(str(error)))
    return isinstance(error, MemoryError) or (isinstance(error, RuntimeError) and str(error) == _NO_THREAD)


def _memory_remedy() -> str:
    if size := _limit(resource.RLIMIT_AS):
        return f"this process may have {size >> 20:,} MiB of address space: allow more (ulimit -v, LimitAS=)"
    if size := _limit(resource.RLIMIT_DATA):
        return f"this process may have {size >> 20:,} MiB of data: allow more (ulimit -d, LimitDATA=)"
    return "free memory on this machine, or add swap"


def _limit(kind: int) -> int | None:
    soft = resource.getrlimit(kind)[0]
    return None if soft == resource.RLIM_INFINITY else soft
