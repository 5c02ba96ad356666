"""Reads a whole tree while others may work in it, until what was read is as it was at one moment.

After everything has been read, all objects are asked for their ctimes, which every change moves on; what has changed
is read again, and all are asked anew.  When nothing has changed from the end of one such round to the end of the next,
then all of it was so at the moment between the two.
"""

from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Final, NamedTuple

import trio

from qunfs.dump.copy import EVERYTHING, Copy
from qunfs.nfs.calls import query_call
from qunfs.nfs.types import fattr3, ftype3, nfsstat3
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT
from qunfs.objects.state import Entry
from qunfs.protocol.model.operation import QueryUpdate
from qunfs.scan.namespace_database import State
from qunfs.scan.walk import SUPERUSER, Walk, attributes_in, replies

_TOGETHER: Final = 256
"""Limits.queries_per_message_max."""
_OF_A_QUORUM: Final = 224
"""Of so many on average, those with one preferred quorum mostly fit into a message."""
_MESSAGES_AT_ONCE: Final = 16
_VALUES_TOGETHER: Final = 32
"""Values of extended attributes, of 60 KiB at most: together they stay below Limits.reply_bytes_max."""


class _Wanted(NamedTuple):
    """Something that an object has besides its attributes: an extended attribute, or (None) a target or root."""

    obj: int
    ctime: int
    name: bytes | None
    method: str = "attr.getxattr"


class Reader(Walk):
    """Reads objects with all that they have."""

    def __init__(self, core: QueryUpdate, copy: Copy, n: int, on_progress: Callable[[str], None]) -> None:
        super().__init__(core, copy, n, on_progress)
        self._copy = copy

    async def _read(self, files: Sequence[tuple[int, int]]) -> None:
        await self._read_items([obj for obj, _ in files], self._copy.take_file)

    async def _scan(self, directories: Sequence[tuple[int, int]]) -> None:
        await super()._scan(directories)
        present = {obj: ctime for obj, ctime in map(self._seen_ctime, [d for d, _ in directories]) if ctime is not None}

        def compare(obj: int, attributes: fattr3) -> None:
            if attributes.ctime != present[obj]:
                self._copy.doubt(obj)

        await self._read_items(list(present), compare)

    def _seen_ctime(self, obj: int) -> tuple[int, int | None]:
        rows = self._copy.rows("SELECT ctime FROM object WHERE id = ? AND state = 1", obj)
        return obj, rows[0][0] if rows else None

    async def _read_items(self, objects: Sequence[int], take: Callable[[int, fattr3], None]) -> None:
        """The names of extended attributes come with the attributes; for what else there is one asks again."""
        calls = [query_call(SUPERUSER, "attr.listxattr", obj) for obj in objects]
        wanted: list[_Wanted] = []
        for obj, reply in zip(objects, await replies(self._core, calls) if calls else [], strict=True):
            attributes = None if reply is None else attributes_in(reply, obj)
            if reply is None or attributes is None:
                absent = reply is not None and reply.status is nfsstat3.NFS3ERR_STALE
                self._copy.settle(obj, State.ABSENT if absent else State.UNREADABLE)
                continue
            take(obj, attributes)
            if attributes.type is ftype3.NF3LNK:
                wanted.append(_Wanted(obj, attributes.ctime, None, "attr.readlink"))
            elif attributes.store == REPLICATED and attributes.size:
                wanted.append(_Wanted(obj, attributes.ctime, None, "attr.contents"))
            wanted += [_Wanted(obj, attributes.ctime, name) for name in reply.result]
        for start in range(0, len(wanted), _VALUES_TOGETHER):
            await self._fetch(wanted[start : start + _VALUES_TOGETHER])

    async def _fetch(self, wanted: Sequence[_Wanted]) -> None:
        calls = [
            query_call(SUPERUSER, one.method, one.obj)
            if one.name is None
            else query_call(SUPERUSER, one.method, one.obj, one.name, large=True)
            for one in wanted
        ]
        for one, reply in zip(wanted, await replies(self._core, calls), strict=True):
            attributes = None if reply is None else attributes_in(reply, one.obj)
            if reply is None:
                self._copy.settle(one.obj, State.UNREADABLE)
            elif attributes is None:  # it is gone by now
                self._copy.settle(one.obj, State.ABSENT)
            elif attributes.ctime != one.ctime:
                self._copy.doubt(one.obj)
            if reply is None or not reply.ok:
                continue
            if one.name is None:
                if attributes is not None and attributes.type is ftype3.NF3REG:
                    self._copy.take_attributes(one.obj, attributes)  # a root must go with the size that it had
                self._copy.take_target(one.obj, reply.result)
            else:
                self._copy.take_xattr(one.obj, one.name, reply.result)

    async def alone(self, obj: int) -> None:
        """Read an object without what it names."""
        self._copy.add([obj], via=ROOT)
        await self._read_items([obj], self._copy.take_file)

    async def refresh(self, *queries: str) -> int:
        """Read again what has changed since it was read, of what some queries give or else of all.  Return how many."""
        self._copy.next_reading()
        self._copy.choose(*queries or [EVERYTHING])
        changed = looked = 0
        for page in self._copy.chosen(_OF_A_QUORUM * min(self._n, _MESSAGES_AT_ONCE)):
            changed += await self.compare(page)
            looked += len(page)
            self._on_progress(f"looking whether anything has changed: {looked} objects")
        await self.from_root()
        return changed

    async def follow_names(self) -> bool:
        """Look up again the names whose objects are gone.  Return whether any has another one now."""
        names, has_moved_on = self._copy.names_of(State.ABSENT), False
        for start in range(0, len(names), _TOGETHER):
            some = names[start : start + _TOGETHER]
            calls = [query_call(SUPERUSER, "dir.find", where, name) for where, name, _ in some]
            for (where, name, obj), reply in zip(some, await replies(self._core, calls), strict=True):
                if reply is not None and not (reply.ok and reply.result[0] == obj):
                    self._copy.rebind(where, name, Entry(reply.result[0], reply.result[1], 0) if reply.ok else None)
                    has_moved_on |= reply.ok
        await self.from_root()
        return has_moved_on

    async def compare(self, seen: Sequence[tuple[int, int | None]]) -> int:
        """Have objects read again that no longer have this ctime; how many."""
        found: list[int] = []

        async def look(some: Sequence[tuple[int, int | None]]) -> None:
            calls = [query_call(SUPERUSER, "attr.getattr", obj) for obj, _ in some]
            for (obj, ctime), reply in zip(some, await replies(self._core, calls), strict=True):
                attributes = None if reply is None else attributes_in(reply, obj)
                if attributes is None or attributes.ctime != ctime:
                    found.append(obj)

        async with trio.open_nursery() as nursery:
            for _, group in groupby(sorted(seen, key=lambda one: one[0] % self._n), key=lambda one: one[0] % self._n):
                alike = list(group)
                for start in range(0, len(alike), _TOGETHER):
                    nursery.start_soon(look, alike[start : start + _TOGETHER])
        for obj in found:
            self._copy.again(obj)
        return len(found)
