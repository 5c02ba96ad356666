"""Freeing the blocks of contents may wait for the disk, so no request loop does it: one thread does.

Only files that have left ``data`` are handed over, so the lag shows in nothing but the disk's room.  Whoever asks for
that room, or finds none, waits for the thread.
"""

import errno
import logging
import os
import resource
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final, ParamSpec, TypeVar

import trio

log = logging.getLogger(__name__)

NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT)

BEHIND_MAX: Final = 1024
"""So many files may wait for the thread, each perhaps with a descriptor.  The next removal waits for the first."""

_P = ParamSpec("_P")
_T = TypeVar("_T")


class Freeing:
    """The thread of one contents folder.  Outside :meth:`running` there is no request loop, and all is done at once."""

    def __init__(self) -> None:
        self._thread: ThreadPoolExecutor | None = None
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._last: deque[Future[None]] = deque(maxlen=min(BEHIND_MAX, descriptors // 8))

    @contextmanager
    def running(self) -> Iterator[None]:
        """Have the thread work within the block, and finish at its end."""
        with ThreadPoolExecutor(1, "freeing") as self._thread:
            try:
                yield
            finally:
                self._thread = None

    def later(self, job: Callable[..., None], *arguments: object) -> None:
        """Have the thread run a job after those that it has."""
        if self._thread is None:
            job(*arguments)
            return
        if len(self._last) == self._last.maxlen:
            self._last[0].result()
        self._last.append(self._thread.submit(_attempt, job, *arguments))

    async def now(self, job: Callable[..., None], fd: int, *arguments: object) -> None:
        """Wait for a job on contents that stay, such as a truncation.  Their descriptor may be closed meanwhile."""
        copy = None
        if self._thread is not None:
            with suppress(OSError):  # Without a free descriptor the job runs in the request loop.
                copy = os.dup(fd)
        if copy is None:
            job(fd, *arguments)
            return
        try:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(job, copy, *arguments)
        finally:
            os.close(copy)

    async def finished(self) -> None:
        """Wait until all that was handed over so far is free."""
        if self._last and not self._last[-1].done():
            await trio.to_thread.run_sync(self._last[-1].result, abandon_on_cancel=True)

    def with_room(self, job: Callable[_P, _T], *arguments: _P.args, **options: _P.kwargs) -> _T:
        """Run a job that needs room.  If it finds none, block until the thread has finished, and run it once more."""
        try:
            return job(*arguments, **options)
        except OSError as error:
            if error.errno not in NO_ROOM or not self._last:
                raise
        self._last[-1].result()
        self._last.clear()
        return job(*arguments, **options)


def _attempt(job: Callable[..., None], *arguments: object) -> None:
    try:
        job(*arguments)
    except OSError as error:
        log.warning("contents of a removed object may stay in the contents folder until its next mount: %s", error)
