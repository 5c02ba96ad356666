"""Having the kernel open a file again when another mount has changed its size.

The answer to an open cannot carry a size, and sendfile(2), mappings and appends go by the one that the kernel has,
even if it is void.  After ESTALE the kernel asks and tries again, but only once: a second ESTALE reaches the program.
"""

import errno
import functools
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from typing import Any, Final, ParamSpec, TypeVar

import pyfuse3

from qunfs.fuse_client.files import remember

P = ParamSpec("P")
T = TypeVar("T")

_retrying: Final[OrderedDict[int, bool]] = OrderedDict()
"""The threads that have got ESTALE since their last open."""


def part_of_open(handler: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """For the handlers of all requests that an open(2) can make."""

    @functools.wraps(handler)
    async def noting(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return await handler(*args, **kwargs)
        except pyfuse3.FUSEError as error:
            if error.errno == errno.ESTALE and isinstance(args[-1], pyfuse3.RequestContext):
                remember(_retrying, args[-1].pid, True)
            raise

    return noting


def is_first_attempt(thread: int) -> bool:
    """To be asked once for each open.  Threads outside the mount's pid namespace are all 0, so nobody can tell."""
    return not _retrying.pop(thread, False) and thread != 0
