"""Set up the access to the block servers that a mount or NFS server needs for replicated contents."""

import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from qunfs.base import malloc_tuning
from qunfs.client.blocks.cache import DISK_BYTES, BlockCache
from qunfs.client.blocks.encrypted_store import BlockStorage, EncryptedStore, SpaceReporter
from qunfs.client.blocks.encryption import ContentsCipher
from qunfs.client.driver.nurseries import background
from qunfs.client.vfs.write_back import QueuedBlockUploader
from qunfs.client.vfs.write_errors import UnsavedFileList
from qunfs.cluster.times import DEFAULT_TIMES

SpaceQuery = Callable[[], tuple[int, int] | None]
"""A callback that returns the total and the free bytes for file contents, or None if they are unknown."""


@dataclass(frozen=True, slots=True)
class BlockAccess:
    """The connections, encryption key and settings needed to use a cluster's block servers."""

    servers: BlockStorage
    seal: ContentsCipher
    free_space: SpaceQuery
    cache_bytes: int = DISK_BYTES
    may_write: Callable[[], bool] = lambda: True
    """Callback that returns whether the client's current rights allow it to store blocks."""
    grace_s: Callable[[], float] = lambda: DEFAULT_TIMES.gc_grace_s
    """Callback that returns the gc grace period: the seconds for which unreferenced blocks are sure to be kept."""
    gauge: SpaceReporter | None = None
    for_shortening: BlockStorage | None = None
    """The same block servers, for the blocks of truncations, which may use more of the servers' reserved space."""
    for_queue: BlockStorage | None = None
    """The same block servers, for the blocks of commits in the write-back queue, which are sent before all others."""


@dataclass(frozen=True, slots=True)
class RunningBlockAccess:
    """Block server access for a running front end, with an open block cache and a nursery for background tasks."""

    encrypted_store: EncryptedStore
    free_space: SpaceQuery
    nursery: trio.Nursery
    may_write: Callable[[], bool] = lambda: True
    grace_s: Callable[[], float] = lambda: DEFAULT_TIMES.gc_grace_s
    gauge: SpaceReporter | None = None
    unsaved: UnsavedFileList | None = None


@contextlib.asynccontextmanager
async def replicating(
    access: BlockAccess | None, folder: Path, uploader: QueuedBlockUploader | None = None, *, for_mount: bool = False
) -> AsyncIterator[RunningBlockAccess | None]:
    """Open the block cache in a contents folder and yield the running access, or None if contents are local.

    Only a mount keeps a list of unsaved files, because NFS clients resend their writes after a server crash.
    """
    if access is None:
        yield None
        return
    malloc_tuning.keep_freed()
    with (
        contextlib.closing(BlockCache(folder, access.cache_bytes)) as cache,
        contextlib.closing(UnsavedFileList(folder)) if for_mount else contextlib.nullcontext() as unsaved,
    ):
        async with background() as nursery:
            unstored = None if uploader is None else uploader.find
            encrypted_store = EncryptedStore(access.servers, access.seal, cache, access.for_shortening, unstored)
            yield RunningBlockAccess(
                encrypted_store, access.free_space, nursery, access.may_write, access.grace_s, access.gauge, unsaved
            )
