"""The file system that pyfuse3 serves: one handler for each FUSE request.

The handlers delegate to these modules:

* ``name_lookup``: resolves names and opens files
* ``dentry_cache``: tracks which names the kernel caches, and for how long
* ``namespace_updates``: creates, removes and renames names
* ``attribute_requests``, ``acl_requests``, ``directories``, ``locks``: attributes, ACLs, listings and locks
* ``page_cache``, ``kernel_sizes``, ``revalidation``, ``failed_writes``, ``qunfs.client.vfs.layer``: open files

Every handler may wait for the replicas, and many run concurrently.  Permissions are checked twice: by the kernel from
cached attributes (``default_permissions``) and by the replicas from the credentials.  The ``checked`` decorator
declares what the kernel has checked, so that ``callers`` can account for groups and capabilities.
"""

import errno
import math
import os
import stat
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from typing import Final, NamedTuple, cast

import pyfuse3
import trio

from qunfs.client.locks.locker import Locker
from qunfs.client.vfs.cheap_lock import CheapLock
from qunfs.client.vfs.content_store import ContentStore
from qunfs.client.vfs.errors import StatusError
from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.layer import FileLayer
from qunfs.client.vfs.lock_coherence import FileLocks, LockerIdentity
from qunfs.client.vfs.name_cache import NameCache
from qunfs.client.vfs.namespace import Namespace
from qunfs.client.vfs.open_file import Handle, OpenFile
from qunfs.client.vfs.range_operations import FallocateMode, RangeOperations
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.client.vfs.write_back import WriteBack
from qunfs.fuse_client.acl_requests import AclRequests
from qunfs.fuse_client.attribute_requests import (
    SET_ID,
    AttributeReader,
    AttributeWriter,
    changes_rights,
    require_served,
)
from qunfs.fuse_client.binding.attributes import in_kernel, unknown_entry, void_in_kernel
from qunfs.fuse_client.binding.handlers import (
    Allocate,
    Answer,
    Copy,
    Flush,
    Handlers,
    LockConflict,
    LockRequest,
    Read,
    Seek,
    T,
    Write,
    fuse_error,
    handler,
)
from qunfs.fuse_client.binding.interrupts import interruptible
from qunfs.fuse_client.binding.touches import touches
from qunfs.fuse_client.caller_syscalls import SyscallKind, purpose_of, wait_for_purpose
from qunfs.fuse_client.callers import (
    CredentialCache,
    NonRootRequestRunner,
    caller_of,
    checked,
    needed_to_open,
    require_listable,
    to_change_xattr,
    to_create,
    to_have,
    to_link,
    to_open,
    to_remove,
    to_rename,
    to_set,
)
from qunfs.fuse_client.dentry_cache import DentryTracker
from qunfs.fuse_client.directories import Directories, OpenDirectory
from qunfs.fuse_client.failed_writes import FailedWrites
from qunfs.fuse_client.file_prefetch import SmallFilePrefetcher
from qunfs.fuse_client.locks import MountLocks
from qunfs.fuse_client.name_lookup import FileOpener, NameLookup
from qunfs.fuse_client.namespace_updates import NamespaceUpdates
from qunfs.fuse_client.page_cache import KernelCaches, PageCacheIO
from qunfs.fuse_client.prefetch import DOTS
from qunfs.fuse_client.revalidation import TIMEOUT_MIN_S, PageCacheRevalidator
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import SET_TO_CLIENT_TIME, fattr3, ftype3, sattr3
from qunfs.objects import acl
from qunfs.objects.codes import NAME_MAX
from qunfs.objects.ids import ROOT, is_directory
from qunfs.objects.permissions import READ, SEARCH, WRITE, is_superuser

_INCONCLUSIVE: Final = (errno.EACCES, errno.EAGAIN)
"""Lookup errors that leave open whether the name exists: no permission, or too much contention."""


class _Descriptor(NamedTuple):
    """The FUSE-specific state of an open file handle."""

    opener: int
    """The thread that opened the file.  It is most likely also the one that waits for mmap pages to be written."""
    is_direct: bool
    """True if reads and writes bypass the kernel's page cache."""
    has_o_direct: bool
    is_synchronous: bool
    appending: CheapLock
    """Lock that orders the parts of an append, which the kernel sends all at once with ``-o asyncdio``."""


