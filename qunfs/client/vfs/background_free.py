"""Free the disk blocks of removed content files in a background thread, so that the request loop does not block.

The thread only gets files that have already left the contents folder's ``data/`` (see content_store.py), so its lag
affects nothing but the free space.  A request that queries the free space, or runs out of it, waits for the thread.

A small file that was never synced is unlinked at once, since waking a thread costs more.  If the kernel has written it
out by itself, that blocks the request loop briefly.

Truncations use threads too, and reads during one end at the new size.  Punching a hole blocks the request loop.
"""

import errno
import logging
import os
import resource
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final

import trio

log = logging.getLogger(__name__)

NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)

BEHIND_MAX: Final = 1024
"""Maximum number of jobs queued for the freeing thread, each of which may hold a descriptor.  More removals block."""


class BackgroundFreer:
    """The background thread that frees disk space for one contents folder.

    Outside :meth:`running` there is no request loop to protect, so jobs run synchronously.
    """

    def __init__(self) -> None:
        self._thread: ThreadPoolExecutor | None = None
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._last: deque[Future[None]] = deque(maxlen=min(BEHIND_MAX, descriptors // 8))
        """The most recently queued jobs, oldest first.  They run in order, so the last one finishes last."""

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the thread for the duration of the block, and wait for its remaining jobs on exit."""
        with ThreadPoolExecutor(1, "freeing") as self._thread:
            try:
                yield
            finally:
                self._thread = None

    def later(self, job: Callable[..., None], *arguments: object) -> None:
        """Queue a job for the thread, blocking first if the queue is full."""
        if self._thread is None:
            job(*arguments)
            return
        if len(self._last) == self._last.maxlen:
            self._last[0].result()
        self._last.append(self._thread.submit(_run_logging_errors, job, *arguments))

    async def now(self, job: Callable[..., None], fd: int, *arguments: object) -> None:
        """Run a job such as a truncation in a worker thread, and wait for it.

        The job gets a duplicate of ``fd``, so the original may be closed meanwhile.
        """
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
        """Wait until the thread has finished all jobs queued so far."""
        if self._last and not self._last[-1].done():
            await trio.to_thread.run_sync(self._last[-1].result, abandon_on_cancel=True)

    def with_space[**P, T](self, job: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
        """Run a job that needs disk space.  If the disk is full, block until the queued jobs finish and retry once."""
        try:
            return job(*arguments, **options)
        except OSError as error:
            if error.errno not in NO_SPACE or not self._last:
                raise
        self._last[-1].result()
        self._last.clear()
        return job(*arguments, **options)


def _run_logging_errors(job: Callable[..., None], *arguments: object) -> None:
    try:
        job(*arguments)
    except OSError as error:
        log.warning("contents of a removed object may stay in the contents folder until its next mount: %s", error)
