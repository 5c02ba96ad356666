"""The file I/O classes of earlier releases, implemented on the current file layer. qunfs itself does not use them.

Importing this module also restores the old members of ``OpenFile`` and ``FileTable``.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields
from functools import wraps
from typing import Any, Final, TypeVar

import pyfuse3

from qunfs.compat.old_kernel_sizes import KernelSizes
from qunfs.compat.old_mapped import is_write_back
from qunfs.fuse_client import page_cache
from qunfs.fuse_client.binding.handlers import errno_of
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, nfsstat3, sattr3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import is_directory
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs import local_backend, open_file, root_hashes
from qunfs.vfs.content_store import ContentStore
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import FileTable
from qunfs.vfs.inodes import Inodes
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.open_file import LocalState, OpenFile
from qunfs.vfs.replication import RunningBlockAccess

Void = Callable[[int], None]

T = TypeVar("T")

YIELD_EVERY: Final = 128
TIMES_MAX: Final = 16_384

_WERE_FUSE_ERRORS: Final = (nfsstat3.NFS3ERR_IO, nfsstat3.NFS3ERR_REMOTE, nfsstat3.NFS3ERR_STALE)


class Handle(open_file.Handle):
    """A file handle with the old fields ``thread`` and ``keeps_pages``, which the FUSE front end now tracks itself."""

    def __init__(
        self,
        file: OpenFile,
        credentials: Credentials,
        keeps_atime: bool = False,
        thread: int = 0,
        appends: bool = False,
        can_map: bool = False,
        writes: bool = True,
        keeps_pages: bool = True,
        rebases: int = 0,
        **others: Any,
    ) -> None:
        super().__init__(
            file, credentials, keeps_atime=keeps_atime, appends=appends, can_map=can_map, writes=writes, **others
        )
        self.thread, self.keeps_pages, self.rebases = thread, keeps_pages, rebases


class KernelCaches(page_cache.KernelCaches):
    """The record of what the kernel caches, with earlier releases' separate tables of sizes and of grown files."""

    def __init__(self, void: Void, inodes: Inodes) -> None:
        super().__init__(void, inodes)
        self.sizes, self.longer = KernelSizes(), set[int]()

    def answered(self, obj: int, size: int, find: Callable[[int], OpenFile | None], /) -> bool:
        self.sizes.answered(obj, size)
        self.longer.discard(obj)
        return super().answered(obj, size, find)

    def grew(self, obj: int, /) -> None:
        self.longer.add(obj)

    def is_longer(self, obj: int) -> bool:
        return obj in self.longer

    def old_handle(self, handle: open_file.Handle) -> Handle:
        members = {each.name: getattr(handle, each.name) for each in fields(handle)}
        return Handle(**members, keeps_pages=self.keeps_pages(handle))

    def truncated(self, obj: int, size: int, /) -> None:
        self.sizes.certain(obj, size)

    def written(self, obj: int, end: int, /) -> None:
        self.sizes.written(obj, end)


class _Refusal(pyfuse3.FUSEError, StatusError):
    """An error that is both a FUSEError and a StatusError, because earlier releases raised either for some statuses."""

    def __init__(self, _errno: int) -> None:
        pass


@contextmanager
def _old_errors() -> Iterator[None]:
    try:
        yield
    except StatusError as error:
        if error.status not in _WERE_FUSE_ERRORS:
            raise
        refusal = _Refusal(errno_of(error.status))
        refusal.status = error.status
        raise refusal from None


def _of_layer(method: Callable[..., Any]) -> Any:
    @wraps(method)
    async def call(self: "FileIO", /, *args: Any, **kwargs: Any) -> Any:
        with _old_errors():
            return await method(self._layer, *args, **kwargs)

    return call


class FileIO:
    """The old interface to file contents: reads and writes are synchronous, and writers take the file's lock."""

    _replication: RunningBlockAccess | None = None

    def __init__(
        self, service: MetadataService, contents: ContentStore, files: FileTable, void: Void, *, revalidate: bool = True
    ) -> None:
        before = _caches_of(files)
        files.kernel = self._kernel = KernelCaches(void, files.inodes)
        self._kernel.sizes, self._kernel.longer = before.sizes, before.longer
        if self._replication is not None:
            files.replication = self._replication
            files.stores.add(REPLICATED)
            if files.write_back.outbox is not None:
                self._replication.vault.unstored = files.write_back.outbox.find
        self._layer = FileLayer(service, contents, files, revalidate=revalidate)
        inner: Any = self._layer.contents
        self._contents = inner
        self._local: local_backend.LocalContents = getattr(inner, "_local", inner)

    _open = _of_layer(FileLayer.open)
    fetch_and_read = _of_layer(FileLayer.read)
    resize = truncate = _of_layer(FileLayer.truncate)  # The current AttributeWriter calls ``truncate``.
    flush = _of_layer(FileLayer.commit)
    fsync = _of_layer(FileLayer.fsync)
    release = _of_layer(FileLayer.release)
    close = _of_layer(FileLayer.close)

    @property
    def on_lost_writes(self) -> Callable[[], None] | None:
        return self._local.on_lost_writes

    @on_lost_writes.setter
    def on_lost_writes(self, call: Callable[[], None] | None) -> None:
        self._local.on_lost_writes = call

    @property
    def contents(self) -> Any:
        """The object that reads and writes file data, which the current ``AttributeWriter`` needs."""
        return self._contents

    async def know(self, file: OpenFile, credentials: Credentials) -> None:
        with _old_errors():
            await self._contents.know(file, credentials)

    async def set_with_changes(self, file: OpenFile, new: sattr3, credentials: Credentials) -> bool:
        with _old_errors():
            return await self._layer.contents.commit_with(file, new, credentials)

    async def sync(self, file: OpenFile) -> None:
        with _old_errors():
            await self._layer.commit(file, durable=True)
            self._tell_loss(file)

    def _tell_loss(self, file: OpenFile) -> None:
        errors = self._layer._errors
        if status := errors.error_since(file.object):
            errors.mark_heard(file.object, errors.count)
            raise StatusError(status)

    async def open(self, *args: Any, **kwargs: Any) -> Handle:
        return self._kernel.old_handle(await self._open(*args, **kwargs))

    def opened_new(self, attributes: fattr3, credentials: Credentials, flags: int = 0) -> Handle:
        return self._kernel.old_handle(self._layer.opened_new(attributes, credentials, flags))

    def abandon(self, handle: Handle) -> None:
        self._layer.abandon(handle)

    def read(self, handle: Handle, offset: int, size: int) -> Any:
        with _old_errors():
            try:
                # A local read never blocks, so one step finishes the coroutine.
                self._local.read(handle, offset, size).send(None)
            except StopIteration as end:
                return end.value

    async def make_room(self, file: OpenFile) -> None:
        await self._contents.prepare_write(file, 0)

    def write(self, handle: Handle, offset: int, data: bytes) -> Any:
        file = handle.file
        if not data:  # The current write would extend the file to the offset.
            return 0
        is_append = offset >= file.size or (file.replicated is not None and not handle.can_map)
        keeps_time = is_write_back(file, handle.credentials, file.size, offset, len(data))
        shown = file.mtime if file.dirty else file.known.mtime
        with _old_errors():
            written = self._contents.write(handle, offset, data, handle.appends and is_append)
        if keeps_time:
            file.mtime = shown
        return written

    async def before_telling(self, file: OpenFile) -> None:
        await self._local.sync_before_growing(file)


