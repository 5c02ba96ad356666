"""The requests that create, link, remove and rename names, with all that a mount does before and after them."""

import errno
import os
import stat
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

import pyfuse3
import trio

from qunfs.fuse_client.binding.attributes import TYPE_OF_FORMAT
from qunfs.fuse_client.binding.interrupts import interruptible, requester
from qunfs.fuse_client.callers import CredentialCache, owner_of_new
from qunfs.fuse_client.dentries import Dentries
from qunfs.fuse_client.directories import Directories
from qunfs.fuse_client.getattr import AttributeReader
from qunfs.fuse_client.paths import Paths
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import CREATE3res, RENAME3res, createmode3, fattr3, ftype3, nfsstat3, sattr3, wcc_data
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import is_directory, is_file
from qunfs.protocol.model.errors import OperationGivenUp, QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.errors import check
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.name_cache import ABSENT

_RENAME_FLAGS: Final = pyfuse3.RENAME_NOREPLACE | pyfuse3.RENAME_EXCHANGE

_SYMLINK_MODE: Final = 0o777
"""Linux gives every symbolic link this mode and never checks it."""

_Name = tuple[int, bytes]
"""This is a directory and a name in it."""


class CacheUpdates:
    """Keeps cached names, attributes and listings in step with the updates that this mount makes."""

    def __init__(self, files: Files, directories: Directories, dentries: Dentries) -> None:
        self._files, self._directories, self._dentries = files, directories, dentries
        self._cache, self._names = files.cache, files.names

    @contextmanager
    def changing(self, *names: _Name, objects: tuple[int | None, ...] = ()) -> Iterator[None]:
        """Enclose an update of these names and objects.

        If it fails, what is cached about the names and their directories is dropped.  If it is given up, it may still
        have taken effect, so the attributes of the objects are dropped too.
        """
        for directory, _ in names:
            self._names.updating(directory)
        try:
            yield
        except BaseException as error:
            for directory, name in names:
                self._names.forget(directory, name)
                self._cache.forget(directory)  # it may be gone
            if isinstance(error, OperationGivenUp):
                for obj in filter(None, objects):
                    self._cache.forget(obj)
                    self._dentries.doubt(obj)
            raise
        finally:
            for directory, _ in names:
                self._names.updated(directory)
                self._directories.changed(directory)

    def names_changed(self, directory: int, wcc: wcc_data, names: dict[bytes, int], asked: float) -> None:
        """Note that an update has bound names in a directory to objects, or to ABSENT."""
        self._names.changed(directory, wcc, names, asked)
        self._cache.learn_wcc(directory, wcc, asked)

    def attributes_changed(self, inode: int, wcc: wcc_data, asked: float) -> None:
        """Note that an update has changed the attributes of an object, but no names."""
        self._names.changed(inode, wcc, {}, asked)
        if wcc.after is None:
            self._cache.forget(inode)
        else:
            self._files.learn(wcc.after, asked)

    def renamed(self, source: _Name, target: _Name, swaps: bool, result: RENAME3res, asked: float) -> None:
        """Note what RENAME did to two names.  It changes nothing if both are links to the same file."""
        (from_dir, from_name), (to_dir, to_name) = source, target
        left = result.moved if _is_unchanged(result.fromdir_wcc) else result.replaced if swaps else ABSENT
        if from_dir == to_dir:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: left, to_name: result.moved}, asked)
        else:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: left}, asked)
            self.names_changed(to_dir, result.todir_wcc, {to_name: result.moved}, asked)
        moved, replaced = self._dentries.remove(*source), self._dentries.remove(*target)
        self._dentries.move(moved, *target, result.moved, asked)
        self._cache.forget(result.moved)
        self._files.learn(result.moved_attributes, asked)
        if swaps:
            self._dentries.move(replaced, *source, result.replaced or result.moved, asked)
            self._cache.forget(result.replaced)
            self._files.learn(result.replaced_attributes, asked)
        else:
            self.lost_link(result.replaced, result.replaced_attributes, asked)

    def lost_link(self, obj: int, attributes: fattr3 | None, asked: float) -> None:
        """Note that an object has lost a name, perhaps its last."""
        self._cache.forget(obj)
        if is_directory(obj):
            self._names.drop(obj)
        if attributes is None:
            return
        if is_directory(obj):
            self._files.directory_removed(attributes)
        elif attributes.nlink:
            self._files.learn(attributes, asked)
        elif self._dentries.may_hold(obj):
            self._files.hold(obj, attributes)
        else:
            self._files.removed(obj, attributes)


