"""Walk the directory tree with quorum reads, and record every reachable object.

A directory is read as pages of raw rows, which show its entries and readdir cookies exactly as stored.  One message
requests many directories or the attributes of many files, and messages to different preferred quorums are sent
concurrently.  A directory of several pages is read again if its ctime changes between pages.
"""

import struct
from collections.abc import Awaitable, Callable, Iterable, Sequence
from itertools import batched, groupby
from typing import Any, Final

from qunfs.base.concurrency import gather
from qunfs.maintenance.scan.abandoned_records import SAMPLE
from qunfs.maintenance.scan.namespace_database import ReadState, ScanDatabase
from qunfs.nfs.calls import Reply, parse_answer, query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import fattr3, nfsstat3
from qunfs.objects.ids import ROOT, TOPOLOGY
from qunfs.objects.state import (
    ATTRIBUTES_ROW,
    COOKIE_ROWS,
    DIRECTORY_ROW,
    ENTRY_ROWS,
    Attributes,
    DirectoryHeader,
    Entry,
    cookie_of,
    unpack_attributes,
    unpack_entry,
    unpack_header,
)
from qunfs.protocol.model.call import Answer, Call
from qunfs.protocol.model.errors import OperationRefused, WrongType
from qunfs.protocol.model.operation import Credentials

SUPERUSER: Final = Credentials(0, 0)

_DIRECTORIES_TOGETHER: Final = 16
_PAGE_BYTES: Final = 64 * 1024
"""Page size for directories that share a message.  Together, the pages stay below Limits.reply_bytes_max."""
_LONG_PAGE_BYTES: Final = 512 * 1024
"""Page size for a large directory, which is read in messages of its own."""
_FILES_TOGETHER: Final = 256
"""Number of files per message, equal to Limits.queries_per_message_max."""
_MESSAGES_AT_ONCE: Final = 3
"""Number of full messages in flight.  More would queue at busy replicas until the client resends them and repairs."""
_READINGS_MAX: Final = 4
"""Maximum number of attempts to read a directory that keeps changing."""


class Walk:
    """A traversal that reads the queued objects of a scan database, and all objects reachable from them."""

    def __init__(self, core: QueryUpdate, database: ScanDatabase, n: int, on_progress: Callable[[str], None]) -> None:
        self._core = core
        self._database = database
        self._n = n
        self._on_progress = on_progress
        self._seen = self._files = 0
        self.mistyped: list[int] = []
        """A sample of the unreachable objects whose type does not match their id."""

    async def from_root(self) -> None:
        """Read all objects that are reachable from the root directory."""
        self._database.add([ROOT], via=ROOT)
        await self._drain()

    async def from_ids(self, objects: Iterable[int]) -> None:
        """Read the objects with these ids, whose paths are unknown, and all objects reachable from them."""
        for batch in batched(objects, _FILES_TOGETHER, strict=False):
            self._database.add(batch, via=0)
        await self._drain()

    async def _drain(self) -> None:
        while True:
            directories = self._database.pending(True, _MESSAGES_AT_ONCE * _DIRECTORIES_TOGETHER)
            if directories:
                await self._at_once(self._scan, directories, _DIRECTORIES_TOGETHER)
            files = self._database.pending(False, _MESSAGES_AT_ONCE * _FILES_TOGETHER)
            if files and (not directories or len(files) >= _MESSAGES_AT_ONCE * _FILES_TOGETHER):
                await self._at_once(self._read, files, _FILES_TOGETHER)
                self._files += len(files)
            if not directories and not files:
                return
            self._seen += len(directories)
            self._on_progress(f"directories read: {self._seen:,}; files: {self._files:,}")

    async def _at_once(
        self,
        work: Callable[[Sequence[tuple[int, int]]], Awaitable[None]],
        objects: Sequence[tuple[int, int]],
        together: int,
    ) -> None:
        """Run ``work`` concurrently on batches of objects that share a preferred quorum and fit into one message."""
        groups = groupby(objects, key=lambda pair: pair[0] % self._n)
        await gather(work, [batch for _, alike in groups for batch in batched(alike, together, strict=False)])

    async def _unreadable(self, obj: int, via: int) -> None:
        """Record an object that cannot be read.

        An unreachable object of the wrong type counts as absent, because any client can create one on an unused id.
        """
        state = ReadState.UNREADABLE
        if not via and await _is_mistyped(self._core, obj):
            state = ReadState.ABSENT
            if len(self.mistyped) < SAMPLE:
                self.mistyped.append(obj)
        self._database.settle(obj, state)

    async def _read(self, files: Sequence[tuple[int, int]]) -> None:
        calls = [query_call(SUPERUSER, "attr.getattr", obj) for obj, _ in files]
        for (obj, via), reply in zip(files, await replies(self._core, calls), strict=True):
            if reply is None:
                await self._unreadable(obj, via)
            elif (attributes := attributes_in(reply, obj)) is not None:
                self._database.take_file(obj, attributes)
            elif reply.status is nfsstat3.NFS3ERR_STALE:
                self._database.settle(obj, ReadState.ABSENT)
            else:
                self._database.settle(obj, ReadState.UNREADABLE)

    async def _scan(self, directories: Sequence[tuple[int, int]]) -> None:
        calls = [_rows_call(obj, b"", _PAGE_BYTES) for obj, _ in directories]
        for (obj, via), reply in zip(directories, await replies(self._core, calls), strict=True):
            reading = _DirectoryReader(self._database, obj, via)
            if reply is None:
                await self._unreadable(obj, via)
            elif reply.ok and reply.result[1]:
                await self._read_long(obj, via)
            elif reading.take(reply):
                reading.finish()

    async def _read_long(self, obj: int, via: int) -> None:
        for attempt in range(_READINGS_MAX):
            reading = _DirectoryReader(self._database, obj, via)
            after = b""
            more = True
            while more:
                (reply,) = await replies(self._core, [_rows_call(obj, after, _LONG_PAGE_BYTES)])
                if not reading.take(reply):
                    return
                assert reply is not None
                page, more = reply.result
                after = page[-1][0] if page else after
                more = more and bool(page)
            if len(reading.ctimes) == 1 or attempt == _READINGS_MAX - 1:
                reading.finish()
                return
            self._database.forget_directory(obj)


