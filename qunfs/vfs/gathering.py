"""Write-back of metadata: which updates may wait in the client's queue, and when they must be at the replicas."""

import contextlib
import logging
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import trio

from qunfs.delegation.holder import Mode
from qunfs.driver.holder import HoldingClient
from qunfs.driver.wall_clock import WALL
from qunfs.nfs.calls import fattr3_of
from qunfs.nfs.contents import CONTENTSres
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import nfsstat3
from qunfs.objects.ids import is_file
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.protocol.model.lease import belongs_to
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.contents import ContentStore
from qunfs.vfs.errors import StatusError
from qunfs.vfs.journal import NAME, JournalFile
from qunfs.vfs.outbox import TOGETHER_S, Outbox
from qunfs.vfs.write_errors import leave_refused, take_refused

T = TypeVar("T")

log = logging.getLogger(__name__)

FINAL_FLUSH_S: Final = 5.0
"""How long an ending mount tries to send its queue; the next mount sends the rest."""
RETURN_S: Final = 0.5
"""How long it tries if only its lease is left, which others can wait out."""
RECOVER_S: Final = 30.0
"""How long a new mount waits for the updates that the last one has left; then they are sent while it serves."""

_UNLINKING: Final = ("dir.remove", "dir.rename")


class Gathering:
    """The queue of a mount whose client holds delegations.  Without such a client nothing is ever queued."""

    def __init__(
        self, client: HoldingClient | None = None, mode: Mode = Mode.NONE, outbox: Outbox | None = None
    ) -> None:
        self._client = client
        self.outbox: Final = outbox
        self.unstored: Final = {} if outbox is None else outbox.refusals
        self._lost_at_start: Final[list[int]] = []
        if client is not None:
            client.holder.sender.on_lost_writes = self._lost_at_start.append
        self.joins_changes: Final = mode is Mode.WRITE_THROUGH
        """Whether only the changes of open files are queued, until they are closed."""
        self._reported = 0
        left = [] if client is None else [entry.member for entry in client.holder.backlog.entries]
        self._unlinked: Final = {obj for update in left if update.method in _UNLINKING for obj in update.objects}
        """The last mount's removals and renames have these objects.  They may be sent before :meth:`recover` runs."""

    @property
    def refused(self) -> int:
        """How many acknowledged updates did not take effect as they were."""
        return 0 if self._client is None else self._client.holder.sender.refused

    @property
    def untold(self) -> int:
        """How many refused updates no fsync has failed for."""
        return self.refused - self._reported

    @property
    def spared(self) -> Collection[int]:
        """The objects of refused updates that took no effect at all."""
        return () if self._client is None else self._client.holder.sender.spared

    def tell_lost_writes(self, to: Callable[[int], None], has_lost: Callable[[int], bool] | None = None) -> None:
        """Pass on each file whose commit is refused.  While it ``has_lost`` bytes, no waiting update names it."""
        if self._client is not None:
            self._client.holder.sender.on_lost_writes, self._client.holder.has_lost_writes = to, has_lost
        while self._lost_at_start:
            to(self._lost_at_start.pop())

    def outbox_for(self, obj: int, size: int, *, is_empty: bool) -> Outbox | None:
        """Return the outbox if such a commit is likely to be queued.  By default only a file's first one is."""
        if self._client is None or self.outbox is None or not self.lease_on(obj):
            return None
        if self.joins_changes and (not is_empty or obj not in self._client.holder.deferred or obj in self.spared):
            return None
        return self.outbox if self.outbox.has_room(size) else None

    async def wait_for_room(self, obj: int, size: int) -> None:
        """Wait until a commit of so many bytes fits.  One that is not queued would wait for the whole queue."""
        while (
            self.outbox is not None and self.outbox.is_crowded(size) and not self.joins_changes and self.lease_on(obj)
        ):
            assert self._client is not None
            await self._client.flush(self._client.holder.backlog.done + 1)

    def lease(self) -> bytes:
        """Return the mount's lease if it is valid, and otherwise nothing."""
        tenure = None if self._client is None else self._client.holder.tenure
        return tenure.lease if tenure is not None and tenure.is_valid(time.monotonic(), WALL.now()) else b""

    def lease_on(self, obj: int) -> bytes:
        """Return the valid lease under which an object is delegated, if any.  No other client changes it meanwhile."""
        return self.lease() if self._client is not None and self._client.holder.tenure.copies.has(obj) else b""

    def lacks(self, directory: int, name: bytes, who: Credentials) -> bool:
        """Whether a delegated directory has no such entry, and may be searched."""
        return self._client is not None and self._client.lacks(directory, name, who)

    def contents(self, obj: int, who: Credentials) -> CONTENTSres | None:
        """Return the root of a delegated file from its copy.  Each open and unlink needs it, and a query costs more."""
        rows = None if self._client is None else self._client.contents_here(obj, who)
        return None if rows is None else CONTENTSres(nfsstat3.NFS3_OK, fattr3_of(obj, rows[0]), rows[1])

    def is_unsent(self, obj: int) -> bool:
        """Whether an object has queued updates."""
        return self._client is not None and obj in self._client.holder.backlog.last_of

    @contextlib.contextmanager
    def deferring(self, obj: int) -> Iterator[None]:
        """Within the block, changes of a file's attributes may be queued."""
        deferred = [] if self._client is None else self._client.holder.deferred
        deferred.append(obj)
        try:
            yield
        finally:
            deferred.remove(obj)

    def holds_up_close(self, obj: int) -> bool:
        """Whether a file has queued changes that must be at the replicas when it is closed."""
        return self.joins_changes and self.is_unsent(obj)

    def has_dropped(self, obj: int, refused: int) -> bool:
        """Whether a change that close waits for was dropped, since :attr:`refused` stood at this number."""
        return refused != self.refused and self.joins_changes and obj in self.spared

    def hurry(self) -> None:
        """Send the queue now, because an update that waits for it is going to follow."""
        if self._client is not None and self._client.holder.backlog.entries:
            self._client.hurry()

    async def flush(self, obj: int = 0) -> None:
        """Wait until the replicas have all that was acknowledged, or that of one object."""
        if self._client is not None and self._client.holder.backlog.entries:
            await self._client.flush(self._client.holder.backlog.last_of.get(obj, 0) if obj else None)

    async def sync(self) -> None:
        """Flush the queue.  Raise EIO for refusals for which no call had failed when this one began."""
        reported = self._reported
        await self.flush()
        if self.refused != reported:
            self._reported = self.refused
            raise StatusError(nfsstat3.NFS3ERR_IO)

    async def for_good(self, obj: int, update: Callable[[], Awaitable[T]]) -> T:
        """Make an update of an object that does no harm if repeated, and return an answer that the replicas share."""
        while True:
            refused = self.refused
            answer = await update()
            if self.is_unsent(obj):
                await self.flush()
            if self.refused == refused:
                return answer

    def afterwards(self, obj: int, action: Callable[[], None]) -> None:
        """Do something once the replicas have all updates of an object, and never if they have refused one."""
        if self._client is None:
            action()
        else:
            self._client.holder.afterwards(obj, action)

    async def recover(self, service: MetadataService, contents: ContentStore) -> None:
        """Send the queue that the last mount has left, and delete the contents of the files that it removes."""
        if self._client is None:
            return
        own = Credentials(os.getuid(), os.getgid())
        with trio.move_on_after(RECOVER_S), contextlib.suppress(QunfsError, OSError):  # qunfs fsck finds what stays
            await self.flush()
            for obj in filter(is_file, self._unlinked):
                if (await service.getattr(own, obj)).status is nfsstat3.NFS3ERR_STALE:
                    self.afterwards(obj, partial(contents.discard, obj))


