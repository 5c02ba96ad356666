"""Create, link, remove and rename, with the commits and cache updates that they need, for FUSE and NFS alike.

Before a file gets a new name, its writes are committed.  After an update, the cached names and attributes are adjusted,
and a file that has lost its last name has its contents deleted.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial

from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.name_cache import ABSENT
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import (
    RENAME_EXCHANGE,
    CREATE3res,
    LINK3res,
    REMOVE3res,
    RENAME3res,
    RMDIR3res,
    fattr3,
    nfsstat3,
    wcc_data,
)
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials

type Name = tuple[int, bytes]
"""A directory's object id and the name of an entry in it."""

type BeforeNaming = Callable[[Credentials, int, bool], Awaitable[None]]
"""The type of ``FileLayer.before_naming``: it takes the user, the file, and whether that replaces another file."""


class KernelNameHooks:
    """Hooks that keep the record of the kernel's cached names up to date.

    This base class does nothing.  The NFS server uses it, and the FUSE mount overrides it.
    """

    def made(self, directory: int, name: bytes, obj: int, asked: float) -> object:
        """Record that this mount has created a name for an object."""

    def remove(self, directory: int, name: bytes) -> object:
        """Record that this mount has removed a name."""

    def renamed(self, source: Name, target: Name, obj: int, swapped: int, asked: float) -> None:
        """Record that this mount has renamed an object.  In an exchange, ``swapped`` moved the other way."""

    def doubt(self, obj: int) -> None:
        """Record that an update of an object was aborted, so its outcome is unknown."""

    def may_hold(self, _obj: int, /) -> bool:
        """Return whether the kernel may still hold a reference to a removed object."""
        return False


