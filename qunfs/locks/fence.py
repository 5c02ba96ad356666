"""The update core as a front end with locks uses it: no change is made, or acknowledged, under a lock that is lost."""

import dataclasses
from collections.abc import Coroutine
from typing import Any

import msgpack

from qunfs.locks.errors import LockLost
from qunfs.locks.locker import Locker
from qunfs.objects.locks import FENCED, NO_CLAIM, SETATTR, UNDER
from qunfs.protocol.model.errors import OutcomeUnknown
from qunfs.protocol.model.operation import Answer, Call, QueryUpdate
from qunfs.protocol.model.packing import pack


class Fence:
    """Implements QueryUpdate.  As long as nothing is locked, it hands on the core's own coroutines."""

    def __init__(self, core: QueryUpdate, locker: Locker) -> None:
        self._core, self._locker = core, locker

    def query(self, *calls: Call) -> Coroutine[Any, Any, list[Answer]]:
        return self._core.query(*calls)

    def update(self, call: Call) -> Coroutine[Any, Any, bytes]:
        """Raises LockLost too.  An update of another file that was under way may have taken effect then."""
        return self._guarded(call) if self._locker.keepers else self._core.update(call)

    async def _guarded(self, call: Call) -> bytes:
        locker, uid = self._locker, call.credentials.uid
        losses = locker.losses[uid]
        while True:
            await self._admit(call, losses)
            name = self._name_for(call)
            try:
                answer = await self._core.update(self._held_back(call, losses) if name is None else _under(name, call))
            except OutcomeUnknown:
                await self._admit(call, losses)
                raise
            if answer != NO_CLAIM:
                await self._admit(call, losses)
                return answer
            if self._name_for(call) == name:  # or else it was given back meanwhile
                locker.keepers[call.home].lose()
                raise LockLost

    def _held_back(self, call: Call, losses: int) -> Call:
        """No replica checks a claim for it, so the core must not try it again after an outage that has cost one."""
        locker, uid = self._locker, call.credentials.uid

        def is_admitted() -> bool:
            try:
                return locker.admits(uid, call.home) and locker.losses[uid] == losses
            except LockLost:
                return False

        return dataclasses.replace(call, only_if=is_admitted)

    async def _admit(self, call: Call, losses: int) -> None:
        await self._locker.admit(call.credentials.uid, call.home)
        if self._locker.losses[call.credentials.uid] != losses:
            raise LockLost

    def _name_for(self, call: Call) -> bytes | None:
        keeper = self._locker.keepers.get(call.home)
        return keeper.fence() if keeper is not None and _changes_contents(call) else None


def _changes_contents(call: Call) -> bool:
    """A SETATTR that reports writes to local contents does not: they are in the folder already."""
    if call.method != SETATTR:
        return call.method in FENCED
    _, _, _, size, _, _, wrote, *_ = msgpack.unpackb(call.argument)[0]
    return size is not None and not wrote


def _under(name: bytes, call: Call) -> Call:
    return dataclasses.replace(call, method=UNDER + call.method, argument=pack((name, *msgpack.unpackb(call.argument))))
