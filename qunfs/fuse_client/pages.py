"""The two steps of fetching a page of a directory: its names, and then the attributes of what they are bound to."""

import math
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple, TypeGuard

from qunfs.fuse_client.paths import together
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import READDIR3res, entry3, entryplus3, fattr3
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

DOTS: Final = (b".", b"..")

_Attributes = dict[int, fattr3 | None]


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
        self.removed_at = -math.inf
        """When a program was last seen to remove one entry after the other."""

    @property
    def is_far(self) -> bool:
        return self._service.round_trip_s() >= FAR_S

    async def names(self, who: Credentials, obj: int, cookie: int = 0, size: int = PAGE_BYTES) -> READDIR3res:
        return await self._service.page(who, obj, cookie, size)

    async def complete(self, who: Credentials, obj: int, names: READDIR3res, asked: float) -> Page:
        """The page of names that were asked for at a time."""
        return _page(obj, names, await self._attributes(who, obj, names), asked)

    async def renew(self, who: Credentials, obj: int, names: READDIR3res) -> Page | None:
        """The page of names that are of any age; None if the directory has changed since, or its permissions."""
        asked = self._now()
        attributes = await self._attributes(who, obj, names, obj)
        then, present = names.dir_attributes, attributes[obj]
        if then is None or present is None or then.ctime != present.ctime:
            return None
        return _page(obj, names, attributes, asked)

    async def _attributes(self, who: Credentials, obj: int, names: READDIR3res, *more: int) -> _Attributes:
        service, objects = self._service, [*more, *{entry.fileid for entry in named(names.entries)}]
        is_removing = self._now() - self.removed_at < LATELY_S and shows_ids(names.dir_attributes, who)
        lease_on = self._files.gathering.lease_on
        attributes: _Attributes = {}

        async def ask(some: Sequence[int]) -> None:
            for_update = is_removing and not all(lease_on(each) or service.can_update(each) for each in some)
            attributes.update(await service.attributes_of(who, some, for_update=for_update))

        is_split = self.is_far and not lease_on(obj)
        await together(*[partial(ask, some) for some in (service.batches(objects) if is_split else [objects])])
        return attributes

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


def _page(obj: int, names: READDIR3res, attributes: _Attributes, asked: float) -> Page:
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
