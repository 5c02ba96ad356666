"""open(2) with O_TRUNC, which the kernel may refuse after the mount has answered its OPEN.

Only then does it ask Landlock, and whether the file is a running program.  If it goes on, it makes no SETATTR.  But as
in any truncation it looks for the file's capabilities, and removes them as its last step.  So the mount shows that
thread some, and truncates when they are to be removed.  An error then fails the open.
"""

import errno
import logging
import os
from collections.abc import Mapping
from typing import Final

import pyfuse3

from qunfs.fuse_client.kernel_caches import KernelCaches
from qunfs.fuse_client.kernel_pages import KernelPages
from qunfs.nfs.types import sattr3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import Handle

log = logging.getLogger(__name__)

CAPABILITIES: Final = b"security.capability"
"""The extended attribute."""


class LateTruncations:
    """Those that are due at a mount."""

    def __init__(
        self, handles: Mapping[int, Handle], layer: FileLayer, kernel: KernelCaches, pages: KernelPages
    ) -> None:
        self._handles, self._layer, self._kernel, self._pages = handles, layer, kernel, pages
        self._due: list[Handle] = []

    def flags_for(self, inode: int, flags: int) -> int:
        """With which to open a file: O_PATH keeps the file layer from truncating it."""
        if not flags & os.O_TRUNC:
            return flags
        is_unchecked = flags & os.O_ACCMODE == os.O_RDONLY  # others have got ETXTBSY before
        if is_unchecked and any(handle.executes and handle.file.object == inode for handle in self._handles.values()):
            raise pyfuse3.FUSEError(errno.ETXTBSY)  # the kernel would take the program's pages away before it refuses
        return flags | os.O_PATH

    async def opened(self, handle: Handle) -> None:
        """The kernel is about to drop the file's pages and size, whatever it decides then."""
        if handle.file.handles > 1:
            await self._pages.write_back(handle.file)
        self._kernel.takes_for_empty(handle.file.object)
        self._due.append(handle)

    def due(self, inode: int, thread: int) -> Handle | None:
        """The handle of a thread that is still in its open."""
        for handle in self._due:
            if handle.file.object == inode and handle.thread == thread:
                return handle
        return None

    async def truncate(self, handle: Handle, who: Credentials) -> None:
        """It serves all opens that are under way for the handle's thread: 0 stands for many, and any may be asking."""
        file, was_removed = handle.file, handle.file.removed
        served = [each for each in self._due if each.file is file and each.thread == handle.thread]
        await self._layer.truncate(file, sattr3(size=0), who)
        if file.removed and not was_removed:  # the name may be another file's by now
            raise pyfuse3.FUSEError(errno.ESTALE)
        for each in served:
            self.end(each, is_emptied=True)

    def require_done(self, handle: Handle) -> None:
        """A program writes to the handle, or closes it."""
        if handle in self._due:
            log.error("this kernel has let an open with O_TRUNC succeed without asking for %s", CAPABILITIES.decode())
            raise pyfuse3.FUSEError(errno.EIO)

    def end(self, handle: Handle, *, is_emptied: bool = False) -> None:
        """The file is truncated, or the kernel has refused."""
        if handle in self._due:
            self._due.remove(handle)
            self._kernel.decided(handle.file.object, is_emptied=is_emptied)
