"""The releases' ways into the file layer, for ``qunfs.compat.old_names``.  Nothing in this project uses them."""

import os
from collections.abc import Callable
from typing import Any

from qunfs.fuse_client.kernel_caches import KernelCaches
from qunfs.fuse_client.mapped import is_write_back
from qunfs.nfs.service import MetadataService
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs import roots
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.files import Files
from qunfs.vfs.layer import FileLayer
from qunfs.vfs.local import LocalContents
from qunfs.vfs.open_file import Handle, OpenFile
from qunfs.vfs.replication import Replication

Void = Callable[[int], None]


class FileIO:
    """Reads and writes did not wait, and writers took the lock themselves."""

    _replication: Replication | None = None

    def __init__(
        self, service: MetadataService, contents: ContentStore, files: Files, void: Void, *, revalidate: bool = True
    ) -> None:
        files.kernel = KernelCaches(void, self._replication.nursery if self._replication else None)
        self._layer: Any = FileLayer(service, contents, files, self._replication, revalidate=revalidate)
        inner: Any = self._layer._contents
        self._local: LocalContents = getattr(inner, "_local", inner)
        self.write, self.tell_loss = inner.write, inner.tell_loss
        self.fetch_and_read, self.flush, self.resize = self._layer.read, self._layer.report, self._layer.truncate
        self.find_end, self.before_telling = inner.prepare_write, self._local.sync_before_growing

    def __getattr__(self, name: str) -> Any:
        return getattr(self._layer, name)

    @property
    def on_lost_writes(self) -> Callable[[], None] | None:
        return self._local.on_lost_writes

    @on_lost_writes.setter
    def on_lost_writes(self, call: Callable[[], None] | None) -> None:
        self._local.on_lost_writes = call

    def read(self, handle: Handle, offset: int, size: int) -> Any:
        try:
            self._local.read(handle, offset, size).send(None)  # it never waits
        except StopIteration as end:
            return end.value

    async def make_room(self, file: OpenFile) -> None:
        await self.find_end(Handle(file, file.opener))


class ReplicatedIO(FileIO):
    """The same with replicated contents."""

    def __init__(
        self,
        service: MetadataService,
        contents: ContentStore,
        files: Files,
        void: Void,
        replication: Replication,
        *,
        revalidate: bool = True,
    ) -> None:
        self._replication = replication
        super().__init__(service, contents, files, void, revalidate=revalidate)

    def may_be_outdated(self, file: OpenFile) -> bool:
        return self.outdated(file.object) is not None


class Roots(roots.Roots):
    """It was given what invalidates the kernel's attributes."""

    def __init__(self, service: MetadataService, contents: ContentStore, files: Files, vault: Any, void: Void) -> None:
        super().__init__(service, contents, files, vault)
        self._kernel = KernelCaches(void)


def leaves_time(file: OpenFile, writer: Credentials, fd: int, offset: int, size: int) -> bool:
    """:func:`is_write_back` for local contents."""
    return is_write_back(file, writer, os.fstat(fd).st_size, offset, size)
