"""The file system that pyfuse3 serves: one handler for each FUSE request.

The handlers pass the work on:

* ``name_lookup``: a name becomes an object
* ``dentries``, ``paths``, ``opening``: which names the kernel has, and whether they still hold
* ``namespace_updates``: names are created, removed and renamed
* ``getattr``, ``setattr``, ``xattrs``: attributes
* ``directories``: listings
* ``locks``: record locks and flocks
* ``descriptors``, ``page_cache``, ``qunfs.vfs.layer``: open files and their contents

Every handler may wait for the replicas, and many run at once.  Permissions are checked twice: by the kernel from cached
attributes (``default_permissions``) and by the replicas from the credentials.  ``checked`` declares what the
kernel has checked, so that ``callers`` can account for groups and capabilities.
"""

import errno
import os
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from itertools import count
from typing import Final

import pyfuse3
import trio

from qunfs.fuse_client.binding.attributes import in_kernel
from qunfs.fuse_client.binding.handlers import Answer, Handlers, T, fuse_error, handler, prompt_handler
from qunfs.fuse_client.binding.requests import Allocate, Conflict, Copy, Flush, LockRequest, Read, Seek, Write
from qunfs.fuse_client.callers import (
    Callers,
    CredentialCache,
    caller_of,
    checked,
    needed_to_open,
    require_listable,
    to_create,
    to_have,
    to_link,
    to_open,
    to_remove,
    to_rename,
    to_set,
)
from qunfs.fuse_client.dentries import Dentries, void_in_kernel
from qunfs.fuse_client.descriptors import Descriptors
from qunfs.fuse_client.directories import Directories, DirectoryReader, OpenDirectory
from qunfs.fuse_client.getattr import AttributeReader
from qunfs.fuse_client.locks import MountLocks
from qunfs.fuse_client.name_lookup import LastLookup, NameLookup
from qunfs.fuse_client.namespace_updates import NamespaceUpdates
from qunfs.fuse_client.opening import Opener
from qunfs.fuse_client.page_cache import KernelCaches, KernelPages, reader_of
from qunfs.fuse_client.paths import Paths, retried
from qunfs.fuse_client.set_id import SetIdBits
from qunfs.fuse_client.setattr import AttributeWriter
from qunfs.fuse_client.xattrs import ExtendedAttributes, require_served
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import ROOT, is_directory
from qunfs.objects.permissions import READ, SEARCH, WRITE, granted, is_superuser
from qunfs.vfs.attribute_cache import AttributeCache
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.files import Files
from qunfs.vfs.gathering import Gathering
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.locking import FileLocks
from qunfs.vfs.name_cache import NameCache
from qunfs.vfs.open_file import Handle
from qunfs.vfs.ranges import Ranges
from qunfs.vfs.replication import Replication

_INCONCLUSIVE: Final = (errno.EACCES, errno.EAGAIN)
"""Errors of a lookup that do not tell whether the name exists: no permission, or too much contention."""


