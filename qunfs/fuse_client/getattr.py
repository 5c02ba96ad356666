"""GETATTR: an object's attributes, from the cache or the service, and the form in which the kernel gets them.

``asked`` is always the time at which a request was sent to the service.  Time-outs count from then.
"""

import errno

import pyfuse3

from qunfs.fuse_client.binding.attributes import entry_attributes
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import GONE
from qunfs.vfs.files import Files
from qunfs.vfs.open_file import OpenFile


class AttributeReader:
    """Finds attributes for every request that answers with them."""

    def __init__(self, service: MetadataService, files: Files) -> None:
        self._service = service
        self._files = files
        self._cache = files.cache

    async def get(self, inode: int, credentials: Credentials) -> tuple[fattr3, float]:
        """Return attributes that are not older than the attribute time-out, and when they were asked for."""
        file = self._files.find(inode)
        if file is not None and file.removed:
            return file.known, self._cache.now()
        removed = self._files.removed_directory(inode)
        if removed is not None:
            return removed, self._cache.now()
        return self._cache.fresh(inode) or await self.fetch(inode, credentials)

    async def fetch(self, inode: int, credentials: Credentials) -> tuple[fattr3, float]:
        """Ask the replicas for attributes.  Return them, and when they were asked for."""
        file, asked = self._files.find(inode), self._cache.now()
        result = await self._service.getattr(credentials, inode)
        if file is not None and self.is_removed(file, result.status):
            return file.known, asked
        self._files.check_itself(result.status, inode)
        return self.learn(result.obj_attributes, asked), asked

    def entry(self, attributes: fattr3, asked: float, entry_timeout: float = 0.0) -> pyfuse3.EntryAttributes:
        """Return the kernel's entry for an object, with local changes and what is left of the attribute time-out."""
        seen = self._files.with_true_use(self._files.seen_here(attributes))
        may_keep = self._files.kernel.answered(seen.fileid, seen.size, self._files.find)
        return entry_attributes(seen, self._cache.left(asked) if may_keep else 0.0, entry_timeout)

    def learn(self, attributes: fattr3 | None, asked: float) -> fattr3:
        """Cache and return the attributes that came with a reply; raises ESTALE if there were none."""
        if attributes is None:
            raise pyfuse3.FUSEError(errno.ESTALE)
        self._files.learn(attributes, asked)
        return attributes

    def newest(self, attributes: fattr3, asked: float) -> tuple[fattr3, float]:
        """Return the cached attributes of the same object if they are fresh, otherwise the given ones."""
        cached = self._cache.fresh(attributes.fileid)
        return (attributes, asked) if cached is None else cached

    def is_removed(self, file: OpenFile, status: nfsstat3) -> bool:
        """Return whether an open file was removed, and record it if the status shows that another mount has done so."""
        if status in GONE and file.handles:
            self._files.removed_elsewhere(file)
        return file.removed
