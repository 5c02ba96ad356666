"""Copy the objects that have changed, one *pass* at a time.

A pass reads the change feeds of a quorum.  It queries each object for which more than b servers, and so at least one
honest one, list a later version than was copied.  Querying ensures that only established versions are copied.  If a
pass finds no later version, the copy equals the replicated state at the start of the pass.

In the code, ``timeout_s`` is the extra wait for the servers beyond a quorum, and ``rests`` gives the ratio of pause
time to working time.  The version ``DEAD`` stands for an object that is removed for good.
"""

from abc import ABC, abstractmethod
from array import array
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple, Protocol

import msgpack
import trio

from qunfs.base.concurrency import gather
from qunfs.maintenance.mirror.change_feed import SILENT_MAX_S, ChangeFeedReader
from qunfs.maintenance.mirror.copy_progress import UNCOPIED, CopyProgress
from qunfs.maintenance.scan.throttle import PauseRatio, Throttle, no_pauses
from qunfs.maintenance.scan.walk import SUPERUSER
from qunfs.objects.resize_methods import PAGE_BYTES
from qunfs.protocol.client.context import Question
from qunfs.protocol.client.recheck import CachedAnswer
from qunfs.protocol.model.call import Call
from qunfs.protocol.model.change_feed_pages import DEAD, ChangeFeedPage
from qunfs.protocol.model.history import unpack_timestamp
from qunfs.protocol.model.messages import ChangeFeedReply, ChangeFeedRequest, Reply, Sync, SyncReply
from qunfs.protocol.model.methods import FINAL_KEY
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.quorum import QuorumSystem, mask_of

Position = tuple[bytes, int]
"""A position within an object: a row's key, and an offset into that row's value."""

FIRST: Final = (b"", 0)
_BATCH: Final = 512
_LARGE_AT_ONCE: Final = 16
_ANSWER_S: Final = 10.0


class ReplicaSource(Protocol):
    """A client of the replicas that are copied."""

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        """Return one server's reply, or None if it does not come in time."""

    async def recheck(self, kept: Sequence[CachedAnswer]) -> tuple[list[CachedAnswer], set[int]]:
        """Return the answers of queries with their versions, without waiting for the holder of any lease."""


class ObjectPage(NamedTuple):
    """The rows of one version of an object from ``start`` to ``stop``.  ``stop`` is None on the last page."""

    obj: int
    version: bytes
    start: Position
    stop: Position | None
    chunks: Any
    """The page's data, as tuples of a row's key, an offset into its value, and the bytes from there."""
    size: int
    leases: bytes = b""
    """The write-back leases under which a client may still hold unsent updates of the object."""

    def copied_version(self) -> bytes:
        """Return the version to record after the last page.  A removed object never changes again."""
        return DEAD if any(key == FINAL_KEY for key, _, _ in self.chunks) else self.version


