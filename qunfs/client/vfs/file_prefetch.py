"""Prefetch the contents of small files for programs that read the files of a directory one after another.

With contents on block servers, ``grep -r`` or ``tar`` would otherwise wait a round trip for each file.  A listing
already reveals the block of each one-block file, so those are queued, and the next ones are fetched while the program
reads.  Each read in a row adds to a budget of bytes, which bounds what is wasted if the program stops.  A block is
named by its hash, so a prefetched one is never stale.
"""

import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from qunfs.bounded_dict import BoundedDict
from qunfs.client.blocks.tree import split
from qunfs.client.driver.run_queue import runs_concurrently
from qunfs.client.vfs.inodes import Inodes
from qunfs.client.vfs.replication import RunningBlockAccess
from qunfs.net.blocks.names import BLOCK_BYTES
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import fattr3, ftype3
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials

BYTES_PER_READ: Final = 128 * 1024
"""Bytes that each consecutive read adds to the prefetch budget.  This bounds unnecessary fetching."""
BUDGET_MAX: Final = 1024 * 1024
_CHARGED_MIN: Final = 4096
"""Minimum number of bytes that a prefetched file takes from the budget."""
_BATCH_BLOCKS: Final = 16
_BATCH_WAIT_S: Final = 0.05
"""Maximum time that a read waits for the batch that contains its block, so that a slow block cannot stall it."""
_FILES_MAX: Final = 16_384
_IN_A_ROW_S: Final = 1.0
"""Maximum gap between reads that count as consecutive."""
_LISTED_BYTES: Final = 65_536
"""Size of the longest listing that is fetched for files that are read by name."""
_MISS_KEPT_S: Final = 10.0
_MISSES: Final = 2
"""Number of reads of files that are in no recent listing after which their directory is listed.

One read suffices while such listings pay off.
"""

type _Queue = deque[tuple[int, bytes, int]]
"""The files of one page of a listing that are still to be prefetched, as id, block name and size."""


class SmallFilePrefetcher:
    """The prefetcher of files that consist of one block."""

    def __init__(self, service: MetadataService, inodes: Inodes, replication: RunningBlockAccess) -> None:
        self._service = service
        self._inodes = inodes
        self._store = replication.encrypted_store
        self._start: Callable[..., None] = replication.nursery.start_soon
        self._queues: BoundedDict[int, _Queue] = BoundedDict(_FILES_MAX)
        """Map from each file that was listed and not read since to the prefetch queue of its page."""
        self._misses: BoundedDict[int, tuple[int, float]] = BoundedDict(_FILES_MAX)
        """For each directory, the count and latest time of consecutive uncached reads of files in no recent listing."""
        self._budget = 0
        self._last_read = -math.inf
        self._has_hit = False
        """True if a listed file was read since this class last listed a directory."""

    def listed(self, files: Iterable[fattr3 | None], who: Credentials) -> None:
        """Queue the small files of a listed page, and start prefetching them if a program has recently been reading."""
        queue: _Queue = deque()
        for attributes in filter(None, files):
            old = self._queues.get(attributes.fileid)
            if old is not None and old is not queue:
                old.clear()  # Otherwise each removed file would keep a whole old page in memory.
            if name := self._block_to_fetch(attributes, who):
                queue.append((attributes.fileid, name, attributes.size))
                self._queues.put(attributes.fileid, queue)
        if self._inodes.now() - self._last_read < _IN_A_ROW_S:
            self._prefetch(queue)

    def _block_to_fetch(self, attributes: fattr3, who: Credentials) -> bytes:
        """Return a one-block file's block name, or ``b""`` if it is cached or no root hash is cached for this user."""
        root = self._inodes.root_of(attributes, who) if attributes.size <= BLOCK_BYTES else None
        if not root:
            return b""
        name = split(root)[1]
        return b"" if name in self._store.cache else name

    def reading(self, attributes: fattr3, who: Credentials) -> None:
        """Record a read from the start of a file, and prefetch its neighbours in the background.

        A single read prefetches nothing.
        """
        queue = self._queues.pop(attributes.fileid, None)
        if queue is None and not self._block_to_fetch(attributes, who):
            return
        now = self._inodes.now()
        last = self._last_read
        self._last_read = now
        self._budget = min(self._budget + BYTES_PER_READ, BUDGET_MAX) if now - last < _IN_A_ROW_S else 0
        if queue is not None:
            self._has_hit = True
            self._prefetch(queue)
            return
        # The file is in no recent listing.  After a few of those, list its directory to find its neighbours.
        inode = self._inodes.get(attributes.fileid)
        if inode and inode.names:
            directory = inode.names[-1].directory
            misses, last = self._misses.get(directory, (0, now))
            misses = misses + 1 if now - last < _MISS_KEPT_S else 1
            self._misses.put(directory, (misses, now))
            if self._budget and misses <= _MISSES and (misses == _MISSES or self._has_hit):
                self._misses[directory] = (_MISSES, now)
                self._has_hit = False
                self._start(run_prefetch, self._list, directory, who)

    async def _list(self, directory: int, who: Credentials) -> None:
        """List a directory whose files are being read by name, and prefetch them.

        Skip a directory of more than one page, where few guesses would be right.
        """
        names = await self._service.page(who, directory, 0, _LISTED_BYTES)
        if names.eof:
            files = [entry.fileid for entry in names.entries if entry.type is ftype3.NF3REG]
            found = await self._service.attributes_of(who, files)  # This caches their root hashes.
            self.listed([found[obj] for obj in files], who)

    def _prefetch(self, queue: _Queue) -> None:
        names = []
        while queue and self._budget >= queue[0][2]:
            obj, name, size = queue.popleft()
            if obj in self._queues:
                names.append(name)
                self._budget -= max(size, _CHARGED_MIN)
        for first in range(0, len(names), _BATCH_BLOCKS):
            self._start(run_prefetch, self._store.prefetch, names[first : first + _BATCH_BLOCKS], _BATCH_WAIT_S)


async def run_prefetch[*Ts](job: Callable[[*Ts], Awaitable[object]], *arguments: *Ts) -> None:
    """Run a job that fetches ahead of need.  Its failure is ignored, since whoever needs the data asks again."""
    runs_concurrently.set(True)
    with suppress(QunfsError, OSError):  # OSError means that a soft mount timed out.
        await job(*arguments)
