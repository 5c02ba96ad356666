"""Writes what was read: one directory after the other with its names, the root directory last.

What is written is whole whatever the namespace was: names of nothing are left out, and link counts are those of the
names that are written.  A sound namespace has nothing to set right.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Any, BinaryIO, Final

import trio

from qunfs.dump.copy import Copy
from qunfs.dump.lines import Directory, End, Header, Item, Line, Name, as_argument, pack_line
from qunfs.objects.codes import COOKIE_MAX, LINK_MAX, XATTRS_BYTES_MAX, ftype3
from qunfs.objects.ids import ROOT, is_directory
from qunfs.objects.invocation import Refusal
from qunfs.objects.loading import parse_attributes
from qunfs.objects.state import DIRECTORY_BYTES, FIRST_COOKIE, Attributes, unpack_attributes, xattr_key
from qunfs.protocol.model.errors import LocalError

_PAGE: Final = 1024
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
_PLACES: Final = """
SELECT count(*), count(DISTINCT cookie), coalesce(min(cookie), 3), coalesce(max(cookie), 0) FROM entry WHERE dir = ?
"""


@dataclass(slots=True)
class Written:
    """What a dump has in it; ``left_out`` and ``mended`` count names and objects that were not as they should be."""

    moment: bool
    """Whether it was so at one moment."""
    directories: int = 0
    files: int = 0
    names: int = 0
    left_out: int = 0
    mended: int = 0
    litter: dict[int, int] = field(default_factory=dict)
    """This maps a client's number to how many objects it has littered at least."""
    set_aside: int = 0
    """So many objects were moved all the time, or have no name.  They are in a directory of their own."""


class Lines:
    """This turns a copy into the lines of its directories and names."""

    def __init__(
        self, copy: Copy, put: Callable[[Line], None], on_progress: Callable[[str], None], moment: bool
    ) -> None:
        self._copy, self._put, self._on_progress = copy, put, on_progress
        self.written = Written(moment)

    async def give(self) -> Written:
        """Put all lines.  Raises LocalError when there is no root directory to begin with."""
        if not self._copy.number("SELECT count(*) FROM object WHERE id = ? AND state = 1", ROOT):
            raise LocalError("there is no root directory that can be read: see what qunfs fsck says")
        self._copy.plant()
        self._copy.count_links()
        after = ROOT
        while page := self._copy.rows("SELECT id, dir FROM tree WHERE id > ? ORDER BY id LIMIT ?", after, _PAGE):
            for after, parent in page:
                await self._write_directory(after, parent)
        await self._write_directory(ROOT, ROOT)
        return self.written

    async def _write_directory(self, obj: int, parent: int) -> None:
        ((row, said, next_cookie, entries, ctime),) = self._copy.rows(_DIRECTORY_ROW, obj)
        ((count, places, first, last),) = self._copy.rows(_PLACES, obj)
        attributes = self._directory(obj, row)
        # without a ctime it changed while it was read, page by page, and need not agree with itself
        if not (first >= FIRST_COOKIE and places == count and last < next_cookie <= COOKIE_MAX):
            next_cookie = max(last, FIRST_COOKIE) + count + 1  # names get other places, all of which are below
            self.written.mended += ctime is not None
        self.written.mended += ctime is not None and (said != parent or entries != count)
        self._put(Directory(obj, parent, next_cookie, self._item(obj, attributes, b"")))
        self.written.directories += 1
        for name in self._names(obj):
            self._put(name)
            self.written.names += 1
            if self.written.names % _PAGE == 0:
                self._on_progress(f"{self.written.names} names written")
                await trio.lowlevel.checkpoint()  # somebody may have had enough

    def _directory(self, obj: int, row: bytes) -> Attributes:
        """A directory's attributes: root's own where it has none that can be, for what is in it."""
        attributes = unpack_attributes(row)
        attributes.nlink, attributes.size = 2, DIRECTORY_BYTES
        try:
            return parse_attributes(obj, as_argument(attributes), b"")
        except Refusal:
            self.written.mended += 1
            return Attributes(_DIRECTORY, 0o700, 2, 0, 0, DIRECTORY_BYTES, (0, 0), 0, 0, 0, b"", 0)

    def _names(self, where: int) -> Iterator[Name]:
        """The names of a directory in the order of their cookies, which are all different."""
        before = FIRST_COOKIE - 1
        for name, obj, kind, cookie, row, target, *kept, is_doubted, links in self._copy.each(_NAMES, where):
            if row is not None and is_directory(obj) and kept != [where, name]:
                self.written.left_out += not is_doubted  # A directory that was moved meanwhile has both names.
                continue
            place = max(cookie, before + 1)
            line = None if row is None else self._name(where, name, place, obj, row, target or b"", links)
            if line is None:
                self.written.left_out += 1
                continue
            before = line.cookie
            self.written.mended += kind != line.type
            self.written.mended += bool(line.item and not is_doubted and unpack_attributes(row).nlink != links)
            yield line

    def _name(self, where: int, name: bytes, cookie: int, obj: int, row: bytes, target: bytes, links: int) -> Any:
        """A name with what it names; None when no object can be so."""
        try:
            attributes = unpack_attributes(row)
            if is_directory(obj):
                return Name(where, name, cookie, obj, _DIRECTORY, None)
            attributes.nlink = min(links, LINK_MAX)
            parse_attributes(obj, as_argument(attributes), target)
        except (Refusal, ValueError, TypeError):
            return None
        if links > 1 and (number := self._copy.meet(obj)) > 1:
            return Name(where, name, cookie, obj, attributes.type, None) if number <= LINK_MAX else None
        self.written.files += 1
        return Name(where, name, cookie, obj, attributes.type, self._item(obj, attributes, target))

    def _item(self, obj: int, attributes: Attributes, target: bytes) -> Item:
        xattrs = self._copy.rows("SELECT name, value FROM xattr WHERE id = ? ORDER BY name", obj)
        while sum(len(xattr_key(name)) + len(value) for name, value in xattrs) > XATTRS_BYTES_MAX:
            xattrs.pop()  # Values that were read at different moments can be more than an object may have.
            self.written.left_out += 1
        return Item(attributes, target, tuple(xattrs))


class Writer:
    """Writes a copy to a file."""

    def __init__(self, copy: Copy, file: BinaryIO, on_progress: Callable[[str], None], moment: bool) -> None:
        self._file, self._lines = file, Lines(copy, self._put, on_progress, moment)
        self.written = self._lines.written
        self._digest = sha256()

    async def write(self, header: Header) -> Written:
        """Write all of it.  Raises OSError, and LocalError when there is no root directory to begin with."""
        self._put(header)
        done = await self._lines.give()
        self._put(End(done.directories, done.files, done.names, done.moment, self._digest.hexdigest()))
        return done

    def _put(self, line: Line) -> None:
        packed = pack_line(line)
        self._digest.update(packed)
        self._file.write(packed)