class Copier(ABC):
    """Base class for incrementally copying the objects of a set of replicas.

    Methods may raise QunfsError and sqlite3.Error.
    """

    method: str
    """The name of the query that reads a page."""
    who: str
    """The name of the servers in error messages."""
    needs_all_pages = False
    """True to copy the rest of an object even after its pages have turned out to be of different versions."""

    def __init__(self, quorums: QuorumSystem, notes: CopyProgress, show: Callable[[str], None]) -> None:
        self._quorums = quorums
        self._notes = notes
        self._show = show
        self.listener = ChangeFeedReader(quorums, notes.take_listed, self.who)
        self._bases: dict[int, bytes] = {}
        """Map from each multi-page object to the exact version of its copy.

        The progress database, ``_notes``, is no substitute, because it may lag behind after a crash.
        """

    @abstractmethod
    def _is_wanted(self, obj: int) -> bool:
        """Return whether an object should be copied."""

    @abstractmethod
    async def _write(self, pages: Sequence[ObjectPage]) -> None:
        """Replace each page's range of keys in the copy."""

    @abstractmethod
    async def _record(self, copied: Sequence[tuple[int, bytes]]) -> None:
        """Record the versions of objects that have been written completely."""

    async def one_pass(self, source: ReplicaSource, timeout_s: float = 0.0, rests: PauseRatio = no_pauses) -> int:
        """Read the change feeds and copy the changed objects once.  Return the number of objects that had changed."""
        await self._listen(source, timeout_s, rests)
        return await self._copy_all(source, array("Q", self._notes.pending(self._is_due)), rests)

    async def _copy_all(self, source: ReplicaSource, candidates: Sequence[int], rests: PauseRatio = no_pauses) -> int:
        """Copy the changed objects among ``candidates`` in batches, and return their number."""
        pace = Throttle(rests)
        changed = 0
        for done in range(0, len(candidates), _BATCH):
            self._show(f"{done:,} of {len(candidates):,} objects copied")
            await pace.step()
            changed += await self._copy(source, candidates[done : done + _BATCH])
        return changed

    async def _listen(self, source: ReplicaSource, timeout_s: float, rests: PauseRatio) -> None:
        async def ask(server: int, cursor: bytes) -> ChangeFeedPage | None:
            self._show("listing objects")
            reply = await source.ask(server, ChangeFeedRequest(cursor), SILENT_MAX_S)
            return reply.changes if isinstance(reply, ChangeFeedReply) else None

        await self.listener.listen(ask, timeout_s, rests)

    def _is_due(self, obj: int, listers: int) -> bool:
        return self._quorums.exceeds_malevolent(listers) and self._is_wanted(obj)

    async def _copy(self, source: ReplicaSource, objects: Sequence[int]) -> int:
        """Copy the changed objects among ``objects``, and return their number."""
        pages = await self._read(source, objects)
        pages = [page for page in pages if page.version > self._notes.version_of(page.obj)]
        small = [page for page in pages if page.stop is None]
        copied = [(page.obj, page.copied_version()) for page in small]
        slots = trio.CapacityLimiter(_LARGE_AT_ONCE)

        async def copy_large(first: ObjectPage, base: bytes) -> None:
            async with slots:
                if version := await self._copy_large(source, first, base):
                    self._bases[first.obj] = version
                    copied.append((first.obj, version))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write, small)
            for page in pages:
                base = self._bases.pop(page.obj, UNCOPIED)
                if page.stop is not None:
                    nursery.start_soon(copy_large, page, base)
        if copied:
            await self._record(copied)
        return len(pages)

    async def _copy_large(self, source: ReplicaSource, page: ObjectPage, base: bytes) -> bytes | None:
        """Copy an object of several pages.  Return the copied version, or None if the copy mixes versions."""
        if await self._patch(source, base, page):
            return page.version
        # Read again, because the replicas may only just have started logging this object's changed rows.
        (page,) = await self._read(source, [page.obj])
        is_whole = True
        while is_whole or self.needs_all_pages:
            await self._write([page])
            if page.stop is None:
                break
            version = page.version
            (page,) = await self._read(source, [page.obj], page.stop)
            if is_whole and page.version != version:
                is_whole = await self._patch(source, version, page)
        return page.copied_version() if is_whole else None

    async def _patch(self, source: ReplicaSource, base: bytes, page: ObjectPage) -> bool:
        """Write only the rows that differ between version ``base`` and the page's.  Return False if impossible."""
        if page.copied_version() == DEAD:
            return False
        rows = await self._difference(source, page.obj, base, page.version)
        if rows is None or base == UNCOPIED:
            return False
        patches = []
        for key, value in rows:
            size = 3 * len(key) + len(value or b"") + 32
            is_half_copied = key == page.start[0] and page.start[1] > 0
            if key == FINAL_KEY or size > PAGE_BYTES or is_half_copied:
                return False
            chunks = [] if value is None else [(key, 0, value)]
            patches.append(page._replace(start=(key, 0), stop=(key + b"\0", 0), chunks=chunks, size=size))
        await self._write(patches)
        return True

    async def _difference(
        self, source: ReplicaSource, obj: int, base: bytes, target: bytes
    ) -> Sequence[tuple[bytes, bytes | None]] | None:
        """Return the rows that differ between two versions if more than b servers agree on them, or else None."""
        question = Sync(obj, unpack_timestamp(base), unpack_timestamp(target), b"", True)
        replies = await self._ask_quorum(source, question, _ANSWER_S)
        for reply in replies.values():
            agreeing = mask_of([server for server, other in replies.items() if other == reply])
            if isinstance(reply, SyncReply) and reply.known and self._quorums.exceeds_malevolent(agreeing):
                return reply.rows
        return None

    async def _ask_quorum(self, source: ReplicaSource, question: Question, timeout_s: float) -> dict[int, Reply]:
        """Send a request to all servers, and return the replies once a quorum has replied or the timeout expires."""
        replies: dict[int, Reply] = {}

        async def ask(server: int) -> None:
            if (reply := await source.ask(server, question, timeout_s)) is not None:
                replies[server] = reply
                if self._quorums.contains_quorum(mask_of(list(replies))):
                    nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for server in range(self._quorums.n):
                nursery.start_soon(ask, server)
        return replies

    async def _read(self, source: ReplicaSource, objects: Sequence[int], start: Position = FIRST) -> list[ObjectPage]:
        """Read a page of each object, from all preferred quorums at once."""
        pages: list[ObjectPage] = []
        groups: defaultdict[int, list[CachedAnswer]] = defaultdict(list)
        for obj in objects:
            call = Call(self.method, ((obj, ""),), pack(start), SUPERUSER)
            groups[obj % self._quorums.n].append(CachedAnswer(call))

        async def read(group: list[CachedAnswer]) -> None:
            for answer in (await source.recheck(group))[0]:
                chunks, stop = msgpack.unpackb(answer.value, use_list=False)
                version = DEAD if answer.version is None else answer.version.pack()
                pages.append(ObjectPage(answer.obj, version, start, stop, chunks, len(answer.value), answer.leases))

        await gather(read, groups.values())
        return pages
