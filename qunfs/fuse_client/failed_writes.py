"""Undo the kernel's side effects of failed and short writes.

The kernel copies a buffered write into the page cache before sending it, and may keep those bytes whatever the reply.
After a failed direct write, it truncates the file to its cached size, which would cut off data that other mounts have
appended.  That SETATTR looks like one from ftruncate(2), so the mount tells them apart by the caller's system call or
by the result of the last write.
"""

import errno
import os
from contextlib import suppress
from typing import Final

import pyfuse3

from qunfs.fuse_client.binding.handlers import Answer, T, Write
from qunfs.fuse_client.caller_syscalls import SyscallKind, wait_for_purpose
from qunfs.fuse_client.page_cache import KernelCaches, PageCacheIO
from qunfs.vfs.errors import FAILURES
from qunfs.vfs.files import FileTable
from qunfs.vfs.open_file import Handle, OpenFile

_MAY_TRUNCATE: Final = (SyscallKind.USES, SyscallKind.OPENS, SyscallKind.CLAIMS)


class FailedWrites:
    """A wrapper for requests that change file contents, which cleans up the kernel's caches if they fail."""

    def __init__(self, files: FileTable, kernel: KernelCaches, pages: PageCacheIO) -> None:
        self._files, self._kernel, self._pages = files, kernel, pages
        self._failed: set[Handle] = set()
        """The handles whose last write was a direct write that failed."""
        self._rolled_back: set[Handle] = set()
        """The handles whose last truncation followed such a write, so that the next one is the program's own."""
        self._mapped_errors: dict[OpenFile, Exception] = {}
        """Errors from writing back mmap pages that no fsync or close has reported yet."""

    async def write(self, handle: Handle, request: Write, is_direct: bool, writing: Answer[int]) -> int:
        """Await a write, and drop the kernel's cached pages for any bytes that were not written."""
        file, end = handle.file, request.offset + len(request.data)
        try:
            written = await writing
        except Exception as error:
            if request.mapped:
                # Mapped pages can be dropped only after the reply.  An error would end msync at once, so report
                # success.  The FSYNC that follows drops the pages and fails.
                self._mapped_errors[file] = error
                self._kernel.misplaced(file)
            elif is_direct or request.flags & os.O_DIRECT:
                self._failed.add(handle)
            await self._pages.drop_written(file, request.offset, end)
            if request.mapped:
                return len(request.data)
            raise
        if (self._failed or self._rolled_back) and not request.mapped:
            self._forget(handle)
        if written < len(request.data):
            await self._pages.drop_written(file, request.offset + written, end)
        return written

    def sync(self, handle: Handle, syncing: Answer[None]) -> Answer[None]:
        """Wrap an fsync or close so that it also reports an earlier failed mmap write, as the kernel would."""
        error = self._mapped_errors.pop(handle.file, None) if handle.writes else None
        return syncing if error is None else self._sync_and_fail(handle.file, syncing, error)

    async def _sync_and_fail(self, file: OpenFile, syncing: Answer[None], error: Exception) -> None:
        with suppress(*FAILURES):
            await syncing
        await self._pages.drop_all(file)
        raise error

    async def change_range(self, file: OpenFile, changing: Answer[T], *, keeps_size: bool = False) -> T:
        """Await an fallocate or a copy, and drop the file's cached pages if it fails.

        After a failure the kernel keeps its pages and size, although part of the range may have changed.
        """
        had = self._kernel.size_of(file.object)
        least, own = had.least, had.own
        try:
            return await changing
        except Exception:
            keeps_size = True
            await self._pages.drop_all(file)
            raise
        finally:
            if keeps_size:  # The mount made these writes internally, so the kernel's size has not grown.
                had.least, had.own = min(had.least, least), min(had.own, own)

    async def refuse_rollback(self, handle: Handle, size: int, thread: int, *, has_o_direct: bool = False) -> bool:
        """Raise EIO if a truncation may be the kernel's rollback of a failed write.  The kernel ignores that error.

        Return True if the caller's intent is unknown but the file already has this size, so there is nothing to do.
        Return False if the truncation should proceed.
        """
        file, has_failed = handle.file, handle in self._failed
        may_hide_write = has_o_direct and handle not in self._rolled_back
        self._forget(handle)
        if has_failed:
            self._rolled_back.add(handle)
        if not self._may_be_kernels_size(file, size):
            return False
        if may_hide_write and file.replicated is not None:  # A write from a bad address fails without any request.
            has_failed |= size >= self._kernel.size_of(file.object).least
        if (purpose := await wait_for_purpose(thread)) is not SyscallKind.WRITES:
            if purpose in _MAY_TRUNCATE or not has_failed:
                return False
            await self._pages.fetch(handle)
            if file.size == size:
                return True
        raise pyfuse3.FUSEError(errno.EIO)

    def _may_be_kernels_size(self, file: OpenFile, size: int) -> bool:
        if file.replicated is None:
            return size == file.size or not self._files.is_here(file.known) or self._kernel.is_longer(file.object)
        had = self._kernel.size_of(file.object)
        return had.own <= size <= max(had.most, file.size)

    def _forget(self, handle: Handle) -> None:
        self._failed.discard(handle)
        self._rolled_back.discard(handle)

    def released(self, handle: Handle) -> None:
        self._forget(handle)
        if handle.file.handles == 1:
            self._mapped_errors.pop(handle.file, None)