class QunfsOperations(Handlers):
    """The request handlers of one mount."""

    supports_dot_lookup = enable_acl = True
    enable_writeback_cache = False  # The mount must see every write to keep sizes and times current.

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        *,
        attr_timeout: float = 1.0,
        entry_timeout: float = 1.0,
        revalidate: bool = True,
        write_back: WriteBack | None = None,
        replication: RunningBlockAccess | None = None,
        noatime: bool = False,
        top: int = ROOT,
        locker_identity: LockerIdentity | None = None,
        async_dio: bool = False,
        synchronous: bool = False,
    ) -> None:
        """Create the handlers.  Timeouts are in seconds.

        ``write_back`` is the write-back queue, and ``top`` is the directory that is mounted.  With ``revalidate``, opens
        and lookups of missing names query the service again.  ``locker_identity`` identifies this mount to the cluster-wide
        locking; without it, the kernel handles locks locally.  ``synchronous`` stands for ``-o sync``.
        """
        super().__init__(top)
        self._handles: dict[int, Handle] = {}
        self._descriptors: dict[int, _Descriptor] = {}
        self._writers: dict[OpenFile, set[int]] = {}
        """For each file, the numbers of its writable handles on which no close(2) has been seen yet."""
        self._listings: dict[int, OpenDirectory] = {}
        self._numbers = count(1)
        self.started: Final = trio.Event()
        """Set once the kernel has initialized the FUSE session."""

        self._inodes = inodes = Inodes(attr_timeout)
        service.on_root = inodes.cache_root
        service.on_no_xattrs = inodes.cache_no_xattrs
        self.revalidates_pages = attr_timeout >= TIMEOUT_MIN_S
        self._kernel = kernel = KernelCaches(void_in_kernel, inodes, shared=replication is not None, watches=True)
        kernel.checks_reads = not self.revalidates_pages
        self.async_dio = async_dio
        kernel.orders_writes = not async_dio
        names = NameCache(lifetime_s=entry_timeout, now=inodes.now)
        self._files = files = FileTable(
            contents, inodes, names, write_back=write_back, kernel=kernel, replication=replication, keeps_atimes=noatime
        )
        self._dentries = dentries = DentryTracker(files, entry_timeout, revalidate=revalidate, top=top)

        def make_pages(service: MetadataService, locker: Locker | None = None) -> PageCacheIO:
            return PageCacheIO(kernel, files, FileLayer(service, contents, files, locker, revalidate=revalidate))

        unfenced = service
        locks = (
            None if locker_identity is None else FileLocks(service, locker_identity, files, make_pages, dentries.expire)
        )
        self.locker: Final = None if locks is None else locks.locker
        self.locks = None if locks is None else MountLocks(locks, self._handles, dentries)
        self._service = service = service if locks is None else locks.service
        self._pages = pages = make_pages(service) if locks is None else cast(PageCacheIO, locks.pages)
        self._layer = layer = pages.layer
        self.revalidator: Final = PageCacheRevalidator(unfenced, files, kernel, pages, max(attr_timeout, TIMEOUT_MIN_S))
        self._failed_writes = FailedWrites(files, kernel, pages)

        self._credentials = credentials = CredentialCache()
        self.callers: Final = NonRootRequestRunner(service, files, credentials)
        self._revalidate = revalidate
        self._synchronous = synchronous
        self._attributes = attributes = AttributeReader(service, files)
        self._directories = directories = Directories(service, files, names)
        self.ahead: Final = directories.ahead
        self._name_lookup = NameLookup(service, dentries, files, directories, attributes, revalidate=revalidate)
        self._opener = FileOpener(self._name_lookup, files, layer, dentries, revalidate=revalidate)
        namespace = Namespace(files, layer.before_naming, dentries, directories.changed)
        self._updates = NamespaceUpdates(service, namespace, layer, files, attributes, directories.removals, dentries)
        self._writer = AttributeWriter(service, files, credentials, attributes, namespace, layer, self._handles)
        self._acls = AclRequests(service, files, layer, attributes, self._writer, self._writers)
        self._ranges = RangeOperations(layer, files)
        self._small_files = replication and SmallFilePrefetcher(
            service, inodes, replication.encrypted_store, directories.pages, self.ahead
        )

    async def recover(self) -> None:
        """Mark the files whose uncommitted writes were lost when the last mount died.  Call this before mounting."""
        await self._layer.notes.take_over()

    async def commit_regularly(self) -> None:
        """Periodically commit the writes to open files, until cancelled."""
        await self._layer.commit_regularly()

    def init(self) -> None:
        self.started.set()

    def open_files(self) -> int:
        return len(self._handles)

    def uncommitted(self) -> int:
        return self._files.uncommitted()

    async def close(self) -> None:
        """Give back the read leases, and commit the writes to files that are still open."""
        if (client := self._files.write_back.client) is not None:
            client.end_read_leases()
        self._files.forget_all()
        await self._layer.close()

    def on_forget(self, inode: int) -> None:
        self._kernel.bounds.forget(inode)
        self._files.forgotten(inode)

    @handler
    async def statfs(self, ctx: pyfuse3.RequestContext) -> pyfuse3.StatvfsData:  # noqa: ARG002 - pyfuse3's
        space = await self._layer.statvfs()
        data = pyfuse3.StatvfsData()
        for name in ("f_bsize", "f_frsize", "f_blocks", "f_bfree", "f_bavail", "f_files", "f_ffree", "f_favail"):
            setattr(data, name, getattr(space, name))
        data.f_namemax = NAME_MAX
        return data

    # --- attributes ---------------------------------------------------------------------------------------------------

    async def on_getattr(self, inode: int, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        """Return attributes.  Directories have a fast path, since each change to their entries can cause a GETATTR."""
        in_kernel.old_acls.discard(inode)
        try:
            if is_directory(inode):
                self._dentries.confirm_move(inode)
                if cached := self._inodes.fresh(inode):
                    return self._attributes.entry(*cached)
            return await self._getattr(inode, ctx)
        except Exception as error:
            raise fuse_error("getattr", error) from None

    @handler
    async def _getattr(self, inode: int, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        self._name_lookup.forget_open(ctx.pid)  # The kernel sends a GETATTR before it refuses an open.
        found = self._inodes.fresh(inode) or await self._fetch_attributes(inode, ctx)
        if (file := self._files.find(inode)) is not None:
            await self._pages.drop_outdated(file)
        return await self._pages.before_answer(self._attributes.entry(*found), is_binding=False)

    @handler
    async def on_touch_lookup(self, name: bytes) -> pyfuse3.EntryAttributes:
        file = self._files.find(touches.named[name].inode) if name in touches.named else None
        if file is None:
            raise pyfuse3.FUSEError(errno.ENOENT)
        self._kernel.invalidate(file.object)  # To apply this reply, the kernel might wait for a page, before any look.
        return self._attributes.entry(file.known, -math.inf)

    @handler
    async def on_touch(self, inode: int) -> pyfuse3.EntryAttributes:
        if is_directory(inode):  # The kernel ignores this reply and checks its cached mode, which needs no replicas.
            void_in_kernel(pyfuse3.ROOT_INODE if inode == self.top else inode)
            ignored = unknown_entry(inode, ftype3.NF3DIR)
            ignored.attr_timeout = 0
            return ignored
        return self._attributes.entry(await self._pages.touched(inode), -math.inf)

    async def _fetch_attributes(self, inode: int, ctx: pyfuse3.RequestContext) -> tuple[fattr3, float]:
        get = partial(self._attributes.get, inode, self._credentials.of(ctx))
        # Unless it comes from a stat-like call, this GETATTR may be for the permission check of an open.
        if await wait_for_purpose(ctx.pid) is not SyscallKind.LOOKS:
            return await self._opener.even_if_removed(inode, get)
        for dentry in self._dentries.of(inode)[-1:]:
            await self.ahead.missed(dentry.directory, dentry.name, self._credentials.of(ctx))
        return await get()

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
        self._kernel.bounds.locked(inode)
        if fields.update_size and fh is None:
            truncate = partial(self._writer.setattr, inode, attr, fields, fh, ctx)
            entry = await self._opener.truncate(inode, self._credentials.of(ctx), ctx.pid, truncate)
            return self._kernel.resized(entry, ctx.pid)
        if fields.update_size and fh is not None and not fields.update_mode:  # A rollback sets only the size.
            handle = self._handles[fh]
            has_o_direct = self._descriptors[fh].has_o_direct
            if await self._failed_writes.refuse_rollback(handle, attr.st_size, ctx.pid, has_o_direct=has_o_direct):
                with suppress(StatusError):  # Unlike a truncation, this needs the user's present permission.
                    await self._writer.change(inode, sattr3(mtime=SET_TO_CLIENT_TIME), handle.credentials)
                return self._kernel.resized(self._attributes.entry(handle.file.known, self._inodes.now()), ctx.pid)
        if fields.update_mtime and not fields.update_size and file is not None:
            # Write back dirty mmap pages first, or they would overwrite the new mtime when they arrive.
            await self._pages.send_mapped(file)
        defers = not fields.update_size and file in self._writers
        if file is not None and file.holds_data and changes_rights(file.known, attr, fields):
            defers = False  # Until the replicas have the change, other mounts let users at the data by the old rights.
        with self._files.write_back.deferring(inode) if defers else nullcontext():
            entry = await self._writer.setattr(inode, attr, fields, fh, ctx)
        in_kernel.former_owners.pop(inode, None)
        return self._kernel.resized(entry, ctx.pid) if fields.update_size else await self._pages.before_answer(entry)

    # --- names --------------------------------------------------------------------------------------------------------

    async def on_lookup(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        try:
            who = self._credentials.of(ctx)
            if entry := self._name_lookup.leased(parent_inode, name, who, ctx.pid):
                return entry
            is_absent = self._name_lookup.is_absent(parent_inode, name, who)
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
        # The credentials may have gained a group since ``on_lookup`` tried the leases.
        entry = self._name_lookup.leased(parent_inode, name, credentials, ctx.pid) if ctx.uid else None
        return entry or await self._name_lookup.lookup(parent_inode, name, credentials, ctx.pid)

    @handler
    async def readlink(self, inode: int, ctx: pyfuse3.RequestContext) -> bytes:
        if (cached := self._files.cached(inode)) and (target := self._inodes.use(inode).target):
            self._files.accessed(cached[0])
            return target
        asked = self._inodes.now()
        result = await self._service.readlink(self._credentials.of(ctx), inode)
        self._files.check(result.status, inode)
        if result.symlink_attributes is not None:
            self._files.cache(result.symlink_attributes, asked)
            self._files.accessed(result.symlink_attributes)
        self._inodes.use(inode).target = result.data
        return result.data

    @handler
    @checked(to_create)
    async def mknod(
        self, parent_inode: int, name: bytes, mode: int, rdev: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        return await self._updates.make((parent_inode, name), mode, self._credentials.of(ctx), ctx, rdev)

    @handler
    @checked(to_have(WRITE | SEARCH))
    async def mkdir(
        self, parent_inode: int, name: bytes, mode: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        return await self._updates.make((parent_inode, name), mode | stat.S_IFDIR, self._credentials.of(ctx), ctx)

    @handler
    @checked(to_have(WRITE | SEARCH))
    async def symlink(
        self, parent_inode: int, name: bytes, target: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        mode = stat.S_IFLNK | 0o777  # Linux gives every symbolic link this mode, and never checks it.
        return await self._updates.make((parent_inode, name), mode, self._credentials.of(ctx), ctx, target=target)

    @handler
    @checked(to_link)
    async def link(
        self, inode: int, new_parent_inode: int, new_name: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        entry = await self._updates.link(inode, (new_parent_inode, new_name), self._credentials.of(ctx))
        return await self._pages.before_answer(entry)

    @handler
    @checked(to_remove)
    async def unlink(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        if self.locks is not None and self.locks.owners:
            await self.locks.before_unlink(parent_inode, name)
        await self._updates.remove((parent_inode, name), self._credentials.of(ctx))

    @handler
    @checked(to_remove)
    async def rmdir(self, parent_inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        await self._updates.remove((parent_inode, name), self._credentials.of(ctx), directory=True)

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
        source = (parent_inode_old, name_old)
        target = (parent_inode_new, name_new)
        await self._updates.rename(source, target, flags, self._credentials.of(ctx))

    # --- opening files ------------------------------------------------------------------------------------------------

    @handler
    @checked(to_create)
    async def create(
        self, parent_inode: int, name: bytes, mode: int, flags: int, ctx: pyfuse3.RequestContext
    ) -> tuple[pyfuse3.FileInfo, pyfuse3.EntryAttributes]:
        credentials = self._credentials.of(ctx)
        made, asked, is_new = await self._updates.create((parent_inode, name), mode, flags, credentials, ctx)
        if not is_new:
            return await self._open_instead((parent_inode, name), made, asked, flags, ctx)
        handle = self._layer.opened_new(made, caller_of(ctx, credentials), flags)
        opened = self._register(handle, ctx.pid, flags, is_new=True)
        return opened, self._updates.entry((parent_inode, name), made, asked)

    async def _open_instead(
        self, name: tuple[int, bytes], found: fattr3, asked: float, flags: int, ctx: pyfuse3.RequestContext
    ) -> tuple[pyfuse3.FileInfo, pyfuse3.EntryAttributes]:
        """Open an empty file that another mount created between this mount's LOOKUP and CREATE.

        The kernel assumes that the file is new, so it neither checks the mode nor truncates.  Wherever that would
        matter, ESTALE makes it retry and open the file in the normal way.
        """
        who = self._credentials.of(ctx)
        needed = needed_to_open(flags)
        if found.size or not (is_superuser(who) or found.granted_to(who, needed) & needed == needed):
            raise pyfuse3.FUSEError(errno.ESTALE)
        if found.uid != who.uid and in_kernel.of.get(name[0], (stat.S_ISVTX,))[0] & stat.S_ISVTX:
            raise pyfuse3.FUSEError(errno.ESTALE)  # Let the kernel apply the sysctl fs.protected_regular.
        dentry = self._dentries.bind(*name, found.fileid, asked)
        dentry.seen, dentry.seen_at = found, self._inodes.now()
        # Unlike an OPEN, this must not wait for a touch, because the kernel holds the directory's lock.
        opened = self._register(await self._open(found.fileid, flags & ~os.O_TRUNC, ctx), ctx.pid, flags & ~os.O_TRUNC)
        file = self._handles[opened.fh].file
        try:
            if flags & os.O_TRUNC:
                await self._opener.truncate_empty(file, who)
        except BaseException:
            await self.release(opened.fh)
            raise
        return opened, self._attributes.entry(file.known, asked)

    @handler
    async def open(self, inode: int, flags: int, ctx: pyfuse3.RequestContext) -> pyfuse3.FileInfo:
        handle = await self._open(inode, flags, ctx)
        self._kernel.bounds.returned(inode, ctx.pid)
        if flags & os.O_ACCMODE != os.O_WRONLY and self._pages.sizes.exceeds(handle.file):
            try:
                await self._pages.sizes.lower(handle.file)
            except BaseException:
                self._layer.abandon(handle)
                raise
        return self._register(handle, ctx.pid, flags)

    @checked(to_open)
    async def _open(self, inode: int, flags: int, ctx: pyfuse3.RequestContext) -> Handle:
        credentials = self._credentials.of(ctx)
        handle = await self._opener.open(inode, flags, credentials, caller_of(ctx, credentials), ctx.pid)
        try:
            # A write-only open without O_APPEND or O_DIRECT needs no size, and usually truncates next.  But an
            # unidentified caller's ftruncate to an outdated size would be taken for a rollback (see failed_writes).
            needs_size = flags & (os.O_ACCMODE | os.O_APPEND | os.O_DIRECT) != os.O_WRONLY
            if needs_size or (self._kernel.lags(handle.file) and purpose_of(ctx.pid) is SyscallKind.UNKNOWN):
                await self._pages.raise_size(handle.file)
        except BaseException:
            self._layer.abandon(handle)
            raise
        return handle

    def _register(self, handle: Handle, thread: int, flags: int, *, is_new: bool = False) -> pyfuse3.FileInfo:
        """Assign a FUSE file handle number to a new handle, and choose how the kernel caches the file.

        An append-only handle on replicated contents bypasses the page cache, because an append's offset may change when
        it is committed.  No other handle may: the kernel would not keep its size and io_uring's position up to date.
        Nor does a synchronous one, so that the kernel syncs each append once, after its last part.
        """
        number = next(self._numbers)
        file = handle.file
        is_synchronous = self._synchronous or bool(flags & os.O_DSYNC)
        is_append_only = handle.writes and handle.appends and not handle.can_map
        is_direct = is_append_only and file.replicated is not None and not is_synchronous
        self._handles[number] = handle
        self._descriptors[number] = _Descriptor(
            thread, is_direct, bool(flags & os.O_DIRECT), is_synchronous, CheapLock()
        )
        if handle.writes:
            self._writers.setdefault(file, set()).add(number)
            in_kernel.written.setdefault(file.object, set())
        if is_new:
            self._kernel.note_current(file, handle.rebases)
        elif handle.can_map or not handle.writes:
            self._kernel.watch(file)
        return pyfuse3.FileInfo(fh=number, direct_io=is_direct, keep_cache=is_new or self._kernel.keeps_pages(handle))

    # --- requests on open files: where possible, a handler returns its callee's coroutine to avoid creating another ---

    @handler
    def on_read(self, request: Read) -> Answer[bytes]:
        handle = self._handles[request.fh]
        if not request.offset and self._small_files:
            self._small_files.reading(handle.file.known, handle.credentials)
        self._kernel.bounds.returned(handle.file.object, request.thread)
        return self._pages.read(handle, request.offset, request.size, direct=request.is_direct)

    @handler
    def on_write(self, request: Write) -> Answer[int]:
        is_ordered = not self.async_dio or request.mapped or not request.flags & os.O_APPEND
        return self._write(request) if is_ordered else self._write_in_turn(request)

    async def _write_in_turn(self, request: Write) -> int:
        async with self._descriptors[request.fh].appending:
            return await self._write(request)

    def _write(self, request: Write) -> Answer[int]:
        handle = self._handles[request.fh]
        is_direct = self._descriptors[request.fh].is_direct
        if not (request.mapped or self._pages.may_be_async(request, is_direct)):
            self._kernel.bounds.locked(handle.file.object)
        size_limit = self._kernel.may_grow(handle.file.object, request.offset + len(request.data))
        if request.offset > size_limit:  # An append begins at the kernel's size.  The flags do not show RWF_NOAPPEND.
            request = replace(request, flags=request.flags & ~os.O_APPEND)
        if request.mapped:
            writing = self._write_mapped(handle, request)
        elif handle.file.known.mode & SET_ID or request.flags & os.O_DSYNC:
            writing = self._write_slow_path(handle, request, is_direct)
        else:
            writing = self._pages.write(handle, request, is_direct)
        if not (request.mapped or request.is_direct or is_direct):
            writing = self._pages.guard_pages(handle.file, request, writing)
        return self._failed_writes.write(handle, request, is_direct, writing)

    async def _write_mapped(self, handle: Handle, request: Write) -> int:
        with interruptible(self._descriptors[request.fh].opener):
            return await self._layer.watch_pages(handle.file, self._pages.write(handle, request, False))

    async def _write_slow_path(self, handle: Handle, request: Write, is_direct: bool) -> int:
        """Write after clearing set-id bits, and sync a synchronous write unless the kernel will."""
        is_async = self._pages.may_be_async(request, is_direct)  # Then /proc is not safe to read for the groups.
        await self._writer.clear_set_id(handle, replace(request, thread=0) if is_async else request)
        must_sync = request.flags & os.O_DSYNC and not self._pages.is_synced_by_kernel(handle.file, request, is_direct)
        written = await self._pages.write(handle, request, is_direct)
        if must_sync:
            self._pages.end_append(handle.file)
            await self._layer.fsync(handle)
        return written

    @handler
    async def on_copy(self, request: Copy) -> int:
        source = self._handles[request.source_fh]
        target = self._handles[request.fh]
        await self._writer.clear_set_id(target, request)
        copying = self._ranges.copy(source, request.source_offset, target, request.offset, request.length)
        copied = await self._failed_writes.change_range(target.file, self._synced(request.fh, copying))
        self._kernel.grows(target.file.object, request.offset + copied)
        return copied

    @handler
    async def on_allocate(self, request: Allocate) -> None:
        handle = self._handles[request.fh]
        self._pages.end_append(handle.file)
        await self._writer.clear_set_id(handle, request)
        allocating = self._ranges.allocate(handle, request.mode, request.offset, request.length)
        keeps_size = bool(request.mode & FallocateMode.KEEP_SIZE)
        await self._failed_writes.change_range(handle.file, self._synced(request.fh, allocating), keeps_size=keeps_size)
        if not keeps_size:
            self._kernel.grows(handle.file.object, request.offset + request.length)

    async def _synced(self, fh: int, changing: Answer[T]) -> T:
        """Await a copy or an fallocate, and sync it if the descriptor is synchronous.  The kernel does not."""
        result = await changing
        if self._descriptors[fh].is_synchronous:
            await self._layer.fsync(self._handles[fh])
        return result

    @handler
    async def on_seek(self, request: Seek) -> int:
        """Handle SEEK_HOLE and SEEK_DATA, writing back dirty mmap pages if they could affect the result.

        The kernel writes them back before an fallocate or a copy, but not before a seek.
        """
        handle = self._handles[request.fh]
        offset = request.offset
        hole = request.finds_hole
        found = await self._ranges.seek(handle, offset, hole=hole)
        if handle.file.can_be_mapped and found != (handle.file.size if hole else offset):
            await self._pages.send_mapped(handle.file)
            found = await self._ranges.seek(handle, offset, hole=hole)
        if found is None:
            raise pyfuse3.FUSEError(errno.ENXIO)
        return found

    @handler
    def on_flush(self, request: Flush) -> Answer[None]:
        handle = self._handles[request.fh]
        self._stop_writing(handle.file, request.fh)  # The RELEASE may arrive only after the program's next system call.
        self._pages.returned(handle.file, request.thread)
        flushing = self._failed_writes.sync(handle, self._layer.flush(handle))
        if self.locks is not None and handle.file.object in self.locks.owners:
            flushing = self.locks.flush(handle.file.object, request.owner, flushing)
        return self._flush_touched(handle.file, flushing) if self._pages.sizes.active else flushing

    async def _flush_touched(self, file: OpenFile, flushing: Answer[None]) -> None:
        await flushing
        await self._pages.sizes.wait_for_end(file.object)

    @handler
    async def fsync(self, fh: int, datasync: bool) -> None:  # noqa: ARG002 - fdatasync must send the size too
        handle = self._handles[fh]
        self._pages.end_append(handle.file)
        await self._failed_writes.sync(handle, self._layer.fsync(handle))
        if handle.file.may_have_old_pages:  # The commit has merged another mount's writes.
            await self._pages.drop_outdated(handle.file)

    @handler
    def release(self, fh: int) -> Answer[None]:
        handle = self._handles.pop(fh)
        file = handle.file
        del self._descriptors[fh]
        self._stop_writing(file, fh)
        self._failed_writes.released(handle)
        if file.handles == 1:
            in_kernel.written.pop(file.object, None)
            self._pages.end_append(file)
        if self.locks is not None and file.object in self.locks.owners:
            self.locks.release(file.object, fh)
        return self._layer.release(handle)

    def _stop_writing(self, file: OpenFile, fh: int) -> None:
        if writers := self._writers.get(file):
            writers.discard(fh)
            if not writers:
                del self._writers[file]

    # --- directories --------------------------------------------------------------------------------------------------

    @handler
    @checked(to_have(READ))
    async def opendir(self, inode: int, ctx: pyfuse3.RequestContext) -> int:
        require_listable(ctx, inode)
        number = next(self._numbers)
        if self._revalidate and inode != self.top and not self._dentries.just_found(inode):
            # Check now that the directory exists: the kernel does not retry an ESTALE from READDIR.
            await self._attributes.fetch(inode, self._credentials.of(ctx))
        self._listings[number] = self._directories.open(inode, self._credentials.of(ctx), ctx.pid)
        return number

    @handler
    async def readdir(self, fh: int, start_id: int, token: pyfuse3.ReaddirToken) -> None:
        """Reply with as many entries after the cookie ``start_id`` as fit, each with its attributes."""
        listing = self._listings[fh]
        lease_on = self._files.write_back.lease_on
        entries, asked = await self._directories.after(listing, start_id)
        if len(entries) == len(listing.page):  # The kernel reads a page in several parts.
            self._attributes.renewal.listed(entries, is_first=not start_id)
        for entry in entries:
            if (found := entry.name_attributes) is None:
                shown = unknown_entry(entry.fileid, entry.type)
            else:
                shown = self._attributes.entry(*self._attributes.newest(found, asked))
                if entry.name not in DOTS:
                    lease = lease_on(listing.object) and lease_on(entry.fileid)
                    dentry = self._dentries.bind(listing.object, entry.name, entry.fileid, asked, lease)
                    shown.entry_timeout = self._dentries.keep(dentry)
            if not pyfuse3.readdir_reply(token, entry.name, shown, entry.cookie):
                return

    @handler
    async def fsyncdir(self, fh: int, datasync: bool) -> None:
        """Sync a directory and the files below it.  With ``datasync``, sync only the write-back queue.

        SQLite calls fdatasync on the directory at each transaction, and needs only the names to be durable.
        """
        is_below = partial(self._dentries.may_be_below, self._listings[fh].object)
        for file in () if datasync else self._files.all():
            if file.can_be_mapped and is_below(file.object):
                await self._pages.send_mapped(file)
        await (self._files.write_back.sync() if datasync else self._layer.sync_all(is_below))

    @handler
    async def releasedir(self, fh: int) -> None:
        self._directories.release(self._listings.pop(fh))

    # --- extended attributes ------------------------------------------------------------------------------------------

    async def on_getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> bytes:
        require_served(name)
        return await (self._acls.get if name in acl.NAMES else self._getxattr)(inode, name, ctx)

    @handler
    @checked(to_have(READ))
    async def _getxattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> bytes:
        result = await self._service.getxattr(self._credentials.of(ctx), inode, name)
        self._files.check(result.status, inode)
        return result.value

    @handler
    @checked(to_change_xattr)
    async def on_setxattr(self, inode: int, name: bytes, value: bytes, flags: int, ctx: pyfuse3.RequestContext) -> None:
        who = self._credentials.of(ctx)
        if name in acl.NAMES:
            return await self._acls.set(inode, name, value, who, ctx.pid)
        return await self._writer.change_xattr(self._service.setxattr, who, inode, name, value, flags)

    @handler
    async def listxattr(self, inode: int, ctx: pyfuse3.RequestContext) -> Sequence[bytes]:
        who = self._credentials.of(ctx)
        cached = self._files.cached(inode)
        if cached and self._inodes.lacks_xattrs(now := cached[0], who):
            return tuple(acl.as_xattrs(now.mode, now.extension.acl, now.extension.default_acl))
        result = await self._service.listxattr(who, inode)
        self._files.check(result.status, inode)
        return result.names

    @handler
    @checked(to_change_xattr)
    async def removexattr(self, inode: int, name: bytes, ctx: pyfuse3.RequestContext) -> None:
        if name in acl.NAMES:
            return await self._acls.set(inode, name, b"", self._credentials.of(ctx), ctx.pid)
        return await self._writer.change_xattr(self._service.removexattr, self._credentials.of(ctx), inode, name)

    # --- locks --------------------------------------------------------------------------------------------------------

    def locks_at_once(self, request: LockRequest) -> bool:
        self._kernel.bounds.returned(request.inode, request.context.pid)
        return self.locks is not None and self.locks.at_once(request)

    async def on_getlk(self, request: LockRequest) -> LockConflict | None:
        assert self.locks is not None
        self._pages.returned(self._handles[request.fh].file, request.context.pid)
        return await self.locks.getlk(request)

    async def on_setlk(self, request: LockRequest) -> None:
        assert self.locks is not None
        self._pages.returned(self._handles[request.fh].file, request.context.pid)
        await self.locks.setlk(request)