class NamespaceUpdates:
    """Checks the path of each request, sends its update, and passes the outcome on to the caches."""

    def __init__(
        self,
        service: MetadataService,
        layer: FileLayer,
        files: Files,
        credentials: CredentialCache,
        attributes: AttributeReader,
        directories: Directories,
        dentries: Dentries,
        paths: Paths,
        *,
        has_roots: bool,
    ) -> None:
        """``has_roots`` says whether contents are replicated."""
        self._service, self._layer, self._files, self._has_roots = service, layer, files, has_roots
        self._credentials, self._attributes, self._removals = credentials, attributes, directories.removals
        self._dentries, self._paths, self._names, self._now = dentries, paths, files.names, files.cache.now
        self.caches: Final = CacheUpdates(files, directories, dentries)

    # --- new names ----------------------------------------------------------------------------------------------------

    async def create(
        self, parent: int, name: bytes, mode: int, flags: int, ctx: pyfuse3.RequestContext
    ) -> tuple[fattr3, float, bool]:
        """Create a file for an open.  Return its attributes, when they were asked for, and whether the file is new.

        If another mount was faster, ESTALE makes the kernel look again.  The second attempt takes the file it finds.
        """
        takes = not flags & os.O_EXCL and self._paths.walks_again(ctx.pid)

        async def create(who: Credentials, new: sattr3) -> CREATE3res:
            how = createmode3.UNCHECKED if takes else createmode3.GUARDED
            result = await self._service.create(who, parent, name, how, new)
            if result.status is nfsstat3.NFS3ERR_EXIST and not flags & os.O_EXCL:
                raise pyfuse3.FUSEError(errno.ESTALE)
            return result

        await self._layer.commit_mapped()
        result, made, asked = await self._make(parent, name, mode, ctx, create)
        return made, asked, not takes or not (result.dir_wcc.before is None or _is_unchanged(result.dir_wcc))

    async def mknod(
        self, parent: int, name: bytes, mode: int, rdev: int, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        kind = TYPE_OF_FORMAT.get(stat.S_IFMT(mode) or stat.S_IFREG)
        if kind is None:
            raise pyfuse3.FUSEError(errno.EINVAL)

        def mknod(who: Credentials, new: sattr3) -> Awaitable[CREATE3res]:
            if kind is ftype3.NF3REG:
                return self._service.create(who, parent, name, createmode3.GUARDED, new)
            device = (os.major(rdev), os.minor(rdev)) if kind in (ftype3.NF3BLK, ftype3.NF3CHR) else (0, 0)
            return self._service.mknod(who, parent, name, kind, new, device)

        _, made, asked = await self._make(parent, name, mode, ctx, mknod)
        return self.entry(parent, name, made, asked, ctx.pid)

    async def mkdir(self, parent: int, name: bytes, mode: int, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        _, made, asked = await self._make(
            parent, name, mode, ctx, lambda who, new: self._service.mkdir(who, parent, name, new)
        )
        self._names.made(made, asked)
        return self.entry(parent, name, made, asked, ctx.pid)

    async def symlink(
        self, parent: int, name: bytes, target: bytes, ctx: pyfuse3.RequestContext
    ) -> pyfuse3.EntryAttributes:
        _, made, asked = await self._make(
            parent, name, _SYMLINK_MODE, ctx, lambda who, new: self._service.symlink(who, parent, name, new, target)
        )
        return self.entry(parent, name, made, asked, ctx.pid)

    async def _make(
        self,
        parent: int,
        name: bytes,
        mode: int,
        ctx: pyfuse3.RequestContext,
        make: Callable[[Credentials, sattr3], Awaitable[CREATE3res]],
    ) -> tuple[CREATE3res, fattr3, float]:
        """Return the result of ``make``, the object's attributes, and when they were asked for."""
        who = self._credentials.of(ctx)
        await self._paths.require(who, ctx.pid, parent)
        asked = self._now()
        with self.caches.changing((parent, name)):
            result = await make(who, sattr3(mode=stat.S_IMODE(mode), uid=owner_of_new(ctx)))
            self._files.check(result.status, parent)
            self.caches.names_changed(parent, result.dir_wcc, {name: result.obj}, asked)
        self._dentries.bind(parent, name, result.obj, asked, self._files.gathering.lease_on(result.obj))
        return result, self._attributes.learn(result.obj_attributes, asked), asked

    async def link(self, inode: int, parent: int, name: bytes, ctx: pyfuse3.RequestContext) -> pyfuse3.EntryAttributes:
        who = self._credentials.of(ctx)
        await self._layer.commit_mapped()
        await self._layer.before_naming(who, inode)
        await self._paths.require(who, ctx.pid, parent, source=inode)
        asked = self._now()
        with self.caches.changing((parent, name), objects=(inode,)):
            result = await self._service.link(who, inode, parent, name)
            self._files.check(result.status, inode)
            self.caches.names_changed(parent, result.linkdir_wcc, {name: inode}, asked)
        self._dentries.bind(parent, name, inode, asked, self._files.gathering.lease_on(inode))
        return self.entry(parent, name, self._attributes.learn(result.file_attributes, asked), asked, ctx.pid)

    def entry(self, parent: int, name: bytes, made: fattr3, asked: float, thread: int) -> pyfuse3.EntryAttributes:
        """Return the kernel's entry for a name that this mount has just made."""
        dentry = self._dentries.at(parent, name)
        return self._attributes.entry(made, asked, self._dentries.keep(dentry, made.type, thread) if dentry else 0.0)

    # --- names that go ------------------------------------------------------------------------------------------------

    async def remove(self, parent: int, name: bytes, ctx: pyfuse3.RequestContext, *, directory: bool) -> None:
        """Serve UNLINK, or RMDIR for a ``directory``."""
        who, procedure = self._credentials.of(ctx), self._service.rmdir if directory else self._service.remove

        async def remove() -> None:
            await self._paths.require(who, ctx.pid, parent)
            asked, hint = self._now(), self._names.object_at(parent, name)
            with self.caches.changing((parent, name), objects=(hint,)):
                result = await procedure(who, parent, name, hint)
                if result.status is not nfsstat3.NFS3ERR_NOTEMPTY:  # raised below, so that the cached names are kept
                    check(result.status)
                    self.caches.names_changed(parent, result.dir_wcc, {name: ABSENT}, asked)
            check(result.status)
            self._dentries.remove(parent, name)
            self.caches.lost_link(result.object, result.obj_attributes, asked)

        await self._removals.before(parent, name, who, ctx.pid, self._paths)
        await self._keeping_root((parent, name), who, remove)

    async def rename(self, source: _Name, target: _Name, flags: int, ctx: pyfuse3.RequestContext) -> None:
        if flags & ~_RENAME_FLAGS:
            raise pyfuse3.FUSEError(errno.EINVAL)
        who = self._credentials.of(ctx)

        async def rename() -> None:
            await self._paths.require(who, ctx.pid, source[0], target[0])
            asked, hints = self._now(), (self._names.object_at(*source), self._names.hint(*target))
            before = partial(self._layer.before_naming, who)
            with self.caches.changing(source, target, objects=hints), self._paths.renaming(source, target):
                result = await self._service.rename(who, *source, *target, flags, *hints, before_naming=before)
                check(result.unfit or result.status)
                self.caches.renamed(source, target, bool(flags & pyfuse3.RENAME_EXCHANGE), result, asked)

        await self._layer.commit_mapped()
        await self._keeping_root(target, who, rename)

    async def _keeping_root(self, name: _Name, who: Credentials, update: Callable[[], Awaitable[None]]) -> None:
        """Make an update that may take the last name from a replicated file, whose root nobody is told afterwards.

        A program may still use the file by a bind mount or O_PATH, and the kernel does not say so.  So the root is
        asked for just ahead of the update.  If the update overtakes the query all the same, the file gives ESTALE.
        """
        obj = self._names.object_at(*name) if self._has_roots else None
        if obj is not None and (outdated := self._layer.outdated(obj)):
            await self._layer.before_unlink(outdated, who)
        if obj is None or not self._loses_root(obj):
            await update()
            return
        thread, failure = requester(), None

        async def ask(task_status: trio.TaskStatus[None]) -> None:
            task_status.started()
            with suppress(QunfsError, OSError), interruptible(thread):
                await self._layer.before_unlink(file, who)

        with self._files.using(obj) as file:
            if self._files.gathering.lease_on(obj):
                await self._layer.before_unlink(file, who)
                await update()
                return
            async with trio.open_nursery() as nursery:
                await nursery.start(ask)
                try:
                    await update()
                except Exception as error:
                    failure = error
        if failure is not None:
            raise failure

    def _loses_root(self, obj: int) -> bool:
        if not is_file(obj) or self._files.find(obj) is not None:
            return False
        seen = self._files.cache.newest(obj)
        return seen is None or (seen[0].nlink == 1 and seen[0].store in (REPLICATED, b""))


def _is_unchanged(wcc: wcc_data) -> bool:
    return wcc.before is not None and wcc.after is not None and wcc.before.ctime == wcc.after.ctime
