"""Walk a tree, and read all metadata of its objects."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.scan.namespace_database import ReadState
from qunfs.maintenance.scan.walk import SUPERUSER, Walk, attributes_in, replies
from qunfs.nfs.calls import query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.types import fattr3, ftype3, nfsstat3
from qunfs.objects import acl
from qunfs.objects.codes import REPLICATED
from qunfs.objects.ids import ROOT

_TOGETHER: Final = 256
"""Maximum number of queries in one message, equal to Limits.queries_per_message_max."""
_VALUES_TOGETHER: Final = 32
"""Number of extended attribute values per request.  At up to 60 KiB each, they stay below Limits.reply_bytes_max."""


class _PendingValue(NamedTuple):
    """A value that needs its own query: an extended attribute or, without ``name``, a symlink target or root hash."""

    obj: int
    ctime: int
    name: bytes | None
    method: str = "attr.getxattr"


class MetadataWalk(Walk):
    """A tree walk that also reads extended attributes, symlink targets and root hashes into a ``NamespaceCopy``."""

    def __init__(self, core: QueryUpdate, copy: NamespaceCopy, n: int, on_progress: Callable[[str], None]) -> None:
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
        """Read the objects' attributes and the names of their extended attributes, then fetch the remaining values."""
        calls = [query_call(SUPERUSER, "attr.listxattr", obj) for obj in objects]
        wanted: list[_PendingValue] = []
        for obj, reply in zip(objects, await replies(self._core, calls) if calls else [], strict=True):
            attributes = None if reply is None else attributes_in(reply, obj)
            if reply is None or attributes is None:
                absent = reply is not None and reply.status is nfsstat3.NFS3ERR_STALE
                self._copy.settle(obj, ReadState.ABSENT if absent else ReadState.UNREADABLE)
                continue
            take(obj, attributes)
            if attributes.type is ftype3.NF3LNK:
                wanted.append(_PendingValue(obj, attributes.ctime, None, "attr.readlink"))
            elif attributes.store == REPLICATED and attributes.size:
                wanted.append(_PendingValue(obj, attributes.ctime, None, "attr.contents"))
            wanted += [_PendingValue(obj, attributes.ctime, name) for name in reply.result if name not in acl.NAMES]
        together = _TOGETHER if all(one.name is None for one in wanted) else _VALUES_TOGETHER
        for start in range(0, len(wanted), together):
            await self._fetch(wanted[start : start + together])

    async def _fetch(self, wanted: Sequence[_PendingValue]) -> None:
        calls = []
        for one in wanted:
            if one.name is None:
                calls.append(query_call(SUPERUSER, one.method, one.obj))
            else:
                calls.append(query_call(SUPERUSER, one.method, one.obj, one.name, large=True))
        for one, reply in zip(wanted, await replies(self._core, calls), strict=True):
            attributes = None if reply is None else attributes_in(reply, one.obj)
            if reply is None:
                self._copy.settle(one.obj, ReadState.UNREADABLE)
            elif attributes is None:  # The object has been removed meanwhile.
                self._copy.settle(one.obj, ReadState.ABSENT)
            elif attributes.ctime != one.ctime:
                self._copy.doubt(one.obj)
            if reply is None or not reply.ok:
                continue
            if one.name is None:
                if attributes is not None and attributes.type is ftype3.NF3REG:
                    self._copy.take_attributes(one.obj, attributes)  # The size must match this root hash.
                self._copy.take_target(one.obj, reply.result)
            else:
                self._copy.take_xattr(one.obj, one.name, reply.result)

    async def alone(self, obj: int) -> None:
        """Read one object's metadata, without its entries if it is a directory."""
        self._copy.add([obj], via=ROOT)
        await self._read_items([obj], self._copy.take_file)