class Namespace:
    """Directory operations that keep the caches up to date.

    Each operation returns the NFS procedure's result, even if its status is an error.  The caller passes in the
    metadata service to use.
    """

    def __init__(
        self,
        files: FileTable,
        before_naming: BeforeNaming,
        kernel: KernelNameHooks | None = None,
        on_change: Callable[[int], object] = lambda _: None,
    ) -> None:
        """Set up the operations on top of a table of open files.

        ``before_naming`` is ``FileLayer.before_naming``.  ``on_change`` is called with each directory whose cached
        listing has become stale.
        """
        self._files = files
        self._inodes = files.inodes
        self._names = files.names
        self._before_naming = before_naming
        self._kernel = kernel or KernelNameHooks()
        self._on_change = on_change

    async def make(self, name: Name, procedure: Callable[[], Awaitable[CREATE3res]]) -> CREATE3res:
        """Run ``procedure``, a CREATE, MKDIR, SYMLINK or MKNOD of ``name``, and cache the result."""
        with self.changing(name) as asked:
            result = await procedure()
            if self._bind(result.status, name, result.obj, result.dir_wcc, asked):
                self._kernel.made(*name, result.obj, asked)
                self._files.cache(result.obj_attributes, asked)
        return result

    async def link(self, service: MetadataService, who: Credentials, obj: int, name: Name) -> LINK3res:
        await self._before_naming(who, obj, False)
        with self.changing(name, objects=(obj,)) as asked:
            result = await service.link(who, obj, *name)
            if self._bind(result.status, name, obj, result.linkdir_wcc, asked):
                self._kernel.made(*name, obj, asked)
                self._files.cache(result.file_attributes, asked)
        return result

    async def remove(
        self, service: MetadataService, who: Credentials, name: Name, hint: int | None, *, directory: bool = False
    ) -> REMOVE3res | RMDIR3res:
        """Run a REMOVE, or an RMDIR if ``directory`` is true.  ``hint`` is the object that probably has the name."""
        with self.changing(name, objects=(hint,)) as asked:
            result = await (service.rmdir if directory else service.remove)(who, *name, hint)
            is_conclusive = result.status is not nfsstat3.NFS3ERR_NOTEMPTY  # After NOTEMPTY the cache is still valid.
            if is_conclusive and self._bind(result.status, name, ABSENT, result.dir_wcc, asked):
                self._kernel.remove(*name)
                self.lost_link(result.object, result.obj_attributes, asked)
        return result

    async def rename(
        self,
        service: MetadataService,
        who: Credentials,
        source: Name,
        target: Name,
        flags: int = 0,
        before_naming: BeforeNaming | None = None,
    ) -> RENAME3res:
        """Run a RENAME.  ``before_naming``, if given, overrides the callback passed to the constructor."""
        hints = self._names.object_at(*source), self._names.hint(*target)
        before = partial(before_naming or self._before_naming, who)
        with self.changing(source, target, objects=hints) as asked:
            result = await service.rename(who, *source, *target, flags, *hints, before_naming=before)
            if result.status is nfsstat3.NFS3_OK:
                self.renamed(source, target, bool(flags & RENAME_EXCHANGE), result, asked)
            else:
                self._forget(source, target)
        return result

    # --- updating the caches ------------------------------------------------------------------------------------------

    @contextmanager
    def changing(self, *names: Name, objects: tuple[int | None, ...] = ()) -> Iterator[float]:
        """Wrap an update of these names and objects, and yield the time at which it is sent.

        If the block raises, the cache entries for the names and their directories are dropped.  An update that was
        aborted or stays queued may still take effect, so without an answer the objects' attributes are dropped too.
        """
        for directory, _ in names:
            self._names.updating(directory)
        try:
            yield self._inodes.now()
        except BaseException as error:
            self._forget(*names)
            if isinstance(error, QunfsError):
                for obj in filter(None, objects):
                    self._inodes.forget(obj)
                    self._kernel.doubt(obj)
            raise
        finally:
            for directory, _ in names:
                self._names.updated(directory)
                self._on_change(directory)

    def _forget(self, *names: Name) -> None:
        for directory, name in names:
            self._names.forget(directory, name)
            self._inodes.forget(directory)  # The directory itself may have been removed.

    def _bind(self, status: nfsstat3, name: Name, obj: int, wcc: wcc_data, asked: float) -> bool:
        """Update the caches after an operation on one name, and return whether the operation succeeded."""
        if status is nfsstat3.NFS3_OK:
            self.names_changed(name[0], wcc, {name[1]: obj}, asked)
        else:
            self._forget(name)
        return status is nfsstat3.NFS3_OK

    def names_changed(self, directory: int, wcc: wcc_data, names: dict[bytes, int], asked: float) -> None:
        """Update the caches after names in a directory were bound to new objects, or to ABSENT."""
        self._names.changed(directory, wcc, names, asked)
        self._inodes.cache_wcc(directory, wcc, asked)

    def attributes_changed(self, obj: int, wcc: wcc_data, asked: float) -> None:
        """Update the caches after an operation that changed an object's attributes but no names."""
        self._names.changed(obj, wcc, {}, asked)
        if wcc.after is None:
            self._inodes.forget(obj)
        self._files.cache(wcc.after, asked)

    def renamed(self, source: Name, target: Name, swaps: bool, result: RENAME3res, asked: float) -> None:
        """Update the caches after a successful RENAME, which is a no-op if both names link to the same file."""
        from_dir, from_name = source
        to_dir, to_name = target
        if is_unchanged(result.fromdir_wcc):
            at_source = result.moved
        elif swaps:
            at_source = result.replaced
        else:
            at_source = ABSENT
        if from_dir == to_dir:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: at_source, to_name: result.moved}, asked)
        else:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: at_source}, asked)
            self.names_changed(to_dir, result.todir_wcc, {to_name: result.moved}, asked)
        self._kernel.renamed(source, target, result.moved, (result.replaced or result.moved) if swaps else 0, asked)
        self._inodes.forget(result.moved)
        self._files.cache(result.moved_attributes, asked)
        if swaps:
            self._inodes.forget(result.replaced)
            self._files.cache(result.replaced_attributes, asked)
        else:
            self.lost_link(result.replaced, result.replaced_attributes, asked)

    def lost_link(self, obj: int, attributes: fattr3 | None, asked: float) -> None:
        """Update the caches after an object has lost a name.  If that was its last name, treat it as removed."""
        self._inodes.forget(obj)
        self._names.drop(obj)
        if attributes is None:
            return
        if attributes.nlink and not is_directory(obj):
            self._files.cache(attributes, asked)
        elif self._kernel.may_hold(obj):
            self._files.hold(obj, attributes)
        else:
            self._files.removed(obj, attributes)


def is_unchanged(wcc: wcc_data) -> bool:
    """Return whether an update is known to have left a directory as it was."""
    return wcc.before is not None and wcc.after is not None and wcc.before.ctime == wcc.after.ctime
