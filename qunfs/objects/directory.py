"""Directory entries, and the replica methods for LOOKUP and READDIR."""

from collections.abc import Iterator
from typing import Any, Final

import msgpack

from qunfs.objects.argument_types import fields, one_of
from qunfs.objects.codes import COOKIE_MAX, NAME_MAX, SUBDIRECTORIES_MAX, ftype3, nfsstat3
from qunfs.objects.ids import disguised, is_directory, type_of
from qunfs.objects.invocation import Invocation, Node, Refusal, query
from qunfs.objects.permissions import READ, SEARCH, allows, require
from qunfs.objects.registry import REGISTRY
from qunfs.objects.state import (
    ATTRIBUTES_ROW,
    COOKIE_ROWS,
    DIRECTORY_LINKS,
    DIRECTORY_ROW,
    FIRST_COOKIE,
    Attributes,
    DirectoryHeader,
    Entry,
    cookie_key,
    cookie_of,
    entry_key,
    pack_entry,
    unpack_attributes,
    unpack_entry,
    unpack_header,
)
from qunfs.protocol.model.methods import ObjectView
from qunfs.protocol.model.protocol_numbers import PERMISSION_LEASES
from qunfs.protocol.model.read_leases import PERMISSIONS

_PAGE_ENTRIES_MAX: Final = 2048
_PAGE_BYTES_MAX: Final = 256 * 1024
"""Size limit of a READDIR page, which keeps the answer well below Limits.answer_bytes_max for any request."""

_DOT_COOKIE: Final = 1
_DOT_DOT_COOKIE: Final = 2
_AFTER_COOKIE_ROWS: Final = bytes((COOKIE_ROWS[0] + 1,))
_DIRECTORY: Final = int(ftype3.NF3DIR)
_OK: Final = int(nfsstat3.NFS3_OK)
_SLASH: Final = ord("/")
_NUL: Final = 0


class Directory:
    """Access to a directory's entries and header during one method call."""

    __slots__ = ("_view", "attributes", "header", "node")

    def __init__(self, node: Node) -> None:
        row = node.view.get(DIRECTORY_ROW)
        if row is None:
            raise Refusal(nfsstat3.NFS3ERR_NOTDIR)
        self.node = node
        self.attributes: Final[Attributes] = node.attributes
        self.header: Final[DirectoryHeader] = unpack_header(row)
        self._view: Final[ObjectView] = node.view

    def find(self, name: bytes) -> Entry | None:
        """Return the entry with this name, or None."""
        row = self._view.get(entry_key(name))
        return None if row is None else unpack_entry(row)

    def enter(self, name: bytes, obj: int, kind: int) -> None:
        """Add an entry with a new name, and give it a READDIR cookie that was never used before."""
        header = self.header
        cookie = header.next_cookie
        if cookie >= COOKIE_MAX:
            raise Refusal(nfsstat3.NFS3ERR_NOSPC)
        if kind == _DIRECTORY:
            self.count_subdirectory(1)
        self._view.put(entry_key(name), pack_entry(obj, kind, cookie))
        self._view.put(cookie_key(cookie), name)
        header.next_cookie = cookie + 1
        header.entries += 1
        self.write_header()

    def rebind(self, name: bytes, old: Entry, obj: int, kind: int) -> None:
        """Point an existing entry at another object.  The entry keeps its cookie, and so its position in listings."""
        self.count_subdirectory(int(kind == _DIRECTORY) - int(old.type == _DIRECTORY))
        self._view.put(entry_key(name), pack_entry(obj, kind, old.cookie))

    def rename(self, name: bytes, old: Entry, new_name: bytes) -> None:
        """Rename an entry.  It keeps its cookie, so a listing in progress shows exactly one of the two names."""
        self._view.delete(entry_key(name))
        self._view.put(entry_key(new_name), pack_entry(old.obj, old.type, old.cookie))
        self._view.put(cookie_key(old.cookie), new_name)

    def drop(self, name: bytes, old: Entry) -> None:
        """Remove an entry."""
        if old.type == _DIRECTORY:
            self.count_subdirectory(-1)
        self._view.delete(entry_key(name))
        self._view.delete(cookie_key(old.cookie))
        self.header.entries -= 1
        self.write_header()

    def count_subdirectory(self, change: int) -> None:
        """Adjust the link count, which includes each subdirectory's ``..``.  Refuse with MLINK at the limit."""
        self.attributes.nlink += change
        if change > 0 and self.attributes.nlink > SUBDIRECTORIES_MAX + DIRECTORY_LINKS:
            raise Refusal(nfsstat3.NFS3ERR_MLINK)

    def move_to(self, parent: int) -> None:
        """Record a new parent for this directory."""
        self.header.parent = parent
        self.write_header()

    def require_empty(self) -> None:
        """Refuse with NOTEMPTY if the directory has entries."""
        if self.header.entries:
            raise Refusal(nfsstat3.NFS3ERR_NOTEMPTY)

    def write_header(self) -> None:
        """Write the header (parent and counters) to its row."""
        self._view.put(DIRECTORY_ROW, self.header.pack())


def start_directory(node: Node, parent: int) -> None:
    """Initialize a new object as an empty directory."""
    node.view.put(DIRECTORY_ROW, DirectoryHeader(parent).pack())


