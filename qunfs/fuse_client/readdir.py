"""READDIR: hands the entries of an open directory to the kernel.  ``directories`` fetches and holds the pages."""

from collections.abc import Sequence
from typing import Final

import pyfuse3

from qunfs.fuse_client.binding.attributes import unknown_entry
from qunfs.fuse_client.binding.handlers import FORBIDDEN
from qunfs.fuse_client.binding.hooks import current
from qunfs.fuse_client.binding.interrupts import interruptible
from qunfs.fuse_client.capabilities import Capabilities
from qunfs.fuse_client.credentials import SUPERUSER
from qunfs.fuse_client.directories import Directories, OpenDirectory
from qunfs.fuse_client.getattr import AttributeReader
from qunfs.nfs.types import entryplus3
from qunfs.vfs.errors import StatusError

_DOTS: Final = (b".", b"..")


class DirectoryReader:
    """Fills the kernel's buffer with entries and their attributes."""

    def __init__(self, directories: Directories, attributes: AttributeReader, capabilities: Capabilities) -> None:
        self._directories = directories
        self._attributes = attributes
        self._capabilities = capabilities

    async def readdir(self, listing: OpenDirectory, start_id: int, token: pyfuse3.ReaddirToken) -> None:
        """Reply with as many entries after the cookie ``start_id`` as fit."""
        with interruptible(current.thread, True):
            entries, asked = await self._page(listing, start_id)
        for entry in entries:
            if entry.name_attributes is None:
                shown = unknown_entry(entry.fileid, entry.type)
            else:
                shown = self._attributes.entry(*self._attributes.newest(entry.name_attributes, asked), asked)
            if not pyfuse3.readdir_reply(token, entry.name, shown, entry.cookie):
                return
            if entry.name_attributes is not None and entry.name not in _DOTS:
                self._attributes.places.told(listing.object, entry.name, entry.fileid, asked)

    async def _page(self, listing: OpenDirectory, start_id: int) -> tuple[Sequence[entryplus3], float]:
        """The next entries; after a refusal, asked for again as the superuser if a capability allows reading."""
        try:
            return await self._directories.after(listing, start_id)
        except StatusError as error:
            reader, refused = listing.credentials, error.status
            if refused not in FORBIDDEN:
                raise
            if not await self._capabilities.allow("readdir", [listing.object], refused, listing.thread, reader):
                raise
        listing.credentials = reader._replace(uid=SUPERUSER.uid)
        return await self._directories.after(listing, start_id)