class ReplicatedIO(FileIO):
    """The old ``FileIO`` interface for replicated contents."""

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        files: FileTable,
        void: Void,
        replication: RunningBlockAccess,
        *,
        revalidate: bool = True,
    ) -> None:
        self._replication = replication
        super().__init__(service, contents, files, void, revalidate=revalidate)

    def abandon(self, handle: Handle) -> None:
        self._kernel.released(handle)
        super().abandon(handle)

    async def find_end(self, handle: Handle) -> None:
        if self.may_be_outdated(handle.file):
            with suppress(StatusError):
                await self._contents.fetch(handle.file, handle.credentials)

    def may_be_outdated(self, file: OpenFile) -> bool:
        return self._layer.contents.may_be_outdated(file)

    def tell_loss(self, file: OpenFile) -> None:
        self._tell_loss(file)


class Roots(root_hashes.RootCommitter):
    """The old committer of files' root hashes, which invalidates kernel attributes and tracks the page cache."""

    _kernel: KernelCaches

    def __init__(
        self, service: MetadataService, contents: ContentStore, files: FileTable, vault: Any, void: Void
    ) -> None:
        super().__init__(service, contents, files, vault)
        self._kernel = KernelCaches(void, files.inodes)

    def has_good_pages(self, file: OpenFile) -> bool:
        return self._kernel.keeps_pages(Handle(file, file.opener))

    def trust_pages(self, handle: Handle) -> None:
        self._kernel.released(handle)

    def distrust_pages(self, file: OpenFile) -> None:
        self._files.inodes.use(file.object).paged = None


def leaves_time(file: OpenFile, writer: Credentials, fd: int, offset: int, size: int) -> bool:
    """Return whether a write to local contents should leave the mtime unchanged (see :func:`is_write_back`)."""
    return is_write_back(file, writer, os.fstat(fd).st_size, offset, size)


def _caches_of(files: FileTable) -> KernelCaches:
    """Return the old-style ``KernelCaches`` of a table of open files, installing one if necessary."""
    if not isinstance(files.kernel, KernelCaches):
        files.kernel = KernelCaches(lambda _: None, files.inodes)
    return files.kernel


def _hold_anew(files: FileTable, attributes: fattr3) -> None:
    files.forgotten(attributes.fileid)
    files.hold(attributes.fileid, attributes)


def _field_of(part: str, name: str, default: object = None) -> property:
    return property(
        lambda file: getattr(getattr(file, part), name, default),
        lambda file, value: setattr(getattr(file, part), name, value),
    )


_OLD_MEMBERS: Final[dict[type, dict[str, object]]] = {
    OpenFile: {
        "telling": _field_of("local", "commit_in_doubt"),
        **{each.name: _field_of("local", each.name) for each in fields(LocalState)},
        "root_ctime": _field_of("replicated", "root_ctime"),
        "has_lost_writes": property(lambda _: False, lambda *_: None),
        "writers": frozenset(),  # Only mounts had writers, and a mount does not expose its open files.
        "told_by_size": lambda file, offset: local_backend._shows_in_size(file, offset),
        "drop_descriptor": lambda file: file.local.close(),
    },
    FileTable: {
        "cache": property(lambda files: files.inodes),
        "directory_removed": _hold_anew,
        "removed_directory": lambda files, obj: (
            files.find(obj).known if is_directory(obj) and obj in files._held else None
        ),
        "forget_directory": lambda files, obj: files.forgotten(obj) if is_directory(obj) else None,
        "gathering": property(lambda files: files.write_back),
        "longer": property(lambda files: _caches_of(files).longer),
        "kernel_sizes": property(lambda files: _caches_of(files).sizes),
    },
}

for _class, _members in _OLD_MEMBERS.items():
    for _name, _member in _members.items():
        setattr(_class, _name, _member)
