"""Turn the names of a directory listing into *pages*: entries together with their attributes.

A directory holds only names and object ids, and each entry's attributes are in an object of their own.  So a page takes
two queries, one for the names and one for all their attributes.  If the names are already known, the second suffices:
it also returns the directory's ctime, which shows whether they are still valid.

``directories`` fetches pages for READDIR, and ``prefetch`` fetches them before a program asks.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple, TypeGuard

from qunfs.client.vfs.files import FileTable
from qunfs.client.vfs.name_cache import Mark
from qunfs.fuse_client.concurrent_jobs import run_concurrently
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import READDIR3res, entry3, entryplus3, fattr3
from qunfs.objects.permissions import SEARCH
from qunfs.protocol.model.operation import Credentials

PAGE_BYTES: Final = 65_536
"""Maximum size of one page of a listing.  The kernel reads 4 KiB at a time."""

FAR_S: Final = 0.003
"""Round-trip time from which replicas count as *far*: waiting then costs more than speculative queries."""

LATELY_S: Final = 1.0
"""Time after a program's request during which it is expected to make the same request for the next entries."""

DOTS: Final = (b".", b"..")

_Attributes = dict[int, fattr3 | None]


class DirectoryPage(NamedTuple):
    """One page of a directory listing: entries together with their attributes."""

    names: READDIR3res
    entries: tuple[entryplus3, ...]
    asked: float
    """Time at which the request that confirmed these names was sent, on the inode table's clock."""


class DirectoryPageFetcher:
    """The fetcher of directory pages, which adds the entries' attributes to a list of names."""

    def __init__(self, service: MetadataService, files: FileTable) -> None:
        self._service = service
        self._files = files
        self._now = files.inodes.now
        self.removed_at = -math.inf
        """Time at which a program was last seen removing entries in listing order."""
        self.changed_at = -math.inf
        """Time at which this mount last changed a directory."""
        self.on_page: Callable[[list[fattr3 | None], Credentials], object] = lambda *_: None
        """Called with the entries' attributes of each page that is cached, and the user who got them."""

    @property
    def is_shared(self) -> bool:
        """True if the mount recently changed a directory and round trips are short, so large pages would delay that.

        With distant replicas, the other work waits for the network rather than for a page of a listing.
        """
        return self._now() - self.changed_at < LATELY_S and not self.is_far

    @property
    def is_far(self) -> bool:
        return self._service.round_trip_s() >= FAR_S

    async def complete(self, who: Credentials, obj: int, names: READDIR3res, asked: float) -> DirectoryPage:
        """Fetch the attributes for names that were just listed, and return the page."""
        return _page(obj, names, await self._attributes(who, obj, names), asked)

    def bare(self, obj: int, names: READDIR3res, asked: float) -> DirectoryPage:
        """Return a page without attributes for names that were just listed."""
        return _page(obj, names, {}, asked)

    async def renew(self, who: Credentials, obj: int, names: READDIR3res) -> DirectoryPage | None:
        """Fetch attributes for names of any age.  Return None if the directory or its permissions have changed."""
        asked = self._now()
        attributes = await self._attributes(who, obj, names, obj)
        if not is_unchanged(names, attributes[obj]):
            return None
        return _page(obj, names, attributes, asked)

    async def _attributes(self, who: Credentials, obj: int, names: READDIR3res, *more: int) -> _Attributes:
        service = self._service
        objects = [*more, *{entry.fileid for entry in named(names.entries)}]
        is_removing = self._now() - self.removed_at < LATELY_S and shows_ids(names.dir_attributes, who)
        lease_on = self._files.write_back.lease_on
        attributes: _Attributes = {}

        async def ask(some: Sequence[int]) -> None:
            for_update = is_removing and not all(lease_on(each) or service.can_update(each) for each in some)
            attributes.update(await service.attributes_of(who, some, for_update=for_update))

        is_split = self.is_far and not lease_on(obj)
        batches = service.batches(objects) if is_split else [objects]
        await run_concurrently(*[partial(ask, batch) for batch in batches])
        return attributes

    def cache(self, page: DirectoryPage, who: Credentials) -> Mark | None:
        """Cache a page's names and attributes, and return the result of :meth:`NameCache.found`."""
        files = self._files
        directory = page.names.dir_attributes
        files.cache(directory, page.asked)
        for entry in page.entries:
            files.cache(entry.name_attributes, page.asked)
        if not shows_ids(directory, who):
            return None
        self.on_page([entry.name_attributes for entry in page.entries], who)
        bindings = [(entry.name, entry.fileid) for entry in page.entries if entry.name not in DOTS]
        return files.names.found(directory, bindings, page.asked)


def _page(obj: int, names: READDIR3res, attributes: _Attributes, asked: float) -> DirectoryPage:
    attributes[obj] = names.dir_attributes
    entries = [
        entryplus3(fileid, name, cookie, attributes.get(fileid), fileid, kind)
        for fileid, name, cookie, kind in names.entries
    ]
    return DirectoryPage(names, tuple(entries), asked)


def named(entries: Sequence[entry3]) -> list[entry3]:
    """Return the entries without ``.`` and ``..``."""
    return [entry for entry in entries if entry.name not in DOTS]


def shows_ids(attributes: fattr3 | None, cred: Credentials) -> TypeGuard[fattr3]:
    """Return whether a listing includes the entries' object ids, which requires search permission on the directory."""
    if attributes is None:
        return False
    return cred.uid == 0 or bool(attributes.granted_to(cred) & SEARCH)


def is_unchanged(names: READDIR3res, present: fattr3 | None) -> bool:
    """Return whether a directory's ctime is the same as when these names were fetched."""
    return names.dir_attributes is not None and present is not None and names.dir_attributes.ctime == present.ctime
