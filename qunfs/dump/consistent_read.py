"""Read a whole tree from a cluster with protocol 12 or 13, whose replicas may be too old for :mod:`qunfs.mirror`.

If a round of ctime comparisons finds no change, the copy is a point-in-time view.  Otherwise each object may have been
read at a different time.  A tree walk misses objects that are moved into a directory that it has already passed, so the
ids of all objects are first fetched from the replicas (the *census*).

Adding or removing a name changes the ctime of both the object and the directory.  So where directory entries and
objects disagree, the changed objects are reread, up to ROUNDS_MAX times.  Objects that are still unreachable are then
linked into a separate directory of the copy.
"""

from collections.abc import Callable
from typing import Final

import trio

from qunfs.dump.copy import DIRECTORIES, MISCOUNTED, NAMELESS, NamespaceCopy
from qunfs.dump.reading import MetadataWalk
from qunfs.protocol.model.operation import QueryUpdate
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.scan.namespace_database import ReadState
from qunfs.scan.object_lists import Census, Replicas

ROUNDS_MAX: Final = 8
"""Maximum number of times that directories are reread, and that a replaced name is looked up again."""


class ConsistentReader:
    """A tree reader that rereads changed objects until directory entries and objects agree."""

    def __init__(
        self,
        core: QueryUpdate,  # noqa: ARG002 - released programs give it
        replicas: Replicas,
        quorums: QuorumSystem,
        copy: NamespaceCopy,
        reader: MetadataWalk,
        on_progress: Callable[[str], None],
    ) -> None:
        self._copy, self._reader = copy, reader
        self._census = Census(replicas, quorums, on_progress)
        self.set_aside = 0
        """Number of unreachable objects that were linked into a separate directory."""

    @property
    def litter(self) -> dict[int, int]:
        """Map from client index to a lower bound on the number of unfinished or useless objects that it left."""
        return self._census.litter.by_client()

    async def run(self, still_s: float | None = None) -> bool:
        """Read the tree, and return whether the copy is a point-in-time view.

        If ``still_s`` is given, wait up to that many seconds for a round without changes.
        """
        copy, reader = self._copy, self._reader
        await self._census.take(copy.note_listed)
        copy.has_census = True
        await reader.from_root()
        if still_s is not None and await self._stands_still(trio.current_time() + still_s):
            return True
        await reader.from_ids(copy.unreached())
        await self._reconcile()
        self.set_aside = copy.set_aside()
        return False

    async def _stands_still(self, until: float) -> bool:
        """Reread changes until a round finds none, and return True.  Return False if the deadline passes first."""
        while await self._reread():
            if trio.current_time() >= until:
                return False
        return True

    async def _reread(self, *queries: str) -> bool:
        """Reread changed objects, and read new directories that the last pass skipped.  Return whether any exist."""
        has_put_off = self._copy.has_put_off()
        return bool(await self._reader.refresh(*queries)) or has_put_off

    async def _reconcile(self) -> None:
        """Reread until directory entries and objects agree.  A mismatch in unchanged objects is a real fault."""
        copy, reader = self._copy, self._reader
        for _ in range(ROUNDS_MAX):
            await self._follow_names()
            is_whole = not (copy.choose(NAMELESS, MISCOUNTED) or copy.has_put_off())
            if is_whole or not await self._reread(NAMELESS, MISCOUNTED, DIRECTORIES):
                return
        copy.plant()
        await reader.refresh(NAMELESS, MISCOUNTED)  # Most of these objects have simply been removed by now.
        await self._follow_names()
        # These directories were created after the ids of all objects were listed.
        for where, name, _ in copy.names_of(ReadState.PUT_OFF):
            copy.rebind(where, name, None)
        copy.excuse()

    async def _follow_names(self) -> None:
        for _ in range(ROUNDS_MAX):
            if not await self._reader.follow_names():
                break
        self._copy.plant()
