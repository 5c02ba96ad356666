"""A mover makes the objects of the new servers equal to those of the old ones, one *pass* at a time.

A pass copies each object of which more servers than can lie list a later version than was copied.  It reads the object
by a query, so it copies only what is established.  When the old servers are sealed and a pass copies nothing, the new
ones have every acknowledged update, and no half of one.
"""

from array import array
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, NamedTuple, Protocol

import msgpack
import trio

from qunfs.objects.ids import COUNTER_TYPE, RESERVED_MAX
from qunfs.objects.moving import PAGE_BYTES, PUT, READ
from qunfs.protocol.client.context import Question
from qunfs.protocol.client.recheck import KeptAnswer
from qunfs.protocol.model.errors import LocalError, OutcomeUnknown, Removed
from qunfs.protocol.model.limits import DEFAULT_LIMITS
from qunfs.protocol.model.messages import AskNews, NewsReply, Reply
from qunfs.protocol.model.news import DEAD, News
from qunfs.protocol.model.operation import FINAL_KEY, NO_ARGUMENT, Call, QueryUpdate
from qunfs.protocol.model.packing import pack
from qunfs.protocol.model.protocols import RESIZING
from qunfs.protocol.model.quorum import QuorumSystem
from qunfs.resize.listener import Listener
from qunfs.resize.notes import UNCOPIED, Notes
from qunfs.scan.pace import Pace
from qunfs.scan.walk import SUPERUSER

WITNESS: Final = RESERVED_MAX - 1
"""This counter at the new servers grows with the notes.  If it falls behind them, those servers have lost data."""

_COUNTER: Final = ((WITNESS, COUNTER_TYPE),)
_BATCH: Final = 512
_PUTS_AT_ONCE: Final = 16
_ANSWER_S: Final = 10.0
_FIRST: Final = (b"", 0)

Position = tuple[bytes, int]


class Old(Protocol):
    """This is how a mover reaches the old servers."""

    async def ask(self, server: int, question: Question, timeout_s: float) -> Reply | None:
        """Return one server's reply, or None if it does not come in time."""

    async def recheck(self, kept: Sequence[KeptAnswer]) -> tuple[list[KeptAnswer], set[int]]:
        """Return the answers of queries with their versions, without waiting for the holder of any lease."""


class _Page(NamedTuple):
    """A page of an object begins at ``start``.  ``stop`` is None for the last one."""

    obj: int
    version: bytes
    start: Position
    stop: Position | None
    chunks: Any
    size: int

    def is_final(self) -> bool:
        return any(key == FINAL_KEY for key, _, _ in self.chunks)


