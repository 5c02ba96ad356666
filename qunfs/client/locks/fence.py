"""Fencing of updates, so that no change is made or acknowledged under a lost lock.

A mount that stalls can have its locks revoked without noticing.  So a change of a locked file's contents names the
claim, and the replicas refuse it once that is gone.  The user's other updates wait while a lock is in doubt, and fail
once it is lost.

They keep failing until the replicated files that were written under the lock are closed, or committed for the next
holder.  An update that was already sent is not retried, but can still take effect if nobody has changed its objects.
"""

import dataclasses
from collections.abc import Coroutine
from functools import partial
from typing import Any

import msgpack

from qunfs.client.locks.errors import LockLost
from qunfs.client.locks.locker import Locker
from qunfs.client.locks.ranges import Lock
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.locks import FENCED, NO_CLAIM, SETATTR, UNDER
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import OutcomeUnknown
from qunfs.protocol.model.packing import pack


@dataclasses.dataclass(eq=False, slots=True)
class _PendingUpdate:
    """An update that is in progress."""

    call: Call
    is_lost: bool = False
    """True if the update's user has lost a lock since the update began, even if it has been unlocked since."""


class Fence(QueryUpdate):
    """A wrapper around the Query/Update client that delays or fails the updates of users whose locks are in doubt.

    While nothing is locked, it returns the wrapped client's coroutines directly.
    """

    def __init__(self, core: QueryUpdate, locker: Locker) -> None:
        self._core = core
        self._locker = locker
        self._pending_updates: set[_PendingUpdate] = set()
        locker.on_lost.append(self._lost)

    def query(self, *calls: Call) -> Coroutine[Any, Any, list[Answer]]:
        return self._core.query(*calls)

    def update(self, call: Call) -> Coroutine[Any, Any, bytes]:
        """Send an update, or raise LockLost if its user has lost a lock.

        Despite LockLost, an update of a file other than the locked one may have taken effect.
        """
        return self._guarded(call) if self._locker.keepers else self._core.update(call)

    def _lost(self, locks: list[Lock]) -> None:
        users = {lock.uid for lock in locks}
        for pending in self._pending_updates:
            pending.is_lost |= pending.call.credentials.uid in users

    async def _guarded(self, call: Call) -> bytes:
        pending = _PendingUpdate(call)
        self._pending_updates.add(pending)
        try:
            return await self._send(pending)
        finally:
            self._pending_updates.remove(pending)

    async def _send(self, pending: _PendingUpdate) -> bytes:
        """Send an update under its user's locks.  They are checked afterwards too, since one may be lost meanwhile."""
        call = pending.call
        while True:
            await self._admit(pending)
            name = self._name_for(call)
            fenced = self._held_back(pending) if name is None else _under(name, call)
            try:
                answer = await self._core.update(fenced)
            except OutcomeUnknown:
                await self._admit(pending)
                raise
            if answer != NO_CLAIM:
                await self._admit(pending)
                return answer
            if self._name_for(call) == name:  # Otherwise the claim was released or replaced meanwhile, so retry.
                self._locker.keepers[call.home].lose()
                raise LockLost

    def _held_back(self, pending: _PendingUpdate) -> Call:
        """Return the call with conditions on its user's locks, for updates that name no lock claim themselves.

        The client then does not retry the update while a lock may have been revoked.  If it queues the update for
        write-back, the replicas refuse it after a revocation.
        """
        locker = self._locker
        call = pending.call
        uid = pending.call.credentials.uid

        def is_admitted() -> bool:
            try:
                return locker.admits(uid, call.home) and not pending.is_lost
            except LockLost:
                return False

        return dataclasses.replace(call, only_if=is_admitted, guard=partial(locker.guard, uid))

    async def _admit(self, pending: _PendingUpdate) -> None:
        """Wait until the locks of the update's user can be trusted.  Raise LockLost if one was lost."""
        await self._locker.admit(pending.call.credentials.uid, pending.call.home)
        if pending.is_lost:
            raise LockLost

    def _name_for(self, call: Call) -> bytes | None:
        """Return the name of the lock claim that must still exist for a call to run, or None.

        Only calls that change the contents of a locked file need one.
        """
        keeper = self._locker.keepers.get(call.home)
        return keeper.fence() if keeper is not None and _changes_contents(call) else None


def _changes_contents(call: Call) -> bool:
    """Return whether a call changes a file's contents.

    Recording a write to a file in the mount's local contents folder does not count, because the bytes are already
    there.
    """
    if call.method != SETATTR:
        return call.method in FENCED
    _, _, _, size, _, _, wrote, *_ = msgpack.unpackb(call.argument)[0]
    return size is not None and not wrote


def _under(name: bytes, call: Call) -> Call:
    """Return the variant of a call that replicas refuse once the lock claim ``name`` no longer exists."""
    return dataclasses.replace(call, method=UNDER + call.method, argument=pack((name, *msgpack.unpackb(call.argument))))
