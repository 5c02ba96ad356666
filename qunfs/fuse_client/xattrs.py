"""Extended attributes.  They are not cached: every request for a supported name goes to the service."""

import errno
from collections.abc import Sequence
from typing import Final

import pyfuse3

from qunfs.fuse_client.callers import CredentialCache
from qunfs.fuse_client.namespace_updates import CacheUpdates
from qunfs.nfs.service import MetadataService
from qunfs.vfs.files import Files

_XATTR_SPACES: Final = (b"user.", b"trusted.")
"""Only these namespaces reach the service.  The kernel asks for security.capability at every write(2)."""


def require_served(name: bytes) -> None:
    """Raise EOPNOTSUPP unless the service stores attributes of this namespace."""
    if not name.startswith(_XATTR_SPACES):
        raise pyfuse3.FUSEError(errno.EOPNOTSUPP)


class ExtendedAttributes:
    """Reads and changes extended attributes."""

    def __init__(
        self, service: MetadataService, files: Files, credentials: CredentialCache, caches: CacheUpdates
    ) -> None:
        self._service = service
        self._files = files
        self._credentials = credentials
        self._caches = caches
        self._cache = files.cache

    async def getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> bytes:
        result = await self._service.getxattr(self._credentials.of(ctx), inode, name)
        self._files.check(result.status, inode)
        return result.value

    async def setxattr(self, inode: int, name: bytes, value: bytes, flags: int, ctx: pyfuse3.RequestContext) -> None:
        require_served(name)
        asked = self._cache.now()
        with self._caches.changing(objects=(inode,)):
            result = await self._service.setxattr(self._credentials.of(ctx), inode, name, value, flags)
        self._files.check(result.status, inode)
        self._caches.attributes_changed(inode, result.obj_wcc, asked)

    async def listxattr(self, inode: int, ctx: pyfuse3.RequestContext) -> Sequence[bytes]:
        result = await self._service.listxattr(self._credentials.of(ctx), inode)
        self._files.check(result.status, inode)
        return result.names

    async def removexattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        require_served(name)
        asked = self._cache.now()
        with self._caches.changing(objects=(inode,)):
            result = await self._service.removexattr(self._credentials.of(ctx), inode, name)
        self._files.check(result.status, inode)
        self._caches.attributes_changed(inode, result.obj_wcc, asked)