class ObjectMover:
    """Methods raise QunfsError and sqlite3.Error."""

    def __init__(self, quorums: QuorumSystem, new: QueryUpdate, notes: Notes, show: Callable[[str], None]) -> None:
        """``quorums`` are those of the old servers."""
        self._quorums, self._new, self._notes, self._show = quorums, new, notes, show
        self.listener: Final = Listener(quorums, notes.take_listed)
        self._slots = trio.CapacityLimiter(_PUTS_AT_ONCE)

    async def finish(self, sealed: Old) -> None:
        """Make passes until one copies nothing.  ``sealed`` must reach no server that clients can still use."""
        while await self.one_pass(sealed):
            pass
        await self._witness()

    async def one_pass(self, old: Old, patience_s: float = 0.0, rests: float = 0.0) -> int:
        """Return how many objects have turned out to need a copy."""

        async def ask(server: int, cursor: bytes) -> News | None:
            self._show("listing objects")
            reply = await old.ask(server, AskNews(cursor), _ANSWER_S)
            return reply.news if isinstance(reply, NewsReply) else None

        await self.listener.listen(ask, patience_s, rests)
        doubted, pace, changed = array("Q", self._doubted()), Pace(rests), 0
        for done in range(0, len(doubted), _BATCH):
            self._show(f"{done:,} of {len(doubted):,} objects copied")
            await pace.step()
            changed += await self._copy(old, doubted[done : done + _BATCH])
        return changed

    async def has_all_arrived(self) -> bool:
        """Return whether the new servers still have what the notes say."""
        (answer,) = await self._new.query(Call("counter.fetch", _COUNTER, NO_ARGUMENT, SUPERUSER))
        return bool(msgpack.unpackb(answer.value) >= self._notes.witness())

    def _doubted(self) -> Iterator[int]:
        is_believed = self._quorums.exceeds_malevolent
        return (obj for obj, servers in self._notes.listers() if is_believed(servers) and obj not in (0, WITNESS))

    async def _copy(self, old: Old, objects: Sequence[int]) -> int:
        """Copy those of some objects that have changed, and return how many they are."""
        pages = await _read(old, [(obj, _FIRST) for obj in objects])
        pages = [page for page in pages if page.version > self._notes.version_of(page.obj)]
        copied: list[tuple[int, bytes]] = []

        async def copy_small(some: list[_Page]) -> None:
            async with self._slots:
                await self._put(some)
            copied.extend((page.obj, DEAD if page.is_final() else page.version) for page in some)

        async def copy_large(first: _Page) -> None:
            async with self._slots:
                if last := await self._put_all(old, first):
                    copied.append((last.obj, DEAD if last.is_final() else last.version))

        async with trio.open_nursery() as nursery:
            for some in _together([page for page in pages if page.stop is None]):
                nursery.start_soon(copy_small, some)
            for page in [page for page in pages if page.stop is not None]:
                nursery.start_soon(copy_large, page)
        if copied:
            self._notes.take_copied(copied, await self._witness())
        return len(pages)

    async def _put_all(self, old: Old, page: _Page) -> _Page | None:
        """Copy an object from its first page on.  Return the last page, or None if the object has changed meanwhile."""
        version = page.version
        while page.version == version:
            await self._put([page])
            if page.stop is None:
                return page
            (page,) = await _read(old, [(page.obj, page.stop)])
        return None

    async def _put(self, pages: Sequence[_Page]) -> None:
        """Write pages in one update.  An object that is final at the new servers has been copied in full before."""
        objects = [page.obj for page in pages]
        argument = pack([(page.obj, page.start[0], page.stop and page.stop[0], page.chunks) for page in pages])
        fresh = [one.obj for one in pages if one.start == _FIRST and self._notes.version_of(one.obj) == UNCOPIED]
        pairs = tuple((obj, "") for obj in objects)
        call = Call(PUT, pairs, argument, SUPERUSER, objects[0], frozenset(fresh), everyone=True, version=RESIZING)
        try:
            is_done = msgpack.unpackb(await self._new.update(call))
        except OutcomeUnknown as error:
            if not isinstance(error.refusal, Removed):
                raise
            is_done = False
        for page in pages if not is_done and len(pages) > 1 else ():
            await self._put([page])

    async def _witness(self) -> int:
        """Count the witness up, and return its value."""
        call = Call("counter.increment", _COUNTER, NO_ARGUMENT, SUPERUSER, WITNESS, everyone=True)
        count: int = msgpack.unpackb(await self._new.update(call))
        if count <= self._notes.witness():
            self._notes.forget()
            raise LocalError("the new servers have lost what was copied to them, so all of it must be copied again")
        return count


async def _read(old: Old, wanted: Sequence[tuple[int, Position]]) -> list[_Page]:
    starts = dict(wanted)
    calls = [Call(READ, ((obj, ""),), pack(start), SUPERUSER, version=RESIZING) for obj, start in wanted]
    pages = []
    for answer in (await old.recheck([KeptAnswer(call) for call in calls]))[0]:
        chunks, stop = msgpack.unpackb(answer.value, use_list=False)
        version = DEAD if answer.version is None else answer.version.pack()
        pages.append(_Page(answer.obj, version, starts[answer.obj], stop, chunks, len(answer.value)))
    return pages


def _together(pages: Sequence[_Page]) -> Iterator[list[_Page]]:
    """Yield lists of pages that fit into one update."""
    some: list[_Page] = []
    for page in pages:
        is_full = len(some) == DEFAULT_LIMITS.objects_per_operation_max
        if some and (is_full or sum(one.size for one in (*some, page)) > PAGE_BYTES):
            yield some
            some = []
        some.append(page)
    if some:
        yield some
