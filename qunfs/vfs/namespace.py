"""Creating, linking, removing and renaming, with all that must come before and after, for FUSE and NFS alike.

Before a file gets a new name, its writes are committed.  After an update, cached names and attributes follow it, and a
file that has lost its last name loses its contents.  The waits that other mounts rely on are one layer further down, in
the procedures (``qunfs.nfs.beliefs``), so programs without a file layer have them too.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TypeAlias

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
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.name_cache import ABSENT

Name: TypeAlias = tuple[int, bytes]
"""This is a directory and a name in it."""

BeforeNaming: TypeAlias = Callable[[Credentials, int, bool], Awaitable[None]]


class KernelNames:
    """What a kernel's cache of names has to hear.  This class stands for none, as at an NFS server."""

    def made(self, directory: int, name: bytes, obj: int, asked: float) -> object:
        """Note that an object has got a name here."""

    def remove(self, directory: int, name: bytes) -> object:
        """Note that a name was taken away here."""

    def renamed(self, source: Name, target: Name, obj: int, swapped: int, asked: float) -> None:
        """Note that an object was renamed here.  In an exchange, ``swapped`` has gone the other way."""

    def doubt(self, obj: int) -> None:
        """Note that nobody knows what an update has done to an object."""

    def may_hold(self, _obj: int, /) -> bool:
        """Return whether the kernel is yet to forget a removed object."""
        return False


class Namespace:
    """Each method returns its procedure's result, whatever the status.  Callers pass the service for their call."""

    def __init__(
        self,
        files: Files,
        before_naming: BeforeNaming,
        kernel: KernelNames | None = None,
        on_change: Callable[[int], object] = lambda _: None,
    ) -> None:
        """``before_naming`` is that of the file layer.  ``on_change`` gets each directory whose listing is void."""
        self._files, self._inodes, self._names = files, files.inodes, files.names
        self._before_naming, self._kernel, self._on_change = before_naming, kernel or KernelNames(), on_change

    async def make(self, name: Name, procedure: Callable[[], Awaitable[CREATE3res]]) -> CREATE3res:
        """Run a CREATE, MKDIR, SYMLINK or MKNOD of this name."""
        with self.changing(name) as asked:
            result = await procedure()
            if self._bind(result.status, name, result.obj, result.dir_wcc, asked):
                self._kernel.made(*name, result.obj, asked)
                self._files.learn(result.obj_attributes, asked)
        return result

    async def link(self, service: MetadataService, who: Credentials, obj: int, name: Name) -> LINK3res:
        await self._before_naming(who, obj, False)
        with self.changing(name, objects=(obj,)) as asked:
            result = await service.link(who, obj, *name)
            if self._bind(result.status, name, obj, result.linkdir_wcc, asked):
                self._kernel.made(*name, obj, asked)
                self._files.learn(result.file_attributes, asked)
        return result

    async def remove(
        self, service: MetadataService, who: Credentials, name: Name, hint: int | None, *, directory: bool = False
    ) -> REMOVE3res | RMDIR3res:
        """Run a REMOVE, or an RMDIR for a ``directory``.  ``hint`` is the object that probably has the name."""
        with self.changing(name, objects=(hint,)) as asked:
            result = await (service.rmdir if directory else service.remove)(who, *name, hint)
            is_conclusive = result.status is not nfsstat3.NFS3ERR_NOTEMPTY  # That one leaves the cached names true.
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
        """Run a RENAME.  ``before_naming`` replaces the usual one."""
        hints = self._names.object_at(*source), self._names.hint(*target)
        before = partial(before_naming or self._before_naming, who)
        with self.changing(source, target, objects=hints) as asked:
            result = await service.rename(who, *source, *target, flags, *hints, before_naming=before)
            if result.status is nfsstat3.NFS3_OK:
                self.renamed(source, target, bool(flags & RENAME_EXCHANGE), result, asked)
            else:
                self._forget(source, target)
        return result

    # --- keeping the caches in step -----------------------------------------------------------------------------------

    @contextmanager
    def changing(self, *names: Name, objects: tuple[int | None, ...] = ()) -> Iterator[float]:
        """Enclose an update of these names and objects, and yield the time at which it is sent.

        If it fails, what is cached about the names and their directories is dropped.  If it is given up, it may still
        have taken effect, so the attributes of the objects are dropped too.
        """
        for directory, _ in names:
            self._names.updating(directory)
        try:
            yield self._inodes.now()
        except BaseException as error:
            self._forget(*names)
            if isinstance(error, OperationGivenUp):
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
            self._inodes.forget(directory)  # It may be gone.

    def _bind(self, status: nfsstat3, name: Name, obj: int, wcc: wcc_data, asked: float) -> bool:
        """Note the outcome of an update that binds one name, and return whether it has succeeded."""
        if status is nfsstat3.NFS3_OK:
            self.names_changed(name[0], wcc, {name[1]: obj}, asked)
        else:
            self._forget(name)
        return status is nfsstat3.NFS3_OK

    def names_changed(self, directory: int, wcc: wcc_data, names: dict[bytes, int], asked: float) -> None:
        """Note that an update has bound names in a directory to objects, or to ABSENT."""
        self._names.changed(directory, wcc, names, asked)
        self._inodes.learn_wcc(directory, wcc, asked)

    def attributes_changed(self, obj: int, wcc: wcc_data, asked: float) -> None:
        """Note that an update has changed the attributes of an object, but no names."""
        self._names.changed(obj, wcc, {}, asked)
        if wcc.after is None:
            self._inodes.forget(obj)
        self._files.learn(wcc.after, asked)

    def renamed(self, source: Name, target: Name, swaps: bool, result: RENAME3res, asked: float) -> None:
        """Note what RENAME did to two names.  It changes nothing if both are links to the same file."""
        (from_dir, from_name), (to_dir, to_name) = source, target
        left = result.moved if is_unchanged(result.fromdir_wcc) else result.replaced if swaps else ABSENT
        if from_dir == to_dir:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: left, to_name: result.moved}, asked)
        else:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: left}, asked)
            self.names_changed(to_dir, result.todir_wcc, {to_name: result.moved}, asked)
        self._kernel.renamed(source, target, result.moved, (result.replaced or result.moved) if swaps else 0, asked)
        self._inodes.forget(result.moved)
        self._files.learn(result.moved_attributes, asked)
        if swaps:
            self._inodes.forget(result.replaced)
            self._files.learn(result.replaced_attributes, asked)
        else:
            self.lost_link(result.replaced, result.replaced_attributes, asked)

    def lost_link(self, obj: int, attributes: fattr3 | None, asked: float) -> None:
        """Note that an object has lost a name, perhaps its last."""
        self._inodes.forget(obj)
        self._names.drop(obj)
        if attributes is None:
            return
        if attributes.nlink and not is_directory(obj):
            self._files.learn(attributes, asked)
        elif self._kernel.may_hold(obj):
            self._files.hold(obj, attributes)
        else:
            self._files.removed(obj, attributes)


def is_unchanged(wcc: wcc_data) -> bool:
    """Return whether an update is known to have left a directory as it was."""
    return wcc.before is not None and wcc.after is not None and wcc.before.ctime == wcc.after.ctime
