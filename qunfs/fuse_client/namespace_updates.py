"""The requests that create, link, remove and rename names: one NFS procedure each."""

import errno
import os
import stat
from collections.abc import Awaitable, Callable
from typing import Final

import pyfuse3

from qunfs.fuse_client.binding.attributes import TYPE_OF_FORMAT
from qunfs.fuse_client.cache_updates import CacheUpdates
from qunfs.fuse_client.callers import CredentialCache, owner_of_new
from qunfs.fuse_client.getattr import AttributeReader
from qunfs.fuse_client.paths import Paths
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import CREATE3res, createmode3, fattr3, ftype3, nfsstat3, sattr3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import check
from qunfs.vfs.files import Files
from qunfs.vfs.name_cache import ABSENT

_RENAME_FLAGS: Final = pyfuse3.RENAME_NOREPLACE | pyfuse3.RENAME_EXCHANGE

_SYMLINK_MODE: Final = 0o777
"""Linux gives every symbolic link this mode and never checks it."""

_NO_DEVICE: Final = (0, 0)
"""The major and minor number of anything that is not a device."""


class NamespaceUpdates:
    """Sends updates of directories to the service and passes their outcome on to the caches."""

    def __init__(
        self,
        service: MetadataService,
        files: Files,
        credentials: CredentialCache,
        attributes: AttributeReader,
        caches: CacheUpdates,
        paths: Paths,
    ) -> None:
        self._service = service
        self._files = files
        self._credentials = credentials
        self._attributes = attributes
        self._caches = caches
        self._paths = paths
        self._cache = files.cache
        self._names = files.names
        self._places = attributes.places

    async def create(
        self, parent_inode: int, name: bytes, mode: int, flags: int, credentials: Credentials, owner: int | None
    ) -> tuple[fattr3, float]:
        """Create a file for an open(2); returns its attributes and when the request was sent."""
        asked = self._cache.now()
        attributes = sattr3(mode=stat.S_IMODE(mode), uid=owner)
        with self._caches.changing((parent_inode, name)):
            result = await self._service.create(credentials, parent_inode, name, createmode3.GUARDED, attributes)
            if result.status == nfsstat3.NFS3ERR_EXIST and not flags & os.O_EXCL:
                # Another mount was faster than the kernel's lookup: ESTALE makes the kernel look again and open.
                raise pyfuse3.FUSEError(errno.ESTALE)
            made = self._created(parent_inode, name, result, asked)
        return made, asked

    async def create_or_find(
        self, parent_inode: int, name: bytes, mode: int, credentials: Credentials, owner: int | None
    ) -> tuple[fattr3, float, bool]:
        """The same when the kernel is not going to look again, and whether the file is new."""
        asked = self._cache.now()
        attributes = sattr3(mode=stat.S_IMODE(mode), uid=owner)
        with self._caches.changing((parent_inode, name)):
            result = await self._service.create(credentials, parent_inode, name, createmode3.UNCHECKED, attributes)
            if result.status == nfsstat3.NFS3ERR_EXIST:  # and is no regular file
                raise pyfuse3.FUSEError(errno.ESTALE)
            found = self._created(parent_inode, name, result, asked)
        before, after = result.dir_wcc
        return found, asked, before is not None and after is not None and before.ctime != after.ctime

    async def mknod(
        self, parent_inode: int, name: bytes, mode: int, rdev: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        credentials = self._credentials.of(ctx)
        kind = TYPE_OF_FORMAT.get(stat.S_IFMT(mode) or stat.S_IFREG)
        if kind is None:
            raise pyfuse3.FUSEError(errno.EINVAL)
        await self._require_path(ctx, parent_inode)
        asked = self._cache.now()
        new = sattr3(mode=stat.S_IMODE(mode), uid=owner_of_new(ctx))
        with self._caches.changing((parent_inode, name)):
            if kind is ftype3.NF3REG:
                result = await self._service.create(credentials, parent_inode, name, createmode3.GUARDED, new)
            else:
                device = (os.major(rdev), os.minor(rdev)) if kind in (ftype3.NF3BLK, ftype3.NF3CHR) else _NO_DEVICE
                result = await self._service.mknod(credentials, parent_inode, name, kind, new, device)
            made = self._created(parent_inode, name, result, asked)
        return self._attributes.entry(made, asked)

    async def mkdir(
        self, parent_inode: int, name: bytes, mode: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        await self._require_path(ctx, parent_inode)
        asked = self._cache.now()
        new = sattr3(mode=stat.S_IMODE(mode), uid=owner_of_new(ctx))
        with self._caches.changing((parent_inode, name)):
            result = await self._service.mkdir(self._credentials.of(ctx), parent_inode, name, new)
            made = self._created(parent_inode, name, result, asked)
        self._names.made(made, asked)
        return self._attributes.entry(made, asked)

    async def symlink(
        self, parent_inode: int, name: bytes, target: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        await self._require_path(ctx, parent_inode)
        asked = self._cache.now()
        new = sattr3(mode=_SYMLINK_MODE, uid=owner_of_new(ctx))
        with self._caches.changing((parent_inode, name)):
            result = await self._service.symlink(self._credentials.of(ctx), parent_inode, name, new, target)
            made = self._created(parent_inode, name, result, asked)
        return self._attributes.entry(made, asked)

    async def link(
        self, inode: int, new_parent_inode: int, new_name: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        await self._paths.require(self._credentials.of(ctx), ctx.pid, new_parent_inode, source=inode)
        asked = self._cache.now()
        with self._caches.changing((new_parent_inode, new_name), objects=(inode,)):
            result = await self._service.link(self._credentials.of(ctx), inode, new_parent_inode, new_name)
            self._files.check(result.status, inode)
            self._caches.names_changed(new_parent_inode, result.linkdir_wcc, {new_name: inode}, asked)
        self._bound(new_parent_inode, new_name, inode, asked)
        return self._attributes.entry(self._attributes.learn(result.file_attributes, asked), asked)

    async def unlink(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        await self._require_path(ctx, parent_inode)
        asked = self._cache.now()
        hint = self._names.object_at(parent_inode, name)
        with self._caches.changing((parent_inode, name), objects=(hint,)):
            result = await self._service.remove(self._credentials.of(ctx), parent_inode, name, hint)
            check(result.status)
            self._caches.names_changed(parent_inode, result.dir_wcc, {name: ABSENT}, asked)
        self._places.unbound(parent_inode, name, result.object)
        self._caches.lost_link(result.object, result.obj_attributes, asked)

    async def rmdir(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        await self._require_path(ctx, parent_inode)
        asked = self._cache.now()
        hint = self._names.object_at(parent_inode, name)
        with self._caches.changing((parent_inode, name), objects=(hint,)):
            result = await self._service.rmdir(self._credentials.of(ctx), parent_inode, name, hint)
            if result.status != nfsstat3.NFS3ERR_NOTEMPTY:  # raised below, so that the cached names are kept
                check(result.status)
                self._caches.names_changed(parent_inode, result.dir_wcc, {name: ABSENT}, asked)
        check(result.status)
        self._places.unbound(parent_inode, name, result.object)
        self._caches.lost_link(result.object, result.obj_attributes, asked)

    async def rename(
        self,
        parent_inode_old: int,
        name_old: bytes,
        parent_inode_new: int,
        name_new: bytes,
        flags: int,
        ctx: pyfuse3.RequestContext,
        before_naming: Callable[[int, bool], Awaitable[None]] | None = None,
    ) -> None:
        if flags & ~_RENAME_FLAGS:
            raise pyfuse3.FUSEError(errno.EINVAL)
        await self._require_path(ctx, parent_inode_old, parent_inode_new)
        asked = self._cache.now()
        source, target = (parent_inode_old, name_old), (parent_inode_new, name_new)
        moved, replaced = self._names.object_at(*source), self._names.hint(*target)
        leaving = self._places.leaving((*source, moved), (*target, replaced))
        with self._caches.changing(source, target, objects=(moved, replaced)), leaving:
            result = await self._service.rename(
                self._credentials.of(ctx),
                *source,
                *target,
                flags,
                moved,
                replaced,
                before_naming=before_naming,
            )
            check(result.unfit or result.status)
            self._caches.renamed(source, target, flags, result, asked)
        self._cache.forget(result.moved)
        self._files.learn(result.moved_attributes, asked)
        self._places.unbound(*target, result.replaced)
        self._places.unbound(*source, result.moved)
        self._bound(*target, result.moved, asked)
        if flags & pyfuse3.RENAME_EXCHANGE:
            self._cache.forget(replaced or ABSENT)
            self._cache.forget(result.replaced)
            self._files.learn(result.replaced_attributes, asked)
            self._bound(*source, result.replaced, asked)
        elif result.moved != result.replaced:
            self._caches.lost_link(result.replaced, result.replaced_attributes, asked)

    def _require_path(self, ctx: pyfuse3.RequestContext, *directories: int) -> Awaitable[None]:
        return self._paths.require(self._credentials.of(ctx), ctx.pid, *directories)

    def _bound(self, directory: int, name: bytes, obj: int, asked: float) -> None:
        self._places.told(directory, name, obj, asked, self._files.gathering.lease_on(obj))

    def _created(self, parent: int, name: bytes, result: CREATE3res, asked: float) -> fattr3:
        """Take note of what CREATE, MKDIR, SYMLINK or MKNOD did."""
        self._files.check(result.status, parent)
        self._caches.names_changed(parent, result.dir_wcc, {name: result.obj}, asked)
        self._bound(parent, name, result.obj, asked)
        return self._attributes.learn(result.obj_attributes, asked)
