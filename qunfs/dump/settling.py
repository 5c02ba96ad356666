"""A whole tree from a namespace that never stands still.

Objects are then as they were at moments of their own, all within one round; so what they say of each other is compared.
An operation that gives or takes names changes the ctime of what it names: where link counts, parents and names do not
agree, and one of these objects was read anew in this round, part of an operation may have been seen, and they are read
again.  What does not agree though nobody has changed it is a fault of the namespace, which waiting does not mend.

What was moved each time before its new directory was read would be in no directory: all replicas are asked for lists of
their objects, and what is on these must have a name in the end, be gone, or stand still without one.
"""

from collections.abc import Callable
from typing import Final

from qunfs.dump.copy import Copy
from qunfs.dump.reading import Reader
from qunfs.protocol.model.errors import LocalError
from qunfs.protocol.model.operation import QueryUpdate
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.scan.census import Census, Replicas
from qunfs.scan.walk import generation

ROUNDS_MAX: Final = 16
_LOOKS_MAX: Final = 16
"""How often what does not agree is read again within a round: each takes little time, in which little happens."""


class Settling:
    """Reads on until the tree is whole."""

    def __init__(
        self,
        core: QueryUpdate,
        replicas: Replicas,
        quorums: QuorumSystem,
        copy: Copy,
        reader: Reader,
        on_progress: Callable[[str], None],
    ) -> None:
        self._core, self._copy, self._reader, self._on_progress = core, copy, reader, on_progress
        self._census = Census(replicas, quorums, on_progress)

    @property
    def litter(self) -> dict[int, int]:
        """By a client's number, how many objects it has littered at least."""
        return self._census.litter.by_client()

    async def run(self) -> None:
        """Raises LocalError when it does not come to that."""
        await self._census.take(self._copy.note_listed)
        for _ in range(ROUNDS_MAX):
            moved = await generation(self._core)
            await self._reader.refresh()
            first = self._copy.reading
            await self._reader.from_ids(self._copy.unreached())
            # directories that get other parents could make a circle of what was seen at different moments
            if await self._agree(first) and await generation(self._core) == moved:
                return
            self._on_progress("names were moved meanwhile: reading again")
        raise LocalError(
            "names are moved from directory to directory all the time: stop what does that, or unmount (qunfs umount)"
        )

    async def _agree(self, first: int) -> bool:
        """Whether all that was read agrees, or is a fault; ``first``: the reading with which this round began."""
        for _ in range(_LOOKS_MAX):
            fresh, old = self._copy.miscounted(first)
            changed = await self._reader.compare(old)
            hasty = self._copy.named_before_gone()
            if not fresh and not changed and not hasty:
                return True
            for obj in {*fresh, *hasty}:
                self._copy.again(obj)
            self._copy.reading += 1
            await self._reader.from_root()
        return False
