"""Read subtrees of a snapshot or of the live file system, and compare them.

A tree is read through a ``QueryUpdate`` client, which is either a client of the replicas or a ``SnapshotReader``.  The
tables in the SQL queries are described in :mod:`..scan.namespace_database` and :mod:`..dump.copy`.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from itertools import groupby
from typing import Final, NamedTuple

from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.lines import ObjectMetadata
from qunfs.maintenance.dump.reading import MetadataWalk
from qunfs.maintenance.mirror.namespace import is_local
from qunfs.maintenance.scan.namespace_database import printable
from qunfs.maintenance.scan.walk import SUPERUSER, replies
from qunfs.nfs.calls import query_call
from qunfs.nfs.query_update import QueryUpdate
from qunfs.nfs.service import MetadataService
from qunfs.nfs.types import COOKIE_VERIFIER, ftype3, nfsstat3
from qunfs.objects.codes import NAME_MAX, REPLICATED
from qunfs.objects.ids import ROOT, is_directory, is_valid
from qunfs.objects.state import unpack_attributes
from qunfs.protocol.model.errors import LocalError

Path = Sequence[bytes]
"""A path as a sequence of names, starting below the root.  The root itself is the empty sequence."""
Pair = tuple[int | None, int | None]
"""The ids of the objects at one path in the old and in the new tree, with None where a tree lacks the path."""

FROM_THE_ROOT: Final = "paths begin at the root of the file system or lead through its mount, and follow no symlinks"
_PAGE: Final = 64
_ENTRIES: Final = """
SELECT e.name, e.obj FROM entry e JOIN object o ON o.id = e.obj AND o.state = 1 LEFT JOIN tree t ON t.id = e.obj
WHERE e.dir = ? AND e.name > ? AND (NOT o.directory OR (t.dir = e.dir AND t.name = e.name)) ORDER BY e.name LIMIT ?
"""
_ITEM: Final = "SELECT attributes, target FROM copied JOIN object USING (id) WHERE id = ? AND state = 1"


class ObjectError(LocalError):
    """An error that concerns one live object, so that work on the others can continue."""


def parse_path(text: str) -> Path:
    """Split a path into names.  Raise LocalError if it is empty, or contains ``..`` or an overlong name."""
    names = [name for name in os.fsencode(text).split(b"/") if name not in (b"", b".")]
    if not text or b".." in names or any(len(name) > NAME_MAX for name in names):
        raise LocalError(f'{text!r}: give a path from the root of the file system, without "..", such as /home/ann')
    return names


def path_text(path: Path) -> str:
    """Format a path for display, escaping unprintable characters."""
    return "/" + "/".join(map(printable, path))


async def follow(core: QueryUpdate, path: Path) -> list[int]:
    """Return the ids of the root and of each object along a path, as far as it exists.  Symlinks are not followed.

    The result has ``len(path) + 1`` ids if the whole path exists, and fewer if it does not.
    """
    found = [ROOT]
    for name in path:
        if not is_directory(found[-1]):
            break
        (reply,) = await replies(core, [query_call(SUPERUSER, "dir.find", found[-1], name)])
        if reply is not None and reply.status is nfsstat3.NFS3ERR_NOENT:
            break
        if reply is None or not reply.ok or not is_valid(reply.result[0]):
            raise LocalError(f"{path_text(path[: len(found) - 1])} cannot be read; try again, or see: qunfs fsck")
        found.append(reply.result[0])
    return found


async def list_directory(service: MetadataService, where: int) -> dict[bytes, int]:
    """Read a live directory, and return a map from each name to its object id."""
    found = dict[bytes, int]()
    cookie = 0
    while True:
        page = await service.readdir(SUPERUSER, where, cookie, COOKIE_VERIFIER, 1 << 16)
        if not page.entries:
            break
        found |= {entry.name: entry.fileid for entry in page.entries if entry.name not in (b".", b"..")}
        cookie = page.entries[-1].cookie
    if page.status is not nfsstat3.NFS3_OK:
        raise ObjectError(f"a directory cannot be read ({page.status.name}); try again, or see: qunfs fsck")
    return found


class SubtreeCopy(NamespaceCopy):
    """A local copy of a subtree of a snapshot or of the live file system."""

    def __init__(self, core: QueryUpdate, n: int, on_progress: Callable[[str], None]) -> None:
        super().__init__(n)
        self.core: Final = core
        self.reader: Final = MetadataWalk(core, self, n, on_progress)

    async def read(self, top: int) -> None:
        """Read an object and, if it is a directory, everything below it."""
        await self.reader.from_ids([top])
        self.plant(top)

    def item(self, obj: int | None) -> ObjectMetadata | None:
        """Return an object's metadata, or None if the object was not read or does not exist."""
        for row, target in self.rows(_ITEM, obj):
            xattrs = self.rows("SELECT name, value FROM xattr WHERE id = ? ORDER BY name", obj)
            return ObjectMetadata(unpack_attributes(row), target or b"", tuple(xattrs))
        return None

    def is_volume(self, obj: int | None) -> bool:
        """Return whether an object is the top directory of a volume."""
        return bool(self.rows("SELECT 1 FROM object WHERE id = ? AND state = 1 AND volume = id", obj))

    def roots(self) -> Iterator[tuple[int, bytes]]:
        """Yield the id and root hash of each file that has blocks."""
        return self.each(
            "SELECT id, target FROM copied JOIN object USING (id) WHERE store = ? AND target != x''", REPLICATED
        )

    def child(self, where: int, name: bytes) -> int | None:
        """Return the id that a name in a directory referred to when it was read, or None."""
        found = self.rows("SELECT obj FROM entry WHERE dir = ? AND name = ?", where, name)
        return found[0][0] if found else None

    def has_other_names(self, obj: int) -> bool:
        """Return whether a file has hard links outside this subtree."""
        names = max(1, self.number("SELECT count(*) FROM entry WHERE obj = ?", obj))
        return self.number("SELECT nlink FROM object WHERE id = ?", obj) > names

    def is_complete(self) -> bool:
        """Return whether every name led to an object that could be read."""
        return not self.rows("SELECT 1 FROM object WHERE state != 1 LIMIT 1")

    def entries(self, where: int | None) -> Iterator[tuple[bytes, int]]:
        """Yield a directory's entries as (name, id), sorted by name.

        A subdirectory is yielded under only one of its names, so a traversal ends even if directories form a cycle.
        """
        after = b""
        while page := self.rows(_ENTRIES, where, after, _PAGE):
            yield from page
            after = page[-1][0]


