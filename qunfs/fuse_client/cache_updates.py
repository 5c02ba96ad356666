"""Keeps cached names, attributes and listings in step with the updates that this mount makes."""

import contextlib
from collections.abc import Callable
from types import TracebackType

import pyfuse3

from qunfs.fuse_client.dentries import Dentries
from qunfs.fuse_client.directories import Directories
from qunfs.nfs.types import RENAME3res, fattr3, wcc_data
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.errors import OperationGivenUp
from qunfs.vfs.attribute_cache import AttributeCache
from qunfs.vfs.files import Files
from qunfs.vfs.name_cache import ABSENT, NameCache


def void_in_kernel(inode: int) -> None:
    """Have the kernel ask for attributes again before it uses them."""
    with contextlib.suppress(OSError):  # it does not know the inode, or the mount has ended
        pyfuse3.invalidate_inode(inode, attr_only=True)


class _Changing:
    """An update in progress.

    If it fails, what is cached about its names and their directories is dropped.  If it is given up, it may still have
    taken effect, so the attributes of its objects are dropped too.
    """

    __slots__ = ("_cache", "_directories", "_doubt", "_names", "_objects", "_places")

    def __init__(
        self,
        names: NameCache,
        cache: AttributeCache,
        directories: Directories,
        places: tuple[tuple[int, bytes], ...],
        objects: tuple[int | None, ...],
        doubt: Callable[[int], object],
    ) -> None:
        self._names, self._cache, self._directories = names, cache, directories
        self._places, self._objects, self._doubt = places, objects, doubt

    def __enter__(self) -> None:
        for directory, _ in self._places:
            self._names.updating(directory)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            for directory, name in self._places:
                self._names.forget(directory, name)
                self._cache.forget(directory)  # it may be gone
        if isinstance(error, OperationGivenUp):
            for obj in filter(None, self._objects):
                self._cache.forget(obj)
                self._doubt(obj)
        for directory, _ in self._places:
            self._names.updated(directory)
            self._directories.changed(directory)


class CacheUpdates:
    """Applies the outcome of each update to the caches."""

    def __init__(self, files: Files, directories: Directories, dentries: Dentries) -> None:
        self._dentries = dentries
        self._files = files
        self._directories = directories
        self._cache = files.cache
        self._names = files.names

    def changing(self, *places: tuple[int, bytes], objects: tuple[int | None, ...] = ()) -> _Changing:
        """A context manager around an update of these objects and ``places``, each a directory and a name."""
        return _Changing(self._names, self._cache, self._directories, places, objects, self._dentries.doubt)

    def names_changed(self, directory: int, wcc: wcc_data, names: dict[bytes, int], asked: float) -> None:
        """An update bound names in a directory to objects, or to ABSENT."""
        self._names.changed(directory, wcc, names, asked)
        self._cache.learn_wcc(directory, wcc, asked)

    def attributes_changed(self, inode: int, wcc: wcc_data, asked: float) -> None:
        """An update changed the attributes of an object, but no names."""
        self._names.changed(inode, wcc, {}, asked)
        if wcc.after is None:
            self._cache.forget(inode)
        else:
            self._files.learn(wcc.after, asked)

    def renamed(
        self, source: tuple[int, bytes], target: tuple[int, bytes], flags: int, result: RENAME3res, asked: float
    ) -> None:
        """Record what RENAME did to two names.  It changes nothing if both are links to the same file."""
        (from_dir, from_name), (to_dir, to_name) = source, target
        before, after = result.fromdir_wcc.before, result.fromdir_wcc.after
        unchanged = before is not None and after is not None and before.ctime == after.ctime
        left = ABSENT
        if flags & pyfuse3.RENAME_EXCHANGE or unchanged:
            left = result.moved if unchanged else result.replaced
        if from_dir == to_dir:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: left, to_name: result.moved}, asked)
        else:
            self.names_changed(from_dir, result.fromdir_wcc, {from_name: left}, asked)
            self.names_changed(to_dir, result.todir_wcc, {to_name: result.moved}, asked)

    def lost_link(self, obj: int, attributes: fattr3 | None, asked: float) -> None:
        """An object lost a name, perhaps its last."""
        self._cache.forget(obj)
        if is_directory(obj):
            self._names.drop(obj)
        if attributes is None:
            return
        if is_directory(obj):
            self._files.directory_removed(attributes)
            return
        if attributes.nlink:
            self._files.learn(attributes, asked)
        elif self._dentries.may_hold(obj):
            self._files.hold(obj, attributes)
        else:
            self._files.removed(obj, attributes)
