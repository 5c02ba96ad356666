"""Find the replicas that are behind on an object although they are in its preferred quorum, and update them.

All replicas are sent a no-op update.  A replica that lacks the previous version must then fetch it from the others, as
for any update.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import batched
from typing import Final

import trio

from qunfs.base.concurrency import gather
from qunfs.maintenance.scan.histories import TOGETHER, Replicas, histories_of, holders_of, newest_agreed
from qunfs.maintenance.scan.object_lists import ObjectListComparison
from qunfs.maintenance.scan.stragglers import deadline_for_rest
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.ids import COUNTER_TYPE, TOPOLOGY, is_valid, type_of
from qunfs.objects.own_type_ids import OWN_TYPE, is_own
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import OperationRefused, OutcomeUnknown, Removed, WrongType
from qunfs.protocol.model.history import ZERO_TIMESTAMP, LogicalTimestamp
from qunfs.protocol.model.lease import LEASE_TYPE, is_lease_object
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

_AT_ONCE: Final = 16
"""Maximum number of concurrent updates."""
_SETTLE_S: Final = 5.0
"""Minimum time that replicas get to fetch missing versions before they are reported as still behind."""
_POLL_S: Final = 0.2

Due = dict[int, int]
"""Map from object id to the bitmap of the replicas that should have its newest version but do not."""


class LaggingReplicas:
    """Rechecks and repairs for the objects on which the object lists show replicas to be behind."""

    def __init__(
        self, core: QueryUpdate, replicas: Replicas, quorums: QuorumSystem, comparison: ObjectListComparison
    ) -> None:
        self._core = core
        self._replicas = replicas
        self._quorums = quorums
        self._comparison = comparison

    async def still(self, objects: Iterable[int]) -> Due:
        """Return which replicas are still behind on these objects.  Replicas that do not reply are not counted."""
        found = {}
        for batch in batched(objects, TOGETHER, strict=False):
            for obj, heads in (await self._heads(batch)).items():
                if behind := self._behind(obj, heads):
                    found[obj] = behind
        return found

    async def _heads(self, objects: Sequence[int]) -> dict[int, dict[int, LogicalTimestamp]]:
        """Return the newest version of each object at each replica that replies.

        Wait for slow replicas too, because they are often the ones that are behind.
        """
        shown = await histories_of(self._replicas, self._quorums, self._comparison.answering, objects, patient=True)
        return {
            obj: {server: history.head.src for server, history in histories.items()}
            for obj, histories in zip(objects, shown, strict=True)
        }

    async def unseen(self, objects: Sequence[int], forgetful: int) -> list[int]:
        """Return the objects whose newest version a client may have seen, but a quorum could now miss.

        ``forgetful`` is the bitmap of the replicas that may have lost data.  A client can have seen a version only if
        its holders form a quorum together with those.  Otherwise the version is a leftover of contention.
        """
        found = []
        for batch in batched(objects, TOGETHER, strict=False):
            for obj, heads in (await self._heads(batch)).items():
                newest = max(heads.values(), default=ZERO_TIMESTAMP)
                holders = mask_of([server for server, lt in heads.items() if lt == newest])
                may_count = self._quorums.contains_quorum(holders | forgetful)
                if newest != ZERO_TIMESTAMP and may_count and not self._quorums.contains_repairable(holders):
                    found.append(obj)
        return found

    def _behind(self, obj: int, heads: dict[int, LogicalTimestamp]) -> int:
        """Return the bitmap of the preferred replicas that lack the newest version that more than b replicas have."""
        newest = newest_agreed(self._quorums, holders_of(heads))
        behind = mask_of([server for server, lt in heads.items() if lt < newest])
        return behind & self._comparison.preferred(obj)

    async def bring_up_to_date(self, due: Due, on_progress: Callable[[str], None]) -> Due:
        """Make the replicas fetch their missing versions, and return which replicas are still behind afterwards."""
        began = trio.current_time()
        await refresh(self._core, due, lambda done, of: on_progress(f"bringing replicas up to date: {done} of {of}"))
        until = deadline_for_rest(began, _SETTLE_S)
        left = await self.still(due)
        while left and trio.current_time() < until:
            await trio.sleep(_POLL_S)
            left = await self.still(left)
        return left


async def settle(core: QueryUpdate, obj: int) -> None:
    """Complete or cancel all half-done updates of an object, by sending a no-op update to all replicas.

    A query would not do this for updates that too few replicas hold.  Even a failing update does, because a quorum must
    have nothing later than the established record that it runs on.  So it does not matter which type a client has
    claimed for the object, or whether the object was never created or has been removed.
    """
    if is_valid(obj) or obj == TOPOLOGY:
        kind = type_of(obj)
    elif is_lease_object(obj):
        kind = LEASE_TYPE
    elif is_own(obj):
        kind = OWN_TYPE
    else:
        kind = COUNTER_TYPE
    with suppress(WrongType, Removed):
        try:
            await core.update(Call("fsck.refresh", ((obj, kind),), pack(None), SUPERUSER, home=obj, everyone=True))
        except OutcomeUnknown as unknown:  # Whether a no-op has run does not matter, but why it ended does.
            raise unknown.refusal or unknown from None


async def refresh(core: QueryUpdate, ids: Iterable[int], on_progress: Callable[[int, int], None]) -> None:
    """Call :func:`settle` for each object, a batch at a time, so that all replicas get its newest version."""
    objects = list(ids)
    done = 0

    async def one(obj: int) -> None:
        nonlocal done
        with suppress(OperationRefused):  # The replicas cannot interpret the object, which is a separate fault.
            await settle(core, obj)
            done += 1
            on_progress(done, len(objects))

    for batch in batched(objects, _AT_ONCE, strict=False):
        await gather(one, batch)


def by_server(due: Due, n: int) -> list[int]:
    """Return how many objects each replica is behind on."""
    return [sum(mask >> server & 1 for mask in due.values()) for server in range(n)]