class _DirectoryReader:
    """One attempt to read a directory, page by page."""

    def __init__(self, database: ScanDatabase, obj: int, via: int) -> None:
        self._database = database
        self._obj = obj
        self._via = via
        self.ctimes: set[int] = set()
        self._attributes: Attributes | None = None
        self._header: DirectoryHeader | None = None

    def take(self, reply: Reply | None) -> bool:
        """Record a page in the database.  Return False if the directory is absent, unreadable or malformed."""
        if reply is None or not reply.ok:
            absent = reply is not None and reply.status is nfsstat3.NFS3ERR_STALE
            self._database.settle(self._obj, ReadState.ABSENT if absent else ReadState.UNREADABLE)
            return False
        entries: list[tuple[bytes, Entry]] = []
        cookies: list[tuple[int, bytes]] = []
        try:
            for key, value in reply.result[0]:
                if key.startswith(ENTRY_ROWS):
                    entries.append((key[1:], unpack_entry(value)))
                elif key.startswith(COOKIE_ROWS):
                    cookies.append((cookie_of(key), value))
                elif key == ATTRIBUTES_ROW:
                    self._attributes = unpack_attributes(value)
                elif key == DIRECTORY_ROW:
                    self._header = unpack_header(value)
            attributes = reply.attributes(self._obj)
        except Exception:  # Corrupt rows can make the parsers raise any exception.
            self._database.settle(self._obj, ReadState.UNREADABLE)
            return False
        if attributes is not None:
            self.ctimes.add(attributes.ctime)
        self._database.take_entries(self._obj, self._via, entries)
        self._database.take_cookies(self._obj, cookies)
        return True

    def finish(self) -> None:
        """Record the directory itself, once all its pages are in the database."""
        if self._attributes is None or self._header is None or not self._attributes.is_directory:
            self._database.settle(self._obj, ReadState.UNREADABLE)
        else:
            self._database.take_directory(self._obj, self._attributes, self._header, len(self.ctimes) > 1)


def _rows_call(obj: int, after: bytes, bytes_max: int) -> Call:
    return query_call(SUPERUSER, "fsck.rows", obj, (after, bytes_max), large=True)


async def replies(core: QueryUpdate, calls: Sequence[Call]) -> list[Reply | None]:
    """Run queries and return their replies, with None for each that is refused or cannot be parsed.

    A refused batch is split in half and retried, to isolate the queries that cause the refusal.
    """
    try:
        answers = await core.query(*calls)
    except OperationRefused:
        if len(calls) == 1:
            return [None]
        half = len(calls) // 2
        return await replies(core, calls[:half]) + await replies(core, calls[half:])
    return [_parsed(answer) for answer in answers]


async def _is_mistyped(core: QueryUpdate, obj: int) -> bool:
    try:
        await core.query(query_call(SUPERUSER, "attr.getattr", obj))
    except OperationRefused as error:
        return isinstance(error, WrongType)
    return False


def _parsed(answer: Answer) -> Reply | None:
    try:
        return parse_answer(answer.value)
    except KeyError, ValueError, TypeError:
        return None


def attributes_in(reply: Reply, obj: int) -> fattr3 | None:
    """Return an object's attributes from a reply, or None if they are missing or malformed."""
    try:
        return reply.attributes(obj)
    except KeyError, ValueError, TypeError, struct.error:
        return None


async def generation(core: QueryUpdate) -> Any:
    """Return the generation number of the directory tree, which changes when any directory gets a new parent."""
    (answer,) = await core.query(query_call(SUPERUSER, "topo.fetch", TOPOLOGY))
    return parse_answer(answer.value).result
