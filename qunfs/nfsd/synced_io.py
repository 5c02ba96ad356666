"""A mount's code for contents, made to sync them before the replicas hear of a greater size."""

import os
from collections.abc import Callable

import trio

from fuse_client.contents import ContentStore
from fuse_client.file_io import FileIO
from fuse_client.files import Files, OpenFile
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import sattr3
from qunfs.protocol.model.operation import Credentials


class SyncedIO(FileIO):
    """For the sizes that ``sync`` does not tell: one that is set, and one that a killed server has left."""

    def __init__(
        self, service: MetadataService, contents: ContentStore, files: Files, lost: Callable[[], None]
    ) -> None:
        """``lost`` is called when the disk may have lost writes."""
        super().__init__(service, contents, files, files.longer.discard)
        self._lost = lost

    async def _send_size(
        self, file: OpenFile, new: sattr3, credentials: Credentials, before: int, granted: bool, guard: int | None
    ) -> None:
        if (new.size or 0) > file.known.size:
            await self._to_disk(file)
        await super()._send_size(file, new, credentials, before, granted, guard)

    async def _report(self, file: OpenFile) -> None:
        if file.mending:
            await self._to_disk(file)
        await super()._report(file)

    async def _to_disk(self, file: OpenFile) -> None:
        try:
            if file.fd is not None:
                await trio.to_thread.run_sync(os.fsync, file.fd)
        except OSError:
            self._lost()
            raise
