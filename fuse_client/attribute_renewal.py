"""Renew the attributes that a program is using all at once, if a round trip takes much of their lifetime.

Attributes expire a fixed time after their request.  If they are fetched one by one over a slow link, the attributes of
a path's first directory expire while those of the next are on their way, and the cache never answers.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from qunfs.bounded_dict import BoundedDict
from qunfs.client.vfs.files import FileTable
from qunfs.fuse_client.concurrent_jobs import run_concurrently
from qunfs.fuse_client.prefetch import ANSWER_ENTRIES, KEPT_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import entryplus3
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials

_SLOW_SHARE: Final = 0.2
"""Share of the attribute timeout from which a query counts as slow."""
_USED_MAX: Final = 16
"""Number of recently used objects that are renewed.  They include the directories of the current path."""
_LISTED_MAX: Final = 128
"""Number of listed entries that are renewed.  Fetching more would use up the little time for which they are valid."""


class AttributeRenewal:
    """The objects that were used or listed last, whose attributes are fetched along with a slow cache miss."""

    def __init__(self, service: MetadataService, files: FileTable) -> None:
        self._service = service
        self._files = files
        self._inodes = files.inodes
        self._used: BoundedDict[int, float] = BoundedDict(_USED_MAX)
        self._listed: dict[int, int] = {}
        """Map from each object of the latest listing to its position."""
        self._position: int | None = None
        """The position that a program has reached in that listing, or None if unused since the last renewal."""
        self._is_slow = False

    def listed(self, entries: Sequence[entryplus3], is_first: bool) -> None:
        """Record the next entries of a listing."""
        if is_first or len(self._listed) > 2 * ANSWER_ENTRIES:
            self._listed = {}
            self._position = 0
        for entry in entries:
            if entry.name_attributes is not None:
                self._listed.setdefault(entry.fileid, len(self._listed))

    def used(self, obj: int) -> None:
        """Record that a program needs an object's attributes."""
        self._used.put(obj, self._inodes.now())
        self._position = self._listed.get(obj) or self._position  # The first entry is the directory itself.

    async def along_with[T](self, query: Callable[[], Awaitable[T]], who: Credentials) -> T:
        """Run the query for a cache miss, and return its result.  Renew attributes too if the last one was slow."""
        asked = self._inodes.now()
        results = list[T]()

        async def ask() -> None:
            results.append(await query())
            # The query is slow if it has used up more than _SLOW_SHARE of the attribute timeout, but not all of it.
            self._is_slow = 0 < self._inodes.left(asked) < (1 - _SLOW_SHARE) * self._inodes.left(self._inodes.now())

        async def renew(objects: Sequence[int]) -> None:
            with suppress(QunfsError):
                found = await self._service.attributes_of(who, objects)
                for attributes in found.values() if asked > self._inodes.outdated else ():
                    self._files.cache(attributes, asked)

        if self._is_slow:
            self._is_slow = False  # Concurrent misses must not ask for the same attributes.
            await run_concurrently(ask, *[partial(renew, some) for some in self._service.batches(self._take_due())])
        else:
            await ask()
        return results[0]

    def _take_due(self) -> set[int]:
        """Return the objects to renew: those used recently, and the listed ones from the program's position on."""
        due = {obj for obj, used in self._used.items() if self._inodes.now() - used < KEPT_S}
        if (position := self._position) is not None:
            listed = list(self._listed)
            self._position = None
            due.update((listed[position:] + listed[:position])[:_LISTED_MAX])
        return due
