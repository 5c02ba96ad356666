"""Write a copy of a namespace as dump lines: each directory followed by its entries, with the root directory last.

The output is a valid tree even if the namespace was damaged.  Dangling entries are omitted, and link counts are
recomputed from the entries that are written.  A sound namespace needs no such corrections.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from hashlib import sha256
from itertools import chain, groupby, pairwise
from operator import itemgetter
from typing import Any, BinaryIO, Final

import trio

from qunfs.base.batches import batched_by_size
from qunfs.maintenance.dump.copy import NamespaceCopy
from qunfs.maintenance.dump.lines import (
    DirectoryLine,
    EntryLine,
    Header,
    Line,
    ObjectLine,
    ObjectMetadata,
    Protection,
    TrailerLine,
    as_argument,
    pack_line,
)
from qunfs.objects.codes import COOKIE_MAX, LINK_MAX, XATTRS_BYTES_MAX, ftype3
from qunfs.objects.dump_loading import parse_attributes
from qunfs.objects.ids import ROOT, is_directory, is_valid
from qunfs.objects.invocation import Refusal
from qunfs.objects.state import DIRECTORY_BYTES, FIRST_COOKIE, Attributes, unpack_attributes, xattr_key
from qunfs.protocol.model.errors import LocalError

_PAGE: Final = 1024
_LINE_BYTES: Final = 48 * 1024
"""Size at which the rows of a user-defined object are split across lines, each of which must fit into an update."""
_ROW_BYTES: Final = 8
"""Maximum packed size of a row, excluding its key and value."""
_DIRECTORY: Final = int(ftype3.NF3DIR)

_NAMES: Final = """
SELECT e.name, e.obj, e.type, e.cookie, c.attributes, c.target, t.dir, t.name, o.ctime IS NULL, coalesce(l.count, 1)
FROM entry e LEFT JOIN object o ON o.id = e.obj AND o.state = 1 LEFT JOIN copied c ON c.id = o.id
    LEFT JOIN tree t ON t.id = e.obj LEFT JOIN links l ON l.id = e.obj
