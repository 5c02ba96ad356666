"""The client of a mount over the network: a QuClient that can hold delegations."""

import logging
import os
import time
from functools import cached_property
from typing import Any, Final, cast

import trio

from qunfs.delegation.backlog import Backlog
from qunfs.delegation.holder import Holder, Mode
from qunfs.driver.client import QuClient
from qunfs.driver.observing import Observed, tell
from qunfs.driver.wall_clock import WALL
from qunfs.protocol.model.operation import SESSION_BYTES, Answer, Call, Credentials

log = logging.getLogger("qunfs.client")

HISTORIES_KEPT: Final = 16_384
"""For mounts and NFS servers, which run for months: other clients' removals fill any cache in time."""
_LOOK_S: Final = 0.01


class HoldingClient(QuClient):
    """Use it as ``async with client.running(outlasts_cancellation=True)``, so that it can still resign."""

    _machine = Holder

    @cached_property
    def holder(self) -> Holder:
        """The state machine."""
        return cast(Holder, self._client)

    def delegate(self, mode: Mode, tag: bytes, backlog: Backlog) -> None:
        """Begin to use delegations, and to send what an earlier mount has left in the backlog."""
        self.holder.delegate(mode, tag, backlog, os.urandom(SESSION_BYTES), lambda line: log.error("%s", line))
        self.holder.tenure.on_overtaken = lambda: log.warning(
            "another client has stopped waiting for this mount and may have missed its queued changes; "
            "if the mount was running, check this machine's load, its network and the block servers"
        )
        self._wake_pump()

    def wake(self) -> None:
        """A chain may have become due."""
        self._wake_pump()

    async def query(self, *calls: Call) -> list[Answer]:
        """What the copies answer needs no ticket and no waiting."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        answers = None if self.observers or self._must_pass_by_trio() else holder.answer_here(calls, time.monotonic())
        return await super().query(*calls) if answers is None else answers

    async def update(self, call: Call) -> bytes:
        """Nor does what is gathered."""
        holder, now = self.holder, time.monotonic()
        holder.wall_ns = WALL.now()
        answer = None if self.observers or self._must_pass_by_trio() else holder.gather_here(call, now)
        if answer is None:
            return await super().update(call)
        due = holder.chain_due()
        if due is not None and due <= now:
            self._after_activity()
            self._wake_pump()
        else:
            self._wake_pump_by(due)
        return answer

    def look_again(self) -> None:
        """Return the lease if it is no longer needed."""
        if not self._is_closed:
            self._after_activity()
            self._wake_pump()

    def stays_delegated(self, obj: int, seconds: float) -> bool:
        """Whether no other client can change an object for so long, unless this one returns its lease."""
        tenure = self.holder.tenure
        return tenure.copies.has(obj) and tenure.is_valid(time.monotonic() + seconds, WALL.now() + int(seconds * 1e9))

    def is_queued(self, obj: int) -> bool:
        """Whether an update of an object waits for write-back."""
        return obj in self.holder.backlog.last_of

    def lacks(self, directory: int, name: bytes, credentials: Credentials) -> bool:
        """Whether a LOOKUP is known to find nothing."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        return not self.observers and holder.lacks(directory, name, credentials, time.monotonic())

    def attributes_here(self, obj: int, credentials: Credentials) -> bytes | None:
        """Return an object's attribute row if its copy would answer a GETATTR.  Running that query costs far more."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        if self.observers or self._must_pass_by_trio():
            return None
        return holder.attributes_here(obj, credentials, 0, time.monotonic())

    def contents_here(self, obj: int, credentials: Credentials) -> tuple[bytes, bytes] | None:
        """A file's attribute row and root, if they are known and may be read."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        return None if self.observers else holder.contents_here(obj, credentials, time.monotonic())

    def gather_commit(self, call: Call, blocks: dict[bytes, bytes], appended: bytes) -> bytes | None:
        """Its answer, unless it cannot be gathered.  It is not due before the caller has stored its blocks."""
        holder, began = self.holder, time.monotonic()
        holder.wall_ns = WALL.now()
        answer = holder.gather_here(call, began, blocks, appended)
        if self.observers and answer is not None:
            tell(self.observers, Observed("update", [call], answer, time.monotonic() - began, True))
        return answer

    def hurry(self) -> None:
        """Begin to send what was gathered: an update is coming that will wait for it."""
        self._client.wall_ns = WALL.now()
        self.holder.submit_flush(time.monotonic())
        self._after_activity()
        self._wake_pump()

    def _wait_alone(self, waiter: Any) -> None:
        """Not while the backlog may wait for the block servers, whose replies come by trio."""
        if not any(entry.is_held for entry in self.holder.backlog.entries):
            super()._wait_alone(waiter)

    async def flush(self, until: int | None = None) -> None:
        """Wait until the replicas have all that was gathered, or so many entries.  Raises what keeps it away."""
        self._client.wall_ns = WALL.now()
        await self._finish(self.holder.submit_flush(time.monotonic(), until))

    async def ahead(self, call: Call) -> Any:
        """What :meth:`update` or :meth:`query` returns, without waiting for what was gathered."""
        self._client.wall_ns = WALL.now()
        return await self._finish(self.holder.submit_ahead(call, time.monotonic()))

    async def update_ahead(self, call: Call) -> bytes:
        """Send an update that may overtake the queue."""
        answer: bytes = await (self.ahead(call) if self.holder.backlog.entries else self.update(call))
        return answer

    async def resign(self) -> None:
        """Flush, and give the lease back."""
        self.holder.resign(time.monotonic())
        await self.flush()
        while self.holder.tenure.owed:  # noqa: ASYNC110 - once in a mount's life
            await trio.sleep(_LOOK_S)
