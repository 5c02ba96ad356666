"""Copy all objects from the old replicas to the new ones.

Once the old servers are sealed (closed to clients) and a pass copies nothing, the new servers have every acknowledged
update, and no partial one.

Objects are read and written by *raw* methods, which see all rows, including the duplicate-request cache, delegations
and lock claims.  A pass copies only changes, so the time for which clients wait does not grow with the file system.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgpack
import trio

from qunfs.base.concurrency import gather
from qunfs.maintenance.mirror.copy_progress import UNCOPIED, CopyProgress
from qunfs.maintenance.mirror.incremental_copy import FIRST, Copier, ObjectPage, ReplicaSource
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.nfs.query_update import QueryUpdate
from qunfs.objects.ids import COUNTER_TYPE, RESERVED_MAX
from qunfs.objects.resize_methods import PAGE_BYTES, PUT, READ
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.errors import LocalError, OutcomeUnknown, Removed
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.operation import NO_ARGUMENT
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem

WITNESS: Final = RESERVED_MAX - 1
"""Id of a counter at the new servers that is incremented whenever the local database records copy progress.

If the counter is lower than that database says, the new servers have lost data.
"""

_COUNTER: Final = ((WITNESS, COUNTER_TYPE),)
_PUTS_AT_ONCE: Final = 16


class ObjectMover(Copier):
    """A ``Copier`` that writes objects to the new set of servers."""

    method = READ
    who = "old servers"

    def __init__(
        self, quorums: QuorumSystem, new: QueryUpdate, notes: CopyProgress, show: Callable[[str], None]
    ) -> None:
        """Initialize the copier.  ``quorums`` describes the old servers."""
        super().__init__(quorums, notes, show)
        self._new = new
        self._slots = trio.CapacityLimiter(_PUTS_AT_ONCE)

    async def finish(self, sealed: ReplicaSource) -> None:
        """Run passes until one copies nothing.  ``sealed`` must reach only servers that clients can no longer use."""
        while await self.one_pass(sealed):
            pass
        await self._witness()

    async def has_all_arrived(self) -> bool:
        """Return whether the new servers still hold everything that the local progress database records as copied."""
        (answer,) = await self._new.query(Call("counter.fetch", _COUNTER, NO_ARGUMENT, SUPERUSER))
        return bool(msgpack.unpackb(answer.value) >= self._notes.witness())

    def _is_wanted(self, obj: int) -> bool:
        return obj not in (0, WITNESS)

    async def _write(self, pages: Sequence[ObjectPage]) -> None:
        async def put(some: list[ObjectPage]) -> None:
            async with self._slots:
                await self._put(some)

        await gather(put, _batches(pages))

    async def _record(self, copied: Sequence[tuple[int, bytes]]) -> None:
        self._notes.take_copied(copied, await self._witness())

    async def _put(self, pages: Sequence[ObjectPage]) -> None:
        """Write pages of objects to the new servers in one update.  If it is refused, write them one by one.

        An object that the new servers already have as removed for good was fully copied earlier, so its refusal is
        ignored.
        """
        objects = list(dict.fromkeys(page.obj for page in pages))
        argument = pack([(page.obj, page.start[0], page.stop and page.stop[0], page.chunks) for page in pages])
        fresh = [one.obj for one in pages if one.start == FIRST and self._notes.version_of(one.obj) == UNCOPIED]
        pairs = tuple((obj, "") for obj in objects)
        call = Call(PUT, pairs, argument, SUPERUSER, objects[0], frozenset(fresh), everyone=True)
        try:
            is_done = msgpack.unpackb(await self._new.update(call))
        except OutcomeUnknown as error:
            if not isinstance(error.refusal, Removed):
                raise
            is_done = False
        for page in pages if not is_done and len(pages) > 1 else ():
            await self._put([page])

    async def _witness(self) -> int:
        """Increment and return the new servers' progress counter.  Raise LocalError if it shows that they lost data."""
        call = Call("counter.increment", _COUNTER, NO_ARGUMENT, SUPERUSER, WITNESS, everyone=True)
        count: int = msgpack.unpackb(await self._new.update(call))
        if count <= self._notes.witness():
            self._notes.forget()
            raise LocalError("the new servers have lost what was copied to them, so all of it must be copied again")
        return count


def _batches(pages: Sequence[ObjectPage]) -> Iterator[list[ObjectPage]]:
    """Yield lists of pages that fit into one update."""
    some: list[ObjectPage] = []
    objects = set[int]()
    size = 0
    for page in pages:
        objects.add(page.obj)
        size += page.size
        if some and (len(objects) > DEFAULT_LIMITS.objects_per_operation_max or size > PAGE_BYTES):
            yield some
            some = []
            objects = {page.obj}
            size = page.size
        some.append(page)
    if some:
        yield some
