"""Keep the cached pages of open files no older than the attribute timeout.

The kernel can check them itself (FUSE_CAP_AUTO_INVAL_DATA), but not for mappings, and only by size and mtime, which the
mount's own writes change too.  Without that option it serves cached pages unchecked.  So the mount polls the files that
have cached pages, and drops the pages if another client has changed a file or the replicas have not replied in time.

* The mount polls open, undelegated files in batches, after about 0.4 of the attribute timeout.  It drops a file's pages
  if the contents have changed, or if no poll has confirmed them within the timeout.  A drop disturbs reads in progress,
  so it waits for a pause in them while the timeout allows.
* It also drops them after an idle minute, plus a minute per MiB, so that idle files do not cause polls and write-back
  flushes forever.
* A READ first renews expired attributes.  A GETATTR that shows a change first merges it with uncommitted writes, and
  drops the pages.
* With an attribute timeout below 1 s, the mount polls as if it were 1 s, and leaves the kernel's check on, so a polled
  file's READ renews nothing.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from qunfs.client.vfs.change_check import ChangeCheck, may_have_changed
from qunfs.client.vfs.errors import FAILURES
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.open_file import OpenFile
from qunfs.fuse_client.kernel_caches import KernelCaches, WatchedFile
from qunfs.fuse_client.page_cache import PageCacheIO
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3

TIMEOUT_MIN_S: Final = 1.0
"""The shortest attribute timeout that the mount enforces by polling, since polls would otherwise be too frequent.

With a shorter timeout, the kernel also checks the attributes before each read.
"""
TICK_S: Final = 0.1
"""Interval for checking which files are due for a poll or a drop of their pages."""
_POLL_AFTER: Final = 0.35
"""Fraction of the attribute timeout after which a file is polled.  The rest is left for the reply."""
IDLE_S: Final = 60.0
_IDLE_BYTES_PER_S: Final = 16 * 1024
"""An idle file is polled for ``IDLE_S`` plus one second per this many bytes.  After that, rereading it is cheaper."""


class PageCacheRevalidator:
    """The background task that polls the replicas for changes to open files whose pages the kernel has cached."""

    def __init__(
        self, service: MetadataService, files: FileTable, kernel: KernelCaches, pages: PageCacheIO, timeout_s: float
    ) -> None:
        self._service = service
        self._files = files
        self._kernel = kernel
        self._pages = pages
        self._timeout_s = timeout_s
        self._now = files.inodes.now
        self._check = ChangeCheck(service)
        self._polling: set[OpenFile] = set()

    async def run(self) -> None:
        """Poll until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                self._check.keep_only({file.object for file in self._kernel.watched})
                await self._kernel.wait_for_watched()
                await trio.sleep(TICK_S)
                self._tick(nursery)

    def _tick(self, nursery: trio.Nursery) -> None:
        now = self._now()
        due = dict[int, OpenFile]()
        for file, watch in list(self._kernel.watched.items()):
            if (file.removed or self._is_unchanged_delegation(file)) and not file.may_have_old_pages:
                watch.confirmed = now
            if self._has_expired(file, watch, now):
                self._kernel.unwatch(file)  # The next READ checks the attributes itself.
                nursery.start_soon(self._while_open, self._pages.refresh, file)
            elif now >= watch.confirmed + _POLL_AFTER * self._timeout_s and file not in self._polling:
                due[file.object] = file
        self._polling.update(due.values())
        for batch in self._service.batches(due):
            nursery.start_soon(self._poll, [due[obj] for obj in batch], nursery)

    def _is_unchanged_delegation(self, file: OpenFile) -> bool:
        """Return whether the file is delegated to this mount, and has been since its pages were last confirmed."""
        lease = self._files.write_back.lease_on(file.object)
        return bool(lease) and lease == self._kernel.watched[file].lease

    def _has_expired(self, file: OpenFile, watch: WatchedFile, now: float) -> bool:
        """Return whether to drop a file's pages now, because they are stale, unconfirmed for too long, or idle."""
        is_idle = now > watch.used + IDLE_S + file.known.size / _IDLE_BYTES_PER_S
        is_late = now + TICK_S >= watch.confirmed + self._timeout_s
        if file.may_have_old_pages:  # A drop wastes the reads that it meets, so wait for a pause if there is time.
            return is_late or now >= watch.used + TICK_S
        return is_idle or (is_late and not self._files.write_back.lease_on(file.object))

    async def _poll(self, files: list[OpenFile], nursery: trio.Nursery) -> None:
        """Check a batch of files for changes, and start refetching those that have any."""
        asked = self._now()
        leases = {file: self._files.write_back.lease_on(file.object) for file in files}
        shared = [file for file in files if not leases[file]]

        def take(found: dict[int, fattr3 | None]) -> None:
            for file in files:
                if file.object in found:
                    self._polling.discard(file)
                    if self._confirm(file, found[file.object], asked, leases[file]):
                        self._polling.add(file)
                        nursery.start_soon(self._refetch, file)

        found = await self._check.attributes(shared) if shared else {}
        take(found)
        files = [file for file in files if file.object not in found]
        if files:
            try:
                take(await self._service.attributes_of(files[0].opener, [file.object for file in files]))
            except FAILURES:  # The pages expire, and the next read gets the error.
                self._polling.difference_update(files)

    def _confirm(self, file: OpenFile, attributes: fattr3 | None, asked: float, lease: bytes) -> bool:
        """Record the result of a poll, and return whether the file has to be fetched anew."""
        if attributes is None:  # Nobody can change a removed file.
            self._kernel.unwatch(file)
        elif may_have_changed(file, attributes):
            # If a commit holds the file's mutex, the change may be this mount's own, whose reply has not arrived yet.
            return not file.lock.locked()
        elif file in self._kernel.watched and not file.may_have_old_pages:
            watch = self._kernel.watched[file]
            self._files.cache(attributes, asked)
            watch.confirmed = max(watch.confirmed, asked)
            watch.lease = lease
        return False

    async def _refetch(self, file: OpenFile) -> None:
        """Refetch a file that a poll found changed, and record the result."""
        asked = self._now()
        await self._while_open(lambda file: self._pages.layer.contents.fetch(file, file.opener), file)
        self._polling.discard(file)
        fresh = self._files.inodes.fresh(file.object)
        if fresh and fresh[1] >= asked:
            self._confirm(file, *fresh, b"")

    async def _while_open(self, action: Callable[[OpenFile], Awaitable[None]], file: OpenFile) -> None:
        if file.handles:
            with suppress(*FAILURES), self._files.using(file.object):
                await action(file)
