"""What the kernel has of a mount's files, as far as the mount can tell: the file layer's hook."""

import os
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass

from qunfs.base.recent import remember
from qunfs.blocks.draft import Version
from qunfs.fuse_client.append_calls import Part
from qunfs.nfs.types import nfsstat3
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.kernel import Kernel
from qunfs.vfs.open_file import Handle, OpenFile
from qunfs.vfs.roots import is_replicated, root_ctime


@dataclass(slots=True)
class Size:
    """Bounds for the size that the kernel has: it ignores an answer if it has heard of the file since it asked."""

    least: int
    most: int
    own: int = 0
    """What it has had at least since before the write at hand: ``least`` without what the mount has raised."""
    news: int = 0
    """Counts what it hears."""
    drops: int = 0
    """Under way: it may hear of them at any moment."""
    given: int = 1
    """Counts the answers that leave it with attributes or pages."""
    dropped: int = 0
    """So many of those it has been made to forget."""
    is_read: bool = False
    """Whether it has read pages since an append last had them dropped."""
    followers: int = 0
    """Reads that wait for appends to be committed.  They keep the last page locked, so it has no zeros to drop."""
    part: Part | None = None
    """The last append, if it may have cut the call behind that."""

    @property
    def is_blank(self) -> bool:
        """Whether it has nothing to forget.  To tell it so all the same would make it ignore the next size."""
        return self.dropped == self.given

    def lower(self, size: int) -> None:
        """It may take this size."""
        self.least, self.own = min(self.least, size), min(self.own, size)


class KernelCaches(Kernel):
    """Of one mount."""

    orders_writes = True
    files: Files
    """It is set afterwards, because it has this hook."""

    def __init__(self, void: Callable[[int], None], *, shared: bool = False) -> None:
        """``void`` invalidates attributes.  ``shared``: whether other mounts can change open files."""
        self._void, self._shared = void, shared
        self._sizes: OrderedDict[int, Size] = OrderedDict()
        self._longer: set[int] = set()
        """Files that have grown without the kernel, until it is told of their attributes."""
        self.outdated: list[int] = []
        """Files of which it has pages that lack a direct write.  It must not take their new size before those go."""
        self._paged: OrderedDict[int, Version] = OrderedDict()
        """The version of which the kernel has pages, where it is certain that it has no others."""

    # --- attributes and sizes -----------------------------------------------------------------------------------------

    def size_of(self, obj: int) -> Size:
        """Of replicated contents."""
        if obj not in self._sizes:
            remember(self._sizes, obj, Size(0, 0))
        return self._sizes[obj]

    def lags(self, file: OpenFile) -> bool:
        """Whether an open file may be longer than the kernel knows."""
        if file.replicated is None or self.size_of(file.object).least >= file.size:
            return False
        return file.handles > 0 and is_replicated(file) and root_ctime(file) is not None

    def answered(self, obj: int, size: int, /) -> bool:
        self._longer.discard(obj)
        if obj in self.outdated:
            self.invalidate(obj)  # so that it ignores the answer
        if not self._shared:
            return True
        had, file = self._sizes.get(obj), self.files.find(obj)
        if had is None and (file is None or not file.handles or not size):
            remember(self._sizes, obj, Size(size, size, size))
            return True
        had = self.size_of(obj)
        self._sizes.move_to_end(obj)
        had.lower(size)
        had.most = max(had.most, size)
        lags = size > had.least and file is not None and self.lags(file)
        if had.most > size and not lags and file is not None and file.handles and file.replicated is not None:
            return False  # so there is no reason to disturb it while it takes the smaller size
        had.given += 1
        if lags:
            self.invalidate(obj)  # so that it ignores the answer: kernel_pages.py says why
        return True

    def invalidate(self, obj: int, /) -> None:
        if had := self._sizes.get(obj):
            if had.is_blank:
                return
            had.news += 1
        self._void(obj)

    def grew(self, obj: int, /) -> None:
        self._longer.add(obj)

    def truncated(self, obj: int, size: int, /) -> None:
        had = self.size_of(obj)
        had.least = had.most = had.own = size

    def forget(self, obj: int, /) -> None:
        self._sizes.pop(obj, None)
        self._longer.discard(obj)
        self._paged.pop(obj, None)

    # --- writes -------------------------------------------------------------------------------------------------------

    def is_append(self, file: OpenFile, offset: int, flags: int) -> bool:
        """By the descriptor's flags.  They do not show RWF_NOAPPEND, but an offset below the kernel's size does."""
        if not flags & os.O_APPEND:
            return False
        if file.replicated is not None:
            return offset >= self.size_of(file.object).own
        may_lag = file.local.mended_from is not None or file.object in self._longer
        return may_lag or offset >= file.size or not self.files.is_here(file.known)

    def written(self, obj: int, end: int, /) -> None:
        had = self.size_of(obj)
        had.news += 1
        had.given += 1
        if end > had.own:
            had.own, had.least, had.most = end, max(had.least, end), max(had.most, end)

    def misplaced(self, file: OpenFile, /) -> None:
        if file.replicated is not None:
            file.replicated.rebases += 1
            self._paged.pop(file.object, None)
        self.invalidate(file.object)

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