@contextlib.asynccontextmanager
async def gathering(
    client: HoldingClient | None, mode: Mode, folder: Path, tag: bytes, outbox: Outbox | None = None
) -> AsyncIterator[Gathering]:
    """Use delegations and the journal of a locked contents folder within the block.  Raises LocalError."""
    journal = JournalFile(folder)
    take_refused(folder)
    backlog = journal.backlog()
    if not backlog.entries:
        journal.rewrite([])  # one from before a power cut would count again once the folder is noted as in use
    if backlog.entries:
        if client is None or not belongs_to(backlog.entries[0].member.lease, client.index):
            raise LocalError(
                f"contents folder {folder} holds unsent updates: mount it once as the client that used it, "
                f"or remove {folder / NAME} to do without them"
            )
        log.warning("sending %d update(s) that the last mount had acknowledged", len(backlog.entries))
    if client is None:
        yield Gathering()
        return
    client.delegate(mode, tag, backlog)
    gathered, storing = Gathering(client, mode, outbox), trio.CancelScope()
    if outbox is not None:  # in no nursery: it outlasts the block's cancellation, whose errors stay as they are
        trio.lowlevel.spawn_system_task(outbox.run, storing, TOGETHER_S if mode is Mode.ASYNC else 0.0)
    try:
        yield gathered
    finally:
        seconds = FINAL_FLUSH_S if backlog.entries else RETURN_S
        with trio.move_on_after(seconds, shield=True), contextlib.suppress(QunfsError):
            await client.resign()
        storing.cancel()
        is_kept = journal.close(backlog.close())
        leave_refused(folder, gathered.untold + (0 if is_kept else len(backlog.entries)))
        if backlog.entries and is_kept:
            log.warning("%d update(s) stay in %s; the next mount sends them", len(backlog.entries), folder)
        elif backlog.entries:
            log.error("%d update(s) could be neither sent nor saved, and may be lost", len(backlog.entries))
