"""What the handlers need to know of gathered updates: which may wait, and when they must be at the replicas."""

import contextlib
import errno
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Final

import pyfuse3
import trio

from fuse_client.journal import JournalFile
from qunfs.delegation.holder import Mode
from qunfs.driver.holder import HoldingClient
from qunfs.protocol.model.errors import LocalError, QunfsError
from qunfs.protocol.model.lease import belongs_to

log = logging.getLogger(__name__)

FINAL_FLUSH_S: Final = 5.0
"""How long an ending mount tries to send what it has gathered; the next mount sends the rest."""
RETURN_S: Final = 0.5
"""The same if only its lease is left, which others can wait out."""


class Gathering:
    """Of a mount with a client that holds delegations; without one, nothing is ever gathered."""

    def __init__(self, client: HoldingClient | None = None, mode: Mode = Mode.NONE) -> None:
        self._client = client
        self.joins_changes: Final = mode is Mode.WRITE_THROUGH
        """Whether only the changes of open files are gathered, until they are closed."""
        self._reported = 0

    @contextlib.contextmanager
    def deferring(self, obj: int) -> Iterator[None]:
        """Within the block, changes of a file's attributes may be gathered."""
        deferred = [] if self._client is None else self._client.holder.deferred
        deferred.append(obj)
        try:
            yield
        finally:
            deferred.remove(obj)

    def holds_up_close(self, obj: int) -> bool:
        """Whether a file has gathered changes that must be at the replicas when it is closed."""
        return self.joins_changes and self._client is not None and obj in self._client.holder.backlog.last_of

    async def flush(self) -> None:
        """Wait until the replicas have all that was acknowledged."""
        if self._client is not None and self._client.holder.backlog.entries:
            await self._client.flush()

    async def sync(self) -> None:
        """The same, and EIO if they have refused some of it since the last call."""
        await self.flush()
        if self._client is not None and self._client.holder.sender.refused != self._reported:
            self._reported = self._client.holder.sender.refused
            raise pyfuse3.FUSEError(errno.EIO)

    def afterwards(self, obj: int, action: Callable[[], None]) -> None:
        """Do something once the replicas have all updates of an object, and never if they have refused one."""
        if self._client is None:
            action()
        else:
            self._client.holder.afterwards(obj, action)


@contextlib.asynccontextmanager
async def gathering(client: HoldingClient | None, mode: Mode, folder: Path, tag: bytes) -> AsyncIterator[Gathering]:
    """Use delegations and the journal of a locked contents folder within the block.  Raises LocalError."""
    journal = JournalFile(folder)
    backlog = journal.backlog()
    if backlog.entries:
        if client is None or not belongs_to(backlog.entries[0].member.lease, client.index):
            raise LocalError(f"contents folder {folder} holds unsent updates: mount it once as the client that used it")
        log.warning("sending %d update(s) that the last mount had acknowledged", len(backlog.entries))
    if client is None:
        yield Gathering()
        return
    client.delegate(mode, tag, backlog)
    try:
        yield Gathering(client, mode)
    finally:
        seconds = FINAL_FLUSH_S if backlog.entries else RETURN_S
        with trio.move_on_after(seconds, shield=True), contextlib.suppress(QunfsError):
            await client.resign()
        if backlog.entries:
            log.warning("%d update(s) stay in %s; the next mount sends them", len(backlog.entries), folder)
        journal.close(backlog.close())
