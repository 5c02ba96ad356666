"""A mount's code for contents, made to sync them before the replicas hear of a greater size."""

import os
from collections.abc import Callable

import trio

from qunfs.fuse_client.contents import ContentStore
from qunfs.fuse_client.file_io import FileIO
from qunfs.fuse_client.files import Files, OpenFile
from qunfs.nfs.service import MetadataService


class SyncedIO(FileIO):
    """For the sizes that ``sync`` does not tell: one that is set, and one that a killed server has left."""

    def __init__(
        self, service: MetadataService, contents: ContentStore, files: Files, lost: Callable[[], None]
    ) -> None:
        """``lost`` is called when the disk may have lost writes."""
        super().__init__(service, contents, files, files.longer.discard)
        self._lost = lost

    async def before_telling(self, file: OpenFile) -> None:
        try:
            if file.fd is not None:
                await trio.to_thread.run_sync(os.fsync, file.fd)
        except OSError:
            self._lost()
            raise
