"""Prefetch the contents of small files for programs that list a directory and then read its files."""

import math
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

from qunfs.base.recent import remember
from qunfs.blocks.names import BLOCK_BYTES
from qunfs.blocks.tree import split
from qunfs.nfs.types import entryplus3
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files

BYTES_PER_READ: Final = 128 * 1024
"""The budget that each read in a row adds.  This bounds what is fetched in vain."""
BUDGET_MAX: Final = 1024 * 1024
_CHARGED_MIN: Final = 4096
_IN_A_ROW_S: Final = 1.0
_BATCH_BLOCKS: Final = 16
"""Batches are small, because a read that needs a block in transit waits for its whole batch."""
_FILES_MAX: Final = 16_384


class SmallFiles:
    """The listed files that consist of one block, with the blocks that are still to be prefetched."""

    def __init__(self, files: Files) -> None:
        self._inodes = files.inodes
        self._vault = None if files.replication is None else files.replication.vault
        self._pages: OrderedDict[int, deque[tuple[int, bytes, int]]] = OrderedDict()
        """By file, the queue that all files of its page share: each one's id, block name and size."""
        self._budget, self._last_read = 0, -math.inf

    def listed(self, entries: Iterable[entryplus3], who: Credentials) -> None:
        """Record a page of a listing.  Only files that the user may read have come with their roots."""
        if self._vault is None:
            return
        page: deque[tuple[int, bytes, int]] = deque()
        for entry in entries:
            seen = entry.name_attributes
            if seen is not None and seen.size <= BLOCK_BYTES and (root := self._inodes.root_of(seen, who)):
                page.append((seen.fileid, split(root)[1], seen.size))
                remember(self._pages, seen.fileid, page, _FILES_MAX)

    def reading(self, obj: int, start: Callable[[Callable[[], Awaitable[object]]], object]) -> None:
        """Record a read from the start of a file, and ``start`` jobs that prefetch its neighbours.

        A single read prefetches nothing.
        """
        page = self._pages.pop(obj, None)
        if page is None or self._vault is None:
            return
        now, last = self._inodes.now(), self._last_read
        self._last_read = now
        self._budget = min(self._budget + BYTES_PER_READ, BUDGET_MAX) if now - last < _IN_A_ROW_S else 0
        names = []
        while page and self._budget >= page[0][2]:
            other, name, size = page.popleft()
            if other in self._pages and name not in self._vault.cache:
                names.append(name)
                self._budget -= max(size, _CHARGED_MIN)
        for first in range(0, len(names), _BATCH_BLOCKS):
            start(partial(self._vault.prefetch, names[first : first + _BATCH_BLOCKS]))
