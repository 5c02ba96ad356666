"""A mount's network client: a QuClient with delegations, write-back and read leases."""

import logging
import os
import time
from functools import cached_property
from typing import Any, Final, cast, override

import trio

from qunfs.client.delegation.caching_client import Mode
from qunfs.client.delegation.holder import Holder
from qunfs.client.delegation.write_back_queue import Backlog
from qunfs.client.driver.client import QuClient
from qunfs.client.driver.observing import CompletedOperation, notify_observers
from qunfs.client.driver.wall_clock import WALL
from qunfs.protocol.client.read_leases import LeasedVersion
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.operation import SESSION_BYTES, Credentials

log = logging.getLogger("qunfs.client")

HISTORIES_KEPT: Final = 16_384
"""Number of objects whose version histories a mount or an NFS server caches.

They run for months, so objects that other clients have removed would eventually fill a cache of any size.
"""
_POLL_S: Final = 0.01


class LeaseHoldingClient(QuClient):
    """A QuClient that can hold delegations.

    Use it as ``async with client.running(outlasts_cancellation=True)``, so that :meth:`resign` works after a
    cancellation.
    """

    _machine = Holder
    uses_read_leases = False
    """Whether to take read leases and answer queries under them."""
    writes_back = False
    """Whether updates are acknowledged before the replicas have them."""

    @cached_property
    def holder(self) -> Holder:
        """The protocol state machine, as a ``Holder``."""
        return cast(Holder, self._client)

    def delegate(self, mode: Mode, tag: bytes, backlog: Backlog) -> None:
        """Enable delegations, and start sending any updates that an earlier mount left in the write-back queue."""
        self.writes_back = mode is Mode.ASYNC
        self.holder.delegate(mode, tag, backlog, os.urandom(SESSION_BYTES), lambda line: log.error("%s", line))
        self.holder.lifecycle.on_overtaken = lambda: log.warning(
            "another client has stopped waiting for this mount and may have missed its queued changes; "
            "if the mount was running, check this machine's load, its network and the block servers"
        )
        self._wake_pump()

    def wake(self) -> None:
        """Reschedule the background task, because a queued batch of updates may have become due."""
        self._wake_pump()

    async def query(self, *calls: Call) -> list[Answer]:
        """Run queries, and answer them from the local copies without waiting where possible."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        # First try the copies of delegated objects.  The ordinary path tries them too, but also yields and is observed.
        if not (self.observers or self._must_yield()):
            answers = holder.answer_here(calls, time.monotonic())
            if answers is not None:
                return answers
        self._drop_forbidden_groups(*calls)
        if not self.uses_read_leases:
            return await super().query(*calls)
        # Then try the answers that are cached under read leases, and send only the other calls.
        clock = time.clock_gettime(time.CLOCK_BOOTTIME)
        leased = [holder.leased_answer(call, clock) for call in calls]
        if others := [call for call, answer in zip(calls, leased, strict=True) if answer is None]:
            asked = iter(await super().query(*others))
            return [answer or next(asked) for answer in leased]
        answers = cast(list[Answer], leased)
        self._send_renewals()
        if self.observers and calls:
            notify_observers(self.observers, CompletedOperation("query", calls, answers, 0.0, True))
        await self._yield_to_trio()
        return answers

    def _drop_forbidden_groups(self, *calls: Call) -> None:
        """Keep a user's descriptors and locks working if they date from before the client lost some of its groups."""
        gids = self._principal.allowed_ids[1]
        for call in calls:
            if (groups := call.credentials.groups) and not (min(groups) in gids and max(groups) in gids):
                call.credentials = call.credentials._replace(groups=tuple([one for one in groups if one in gids]))

    def read_lease(self, obj: int) -> LeasedVersion | None:
        """Return an object's cached answers if a read lease shows that they are current."""
        if not self.uses_read_leases:
            return None
        cached = self.holder.read_lease(obj, time.clock_gettime(time.CLOCK_BOOTTIME))
        self._send_renewals()
        return cached

    def _send_renewals(self) -> None:
        leases = self.holder.leases
        if leases is not None and leases.outgoing:
            self.look_again()

    def end_read_leases(self) -> None:
        """Give back the read leases for good, so that no update waits for this client."""
        self.uses_read_leases = False
        if (leases := self.holder.leases) is not None:
            leases.close()
            self._send_renewals()

    def close(self) -> None:
        """Give back the read leases, and close all connections."""
        self.end_read_leases()
        super().close()

    async def update(self, call: Call) -> bytes:
        """Run an update, and queue it for write-back without waiting where possible."""
        self._drop_forbidden_groups(call)
        holder = self.holder
        now = time.monotonic()
        holder.wall_ns = WALL.now()
        may_shortcut = not (self.observers or self._must_yield())
        answer = holder.write_back_here(call, now) if may_shortcut else None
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
        """Run the state machine's pending work, so that it gives back an ended lease that is no longer needed."""
        if not self._is_closed:
            self._after_activity()
            self._wake_pump()

    def stays_delegated(self, obj: int, seconds: float) -> bool:
        """Return whether no other client can change an object for ``seconds``, unless this one returns its lease."""
        lifecycle = self.holder.lifecycle
        return lifecycle.copies.has(obj) and lifecycle.is_valid(
            time.monotonic() + seconds, WALL.now() + int(seconds * 1e9)
        )

    @override
    def is_queued(self, obj: int) -> bool:
        """Return whether an object has an update in the write-back queue."""
        return obj in self.holder.backlog.last_of

    def lacks(self, directory: int, name: bytes, credentials: Credentials) -> bool:
        """Return whether the local copy of a directory shows that a LOOKUP of ``name`` would find nothing."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        return not self.observers and holder.lacks(directory, name, credentials, time.monotonic())

    @override
    def attributes_here(self, obj: int, credentials: Credentials) -> bytes | None:
        """Return a delegated object's packed attributes from the cache, or None.  A GETATTR query costs far more."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        if self.observers or self._must_yield():
            return None
        return holder.attributes_here(obj, credentials, 0, time.monotonic())

    def contents_here(self, obj: int, credentials: Credentials) -> tuple[bytes, bytes] | None:
        """Return a file's attribute row and root hash from its local copy, or None if the copy cannot answer."""
        holder = self.holder
        holder.wall_ns = WALL.now()
        if self.observers:
            return None
        return holder.contents_here(obj, credentials, time.monotonic())

    def write_back_commit(self, call: Call, blocks: dict[bytes, bytes], appended: bytes) -> bytes | None:
        """Queue a commit of a file's contents for write-back, and return its answer, or None if it cannot be queued.

        The commit is not sent until the caller has stored its blocks.
        """
        self._drop_forbidden_groups(call)
        holder = self.holder
        began = time.monotonic()
        holder.wall_ns = WALL.now()
        answer = holder.write_back_here(call, began, blocks, appended)
        if self.observers and answer is not None:
            notify_observers(
                self.observers, CompletedOperation("update", [call], answer, time.monotonic() - began, True)
            )
        return answer

    def _wait_alone(self, waiter: Any) -> None:
        """Block trio's loop to wait for replies, unless queued writes need that loop to reach block servers."""
        if not any(entry.is_held for entry in self.holder.backlog.entries):
            super()._wait_alone(waiter)

    async def flush(self, until: int | None = None) -> None:
        """Wait until the replicas have all queued updates, or those up to entry number ``until``.

        Raises the error that blocks the queue, if there is one.
        """
        self._client.wall_ns = WALL.now()
        await self._finish(self.holder.submit_flush(time.monotonic(), until))

    async def ahead(self, call: Call) -> Any:
        """Run an update or query without waiting for the write-back queue, and return its result."""
        self._drop_forbidden_groups(call)
        self._client.wall_ns = WALL.now()
        return await self._finish(self.holder.submit_ahead(call, time.monotonic()))

    @override
    async def update_ahead(self, call: Call) -> bytes:
        """Run an update that may overtake the write-back queue, and return its answer."""
        answer: bytes = await (self.ahead(call) if self.holder.backlog.entries else self.update(call))
        return answer

    async def resign(self) -> None:
        """Flush the write-back queue, and return all leases."""
        self.end_read_leases()
        self.holder.resign(time.monotonic())
        await self.flush()
        while self.holder.lifecycle.owed:  # noqa: ASYNC110 - polling is fine, as this runs once per mount
            await trio.sleep(_POLL_S)