class QunfsOperations(Handlers):
    """The request handlers of one mount."""

    supports_dot_lookup = True
    enable_writeback_cache = False  # sizes and times must be known here at every write

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        *,
        attr_timeout: float = 1.0,
        entry_timeout: float = 1.0,
        revalidate: bool = True,
        gathering: Gathering | None = None,
        replication: Replication | None = None,
        noatime: bool = False,
        top: int = ROOT,
    ) -> None:
        """Time-outs are in seconds, and ``top`` is the directory that is mounted.

        With ``revalidate``, opens and lookups of absent names ask the service again.
        """
        super().__init__()
        self._service = service
        self._gathering = gathering or Gathering()
        self._handles: dict[int, Handle] = {}
        self._listings: dict[int, OpenDirectory] = {}
        self._numbers = count(1)
        self.started: Final = trio.Event()
        """This is set when the kernel has begun to talk to the file system."""
        self.locks: MountLocks | None = None
        """If this is None, the kernel keeps locks to itself."""

        self._credentials = credentials = CredentialCache()
        self._cache = AttributeCache(attr_timeout)
        self._kernel = kernel = KernelCaches(void_in_kernel, shared=replication is not None)
        self._names = names = NameCache(lifetime_s=entry_timeout, now=self._cache.now)
        self._files = files = Files(contents, self._cache, names, gathering=self._gathering, kernel=kernel)
        files.keeps_atimes = noatime
        self.callers: Final = Callers(service, files, credentials)
        self._directories = directories = Directories(service, files, names)
        self.ahead: Final = directories.ahead
        self._last_lookup = LastLookup(self._cache.now)

        self._layer = FileLayer(service, contents, files, replication, revalidate=revalidate)
        self.commit_regularly: Final = self._layer.commit_regularly
        self._pages = KernelPages(kernel, files, self._layer)
        set_id = SetIdBits(service, files, self._layer, credentials)
        self._descriptors = Descriptors(
            self._handles,
            self._numbers,
            self._layer,
            Ranges(self._layer, files),
            self._pages,
            set_id,
            has_roots=replication is not None,
        )
        self._attributes = attributes = AttributeReader(service, files)
        self.dentries = dentries = Dentries(files, entry_timeout, revalidate=revalidate, top=top)
        self.paths = paths = Paths(service, files, dentries, checks=revalidate and entry_timeout > 0)
        self._opener = Opener(
            self.paths, files, self._layer, self._last_lookup, has_roots=replication is not None, revalidate=revalidate
        )
        self._namespace = NamespaceUpdates(
            service,
            self._layer,
            files,
            credentials,
            attributes,
            directories,
            dentries,
            paths,
            has_roots=replication is not None,
        )
        caches = self._namespace.caches
        self._attribute_writer = AttributeWriter(
            service, files, credentials, attributes, caches, self._layer, self._handles
        )
        self._name_lookup = NameLookup(
            paths, dentries, files, directories, attributes, self._last_lookup, revalidate=revalidate
        )
        self._directory_reader = DirectoryReader(directories, attributes, dentries)
        self._xattrs = ExtendedAttributes(service, files, credentials, caches)

    def use_locks(self, locks: FileLocks) -> None:
        """Serve locks across mounts.  Call this before mounting, if the service is that of ``locks``."""
        locks.attach(self._layer, self._files, self._pages, self.dentries.expire)
        self.locks = MountLocks(locks, self._handles, self._names)

    async def recover(self) -> None:
        """Mark the files whose writes died with the last mount.  Call this before mounting."""
        await self._layer.recover()

    def init(self) -> None:
        self.started.set()

    def open_files(self) -> int:
        return len(self._handles)

    async def close(self) -> None:
        """Commit the writes to files that are still open."""
        self._files.forget_all()
        await self._layer.close()

    async def forget(self, inode_list: Sequence[tuple[int, int]]) -> None:
        for inode, _ in inode_list:
            if not (self._files.is_held(inode) and self.dentries.void(inode)):  # it also gives single lookups back
                self._files.forgotten(inode)
                in_kernel.of.pop(inode, None)

    @prompt_handler
    def statfs(self, ctx: pyfuse3.RequestContext) -> pyfuse3.StatvfsData:  # noqa: ARG002 - pyfuse3's
        room = self._layer.statvfs()
        data = pyfuse3.StatvfsData()
        for name in ("f_bsize", "f_frsize", "f_blocks", "f_bfree", "f_bavail", "f_files", "f_ffree", "f_favail"):
            setattr(data, name, getattr(room, name))
        data.f_namemax = NAME_MAX
        return data

    # --- attributes ---------------------------------------------------------------------------------------------------

    async def on_getattr(self, inode: int, fh: int, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        """The kernel asks for a directory again after each change of its names."""
        try:
            if is_directory(inode) and (cached := self._cache.fresh(inode)):
                return self._attributes.entry(*cached)
            return await self._getattr(inode, reader_of(ctx.pid, fh), ctx)
        except Exception as error:
            raise fuse_error("getattr", error) from None

    @retried(opens=False)
    @handler
    async def _getattr(self, inode: int, reader: int, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        cached = self._cache.fresh(inode)
        if cached is not None:
            return await self._pages.before_answer(self._attributes.entry(*cached), reader)
        for dentry in self.dentries.of(inode)[-1:]:
            await self.ahead.missed(dentry.directory, dentry.name, self._credentials.of(ctx), ctx.pid)
        began = self._cache.now()
        attributes, asked = await self._attributes.get(inode, self._credentials.of(ctx))
        if asked >= began:  # fetched just now, perhaps for the permission check of an open
            self._last_lookup.record(inode, ctx.pid, asked)
        return await self._pages.before_answer(self._attributes.entry(attributes, asked), reader)

    @handler
    @checked(to_set)
    async def setattr(
        self,
        inode: int,
        attr: pyfuse3.EntryAttributes,
        fields: pyfuse3.SetattrFields,
        fh: int | None,
        ctx: pyfuse3.RequestContext,
    ) -> pyfuse3.EntryAttributes:
        if (file := self._files.find(inode)) is not None:
            self._pages.end_append(file)
        if fields.update_size and fh is None:
            truncate = partial(self._attribute_writer.setattr, inode, attr, fields, fh, ctx)
            return await self._opener.truncate(inode, self._credentials.of(ctx), ctx.pid, truncate)
        if fields.update_mtime and not fields.update_size and file is not None:
            await self._pages.write_back(file)  # or pages that have changed before would move the time when they come
        defers = self._gathering.joins_changes and not fields.update_size and file in self._descriptors.writers
        with self._gathering.deferring(inode) if defers else nullcontext():
            entry = await self._attribute_writer.setattr(inode, attr, fields, fh, ctx)
        in_kernel.former_owners.pop(inode, None)
        return entry if fields.update_size else await self._pages.before_answer(entry)

    # --- names --------------------------------------------------------------------------------------------------------

    async def lookup(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        try:
            is_absent = self._name_lookup.is_absent(parent_inode, name, self._credentials.of(ctx))
        except Exception as error:
            raise fuse_error("lookup", error) from None
        if is_absent:
            raise pyfuse3.FUSEError(errno.ENOENT)
        try:
            return await self._lookup(parent_inode, name, ctx)
        except pyfuse3.FUSEError as error:
            kept = await self._name_lookup.kept(parent_inode, name) if error.errno in _INCONCLUSIVE else None
            if kept is None:
                raise
            return kept

    @handler
    @checked(to_have(SEARCH))
    async def _lookup(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        credentials = self._credentials.of(ctx)
        if name == b".":
            return self._attributes.entry(*await self._attributes.get(parent_inode, credentials))
        return await self._name_lookup.lookup(parent_inode, name, credentials, ctx.pid)

    @retried(opens=False)
    @handler
    async def readlink(self, inode: int, ctx: pyfuse3.RequestContext) -> bytes:
        return await self._opener.readlink(self._service, inode, self._credentials.of(ctx), ctx.pid)

    @handler
    @checked(to_create)
    async def mknod(
        self, parent_inode: int, name: bytes, mode: int, rdev: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        return await self._namespace.mknod(parent_inode, name, mode, rdev, ctx)

    @handler
    @checked(to_have(WRITE | SEARCH))
    async def mkdir(
        self, parent_inode: int, name: bytes, mode: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        return await self._namespace.mkdir(parent_inode, name, mode, ctx)

    @handler
    @checked(to_have(WRITE | SEARCH))
    async def symlink(
        self, parent_inode: int, name: bytes, target: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        return await self._namespace.symlink(parent_inode, name, target, ctx)

    @handler
    @checked(to_link)
    async def link(
        self, inode: int, new_parent_inode: int, new_name: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        return await self._pages.before_answer(await self._namespace.link(inode, new_parent_inode, new_name, ctx))

    @handler
    @checked(to_remove)
    async def unlink(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        if self.locks is not None and self.locks.owners:
            await self.locks.before_unlink(parent_inode, name)
        await self._namespace.remove(parent_inode, name, ctx, directory=False)

    @handler
    @checked(to_remove)
    async def rmdir(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        await self._namespace.remove(parent_inode, name, ctx, directory=True)

    @handler
    @checked(to_rename)
    async def rename(
        self,
        parent_inode_old: int,
        name_old: bytes,
        parent_inode_new: int,
        name_new: bytes,
        flags: int,
        ctx: pyfuse3.RequestContext,
    ) -> None:
        if self.locks is not None and self.locks.owners:
            await self.locks.before_unlink(parent_inode_new, name_new)
        await self._namespace.rename((parent_inode_old, name_old), (parent_inode_new, name_new), flags, ctx)

    # --- contents -----------------------------------------------------------------------------------------------------

    @retried(opens=True)
    @handler
    @checked(to_create)
    async def create(
        self, parent_inode: int, name: bytes, mode: int, flags: int, ctx: pyfuse3.RequestContext
    ) -> tuple[pyfuse3.FileInfo, pyfuse3.EntryAttributes]:
        credentials = self._credentials.of(ctx)
        made, asked, is_new = await self._namespace.create(parent_inode, name, mode, flags, ctx)
        if not is_new:
            return await self._open_instead(made, asked, flags, ctx)
        handle = self._layer.opened_new(made, caller_of(ctx, credentials), flags)
        number = self._descriptors.register(handle, ctx.pid, flags, is_new=True)
        entry = self._namespace.entry(parent_inode, name, made, asked, ctx.pid)
        return pyfuse3.FileInfo(fh=number, direct_io=number in self._descriptors.direct), entry

    async def _open_instead(
        self, found: fattr3, asked: float, flags: int, ctx: pyfuse3.RequestContext
    ) -> tuple[pyfuse3.FileInfo, pyfuse3.EntryAttributes]:
        """Another mount was faster.  The kernel takes the file for new, so it checks no mode and truncates nothing."""
        who, needed = self._credentials.of(ctx), needed_to_open(flags)
        if found.size or not (is_superuser(who) or granted(found.mode, found.uid, found.gid, who) & needed == needed):
            raise pyfuse3.FUSEError(errno.ESTALE)
        self.paths.refused(ctx.pid, found.fileid)
        self.paths.arrived(ctx.pid, found.fileid)
        opened = await self.open(found.fileid, flags & ~os.O_TRUNC, ctx)
        file = self._handles[opened.fh].file
        try:
            if flags & os.O_TRUNC:
                await self._opener.truncate_empty(file, who)
        except BaseException:
            await self.release(opened.fh)
            raise
        return opened, self._attributes.entry(file.known, asked)

    @retried(opens=True)
    @handler
    @checked(to_open)
    async def open(self, inode: int, flags: int, ctx: pyfuse3.RequestContext) -> pyfuse3.FileInfo:
        credentials = self._credentials.of(ctx)
        handle = await self._opener.open(inode, flags, credentials, ctx.pid)
        try:
            if flags & (os.O_ACCMODE | os.O_APPEND) != os.O_WRONLY:  # which needs no size, and mostly truncates next
                await self._pages.raise_size(handle.file)
        except BaseException:
            self._kernel.abandoned(handle)
            self._layer.abandon(handle)
            raise
        handle.credentials = caller_of(ctx, credentials)
        number = self._descriptors.register(handle, ctx.pid, flags)
        is_direct = number in self._descriptors.direct
        return pyfuse3.FileInfo(fh=number, direct_io=is_direct, keep_cache=self._kernel.keeps_pages(handle))

    @handler
    def on_read(self, request: Read) -> Answer[bytes]:
        return self._descriptors.read(request)

    @handler
    def on_write(self, request: Write) -> Answer[int]:
        return self._descriptors.write(request)

    @handler
    def on_copy(self, request: Copy) -> Answer[int]:
        return self._descriptors.copy(request)

    @handler
    def on_allocate(self, request: Allocate) -> Answer[None]:
        return self._descriptors.allocate(request)

    @handler
    def on_seek(self, request: Seek) -> Answer[int]:
        return self._descriptors.seek(request)

    @handler
    def on_flush(self, request: Flush) -> Answer[None]:
        return self._descriptors.flush(request, self.locks)

    @handler
    def fsync(self, fh: int, datasync: bool) -> Answer[None]:  # noqa: ARG002 - the size goes either way
        return self._descriptors.fsync(fh)

    @handler
    def release(self, fh: int) -> Answer[None]:
        return self._descriptors.release(fh, self.locks)

    # --- directories --------------------------------------------------------------------------------------------------

    @retried(opens=True)
    @handler
    @checked(to_have(READ))
    async def opendir(self, inode: int, ctx: pyfuse3.RequestContext) -> int:
        require_listable(ctx, inode)
        number = next(self._numbers)
        await self._opener.opendir(inode, self._credentials.of(ctx), ctx.pid)
        self._listings[number] = self._directories.open(inode, self._credentials.of(ctx), ctx.pid)
        return number

    @handler
    async def readdir(self, fh: int, start_id: int, token: pyfuse3.ReaddirToken) -> None:
        await self._directory_reader.readdir(self._listings[fh], start_id, token)

    @handler
    async def fsyncdir(self, fh: int, datasync: bool) -> None:
        """SQLite's fdatasync, at each transaction, wants only the names."""
        is_below = partial(self.dentries.may_be_below, self._listings[fh].object)
        await (self._gathering.sync() if datasync else self._layer.sync_all(is_below))

    @prompt_handler
    def releasedir(self, fh: int) -> None:
        self._directories.release(self._listings.pop(fh))

    # --- extended attributes ------------------------------------------------------------------------------------------

    async def on_getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> bytes:
        require_served(name)
        return await self._getxattr(inode, name, ctx)

    @handler
    @checked(to_have(READ))
    async def _getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> bytes:
        return await self._xattrs.getxattr(inode, name, ctx)

    @handler
    @checked(to_have(WRITE))
    async def on_setxattr(self, inode: int, name: bytes, value: bytes, flags: int, ctx: pyfuse3.RequestContext) -> None:
        await self._xattrs.setxattr(inode, name, value, flags, ctx)

    @handler
    async def listxattr(self, inode: int, ctx: pyfuse3.RequestContext) -> Sequence[bytes]:
        return await self._xattrs.listxattr(inode, ctx)

    @handler
    @checked(to_have(WRITE))
    async def removexattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        await self._xattrs.removexattr(inode, name, ctx)

    # --- locks --------------------------------------------------------------------------------------------------------

    def locks_at_once(self, request: LockRequest) -> bool:
        return self.locks is not None and self.locks.at_once(request)

    async def on_getlk(self, request: LockRequest) -> Conflict | None:
        assert self.locks is not None
        return await self._beside_pages(request, self.locks.getlk(request))

    async def on_setlk(self, request: LockRequest) -> None:
        assert self.locks is not None
        await self._beside_pages(request, self.locks.setlk(request))

    async def _beside_pages(self, request: LockRequest, locking: Answer[T]) -> T:
        file, thread = self._handles[request.fh].file, request.context.pid
        self._pages.returned(file, thread)
        result = await locking
        self._pages.goes_on(file, reader_of(thread, request.fh))
        return result
