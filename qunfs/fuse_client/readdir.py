"""READDIR: hands the entries of an open directory to the kernel.  ``directories`` fetches and holds the pages."""

from typing import Final

import pyfuse3

from qunfs.fuse_client.binding.attributes import unknown_entry
from qunfs.fuse_client.directories import Directories, OpenDirectory
from qunfs.fuse_client.getattr import AttributeReader

_DOTS: Final = (b".", b"..")


class DirectoryReader:
    """Fills the kernel's buffer with entries and their attributes."""

    def __init__(self, directories: Directories, attributes: AttributeReader) -> None:
        self._directories = directories
        self._attributes = attributes

    async def readdir(self, listing: OpenDirectory, start_id: int, token: pyfuse3.ReaddirToken) -> None:
        """Reply with as many entries after the cookie ``start_id`` as fit."""
        entries, asked = await self._directories.after(listing, start_id)
        for entry in entries:
            if entry.name_attributes is None:
                shown = unknown_entry(entry.fileid, entry.type)
            else:
                shown = self._attributes.entry(*self._attributes.newest(entry.name_attributes, asked), asked)
            if not pyfuse3.readdir_reply(token, entry.name, shown, entry.cookie):
                return
            if entry.name_attributes is not None and entry.name not in _DOTS:
                self._attributes.places.told(listing.object, entry.name, entry.fileid, asked)
