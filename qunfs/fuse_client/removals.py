"""Programs that remove what they have listed: what their next removals need is asked for at once.

An update must show the histories of its objects, which a listing does not bring unless it is told to.  And it can be
gathered only if its objects are delegated.
"""

from collections import OrderedDict
from enum import IntEnum
from functools import partial
from itertools import islice
from typing import Final

from qunfs.fuse_client.ahead import Ahead
from qunfs.fuse_client.pages import LATELY_S, Pages, named
from qunfs.fuse_client.paths import Paths, together
from qunfs.nfs.beliefs import BELIEF_S
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import READDIR3res
from qunfs.protocol.model.operation import Credentials
from qunfs.vfs.files import Files

DIRECTORIES_MAX: Final = 1024
ENTRIES_MAX: Final = 65_536
"""Listed ones that are remembered; about 8 MiB."""

ENTRIES_FOR_REMOVAL: Final = 8
HISTORIES_AT_ONCE: Final = 256
"""Each removal in a row pays for the histories of some more entries, up to a message full."""

IN_ORDER_MIN: Final = 8
"""Removals that skip no entry, before the next entries are taken: that recalls the leases of other mounts."""
TAKEN_AT_ONCE: Final = 32
TAKEN_ENTRIES_MAX: Final = 400
"""A larger directory is unlikely to be delegated, and then its entries need not be."""

_NEXT_REMOVAL: Final = 2.5
"""Round trips until the next removal begins, at the most: an update takes longer than a query."""


class _Asked(IntEnum):
    NOTHING = 0
    HISTORIES = 1
    DELEGATION = 2


_Entries = OrderedDict[int, _Asked]
"""Those of a directory that are left, in the order of its listing."""


class Removals:
    """Of one mount."""

    def __init__(self, service: MetadataService, files: Files, pages: Pages, ahead: Ahead) -> None:
        self._service, self._files, self._pages, self._ahead = service, files, pages, ahead
        self._listed: OrderedDict[int, _Entries] = OrderedDict()
        self._entries = 0
        self._last = 0.0
        self._in_a_row = self._in_order = self._paid = 0
        self._confirms = False

    def listed(self, directory: int, names: READDIR3res, *, is_first: bool) -> None:
        """A program has got a page."""
        entries = self._listed.pop(directory, None) or _Entries()
        self._entries -= len(entries)
        if is_first:
            entries.clear()
        if len(entries) < ENTRIES_MAX - len(names.entries):
            entries.update((entry.fileid, _Asked.NOTHING) for entry in named(names.entries))
        self._listed[directory] = entries
        self._entries += len(entries)
        while self._entries > ENTRIES_MAX or len(self._listed) > DIRECTORIES_MAX:
            self._entries -= len(self._listed.popitem(last=False)[1])

    async def before(self, directory: int, name: bytes, who: Credentials, thread: int, paths: Paths) -> None:
        """A name is about to be removed."""
        entries = self._listed.get(directory)
        obj = self._files.names.object_at(directory, name) if entries else None
        if not entries or obj is None or obj not in entries:
            return
        self._count(is_in_order=obj == next(iter(entries)))
        asked, gathering = entries.pop(obj), self._files.gathering
        self._entries -= 1
        if self._in_a_row < 2:
            return
        if self._pages.is_far:
            self._confirm_path(directory, who, thread, paths)
        if gathering.lease_on(obj) and gathering.lease_on(directory):
            return
        if asked < _Asked.DELEGATION and self._takes(directory, entries):
            objects = [directory, obj, *_next(entries, _Asked.DELEGATION, TAKEN_AT_ONCE)]
            objects = [each for each in objects if not gathering.lease_on(each)]
            await self._fetch_histories(objects, who)
            await together(*[partial(self._service.take, who, each) for each in objects])
        elif asked < _Asked.HISTORIES and not self._service.can_update(obj):
            others = _next(entries, _Asked.HISTORIES, self._paid)
            self._paid -= len(others)
            await self._fetch_histories([obj, *others], who)

    def _count(self, *, is_in_order: bool) -> None:
        now = self._files.cache.now()
        if now - self._last > LATELY_S:
            self._in_a_row = self._in_order = self._paid = 0
        self._last = now
        self._in_a_row += 1
        self._paid = min(HISTORIES_AT_ONCE - 1, self._paid + ENTRIES_FOR_REMOVAL)
        self._in_order = self._in_order + 1 if is_in_order else 0
        if self._in_order > 1:
            self._pages.removed_at = now

    def _takes(self, directory: int, entries: _Entries) -> bool:
        """Nearby, taking an entry costs more than gathering its removal saves."""
        gathering = self._files.gathering
        if gathering.joins_changes or not self._pages.is_far or self._in_order < IN_ORDER_MIN or not gathering.lease():
            return False
        return bool(gathering.lease_on(directory)) or 1 < len(entries) <= TAKEN_ENTRIES_MAX

    async def _fetch_histories(self, objects: list[int], who: Credentials) -> None:
        service = self._service
        batches = service.batches(obj for obj in objects if not service.can_update(obj))
        await together(*[partial(service.attributes_of, who, batch, for_update=True) for batch in batches])

    def _confirm_path(self, directory: int, who: Credentials, thread: int, paths: Paths) -> None:
        """Ask for the directories on the path beside this removal, if the next one would have to wait for any."""
        now, round_trip_s = self._files.cache.now(), self._service.round_trip_s()
        if self._confirms or round_trip_s >= BELIEF_S:
            return
        if not paths.doubts(thread, directory, since=now + _NEXT_REMOVAL * round_trip_s):
            return
        overdue = paths.doubts(thread, directory)  # the removal itself asks for these
        doubts = [place for place in paths.doubts(thread, directory, since=now + BELIEF_S) if place not in overdue]

        async def confirm() -> None:
            try:
                await paths.hold(doubts, who)
            finally:
                self._confirms = False

        self._confirms = bool(doubts) and self._ahead.start(confirm)


def _next(entries: _Entries, wanted: _Asked, count: int) -> list[int]:
    """The first entries for which something has not been asked; from now on it has."""
    objects = list(islice((obj for obj, asked in entries.items() if asked < wanted), count))
    entries.update(dict.fromkeys(objects, wanted))
    return objects
