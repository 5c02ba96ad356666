"""open(2) with O_RDONLY and O_TRUNC, which the kernel may refuse after the mount has answered its OPEN.

Only then does it ask Landlock, and whether the file is a running program.  If it goes on, it makes no SETATTR.  But as
in any truncation it looks for the file's capabilities, and removes them as its last step.  So the mount shows that
thread some, and truncates when they are to be removed.  An error then fails the open.
"""

import errno
import os
from collections.abc import Mapping
from typing import Final

import pyfuse3

from qunfs.vfs.open_file import Handle

CAPABILITIES: Final = b"security.capability"
"""The extended attribute."""


class LateTruncations:
    """Those that are due at a mount."""

    def __init__(self, handles: Mapping[int, Handle]) -> None:
        self._handles = handles
        self._due: set[Handle] = set()

    def flags_for(self, inode: int, flags: int) -> int:
        """With which to open a file: O_PATH keeps the file layer from truncating it."""
        if flags & (os.O_ACCMODE | os.O_TRUNC) != os.O_RDONLY | os.O_TRUNC:
            return flags
        if any(handle.executes and handle.file.object == inode for handle in self._handles.values()):
            raise pyfuse3.FUSEError(errno.ETXTBSY)  # the kernel would take the program's pages away before it refuses
        return flags | os.O_PATH

    def opened(self, handle: Handle, flags: int) -> None:
        if flags & os.O_PATH:
            self._due.add(handle)

    def due(self, inode: int, thread: int) -> Handle | None:
        """The handle of a thread that is still in its open."""
        for handle in self._due:
            if handle.file.object == inode and handle.thread == thread:
                return handle
        return None

    def end(self, handle: Handle) -> None:
        """The file is truncated, or the kernel has refused."""
        self._due.discard(handle)
