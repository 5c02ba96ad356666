"""What the kernel has of a mount's files, as far as the mount can tell: the file layer's hook."""

import mmap
from collections import OrderedDict
from collections.abc import Callable

import trio

from qunfs.base.recent import remember
from qunfs.blocks.draft import Version
from qunfs.fuse_client.interrupts import interruptible
from qunfs.fuse_client.kernel_sizes import KernelSizes
from qunfs.fuse_client.mapped import is_write_back
from qunfs.fuse_client.reopening import NoReopenings, Reopenings
from qunfs.nfs.types import nfsstat3
from qunfs.vfs.errors import StatusError
from qunfs.vfs.kernel import Kernel
from qunfs.vfs.open_file import Handle


class KernelCaches(Kernel):
    """Of one mount."""

    orders_writes = True

    def __init__(self, void: Callable[[int], None], nursery: trio.Nursery | None = None) -> None:
        """``void`` invalidates attributes.  There is a ``nursery`` where other mounts can change open files."""
        self.sizes = KernelSizes()
        self._follows_sizes = nursery is not None
        self.reopenings = NoReopenings(void) if nursery is None else Reopenings(self.sizes, void, nursery)
        self._longer: set[int] = set()
        """Files that have grown without the kernel, until it is told of their attributes."""
        self._paged: OrderedDict[int, Version] = OrderedDict()
        """The version of which the kernel has pages, where it is certain that it has no others."""

    def waiting(self, handle: Handle, /) -> interruptible:
        return interruptible(handle.thread)

    # --- attributes and sizes -----------------------------------------------------------------------------------------

    def answered(self, obj: int, size: int, /) -> None:
        self._longer.discard(obj)
        if self._follows_sizes:
            self.sizes.answered(obj, size)

    def invalidate(self, obj: int, /) -> None:
        self.reopenings.void(obj)

    def grew(self, obj: int, /) -> None:
        self._longer.add(obj)

    def truncated(self, obj: int, size: int, /) -> None:
        self.sizes.certain(obj, size)

    def forget(self, obj: int, /) -> None:
        self.sizes.forget(obj)
        self._longer.discard(obj)
        self._paged.pop(obj, None)

    # --- writes: the kernel appends at the end that it knows ----------------------------------------------------------

    def place(self, handle: Handle, offset: int, size: int, end: int, /) -> int:
        obj, replicated = handle.file.object, handle.file.replicated
        if replicated is None:
            if not _is_local_append(handle, offset, end):
                return offset
        else:
            is_misplaced = handle.appends and offset != end and self._is_append(handle, offset, end, replicated.rebases)
            self.sizes.written(obj, offset + size)
            if not is_misplaced:
                return offset
            replicated.rebases += 1  # the kernel went by a size from before another mount's commit
            self._paged.pop(obj, None)
        self.invalidate(obj)
        return end

    def _is_append(self, handle: Handle, offset: int, end: int, rebases: int) -> bool:
        """Requests do not say it: fcntl(2) can take O_APPEND away, and pages of a mapping come by any descriptor."""
        obj = handle.file.object
        kernel_size = self.sizes.likely(obj)
        if offset == kernel_size or offset > end:
            return True
        may_be_behind = kernel_size is None or handle.rebases != rebases or self.sizes.may_end_at(obj, offset)
        return may_be_behind and not (handle.can_map and offset % mmap.PAGESIZE == 0)

    def leaves_time(self, handle: Handle, offset: int, size: int, end: int, /) -> bool:
        return is_write_back(handle.file, handle.credentials, end, offset, size)

    # --- pages: size and mtime, by which the kernel goes, can stay the same when replicated contents change -----------

    def opened(self, handle: Handle, /) -> None:
        obj, replicated = handle.file.object, handle.file.replicated
        if handle.appends and obj in self._longer:
            raise StatusError(nfsstat3.NFS3ERR_STALE)  # makes the kernel look for the end again, and open again
        if replicated is not None:
            handle.keeps_pages, handle.rebases = self._paged.get(obj) == replicated.draft.base, replicated.rebases

    def released(self, handle: Handle, /) -> None:
        file, replicated = handle.file, handle.file.replicated
        if replicated is None:
            return
        if not file.dirty:
            if handle.rebases == replicated.rebases:  # its open has dropped any bad pages, which is certain only now
                remember(self._paged, file.object, replicated.draft.base)
        elif file.handles == 1:  # the commit has failed: the kernel knows more than is so
            self._paged.pop(file.object, None)
            self.invalidate(file.object)

    def followed(self, obj: int, version: Version, /) -> None:
        if self._paged.get(obj) != version:
            self._paged.pop(obj, None)

    def committed(self, obj: int, version: Version, /) -> None:
        if obj in self._paged:
            self._paged[obj] = version


def _is_local_append(handle: Handle, offset: int, end: int) -> bool:
    """Whether the kernel takes an offset for the end, going by a size that has changed without it.

    Otherwise, below the end, these are pages of a mapping, which it writes back by any descriptor.
    """
    before = handle.file.local.mended_from
    return offset > end or (before is not None and before <= offset and offset % mmap.PAGESIZE != 0)