def differences(old: ObjectMetadata, new: ObjectMetadata) -> list[str]:
    """Return the aspects in which two objects differ, such as ``mode`` or ``contents``.

    Contents are compared by root hash, because ransomware can preserve modification times.
    """
    was = old.attributes
    now = new.attributes
    if was.type != now.type:
        return ["type"]
    # A regular file has no device number.  Its ``rdev`` records whether it has lost data, which is not compared.
    is_same_device = was.type == ftype3.NF3REG or was.rdev == now.rdev
    is_same = {
        "contents": is_same_device and (old.target, was.size, is_local(was)) == (new.target, now.size, is_local(now)),
        "mode": was.mode == now.mode,
        "acl": (was.acl, was.default_acl) == (now.acl, now.default_acl),
        "owner": (was.uid, was.gid) == (now.uid, now.gid),
        "mtime": was.mtime == now.mtime or was.type == ftype3.NF3DIR,
        "xattrs": old.xattrs == new.xattrs,
    }
    return [what for what, is_so in is_same.items() if not is_so]


class Change(NamedTuple):
    """A difference between two trees at one path.

    ``kind`` is ``added``, ``removed`` or ``changed``.  For ``changed``, ``what`` lists the aspects that differ.
    """

    kind: str
    path: Path
    is_directory: bool
    what: list[str]
    pair: Pair

    def __str__(self) -> str:
        text = path_text(self.path)
        return f"{text}/" if self.is_directory and self.path else text


def pairs(old: SubtreeCopy, new: SubtreeCopy, tops: Pair, names: list[bytes]) -> Iterator[Pair]:
    """Walk two trees in name order, and yield the pair of object ids at each path, with None for a missing one.

    ``names`` must start as the path of ``tops``.  It is updated in place to the path of the pair being yielded.
    """

    def below(old_id: int | None, new_id: int | None) -> Iterator[tuple[bytes, dict[int, int]]]:
        sides = [
            ((name, 0, obj) for name, obj in old.entries(old_id)),
            ((name, 1, obj) for name, obj in new.entries(new_id)),
        ]
        for name, rows in groupby(merge(*sides), key=lambda row: row[0]):
            yield name, {side: obj for _, side, obj in rows}

    depth = len(names)
    levels = [below(*tops)]
    yield tops
    while levels:
        name, objects = next(levels[-1], (b"", {}))
        del names[depth + len(levels) - 1 :]
        if not name:
            levels.pop()
            continue
        names.append(name)
        yield objects.get(0), objects.get(1)
        if any(map(is_directory, objects.values())):
            levels.append(below(objects.get(0), objects.get(1)))


def changes(old: SubtreeCopy, new: SubtreeCopy, path: Path, tops: Pair, links: dict[int, int]) -> Iterator[Change]:
    """Yield all changes at and below ``path``.  ``tops`` holds the ids at that path in the two trees.

    ``links`` is filled with a map from old files to their unchanged new counterparts, where either has hard links.

    Two files that are otherwise equal differ in ``links`` if either is already paired with a different file.  That
    happens when two names are hard links of one file in one tree, but separate files in the other.
    """
    origins: dict[int, int] = {}
    names = list(path)
    for old_id, new_id in pairs(old, new, tops, names):
        was = old.item(old_id)
        now = new.item(new_id)
        if old_id and new_id and was and now:
            what = differences(was, now)
            if not what and not is_directory(old_id) and max(was.attributes.nlink, now.attributes.nlink) > 1:
                if (links.get(old_id, new_id), origins.get(new_id, old_id)) == (new_id, old_id):
                    links[old_id] = new_id
                    origins[new_id] = old_id
                else:
                    what = ["links"]
            if what:
                yield Change("changed", tuple(names), now.attributes.is_directory, what, (old_id, new_id))
        elif item := was or now:
            kind = "removed" if was else "added"
            yield Change(kind, tuple(names), item.attributes.is_directory, [], (old_id, new_id))
