"""The two steps of fetching a page of a directory: its names, and then the attributes of what they are bound to.

Link targets come with the attributes, and so do the names of extended attributes while programs ask for those.
"""

import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple, TypeGuard

from qunfs.base.recent import remember
from qunfs.fuse_client.paths import together
from qunfs.fuse_client.purposes import reads_link
from qunfs.nfs.listing import Details
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import READDIR3res, entry3, entryplus3, fattr3, ftype3
from qunfs.objects.permissions import SEARCH, granted
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files
from qunfs.vfs.name_cache import Mark

PAGE_BYTES: Final = 65_536
"""What one page may take; the kernel takes 4 KiB at a time."""

FAR_S: Final = 0.003
"""From this round trip on, waiting costs more than queries that may be in vain."""

LATELY_S: Final = 1.0
"""For so long after a program has asked for something, it is expected to ask the same of the next entries."""

TARGETS_MAX: Final = 2048
"""Links whose targets are kept; 8 MiB at most."""

DOTS: Final = (b".", b"..")

_TIMES_KEPT: Final = 32


class Page(NamedTuple):
    """Entries with their attributes."""

    names: READDIR3res
    entries: tuple[entryplus3, ...]
    asked: float
    """When the request was sent that found the names so, by the attribute cache's clock."""


class Pages:
    """Of one mount."""

    def __init__(self, service: MetadataService, files: Files) -> None:
        self._service, self._files, self._now = service, files, files.cache.now
        self._times: deque[float] = deque(maxlen=_TIMES_KEPT)
        self.round_trip_s = 0.0
        """The shortest of late: the others show load rather than distance."""
        self.removed_at = -math.inf
        """When a program was last seen to remove one entry after the other."""
        self._xattrs_at = -math.inf
        self._targets: OrderedDict[int, bytes] = OrderedDict()
        self._plain: OrderedDict[int, tuple[int, Credentials]] = OrderedDict()
        """Objects without extended attributes: at which ctime, and for whom."""

    @property
    def is_far(self) -> bool:
        return self.round_trip_s >= FAR_S

    async def names(self, who: Credentials, obj: int, cookie: int = 0, size: int = PAGE_BYTES) -> READDIR3res:
        asked = self._now()
        names = await self._service.page(who, obj, cookie, size)
        if not self._files.gathering.lease_on(obj):
            self._times.append(self._now() - asked)
            self.round_trip_s = min(self._times)
        return names

    async def complete(self, who: Credentials, obj: int, names: READDIR3res, asked: float) -> Page:
        """The page of names that were asked for at a time."""
        return _page(obj, names, await self._details(who, obj, names), asked)

    async def renew(self, who: Credentials, obj: int, names: READDIR3res) -> Page | None:
        """The page of names that are of any age; None if the directory has changed since, or its permissions."""
        asked = self._now()
        details = await self._details(who, obj, names, obj)
        then, present = names.dir_attributes, details[obj].attributes
        if then is None or present is None or then.ctime != present.ctime:
            return None
        return _page(obj, names, details, asked)

    async def _details(self, who: Credentials, obj: int, names: READDIR3res, *more: int) -> dict[int, Details]:
        entries, now = named(names.entries), self._now()
        objects = [*more, *{entry.fileid for entry in entries}]
        links = {entry.fileid for entry in entries if entry.type is ftype3.NF3LNK}
        xattrs = self.is_far and now - self._xattrs_at < LATELY_S
        for_update = now - self.removed_at < LATELY_S and shows_ids(names.dir_attributes, who)
        details: dict[int, Details] = {}

        async def ask(some: Sequence[int]) -> None:
            details.update(await self._service.describe(who, some, links, xattrs=xattrs, for_update=for_update))

        is_split = self.is_far and not self._files.gathering.lease_on(obj)
        await together(*[partial(ask, some) for some in (self._service.batches(objects) if is_split else [objects])])
        for each, (attributes, target, is_plain) in details.items():
            if target:
                remember(self._targets, each, target, TARGETS_MAX)
            if is_plain and attributes is not None:
                remember(self._plain, each, (attributes.ctime, who))
        return details

    def learn(self, page: Page, who: Credentials) -> Mark | None:
        """Have the caches know of a page; the answer is that of :meth:`NameCache.found`."""
        files, directory = self._files, page.names.dir_attributes
        files.learn(directory, page.asked)
        for entry in page.entries:
            files.learn(entry.name_attributes, page.asked)
        if not shows_ids(directory, who):
            return None
        bindings = [(entry.name, entry.fileid) for entry in page.entries if entry.name not in DOTS]
        return files.names.found(directory, bindings, page.asked)

    def target(self, obj: int, thread: int) -> bytes | None:
        """For readlink(2), which may go by a cached name as stat(2) does.  A link's target never changes."""
        target, fresh = self._targets.get(obj), self._files.cached(obj)
        if target is None or fresh is None or not reads_link(thread):
            return None
        self._files.accessed(fresh[0])
        return target

    def lacks_xattrs(self, obj: int, who: Credentials) -> bool:
        """Whether an object had no extended attributes in the state that its fresh attributes show; said once."""
        self._xattrs_at = self._now()
        seen, fresh = self._plain.pop(obj, None), self._files.cached(obj)
        return fresh is not None and seen == (fresh[0].ctime, who)


def _page(obj: int, names: READDIR3res, details: dict[int, Details], asked: float) -> Page:
    attributes = {each: told.attributes for each, told in details.items()}
    attributes[obj] = names.dir_attributes
    entries = [entryplus3(each, name, at, attributes.get(each), each, kind) for each, name, at, kind in names.entries]
    return Page(names, tuple(entries), asked)


def named(entries: Sequence[entry3]) -> list[entry3]:
    """Without the dots."""
    return [entry for entry in entries if entry.name not in DOTS]


def shows_ids(attributes: fattr3 | None, cred: Credentials) -> TypeGuard[fattr3]:
    """Whether a listing shows whose names these are, which it does to who may search the directory."""
    if attributes is None:
        return False
    return cred.uid == 0 or bool(granted(attributes.mode, attributes.uid, attributes.gid, cred) & SEARCH)
