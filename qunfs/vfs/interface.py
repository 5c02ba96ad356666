"""What the file layer needs of a file's contents.  ``local`` and ``replicated`` implement it."""

from typing import Protocol

from qunfs.nfs.types import fattr3, sattr3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.open_file import Handle, OpenFile


class Contents(Protocol):
    """One serves all files of a mount or an NFS server; what it knows of each is in the OpenFile."""

    async def fetch(self, file: OpenFile, who: Credentials) -> None:
        """Learn from the replicas what the file is now."""

    async def load(self, file: OpenFile) -> None:
        """Look for contents in the folder; NFS3ERR_IO if they are damaged."""

    def opened(self, file: OpenFile, created: fattr3 | None = None) -> None:
        """The file gets a handle, unless this refuses.  ``created``: its attributes if it was made this moment."""

    async def read(self, handle: Handle, offset: int, size: int) -> bytes:
        """Bytes from an offset; fewer only at the end of the file."""

    async def prepare_write(self, handle: Handle) -> None:
        """Do all that a write has to wait for.  The lock is not held."""

    def write(self, handle: Handle, offset: int, data: bytes, appends: bool = False) -> int:
        """Change bytes, and so make the file dirty.  With ``appends`` they go to the end, whatever the offset."""

    async def truncate(self, file: OpenFile, new: sattr3, who: Credentials, granted: bool, guard: int | None) -> None:
        """SETATTR with a size, which also supersedes unreported changes."""

    async def sync(self, file: OpenFile) -> None:
        """Have what is in the folder survive a power cut.  Raises OSError, also if an earlier call has."""

    async def commit(self, file: OpenFile, new: sattr3, who: Credentials, guard: int | None = None) -> None:
        """SETATTR that tells the replicas of the contents as they are here.  The lock is held."""

    def tell_loss(self, file: OpenFile) -> None:
        """Raise StatusError for writes that no commit is going to carry."""
