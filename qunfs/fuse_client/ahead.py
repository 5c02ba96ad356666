"""Fetching ahead for programs that go through a tree (docs/internals/file-layer.md).

Only names are fetched before a program has come to their directory, and nothing is believed for that.  When it comes,
one round trip brings their attributes and the directory's, whose ctime tells whether the names still hold.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from qunfs.base.recent import remember
from qunfs.fuse_client.pages import Page, Pages, named, shows_ids
from qunfs.fuse_client.purposes import Purpose, purpose_of
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import COOKIE_VERIFIER, READDIR3res, ftype3, nfsstat3
from qunfs.protocol.model.errors import QunfsError
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files

DIRECTORIES_MAX: Final = 1024
NAMES_MAX: Final = 32_768
"""At hand in all of them; about 8 MiB."""
KEPT_S: Final = 10.0
"""Names that nobody has used by then are not worth a try."""

JOBS_MAX: Final = 64
"""In the background."""
WAIT_S: Final = 1.0
"""For one of them.  Then a request asks for itself, and so can be interrupted."""

SUBDIRECTORIES_AT_ONCE: Final = 16
"""Each directory that a program enters has so many of its subdirectories listed, and as many of its siblings."""

MISSES_MIN: Final = 3
"""Entries of a directory that are asked for one by one before its names are."""
ENTRIES_FOR_MISS: Final = 16
"""Each such query costs about as much processor time as so many entries of a batch."""
MISSES_LARGE: Final = 32
LARGE_BYTES: Final = 256 * 1024
"""After so many, a directory of several pages is listed with the largest answer that replicas give."""
IN_A_ROW_S: Final = 0.25
"""Misses that are further apart would outlast the attributes that were fetched for them."""


@dataclass(eq=False, slots=True)
class _Directory:
    """What is at hand of a directory, until this mount changes it."""

    who: Credentials
    began: float
    names: READDIR3res | None = None
    """From the start."""
    coming: trio.Event | None = None
    """Set when the names that are being fetched have come, or will not."""
    is_large: bool = False
    """Whether more than a page was asked for."""
    misses: int = 0
    missed: float = -math.inf
    scanned: float = -math.inf

    @property
    def is_listed(self) -> bool:
        return self.names is not None or self.coming is not None


@dataclass(eq=False, slots=True)
class _Siblings:
    """The subdirectories in a page that are yet to be listed."""

    who: Credentials
    unlisted: deque[int]


class Ahead:
    """Of one mount.  Nothing happens in the background unless :meth:`run` does."""

    def __init__(self, service: MetadataService, files: Files, pages: Pages) -> None:
        self._service, self._files, self._pages = service, files, pages
        self._now = files.cache.now
        self._directories: OrderedDict[int, _Directory] = OrderedDict()
        self._names = 0
        self._unopened: OrderedDict[int, _Siblings] = OrderedDict()
        self._scanned = -math.inf
        self._nursery: trio.Nursery | None = None
        self._jobs = 0

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as self._nursery:
            try:
                await trio.sleep_forever()
            finally:
                self._nursery = None

    def start(self, job: Callable[[], Awaitable[object]]) -> bool:
        """Begin something that nobody depends on, if there is room."""
        if self._nursery is None or self._jobs >= JOBS_MAX:
            return False
        self._jobs += 1
        self._nursery.start_soon(self._do, job)
        return True

    async def _do(self, job: Callable[[], Awaitable[object]]) -> None:
        with suppress(QunfsError, OSError):  # the latter when a soft mount gives up
            await job()
        self._jobs -= 1

    # --- names at hand ------------------------------------------------------------------------------------------------

    def drop(self, obj: int) -> None:
        """Forget what is at hand of a directory, and what is on its way."""
        directory = self._directories.pop(obj, None)
        if directory is not None and directory.names is not None:
            self._names -= len(directory.names.entries)

    def keep(self, obj: int, who: Credentials, names: READDIR3res) -> None:
        """A first page will probably be wanted again."""
        if not self._files.gathering.lease_on(obj):
            self._hold(obj, self._begin(obj, who), names)

    def _find(self, obj: int, who: Credentials) -> _Directory | None:
        directory = self._directories.get(obj)
        is_of_use = directory is not None and directory.who == who and self._now() - directory.began < KEPT_S
        return directory if is_of_use else None

    def _begin(self, obj: int, who: Credentials) -> _Directory:
        self.drop(obj)
        if len(self._directories) >= DIRECTORIES_MAX:
            self.drop(next(iter(self._directories)))
        directory = self._directories[obj] = _Directory(who, self._now())
        return directory

    def _hold(self, obj: int, directory: _Directory, names: READDIR3res) -> None:
        if self._directories.get(obj) is not directory or not shows_ids(names.dir_attributes, directory.who):
            return
        self._names += len(names.entries) - (0 if directory.names is None else len(directory.names.entries))
        directory.names = names
        while self._names > NAMES_MAX:
            self.drop(next(iter(self._directories)))

    def _list(self, obj: int, directory: _Directory) -> None:
        who, coming = directory.who, trio.Event()

        async def fetch() -> None:
            try:
                if directory.is_large:
                    names = await self._service.readdir(who, obj, 0, COOKIE_VERIFIER, LARGE_BYTES)
                else:
                    names = await self._pages.names(who, obj)
                if names.status is nfsstat3.NFS3_OK:
                    self._hold(obj, directory, names)
            finally:
                coming.set()

        if self.start(fetch):
            directory.coming = coming

    async def _renewed(self, obj: int, directory: _Directory, names: READDIR3res) -> Page | None:
        """None also if meanwhile this mount has changed the directory, or has got a lock."""
        page = await self._pages.renew(directory.who, obj, names)
        if page is None or self._directories.get(obj) is not directory or page.asked < self._files.cache.outdated:
            self.drop(obj)
            return None
        return page

    # --- programs that list -------------------------------------------------------------------------------------------

    def listed(self, who: Credentials, names: READDIR3res, *, walks: bool) -> None:
        """A program gets these names; ``walks``: it is known to go into subdirectories."""
        if not self._pages.is_far or not shows_ids(names.dir_attributes, who):
            return
        siblings = _Siblings(who, deque(entry.fileid for entry in named(names.entries) if entry.type is ftype3.NF3DIR))
        for obj in siblings.unlisted:
            remember(self._unopened, obj, siblings)
        if walks:
            self._list_some(siblings)

    def _list_some(self, siblings: _Siblings) -> None:
        left = SUBDIRECTORIES_AT_ONCE
        while left and siblings.unlisted and self._jobs < JOBS_MAX:
            obj = siblings.unlisted.popleft()
            if obj in self._unopened and self._list_unless_known(obj, siblings.who):
                left -= 1

    def _list_unless_known(self, obj: int, who: Credentials) -> bool:
        directory = self._find(obj, who)
        if self._files.gathering.lease_on(obj) or (directory is not None and directory.is_listed):
            return False
        self._list(obj, directory or self._begin(obj, who))
        return True

    def opened(self, obj: int, who: Credentials) -> None:
        """A program that opens a subdirectory of what it has listed will probably read it, and its siblings."""
        siblings = self._unopened.pop(obj, None)
        if siblings is not None and siblings.who == who:
            self._list_unless_known(obj, who)
            self._list_some(siblings)

    async def first_page(self, obj: int, who: Credentials) -> Page | None:
        """If its names are at hand and still hold.  For a read, not an open: FUSE does not tell of rewinddir(3)."""
        directory = self._find(obj, who)
        if directory is None or not directory.is_listed:
            return None
        await _until_come(directory)
        names = directory.names
        if names is None or directory.is_large:
            return None
        self.listed(directory.who, names, walks=True)
        page = await self._renewed(obj, directory, names)
        self.drop(obj)
        return page

    # --- programs that know the names ---------------------------------------------------------------------------------

    async def missed(self, obj: int, name: bytes, who: Credentials, thread: int) -> bool:
        """The caches have no answer for an entry of a directory.  Whether they may have one now, for all its entries.

        That takes the round trip which the request would have taken.
        """
        files, now = self._files, self._now()
        if not (files.names.is_believed and files.cache.left(now)) or files.gathering.lease_on(obj):
            return False
        if purpose_of(thread) is not Purpose.LOOKS:  # an open asks in any case
            return False
        directory = self._find(obj, who) or self._begin(obj, who)
        if files.cache.left(directory.scanned):
            return False
        if now - directory.missed > IN_A_ROW_S:
            goes_on = self._pages.is_far and now - self._scanned < IN_A_ROW_S  # from the last directory to this one
            directory.misses = MISSES_MIN if goes_on else 0
        directory.misses += 1
        directory.missed = now
        names = directory.names
        if names is None or not names.eof:
            if not directory.is_listed and directory.misses >= MISSES_MIN:
                self._list(obj, directory)
            elif names is not None and directory.misses >= MISSES_LARGE and not directory.is_large:
                directory.is_large = True
                self._list(obj, directory)
            return False
        if directory.misses < MISSES_MIN or directory.misses * ENTRIES_FOR_MISS < len(names.entries):
            return False
        return any(entry.name == name for entry in names.entries) and await self._scan(obj, directory, names)

    def found_nothing(self, obj: int) -> None:
        """That miss does not count: a missing name is looked up every time, whatever is at hand."""
        directory = self._directories.get(obj)
        if directory is not None and directory.misses:
            directory.misses -= 1

    async def _scan(self, obj: int, directory: _Directory, names: READDIR3res) -> bool:
        directory.scanned = self._now()
        self.listed(directory.who, names, walks=True)
        if siblings := self._unopened.get(obj):
            self._list_some(siblings)
        page = await self._renewed(obj, directory, names)
        if page is not None:
            self._pages.learn(page, directory.who)
            self._scanned = self._now()
        return page is not None


async def _until_come(directory: _Directory) -> None:
    if directory.coming is not None and not directory.coming.is_set():
        with trio.move_on_after(WAIT_S):
            await directory.coming.wait()