def open_directory(call: Invocation, obj: int) -> Directory:
    """Open a directory that the caller may search.  Refuse with STALE, NOTDIR or ACCES otherwise."""
    if not is_directory(obj):
        raise Refusal(nfsstat3.NFS3ERR_NOTDIR)
    directory = Directory(call.node(obj))
    require(directory.attributes, call.credentials, SEARCH)
    return directory


def parse_name(name: bytes) -> bytes:
    """Validate and return a file name: 1 to NAME_MAX bytes, without ``/`` or NUL."""
    if len(name) > NAME_MAX:
        raise Refusal(nfsstat3.NFS3ERR_NAMETOOLONG)
    if not name or _SLASH in name or _NUL in name:
        raise Refusal(nfsstat3.NFS3ERR_INVAL)
    return name


def is_dot(name: bytes) -> bool:
    """Return whether a name is ``.`` or ``..``, which are implicit and cannot be stored as entries."""
    return name in (b".", b"..")


def _follow_lookup(answer: bytes) -> tuple[int, str, str] | None:
    """Return the GETATTR query (id, type, method) whose answer is sent along with a LOOKUP answer.

    Return None if the lookup failed, or if its answer already has the child's attributes (as for ``.``).
    """
    try:
        status, result, nodes = msgpack.unpackb(answer, use_list=False)
        child: Any = result[0]
        if type(child) is not int or status != _OK or child in [node[0] for node in nodes]:
            return None
        return child, type_of(child), "attr.getattr"
    except Exception:  # A single replica's answer may be malformed.  Then there is no child to query.
        return None


@query("dir.lookup", one_of(bytes), follow=_follow_lookup)
def lookup(call: Invocation) -> tuple[int, int] | Refusal:
    """Handle LOOKUP: return the (id, type) that a name refers to."""
    name = parse_name(call.argument)
    obj = call.only
    directory = open_directory(call, obj)
    if name == b".":
        return obj, _DIRECTORY
    if name == b"..":
        return directory.header.parent, _DIRECTORY
    entry = directory.find(name)
    if entry is None:
        # Returned, because raising is slower and this is the usual answer before a CREATE.
        return Refusal(nfsstat3.NFS3ERR_NOENT)
    return entry.obj, entry.type


query("dir.find", one_of(bytes))(lookup)
"""A variant of LOOKUP that does not fetch the child's attributes."""


@query("dir.parent")
def parent(call: Invocation) -> int:
    """Return the id of a directory's parent.  Clients use it to check for cycles before they move a directory.

    There is no permission check: a user who may move a directory need not be able to search all its ancestors.
    """
    return Directory(call.node(call.only)).header.parent


def _permissions_of(view: ObjectView) -> bytes:
    row = view.get(ATTRIBUTES_ROW)
    return b"" if row is None else unpack_attributes(row).access


@query(PERMISSIONS, version=PERMISSION_LEASES)
def permissions(call: Invocation) -> bytes:
    """Return a directory's packed owner, group, mode and ACL.  Its lease keeps only this part of the answer current."""
    return Directory(call.node(call.only)).attributes.access


REGISTRY.permissions_of = _permissions_of


@query("dir.readdir", fields(int, int, int, int))
def readdir(call: Invocation) -> tuple[list[tuple[bytes, int, int, int]], bool]:
    """Handle READDIR.  The argument is (cookie, maximum entries, maximum bytes, overhead per entry in bytes).

    Return the entries (name, id, type, cookie) after the cookie, and whether the end was reached.  Refuse with TOOSMALL
    if no entry fits.  An id gives access to its object, so a caller without search permission gets fake ids.
    """
    cookie, entries_max, bytes_max, overhead = call.argument
    if overhead < 0:
        raise ValueError("an entry has bytes besides its name")
    obj = call.only
    directory = Directory(call.node(obj))
    require(directory.attributes, call.credentials, READ)
    searchable = allows(directory.attributes, call.credentials, SEARCH)
    entries_max = min(entries_max, _PAGE_ENTRIES_MAX)
    bytes_left = min(bytes_max, _PAGE_BYTES_MAX)
    page: list[tuple[bytes, int, int, int]] = []
    for entry in _entries_after(obj, directory, cookie):
        bytes_left -= overhead + (len(entry[0]) + 3 & ~3)  # XDR pads a name to a multiple of four bytes.
        if bytes_left < 0 and not page:
            raise Refusal(nfsstat3.NFS3ERR_TOOSMALL)
        if bytes_left < 0 or len(page) >= entries_max:
            return page, False
        if not searchable and entry[3] >= FIRST_COOKIE:
            name, _, kind, at = entry
            entry = name, disguised(obj, at, kind == _DIRECTORY), kind, at
        page.append(entry)
    return page, True


def _entries_after(obj: int, directory: Directory, cookie: int) -> Iterator[tuple[bytes, int, int, int]]:
    """Yield (name, id, type, cookie) for the entries after a cookie, in order, including ``.`` and ``..``."""
    if cookie < _DOT_COOKIE:
        yield b".", obj, _DIRECTORY, _DOT_COOKIE
    if cookie < _DOT_DOT_COOKIE:
        yield b"..", directory.header.parent, _DIRECTORY, _DOT_DOT_COOKIE
    first = max(cookie + 1, FIRST_COOKIE)
    for key, name in directory.node.view.scan(cookie_key(first), _AFTER_COOKIE_ROWS):
        entry = directory.find(name)
        if entry is not None and entry.cookie == cookie_of(key):
            yield name, entry.obj, entry.type, entry.cookie
