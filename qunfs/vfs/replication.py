"""What a mount or an NFS server needs for replicated contents: the way to the blocks, and the space that is left."""

import contextlib
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Protocol

import trio

from qunfs.blocks import buffers
from qunfs.blocks.cache import DISK_BYTES, BlockCache
from qunfs.blocks.names import BLOCK_BYTES
from qunfs.blocks.sealing import Seal
from qunfs.blocks.vault import Servers, Vault
from qunfs.cluster.times import DEFAULT_TIMES
from qunfs.driver.holder import HoldingClient
from qunfs.vfs.errors import StatusError
from qunfs.vfs.files import Files
from qunfs.vfs.loss_notes import Unsaved
from qunfs.vfs.open_file import OpenFile
from qunfs.vfs.outbox import Outbox

Room = Callable[[], tuple[int, int] | None]
"""This returns the total and the free bytes for contents, if they are known."""

_PAGE_BYTES: Final = 4096
"""A block takes at least so much."""
_SHARE: Final = 2
"""Drafts may hold this part of the space: other mounts hold some too, and liars may claim more than they have."""


class Gauge(Protocol):
    """What the block servers have said of their space."""

    def space(self) -> float:
        """Return how many bytes can still be stored."""

    def lack_of_space(self) -> OSError:
        """Return the error for a write that does not fit."""

    async def ask_for_space(self) -> None:
        """Ask the block servers for their space again."""


class Space:
    """This fails a write for which the block servers have no space, since many programs never hear what close(2) says.

    Its estimates of the drafts only make it commit early; they fail no write.
    """

    def __init__(self, gauge: Gauge, files: Files, commit: Callable[[OpenFile], Awaitable[None]]) -> None:
        self._gauge, self._files, self._commit = gauge, files, commit
        self._has_asked = False
        self._weight = 0
        """All drafts weigh at most this.  It is counted anew when it seems too much."""

    async def require(self, file: OpenFile, size: int) -> None:
        """Raise OSError unless a write fits, or what a commit of the file raises.  The file's lock is not held."""
        if not self._has_asked and math.isinf(self._gauge.space()):
            await self._gauge.ask_for_space()
        self._has_asked = True
        weight, share = size + 2 * BLOCK_BYTES, self._gauge.space() / _SHARE  # it may touch a block at either end
        if self._weight + weight > share:
            self._weight = sum(other.draft.weight for other in self._files.all() if other.draft is not None)
        if self._weight + weight > share:
            await self._commit_all(file, within_appends=False)
            if not self._fits(size):
                await self._commit_all(file, within_appends=True)
                await self._gauge.ask_for_space()
            if not self._fits(size):
                raise self._gauge.lack_of_space()
        self._weight += weight

    async def _commit_all(self, file: OpenFile, *, within_appends: bool) -> None:
        """Only a commit shows what drafts take: zeros and blocks that are there already take nothing."""
        for other in self._files.all():
            state = other.replicated
            if state is not None and state.draft.held and within_appends == (state.halved is not None):
                with contextlib.suppress(*(() if other is file else (StatusError, OSError))):  # its writer will hear
                    await self._commit(other)

    def _fits(self, size: int) -> bool:
        held = sum(other.draft.held for other in self._files.all() if other.draft is not None)
        return held + max(size, _PAGE_BYTES) <= self._gauge.space()


@dataclass(frozen=True, slots=True)
class BlockAccess:
    """The way to a cluster's blocks."""

    servers: Servers
    seal: Seal
    room: Room
    cache_bytes: int = DISK_BYTES
    may_write: Callable[[], bool] = lambda: True
    """Whether the client's present rights let it store blocks."""
    grace_s: Callable[[], float] = lambda: DEFAULT_TIMES.gc_grace_s
    """For how long blocks that no file names are sure to be kept."""
    gauge: Gauge | None = None
    for_shortening: Servers | None = None


@dataclass(frozen=True, slots=True)
class Replication:
    """The way to the blocks with an open cache, and a nursery for work in the background."""

    vault: Vault
    room: Room
    nursery: trio.Nursery
    may_write: Callable[[], bool] = lambda: True
    grace_s: Callable[[], float] = lambda: DEFAULT_TIMES.gc_grace_s
    gauge: Gauge | None = None
    unsaved: Unsaved | None = None

    def statvfs(self, local: os.statvfs_result) -> os.statvfs_result:
        """Return the figures of the local disk, with the block servers' bytes in place of its own."""
        room = self.room()
        if room is None:
            return local
        total, free = (size // local.f_frsize for size in room)
        return os.statvfs_result((local.f_bsize, local.f_frsize, total, free, free, *local[5:]))


def outbox_of(client: HoldingClient | None, access: BlockAccess | None) -> Outbox | None:
    """Return an outbox, or None if contents are local or nothing is ever queued."""
    if client is None or access is None:
        return None
    space = (lambda: math.inf) if access.gauge is None else access.gauge.space
    return Outbox(client, Vault(access.servers, access.seal), space, access.grace_s)  # it outlasts the mount's cache


@contextlib.asynccontextmanager
async def replicating(
    access: BlockAccess | None, folder: Path, *, for_mount: bool = False
) -> AsyncIterator[Replication | None]:
    """Open the block cache in a contents folder.  The block gets None if contents are local.

    Only a mount lists its unsaved files: NFS clients send their writes again.
    """
    if access is None:
        yield None
        return
    buffers.keep_freed()
    with (
        contextlib.closing(BlockCache(folder, access.cache_bytes)) as cache,
        contextlib.closing(Unsaved(folder)) if for_mount else contextlib.nullcontext() as unsaved,
    ):
        async with trio.open_nursery() as nursery:
            vault = Vault(access.servers, access.seal, cache, access.for_shortening)
            yield Replication(vault, access.room, nursery, access.may_write, access.grace_s, access.gauge, unsaved)
            nursery.cancel_scope.cancel()
