"""Read a whole tree from a cluster with protocol 12 or 13, whose replicas may be too old to serve a mirror.

If nothing changes for one round of comparing, the tree is of one moment.  Otherwise each object is as it was at a
moment of its own.  A walk by names misses what is moved into a directory that it has passed, so a census lists all
objects first.  An operation that gives or takes a name changes the ctime of the object and of the directory.  So
where names and objects do not agree, what has changed is read again, a few times.  What then still has no name is set
aside.
"""

from collections.abc import Callable
from typing import Final

import trio

from qunfs.dump.copy import DIRECTORIES, MISCOUNTED, NAMELESS, Copy
from qunfs.dump.reading import Reader
from qunfs.protocol.model.operation import QueryUpdate
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.scan.census import Census, Replicas
from qunfs.scan.namespace_database import State

ROUNDS_MAX: Final = 8
"""So often the directories are read again, and so often a name is followed to its next file."""


class Settling:
    """Reads on until the tree is whole."""

    def __init__(
        self,
        core: QueryUpdate,  # noqa: ARG002 - released programs give it
        replicas: Replicas,
        quorums: QuorumSystem,
        copy: Copy,
        reader: Reader,
        on_progress: Callable[[str], None],
    ) -> None:
        self._copy, self._reader = copy, reader
        self._census = Census(replicas, quorums, on_progress)
        self.set_aside = 0
        """So many objects had no name in the end."""

    @property
    def litter(self) -> dict[int, int]:
        """By a client's number, how many objects it has littered at least."""
        return self._census.litter.by_client()

    async def run(self, still_s: float | None = None) -> bool:
        """Read the tree, and return whether it is of one moment.  Such a moment is awaited for ``still_s`` seconds."""
        copy, reader = self._copy, self._reader
        await self._census.take(copy.note_listed)
        copy.has_census = True
        await reader.from_root()
        if still_s is not None and await self._stands_still(trio.current_time() + still_s):
            return True
        await reader.from_ids(copy.unreached())
        await self._agree()
        self.set_aside = copy.set_aside()
        return False

    async def _stands_still(self, until: float) -> bool:
        while await self._reads_more():
            if trio.current_time() >= until:
                return False
        return True

    async def _reads_more(self, *queries: str) -> bool:
        """Read what has changed and what has been put off, and return whether there was any."""
        has_put_off = self._copy.has_put_off()
        return bool(await self._reader.refresh(*queries)) or has_put_off

    async def _agree(self) -> None:
        """Read on until names and objects agree.  What disagrees although it stands still is a fault."""
        copy, reader = self._copy, self._reader
        for _ in range(ROUNDS_MAX):
            await self._follow_names()
            is_whole = not (copy.choose(NAMELESS, MISCOUNTED) or copy.has_put_off())
            if is_whole or not await self._reads_more(NAMELESS, MISCOUNTED, DIRECTORIES):
                return
        copy.plant()
        await reader.refresh(NAMELESS, MISCOUNTED)  # Most of these are simply removed by now.
        await self._follow_names()
        for where, name, _ in copy.names_of(State.PUT_OFF):  # These were made after the census.
            copy.rebind(where, name, None)
        copy.excuse()

    async def _follow_names(self) -> None:
        for _ in range(ROUNDS_MAX):
            if not await self._reader.follow_names():
                break
        self._copy.plant()