WHERE e.dir = ? ORDER BY e.cookie, e.name
"""
_DIRECTORY_ROW: Final = """
SELECT c.attributes, o.parent, o.next_cookie, o.entries, o.ctime FROM copied c JOIN object o USING (id) WHERE id = ?
"""
_COOKIE_STATS: Final = """
SELECT count(*), count(DISTINCT cookie), coalesce(min(cookie), 3), coalesce(max(cookie), 0) FROM entry WHERE dir = ?
"""


@dataclass(slots=True)
class DumpStats:
    """Statistics of a written dump.  ``left_out`` counts omitted items, and ``mended`` counts corrections."""

    is_consistent: bool
    """True if the dump shows the whole tree at a single point in time."""
    directories: int = 0
    files: int = 0
    names: int = 0
    left_out: int = 0
    mended: int = 0
    set_aside: int = 0
    """Number of objects that were linked into a separate directory, because they kept moving or have no name."""
    own_objects: int = 0
    registers: int = 0
    torn_objects: int = 0
    """Number of user-defined objects whose rows are from different times."""
    has_blocks: bool = False
    """True if any file has replicated contents."""
    protection: Protection | None = None

    @property
    def has_flaws(self) -> bool:
        """True if something was left out, moved aside, corrected or mixed."""
        return bool(self.left_out or self.mended or self.set_aside or self.torn_objects)


class LineGenerator:
    """A converter from a copy of a namespace to the ``DirectoryLine`` and ``EntryLine`` lines of a dump."""

    def __init__(
        self, copy: NamespaceCopy, put: Callable[[Line], None], on_progress: Callable[[str], None], is_consistent: bool
    ) -> None:
        self._copy = copy
        self._put = put
        self._on_progress = on_progress
        self.written = DumpStats(is_consistent)

    async def give(self) -> DumpStats:
        """Pass each line to ``put``, and return statistics.  Raise LocalError if the root directory is unreadable."""
        if not self._copy.number("SELECT count(*) FROM object WHERE id = ? AND state = 1", ROOT):
            raise LocalError("there is no root directory, or it is unreadable: run qunfs fsck")
        self._copy.plant()
        self._copy.count_links()
        after = ROOT
        while page := self._copy.rows("SELECT id, dir FROM tree WHERE id > ? ORDER BY id LIMIT ?", after, _PAGE):
            for after, parent in page:
                await self._write_directory(after, parent)
        await self._write_directory(ROOT, ROOT)
        return self.written

    async def _write_directory(self, obj: int, parent: int) -> None:
        ((row, recorded_parent, next_cookie, entries, ctime),) = self._copy.rows(_DIRECTORY_ROW, obj)
        ((count, distinct_cookies, first, last),) = self._copy.rows(_COOKIE_STATS, obj)
        attributes = self._directory(obj, row)
        # A cleared ctime marks a directory that changed while it was read, so its inconsistencies are not counted.
        if not (first >= FIRST_COOKIE and distinct_cookies == count and last < next_cookie <= COOKIE_MAX):
            next_cookie = max(last, FIRST_COOKIE) + count + 1  # Leave space below it for reassigned cookies.
            self.written.mended += ctime is not None
        self.written.mended += ctime is not None and (recorded_parent != parent or entries != count)
        self._put(DirectoryLine(obj, parent, next_cookie, self._item(obj, attributes, b"")))
        self.written.directories += 1
        for name in self._names(obj):
            self._put(name)
            self.written.names += 1
            if self.written.names % _PAGE == 0:
                self._on_progress(f"{self.written.names} names written")
                await trio.lowlevel.checkpoint()  # Allow cancellation.

    def _directory(self, obj: int, row: bytes) -> Attributes:
        """Return a directory's attributes.  If they are invalid, use root-only defaults so that its entries survive."""
        attributes = unpack_attributes(row)
        attributes.nlink = 2
        attributes.size = DIRECTORY_BYTES
        try:
            return parse_attributes(obj, as_argument(attributes), b"")
        except Refusal:
            self.written.mended += 1
            volume = attributes.volume
            if ROOT in (obj, volume) or not (is_valid(volume) and is_directory(volume)):
                volume = 0
            return Attributes(_DIRECTORY, 0o700, 2, 0, 0, DIRECTORY_BYTES, (0, 0), 0, 0, 0, b"", 0, volume=volume)

    def _names(self, where: int) -> Iterator[EntryLine]:
        """Yield a directory's entries in cookie order, reassigning duplicate cookies."""
        before = FIRST_COOKIE - 1
        # ``kept`` is the parent and name that the spanning tree has chosen for a directory.  ``is_doubted`` is true if
        # the object changed while it was read, so that a mismatch is not counted as a fault.
        for name, obj, kind, cookie, row, target, *kept, is_doubted, links in self._copy.each(_NAMES, where):
            if row is not None and is_directory(obj) and kept != [where, name]:
                # A directory that moved during the walk appears under both names, which is no fault.
                self.written.left_out += not is_doubted
                continue
            place = max(cookie, before + 1)
            line = None
            if row is not None:
                line = self._name(where, name, place, obj, row, target or b"", links)
            if line is None:
                self.written.left_out += 1
                continue
            before = line.cookie
            self.written.mended += kind != line.type
            self.written.mended += bool(line.item and not is_doubted and unpack_attributes(row).nlink != links)
            yield line

    def _name(self, where: int, name: bytes, cookie: int, obj: int, row: bytes, target: bytes, links: int) -> Any:
        """Return the line for a directory entry, or None if its object is invalid or has too many links."""
        try:
            attributes = unpack_attributes(row)
            if is_directory(obj):
                return EntryLine(where, name, cookie, obj, _DIRECTORY, None)
            attributes.nlink = min(links, LINK_MAX)
            parse_attributes(obj, as_argument(attributes), target)
        except Refusal, ValueError, TypeError:
            return None
        names_seen = self._copy.meet(obj) if links > 1 else 1
        if names_seen > LINK_MAX:
            return None
        if names_seen > 1:  # The first name has carried the metadata.
            return EntryLine(where, name, cookie, obj, attributes.type, None)
        self.written.files += 1
        return EntryLine(where, name, cookie, obj, attributes.type, self._item(obj, attributes, target))

    def _item(self, obj: int, attributes: Attributes, target: bytes) -> ObjectMetadata:
        xattrs = self._copy.rows("SELECT name, value FROM xattr WHERE id = ? ORDER BY name", obj)
        while sum(len(xattr_key(name)) + len(value) for name, value in xattrs) > XATTRS_BYTES_MAX:
            xattrs.pop()  # Values read at different times can add up to more than an object's limit.
            self.written.left_out += 1
        return ObjectMetadata(attributes, target, tuple(xattrs))


def _lines_of_object(obj: int, rows: Iterable[tuple[bytes, bytes]]) -> Iterator[ObjectLine]:
    """Yield the lines of a user-defined object.  A long value gets a line of its own."""
    batches = batched_by_size(rows, lambda row: len(row[0]) + len(row[1]) + _ROW_BYTES, _LINE_BYTES)
    for batch, following in pairwise(chain(batches, [[]])):
        yield ObjectLine(obj, tuple(batch), is_last=not following)


async def write_lines(
    copy: NamespaceCopy, file: BinaryIO, header: Header, on_progress: Callable[[str], None], is_consistent: bool
) -> DumpStats:
    """Write a whole dump with its checksum.  Raises OSError, and LocalError if the root directory is unreadable."""
    digest = sha256()

    def write(packed: bytes) -> None:
        digest.update(packed)
        file.write(packed)

    tree = LineGenerator(copy, lambda line: write(pack_line(line)), on_progress, is_consistent)
    write(pack_line(header))
    for obj, rows in groupby(copy.own_rows(), key=itemgetter(0)):
        for line in _lines_of_object(obj, ((key, value) for _, key, value in rows)):
            write(pack_line(line))
        tree.written.own_objects += 1
        await trio.lowlevel.checkpoint()
    for packed, is_of_program in copy.register_lines():
        write(packed)
        tree.written.registers += is_of_program
    done = await tree.give()
    write(pack_line(TrailerLine(done.directories, done.files, done.names, is_consistent, digest.hexdigest())))
    return done
